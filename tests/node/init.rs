//! `millrace init` and `millrace node`: what they make, and what they refuse. `slow/founding.rs`
//! has the lost disks.

use crate::support::copies::{assert_unchanged, files};
use crate::support::machine::Machine;
use crate::support::{
    Cluster, Node, append, assert_appended, fails, feed, http, refuses, succeeds, wait_until,
};
use std::fs;
use std::os::unix::fs::MetadataExt;

#[test]
fn a_new_cluster_has_everything_on_and_takes_orders_only_with_the_token() {
    let a = Machine::founder("");
    assert_appended(&append(&a.address, 0, "one\n", &[]));
    assert_eq!(succeeds(a.command("read --cursor billing")), "one\n");
    assert!(succeeds(a.command("finalize")).contains("nothing is left to do"));
    assert!(succeeds(a.command("status --wait 20")).contains("all is well"));
    succeeds(a.command("check"));
    for name in ["secret", "node.key", "join.token", "operator.token"] {
        assert_eq!(fs::metadata(a.file(name)).unwrap().mode() & 0o777, 0o600);
    }
    // A mistake uses up no id.
    refuses(
        Machine::new().init(&format!("{} --set log.sync=x", a.invitation())),
        &["log.sync"],
    );
    let b = Machine::joining(&a.invitation());
    let add = format!("node add {}", b.address);
    fails(
        a.command(&format!("{add} --node {} --ca-file ca.pem", a.address)),
        &["lacks the right `control`"],
    );
    assert!(succeeds(a.command(&format!("{add} --dry-run"))).contains("add node 2; move 2 of 4"));
    refuses(a.command("node remove 2"), &["there is no node 2"]);
    refuses(a.command("node remove 1"), &["no node would stay"]);
    let same_id = Machine::joining(&format!("{} --node-id 2", a.invitation()));
    fails(
        a.command(&format!("{add} {}", same_id.address)),
        &["has the id 2, like"],
    );
}

#[test]
fn a_further_node_ends_no_connection_of_the_shards_that_stay() {
    let [a, _b, _c] = Machine::cluster("");
    succeeds(a.command("stream create wide --shards 60"));
    let (d, before) = (Machine::joining(&a.invitation()), a.sockets());
    succeeds(a.command(&format!("node add {}", d.address)));
    let kept = before.intersection(&a.sockets()).count();
    assert!(kept > 12, "{kept} of {}", before.len());
    succeeds(d.command("status --wait 60"));
}

#[test]
fn one_flag_closes_the_cluster_to_strangers() {
    let a = Machine::founder("--secure-clients");
    let b = Machine::joining(&a.invitation());
    succeeds(b.command(&format!("node add {}", b.address)));
    assert_appended(&feed(b.command("append"), "one\n"));
    for it in [&a, &b] {
        let read = format!("read --node {}", it.address);
        let elsewhere = Machine::new();
        fails(elsewhere.command(&read), &["TLS"]);
        fails(
            it.command(&format!("{read} --ca-file ca.pem")),
            &["anonymous"],
        );
    }
}

#[test]
fn a_gateway_does_not_lend_the_operators_token_unasked() {
    let (a, address) = (
        Machine::founder("--secure-clients"),
        Machine::new().address.clone(),
    );
    let _gateway = Node::spawn(a.command(&format!("gateway --listen {address}")), &address);
    let (status, body) = http::ask(&address, "GET", "/v1/shards/0");
    assert!(
        status == 403 && body.contains("anonymous"),
        "{status} {body}"
    );
}

#[test]
fn a_lone_founder_repairs_its_list() {
    let mut a = Machine::founder("");
    succeeds(a.command("status --wait 20"));
    let file = succeeds(a.command("resize"));
    a.kill();
    fs::write(a.file("data/members.toml"), "junk").unwrap();
    a.start();
    assert_appended(&feed(a.command("append"), "one\n"));
    assert_eq!(succeeds(a.command("resize")), file);
}

#[test]
fn init_overwrites_nothing_and_a_failure_leaves_nothing() {
    let a = Machine::new();
    refuses(a.init("--set log.retention=fifo"), &["needs a bound"]);
    refuses(a.init("--set cluster.join=false"), &["cluster.join"]);
    refuses(a.init("--set shards=3"), &["shards"]);
    refuses(
        a.command("init --address 0.0.0.0:7100"),
        &["names no machine"],
    );
    assert_eq!(fs::read_dir(a.file("")).unwrap().count(), 0);

    fs::create_dir(a.file("data")).unwrap();
    for name in ["millrace.toml", "node.key", "data/node.toml"] {
        fs::write(a.file(name), "mine").unwrap();
        let before = files(&a.file(""));
        fails(a.init(""), &[name, "never overwrites"]);
        assert_unchanged(&a.file(""), &before);
        fs::remove_file(a.file(name)).unwrap();
    }
    let said = succeeds(a.init(""));
    assert!(
        said.contains("shards: 12") && said.contains("own user needs no token"),
        "{said}"
    );
    let word = fs::read(a.file("join.token")).unwrap();
    fs::write(a.file("join.token"), &word[..500]).unwrap();
    refuses(Machine::new().init(&a.invitation()), &["cut off"]);
}

#[test]
fn a_new_hand_written_cluster_finalizes_itself() {
    for nodes in [1, 3] {
        let cluster = Cluster::by_hand(nodes).started();
        cluster.wait_until_led();
        wait_until("all have finalized", || {
            succeeds(cluster.command("finalize")).contains("nothing is left to do")
        });
        assert!(!cluster.log(1).contains("all formats of millrace 0.4"));
    }
}

#[test]
fn a_join_token_with_an_outdated_secret_is_refused() {
    let mut a = Machine::founder("");
    a.stop();
    fs::write(a.file("secret"), "n".repeat(32)).unwrap();
    a.start();
    let mut b = Machine::new();
    fs::copy(a.file("join.token"), b.file("old.token")).unwrap();
    let invitation = format!("{} --token-file old.token", a.address);
    for role in ["--join", "--mirror-of"] {
        let init = b.init(&format!("{role} {invitation}"));
        fails(init, &["another secret", "--set cluster.secret_file=new"]);
        assert!(!b.file("millrace.toml").exists());
    }
    fs::copy(a.file("secret"), b.file("new")).unwrap();
    succeeds(b.init(&format!(
        "--join {invitation} --set cluster.secret_file=new"
    )));
    assert_eq!(b.id(), 2, "a refusal uses up no id");
    b.start();
    succeeds(a.command(&format!("node add {}", b.address)));
}
