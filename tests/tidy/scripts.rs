//! Every script has a help text, and does nothing else on `--help` or on bad arguments.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// Every script, in a fixed order.
fn scripts() -> Vec<PathBuf> {
    let folder = crate::root().join("scripts");
    let all = fs::read_dir(folder).expect("the scripts are there");
    let all = all.map(|entry| entry.expect("an entry").path());
    let mut all = Vec::from_iter(all.filter(|path| path.is_file()));
    all.sort();
    assert!(all.len() >= 12, "{all:?}");
    all
}

/// A folder for `PATH` with only the tools that a script needs to start: no cargo, no apt-get.
fn tools() -> tempfile::TempDir {
    let tools = tempfile::tempdir().expect("a temporary directory");
    for tool in ["bash", "dirname", "env"] {
        let found = ["/usr/bin", "/bin"].map(|folder| Path::new(folder).join(tool));
        let found = found.iter().find(|path| path.exists());
        let found = found.unwrap_or_else(|| panic!("no {tool}"));
        std::os::unix::fs::symlink(found, tools.path().join(tool)).expect("a link");
    }
    tools
}

fn run(script: &Path, arguments: &[&str]) -> Output {
    let tools = tools();
    let mut command = Command::new(tools.path().join("bash"));
    command.arg(script).args(arguments);
    command.env("PATH", tools.path()).stdin(Stdio::null());
    command.output().expect("the script runs")
}

#[test]
fn help_is_the_header_and_nothing_is_done() {
    for script in scripts() {
        let source = fs::read_to_string(&script).expect("a script is text");
        let header = source.lines().skip(1);
        let header = header.take_while(|line| line.starts_with('#'));
        let header: String = header
            .map(|line| format!("{}\n", line[1..].strip_prefix(' ').unwrap_or(&line[1..])))
            .collect();
        for flag in ["--help", "-h"] {
            let output = run(&script, &[flag]);
            let name = script.display();
            assert_eq!(output.status.code(), Some(0), "{name}: {output:?}");
            assert_eq!(String::from_utf8_lossy(&output.stdout), header, "{name}");
            assert!(output.stderr.is_empty(), "{name}: {output:?}");
        }
        assert!(header.contains("Exit code: "), "{}", script.display());
    }
}

#[test]
fn a_flag_that_there_is_not_is_refused() {
    for script in scripts() {
        let output = run(&script, &["--no-such-flag"]);
        let name = script.file_name().expect("a name").to_string_lossy();
        assert_eq!(output.status.code(), Some(2), "{name}: {output:?}");
        let said = String::from_utf8_lossy(&output.stderr);
        let named = said.contains(&format!("scripts/{name}: ")) && said.contains("--no-such-flag");
        assert!(named, "{name}: {said}");
    }
}

#[test]
fn every_experiment_has_its_help_and_refuses_other_flags() {
    let lab = crate::root().join("scripts/lab");
    let names = "catchup delay forward kill reach rolling stall star starts tokens topics width";
    for name in names.split(' ') {
        let output = run(&lab, &[name, "--help"]);
        let help = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{name}: {output:?}");
        assert!(help.contains(&format!("scripts/lab {name} ")), "{help}");
        assert_eq!(help.matches("Exit code: ").count(), 1, "{help}");
        let output = run(&lab, &[name, "--no-such-flag", "1"]);
        assert_eq!(output.status.code(), Some(2), "{name}: {output:?}");
        let start = format!("scripts/lab {name}: --no-such-flag");
        assert!(output.stderr.starts_with(start.as_bytes()), "{output:?}");
    }
}

#[test]
fn scripts_have_the_run_bit() {
    for script in scripts().into_iter().chain([crate::root().join(".ci/run")]) {
        let mode = fs::metadata(&script).expect("it is there").mode();
        assert_eq!(mode & 0o100, 0o100, "chmod +x {}", script.display());
    }
}
