//! Clients that OpenAPI Generator makes, with its defaults, from the gateway's `openapi.json`.
//!
//! `generated_clients/run` generates a client, and builds and runs the program beside it. Each
//! program creates the stream `orders`, appends, and works the records off as the group `billing`.
//! `scripts/setup --openapi` fetches the generator.

use crate::support::gateway::Gateway;
use crate::support::streams::pooled;
use crate::support::{die_with_us, succeeds, text};
use std::path::Path;
use std::process::Command;

/// How many records each program appends.
const RECORDS: usize = 100;

fn works(language: &str) {
    let node = pooled(1, 3);
    let gateway = Gateway::start(&node);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tools = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tools");
    let mut command = Command::new(root.join("tests/slow/reach/generated_clients/run"));
    command
        .arg(language)
        .arg(format!("http://{}", gateway.http.address))
        .arg(tools.join("openapi"))
        .arg(node.file("client"));
    die_with_us(&mut command);
    // A first build can take longer than `succeeds` waits. The programs have their own deadlines.
    let output = command.output().expect("the script runs");
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.success(), "{said}");
    let all = succeeds(node.command("read --stream orders"));
    assert_eq!(all.lines().count(), RECORDS);
    let left = succeeds(node.command("read --stream orders --group billing"));
    assert_eq!(left, "", "the group has not committed these records");
}

#[test]
#[ignore = "scripts/check long runs it"]
fn a_generated_go_client_appends_and_works_in_a_group() {
    works("go");
}

#[test]
#[ignore = "scripts/check long runs it"]
fn a_generated_java_client_appends_and_works_in_a_group() {
    works("java");
}
