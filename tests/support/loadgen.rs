//! Finds the load generator and the lab for end-to-end tests. Both are binaries of other packages.

use std::path::Path;
use std::process::Command;
use std::sync::Once;

/// The load generator: `LOADGEN_BIN`, or the one beside the node's binary.
pub fn loadgen() -> Command {
    static BUILT: Once = Once::new();
    program("loadgen", "LOADGEN_BIN", &BUILT)
}

/// The lab's program: `LAB_BIN`, or the one beside the node's binary.
pub fn lab() -> Command {
    static BUILT: Once = Once::new();
    program("lab", "LAB_BIN", &BUILT)
}

fn program(name: &str, variable: &str, built: &Once) -> Command {
    if let Some(path) = std::env::var_os(variable) {
        return Command::new(path);
    }
    let path = Path::new(env!("CARGO_BIN_EXE_millrace")).with_file_name(name);
    // A stale binary may speak another protocol, or pass where the current one would fail. Cargo
    // builds a package's binary with its test program, which has the same name.
    built.call_once(|| {
        let status = build_test(name).status().expect("cargo runs");
        assert!(status.success() && path.exists(), "{name}: not built");
    });
    Command::new(path)
}

/// Cargo, set to bring the test program `name` up to date in the folder of this build.
pub fn build_test(name: &str) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_millrace"));
    let folder = program.parent().expect("a folder");
    let profile = folder.file_name().and_then(|name| name.to_str());
    let profile = match profile.expect("the folder of a profile") {
        "debug" => "dev",
        other => other,
    };
    let mut command = Command::new(env!("CARGO"));
    command
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        // With the features of `cargo test --workspace`, so that nothing is built twice.
        .args(["test", "--quiet", "--workspace", "--no-run", "--test", name])
        .args(["--profile", profile, "--target-dir"])
        .arg(folder.parent().expect("the build directory"));
    // Cargo and the gate set these for a test. Build scripts watch them, and would run again.
    let is_of_test = |name: &String| {
        let starts = ["CARGO_PKG_", "CARGO_MANIFEST_", "RUSTC_BOOTSTRAP"];
        starts.iter().any(|start| name.starts_with(start))
    };
    for name in std::env::vars().map(|(name, _)| name).filter(is_of_test) {
        command.env_remove(name);
    }
    command
}
