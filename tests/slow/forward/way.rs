//! The way to the target: proxies, slow lines, changing causes, and a stop during a request.

use crate::forward::edge::{Edge, assert_has, task};
use crate::forward::kit::proxy::Proxy;
use crate::forward::store;
use crate::support::{Node, finish, millrace, ports, text, wait_until, wait_up_to};
use millrace::client::NewRecord;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

/// A command for the node's configuration, with these proxy variables and no others.
fn command(edge: &Edge, name: &str, variables: &[(&str, &str)]) -> Command {
    let mut command = millrace();
    for name in ["http_proxy", "https_proxy", "all_proxy", "no_proxy"] {
        command.env_remove(name).env_remove(name.to_uppercase());
    }
    command.envs(variables.iter().copied());
    command.args([name, "--config"]).arg(&edge.config);
    command
}

/// Restarts the node. Returns the file of its log.
fn restart(edge: &mut Edge, variables: &[(&str, &str)]) -> PathBuf {
    edge.stop();
    let log = edge.config.with_extension("log");
    let mut serve = command(edge, "serve", variables);
    serve.stderr(File::create(&log).unwrap());
    edge.node = Some(Node::spawn(serve, &edge.place.address()));
    log
}

/// Waits until the task is disconnected for this cause. Returns the fix.
fn wait_for_cause(edge: &Edge, words: &str) -> String {
    let mut fix = String::new();
    wait_until(words, || {
        let task = edge.task("copy");
        task["fix"].as_str().unwrap_or("").clone_into(&mut fix);
        let cause = task["cause"].as_str().unwrap_or("");
        task["status"] == "disconnected" && cause.contains(words)
    });
    fix
}

/// Serves one `CONNECT` to `target`, until the client closes the tunnel.
fn tunnel(listener: &TcpListener, target: &str) {
    let (mut client, _) = listener.accept().unwrap();
    let lines = BufReader::new(&client).lines().map(Result::unwrap);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert_eq!(head[0], format!("CONNECT {target} HTTP/1.1"));
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
    let server = TcpStream::connect(target).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &server, &mut &client));
        let _ = io::copy(&mut &client, &mut &server);
        let _ = server.shutdown(Shutdown::Both);
    });
}

#[test]
fn a_proxy_is_used_as_curl_does_or_refused_by_name() {
    let store = store();
    let address = format!("127.0.0.1:{}", ports::reserve(1));
    let (proxy, socks) = (format!("http://{address}"), format!("socks5://{address}"));
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    let networks = ("NO_PROXY", "localhost, 127.0.0.0/8");
    let direct = [
        &[("HTTPS_PROXY", &proxy[..])][..],
        &[("http_proxy", &proxy), networks],
    ];
    for (time, variables) in (1..).zip(direct) {
        restart(&mut edge, variables);
        edge.append("camera-1", [time]);
        wait_until("it goes directly", || {
            store.has("central", "camera-1", time)
        });
    }

    // `check` connects to nothing.
    let checked = finish(command(
        &edge,
        "check",
        &[("http_proxy", "http://proxy.invalid:1")],
    ));
    let said = text(&checked.stdout);
    assert!(said.contains("send the token unencrypted"), "{said}");

    let variables = [("ALL_PROXY", &socks[..])];
    let words = "ALL_PROXY names a SOCKS5 proxy";
    let checked = finish(command(&edge, "check", &variables));
    let said = text(&checked.stdout);
    assert!(!checked.status.success() && said.contains(words), "{said}");
    restart(&mut edge, &variables);
    edge.append("camera-1", [3]);
    assert!(wait_for_cause(&edge, words).contains("http://HOST:PORT"));

    restart(&mut edge, &[("http_proxy", &proxy)]);
    let fix = wait_for_cause(&edge, &format!("the proxy {address} of http_proxy: "));
    assert!(fix.contains("that the proxy runs"), "{fix}");
    assert!(!store.has("central", "camera-1", 3));

    let (listener, target) = (TcpListener::bind(&address).unwrap(), store.address());
    let serves = thread::spawn(move || tunnel(&listener, &target));
    edge.run(&["forward", "resume", "copy"]);
    wait_until("it goes through", || store.has("central", "camera-1", 3));
    edge.stop();
    serves.join().unwrap();
    assert_has(&store, "camera-1", 1..=3);
}

#[test]
fn each_new_cause_is_logged_while_a_task_stays_disconnected() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    proxy.refuse(true);
    let mut edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    let log = restart(&mut edge, &[]);
    edge.append("camera-1", [1]);
    wait_for_cause(&edge, "Connection refused");
    proxy.answer(u64::MAX, 401, &[("x-reduct-error", "Invalid token")]);
    proxy.refuse(false);
    wait_until("two more attempts fail", || proxy.requests() >= 2);
    edge.stop();
    let log = fs::read_to_string(log).unwrap();
    for cause in ["Connection refused", "401 Invalid token"] {
        assert_eq!(log.matches(cause).count(), 1, "{log}");
    }
}

fn append_large(edge: &Edge, time: u64, bytes: usize) {
    let record = NewRecord::new(vec![7; bytes]).key("camera-1");
    let producer = edge.producer();
    let sent = producer.send(record.timestamp_us(time));
    sent.unwrap().wait().unwrap();
}

#[test]
fn a_clean_stop_lets_the_request_under_way_finish() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    proxy.limit(100_000);
    let mut edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    append_large(&edge, 1, 250_000);
    append_large(&edge, 2, 900_000);
    wait_until("the request is under way", || proxy.bytes_up() > 10_000);
    edge.stop();
    assert!(store.has("central", "camera-1", 1));
    assert!(proxy.bytes_up() < 260_000, "no further request begins");
}

mod soak {
    use super::*;

    /// `crates/forward/src/bucket/target/line_tests.rs` has the small version.
    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_record_of_a_megabyte_crosses_64_kbit_once() {
        let store = store();
        let proxy = Proxy::to(&store.address());
        proxy.limit(8_000);
        let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
        append_large(&edge, 1, 1_000_000);
        wait_up_to(Duration::from_secs(300), "it arrives", || {
            thread::sleep(Duration::from_secs(1));
            edge.task("copy")["counts"]["delivered"] == 1
        });
        assert!(proxy.bytes_up() < 1_100_000, "{}", proxy.bytes_up());
        assert!(edge.task("copy")["errors"]["0"].is_null(), "no timeout");
    }
}
