//! Requests to a node's admin port, and a cluster for the tests of what operators see there.

use super::{Cluster, PATIENCE, append, assert_appended};
use std::io::{Read, Write};
use std::net::TcpStream;

/// One shard that node 1 leads, because no election starts within a test. Its credit is 128 KiB, so
/// a suspended follower soon has none. It does not run yet.
pub fn led_by_node_1(nodes: usize) -> Cluster {
    with_little_credit(Cluster::new(nodes)).with("cluster.election_timeout_ms = 600000")
}

/// The same on hand-written files, with node 1 as the fixed leader.
pub fn fixed_on_node_1(nodes: usize) -> Cluster {
    with_little_credit(Cluster::by_hand(nodes)).with("cluster.election = false")
}

fn with_little_credit(cluster: Cluster) -> Cluster {
    cluster.shards(1).with(
        "log = { segment_bytes = 2097152, max_block_bytes = 65536 }
         link = { initial_credit_bytes = 131072, rpc_timeout_ms = 60000 }",
    )
}

/// Appends records of 400 bytes to shard 0.
#[track_caller]
pub fn append_lines(cluster: &Cluster, count: usize) {
    let line = |number| format!("{number} {}\n", "x".repeat(400));
    let input: String = (0..count).map(line).collect();
    let flags = ["--level", "quorum", "--timeout-ms", "20000"];
    assert_appended(&append(&cluster.address(1), 0, input, &flags));
}

/// The status code and the body of a node's page.
pub fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    ask(&cluster.admin(node), "GET", path)
}

/// Posts an order to a node's admin port, with the operator's token.
pub fn order(cluster: &Cluster, node: usize, path: &str, body: &str) -> (u16, String) {
    let address = cluster.admin(node);
    let mut headers = format!("host: {address}\r\n");
    if let Some(bearer) = cluster.credentials().bearer() {
        headers += &format!("authorization: Bearer {bearer}\r\n");
    }
    send(&address, &format!("POST {path}"), &headers, body)
}

pub fn ask(address: &str, method: &str, path: &str) -> (u16, String) {
    ask_as(address, method, path, &format!("host: {address}\r\n"))
}

/// Sends an HTTP request with the given headers.
pub fn ask_as(address: &str, method: &str, path: &str, headers: &str) -> (u16, String) {
    send(address, &format!("{method} {path}"), headers, "")
}

pub fn send(address: &str, line: &str, headers: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("the HTTP port is open");
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.0\r\n{headers}connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("HTTP has a head");
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    (code.expect("HTTP has a code"), body.to_owned())
}
