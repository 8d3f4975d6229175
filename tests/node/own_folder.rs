//! Commands that name nodes, typed in a node's folder: which nodes get the operator's token.

use crate::support::machine::Machine;
use crate::support::{Node, Place, assert_appended, fails, feed, finish, succeeds};
use std::io::Read;
use std::net::TcpListener;

#[test]
fn named_nodes_of_the_own_cluster_take_orders() {
    for flags in ["", "--secure-clients"] {
        let a = Machine::founder(&format!("--set cluster.stream_shards=2 {flags}"));
        let b = Machine::joining(&a.invitation());
        succeeds(a.command(&format!("node add {}", b.address)));
        for words in [
            "scrub --now",
            "link pause 1",
            "link resume 1",
            "stream create orders",
        ] {
            succeeds(a.command(&format!("{words} --node {}", b.address)));
        }
        let mut scrub = a.command("scrub --repair");
        scrub.env("MILLRACE_NODES", format!("{},{}", a.address, b.address));
        succeeds(scrub);
    }
}

#[test]
fn the_system_configuration_serves_in_any_other_folder() {
    let (own, elsewhere) = (Machine::founder("--secure-clients"), Machine::new());
    assert_eq!(finish(elsewhere.command("read")).status.code(), Some(2));
    let mut append = elsewhere.command("append");
    append.env("MILLRACE_SYSTEM_CONFIG", own.file("millrace.toml"));
    assert_appended(&feed(append, "one\n"));
}

#[test]
fn other_clusters_are_asked_without_a_name() {
    let own = Machine::founder("");
    // A node refuses a token that it does not know, so success shows that it got none.
    let other = Machine::founder("");
    let there = |words: &str| own.command(&format!("{words} --node {}", other.address));
    assert_appended(&feed(there("append"), "one\n"));
    fails(there("scrub --now"), &["anonymous", "`control`"]);

    let place = Place::new();
    let _without_tls = Node::start(&place.write_config(1, ""), &place.address());
    let there = |words: &str| own.command(&format!("{words} --node {}", place.address()));
    assert_appended(&feed(there("append"), "two\n"));
    assert_eq!(succeeds(there("read")), "two\n");
}

#[test]
fn the_token_never_travels_in_clear() {
    let own = Machine::new();
    succeeds(own.init(""));
    let token = std::fs::read_to_string(own.file("operator.token")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let status = own.command(&format!("status --node {}", listener.local_addr().unwrap()));
    let listening = std::thread::spawn(move || {
        [(); 2].map(|()| {
            let mut bytes = vec![0; 1 << 16];
            let count = listener.accept().unwrap().0.read(&mut bytes).unwrap();
            bytes.truncate(count);
            bytes
        })
    });
    fails(status, &[]);
    let [first, second] = listening.join().unwrap();
    const TLS_HANDSHAKE: u8 = 22;
    assert_eq!(first[0], TLS_HANDSHAKE);
    assert_ne!(second[0], TLS_HANDSHAKE);
    for bytes in [first, second] {
        assert!(!String::from_utf8_lossy(&bytes).contains(token.trim()));
    }
}
