//! Settings that differ: from the last start, between nodes, or between the clusters of a star.

use crate::support::gateway::Gateway;
use crate::support::star::star;
use crate::support::{Cluster, die_with_us, fails, finish, noise, text, wait_until};
use std::io::Write;
use std::process::Stdio;

fn restart_with(single: &mut Cluster, settings: &str) {
    single.stop(1);
    single.set(settings);
    single.start_node(1);
    single.wait_until_led();
}

#[test]
fn a_running_gateway_follows_the_batch_limit_up_and_down() {
    let mut single = Cluster::new(1)
        .with("link.max_batch_bytes = 8192")
        .started();
    let gateway = Gateway::start(&single);
    let post = |body: &str| gateway.http.post("/v1/records?format=lines", body);
    let large = noise(20_000);
    post(&large).refused(413, "link.max_batch_bytes");

    restart_with(&mut single, "link.max_batch_bytes = 65536");
    post("the gateway has reconnected").ok();
    post(&large).ok();

    restart_with(&mut single, "link.max_batch_bytes = 4096");
    post("the gateway has reconnected").ok();
    post(&"many lines need smaller batches now\n".repeat(500)).ok();
}

#[test]
fn a_running_append_follows_a_raised_batch_limit() {
    let mut single = Cluster::new(1)
        .with("link.max_batch_bytes = 100000")
        .started();
    let mut command = single.command("append");
    die_with_us(command.stdin(Stdio::piped()).stdout(Stdio::null()));
    let mut append = command.spawn().unwrap();
    let mut input = append.stdin.take().unwrap();
    writeln!(input, "connected").unwrap();
    single.wait("the first line", |it| it["committed_offset"] == 1);
    restart_with(&mut single, "link.max_batch_bytes = 300000");
    writeln!(input, "reconnected").unwrap();
    single.wait("the second line", |it| it["committed_offset"] == 2);
    writeln!(input, "{}", noise(200_000)).unwrap();
    drop(input);
    assert!(append.wait().unwrap().success());
}

#[test]
fn star_commands_name_a_batch_limit_that_differs() {
    let [mut primary, mut secondary] = star(1);
    secondary.wait_level_with(&primary);
    let raised = "link.max_batch_bytes = 131072";
    restart_with(&mut primary, raised);
    let cause = "link.max_batch_bytes = 65408 instead of 131072";
    for words in ["status", "star show", "star switch 2"] {
        wait_until(words, || {
            let output = finish(primary.command(words));
            text(&[output.stdout, output.stderr].concat()).contains(cause)
        });
    }
    // The primary runs, so a promotion would make a second one.
    fails(secondary.command("star promote --force"), &["cluster 1"]);

    secondary.stop(1);
    secondary.set(raised);
    secondary.start_node(1);
    primary.append(0..10);
    secondary.wait_level_with(&primary);
}

#[test]
fn status_names_a_crash_wait_that_differs() {
    let mut set = Cluster::start(2);
    set.stop(2);
    set.set_node(2, "cluster.crash_wait_s = 0");
    set.start_node(2);
    wait_until("the warning", || {
        text(&finish(set.command("status")).stdout).contains("cluster.crash_wait_s = 0")
    });
}
