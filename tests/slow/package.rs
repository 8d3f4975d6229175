//! The parts of the Debian package that need no release build. `scripts/package --check` does the
//! rest.

use crate::support::{Place, millrace, succeeds};
use std::process::Command;

#[test]
fn the_package_has_the_notices_of_linked_libraries_and_recommends_cas() {
    let manifest: toml::Table = include_str!("../../Cargo.toml").parse().unwrap();
    let deb = &manifest["package"]["metadata"]["deb"];
    assert_eq!(deb["recommends"].as_str(), Some("ca-certificates"));
    assert!(deb["assets"].to_string().contains("target/package/NOTICES"));
    assert!(
        deb["assets"]
            .to_string()
            .contains("target/release/millrace-loadgen")
    );
    let mut command = Command::new("python3");
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    // This may wait for cargo's lock of its package cache.
    let output = command
        .arg("scripts/package.d/notices.py")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let notices = String::from_utf8(output.stdout).unwrap();
    for words in [
        "\nrustls v",
        "\nhdrhistogram v",
        ": aws-lc/LICENSE",
        ": zstd/LICENSE",
        "The Rust Project",
    ] {
        assert!(notices.contains(words), "{words}");
    }
    assert!(!notices.contains("\nproptest v") && !notices.contains(env!("CARGO_MANIFEST_DIR")));
}

#[test]
fn the_reload_of_the_service_fails_for_unusable_rules() {
    let unit = include_str!("../../scripts/package.d/millrace.service");
    let line = unit
        .lines()
        .find_map(|it| it.strip_prefix("ExecReload=/usr/bin/millrace "));
    let place = Place::new();
    let config = place.write_config(1, "[access]\nfile = \"access.toml\"\n");
    let reload = |rules: &str| {
        std::fs::write(config.with_file_name("access.toml"), rules).unwrap();
        let words = line.unwrap().strip_suffix(" /etc/millrace/node.toml");
        let mut command = millrace();
        command.args(words.unwrap().split(' ')).arg(&config);
        command
    };
    let good = "[anonymous]\nread = true\n";
    succeeds(reload(good));
    let _node = crate::support::Node::start(&config, &place.address());
    succeeds(reload(good));
    assert_eq!(
        crate::support::finish(reload("[anonym")).status.code(),
        Some(2)
    );
}
