//! The gateway behind a real nginx: syslog-ng ships through it, and curl and Chromium follow.

use super::kill_the_leader;
use crate::monitoring::browser::Browser;
use crate::monitoring::prometheus::need;
use crate::support::gateway::Gateway;
use crate::support::{Cluster, PATIENCE, die_with_us, ports, succeeds, wait_until, wait_up_to};
use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};

const NGINX: &str = include_str!("../../../examples/http/nginx.conf");
const SYSLOG_NG: &str = include_str!("../../../examples/http/syslog-ng.conf");
const SHARD: &str = "/v1/shards/0";

/// A program that ends with its handle.
struct Running(Child);

impl Running {
    fn new(mut command: Command) -> Running {
        die_with_us(command.env("no_proxy", "127.0.0.1"));
        Running(command.spawn().expect("it runs; fix: run scripts/setup"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Starts nginx as one process, with `site` in the place of the example. Returns its address.
fn nginx(cluster: &Cluster, site: &str, gateway: &str) -> (Running, String) {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let program = target.join("tools/nginx/usr/sbin/nginx");
    need(program.is_file(), "nginx");
    let address = format!("127.0.0.1:{}", ports::reserve(1));
    let site = site.replace("127.0.0.1:7080", gateway);
    let site = site.replace("127.0.0.1:8080", &address);
    let folders = ["client_body", "proxy", "fastcgi", "scgi", "uwsgi"];
    let folders = folders.map(|it| format!("{it}_temp_path {it};")).concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}\n\
         http {{ access_log off; {folders}\n{site}\n}}\n"
    );
    let prefix = cluster.file("nginx");
    fs::create_dir(&prefix).unwrap();
    fs::write(prefix.join("nginx.conf"), config).unwrap();
    let mut command = Command::new(program);
    command.args(["-e", "error.log", "-c", "nginx.conf", "-p"]);
    command.arg(prefix);
    let running = Running::new(command);
    wait_until("nginx listens", || TcpStream::connect(&address).is_ok());
    (running, address)
}

/// Starts syslog-ng with the example's destination. It sends the lines of the file `input`.
fn ship(set: &Cluster, address: &str) -> Running {
    let config = format!(
        "@version: current\n{}\nlog {{ source {{ file({:?} flags(no-parse) log-iw-size(5000)); }}; \
         destination(d_millrace); flags(flow-control); }};\n",
        SYSLOG_NG.replace("127.0.0.1:7080", address),
        set.file("input")
    );
    fs::write(set.file("shipper.conf"), config).unwrap();
    let mut command = Command::new("/usr/sbin/syslog-ng");
    command.args(["--foreground", "--no-caps"]);
    for (flag, name) in [
        ("-f", "conf"),
        ("-R", "persist"),
        ("-p", "pid"),
        ("-c", "control"),
    ] {
        command.arg(flag).arg(set.file(&format!("shipper.{name}")));
    }
    Running::new(command)
}

/// 100,000 lines, 22 MB: a burst of 5,000 lines of 1,200 bytes, a burst of 50 of 64,000 bytes, 50
/// single ones of that size, and otherwise 10 to 200 bytes.
fn log_lines() -> Vec<String> {
    let line = |number: usize| {
        let bytes = match number {
            40_000..45_000 => 1200,
            70_001..=70_050 => 64_000,
            _ if number % 2000 == 1999 && number != 99_999 || number == 500 => 64_000,
            _ => 10 + number * 37 % 191,
        };
        format!("line {number:05}{}\n", "x".repeat(bytes - 10))
    };
    (0..100_000).map(line).collect()
}

/// Ships the lines through a kill of the leader. Returns how many came twice.
fn duplicates_of_syslog_ng(site: &str, kills_gateway: bool) -> usize {
    let mut set = Cluster::new(3).shards(1).started();
    set.wait_until_led();
    let Gateway { mut process, http } = Gateway::with(&set, "--timeout-ms 60s");
    let (_nginx, proxy) = nginx(&set, site, &http.address);
    let lines = log_lines();
    fs::write(set.file("input"), lines.concat()).unwrap();
    let _shipper = ship(&set, &proxy);
    wait_until("the first lines arrive", || {
        http.metric("appended_records_total") > 0
    });
    // Without a majority, a request stays under way until the kills.
    let leader = set.leader(0);
    let followers: Vec<usize> = set.ids().filter(|it| *it != leader).collect();
    let signal = |signal| followers.iter().for_each(|it| set.node(*it).signal(signal));
    signal(libc::SIGSTOP);
    wait_until("a request is under way", || {
        let log = &set.logs(leader)[0];
        assert!(
            log["committed_offset"].as_u64() < Some(100_000),
            "too late to disturb"
        );
        log["log_end"] != log["high_watermark"] || !set.leads(leader, 0)
    });
    if kills_gateway {
        process.kill();
        process = Gateway::at(&set, &http.address, "--timeout-ms 60s").process;
    }
    signal(libc::SIGCONT);
    kill_the_leader(&mut set);
    wait_up_to(10 * PATIENCE, "the last line arrives", || {
        let last = http.get(&format!("{SHARD}?from=-1&format=lines"));
        last.body == lines[99_999]
    });
    let found = succeeds(set.command("read"));
    let distinct: BTreeSet<&str> = found.split_inclusive('\n').collect();
    assert!(distinct == lines.iter().map(String::as_str).collect());
    drop(process);
    found.lines().count() - lines.len()
}

#[test]
fn syslog_ng_loses_no_line_when_the_leader_is_killed() {
    assert_eq!(duplicates_of_syslog_ng(NGINX, false), 0);
}

/// Here nginx has its default limit for a body.
#[test]
fn syslog_ng_repeats_one_request_at_most_when_the_gateway_is_killed_too() {
    let site = NGINX.replace("client_max_body_size 16m;", "");
    assert_ne!(site, NGINX);
    let duplicates = duplicates_of_syslog_ng(&site, true);
    println!("{duplicates} duplicates");
    assert!(duplicates <= 1000);
}

#[test]
fn a_browser_resumes_its_events_when_the_gateway_is_stopped_or_killed() {
    let node = Cluster::new(1).shards(1).started();
    let Gateway { mut process, http } = Gateway::start(&node);
    let (_nginx, proxy) = nginx(&node, NGINX, &http.address);
    http.post(SHARD, "before the follow").ok();
    let browser = Browser::start();
    browser.open(&format!("http://{proxy}/healthz"));
    browser.run(&format!(
        "window.values = []; window.errors = 0;
         window.source = new EventSource('{SHARD}?from=end');
         source.onerror = () => errors++;
         source.onmessage = (event) => values.push(Number(JSON.parse(event.data).value));"
    ));
    let number = |script: &str| browser.run(script).as_u64().unwrap();
    wait_until("it follows", || number("return source.readyState") == 1);
    let mut end = 0;
    let mut append = || {
        let lines: String = (end..end + 1000).map(|it| format!("{it}\n")).collect();
        let output = crate::support::append(&node.address(1), 0, lines, &[]);
        crate::support::assert_appended(&output);
        end += 1000;
        end
    };
    // At the first restart, the browser has no record yet that it could resume from.
    for is_killed in [false, true, false] {
        let errors = number("return errors");
        if is_killed {
            process.kill();
        } else {
            assert!(process.stop().success());
        }
        append();
        wait_until("it has tried in vain", || {
            number("return errors") >= errors + 2
        });
        process = Gateway::at(&node, &http.address, "").process;
        let end = append();
        wait_until("it has caught up", || number("return values.length") >= end);
        append();
    }
    wait_until("all arrive", || number("return values.length") >= end);
    let expected = serde_json::json!((0..end).collect::<Vec<_>>());
    assert!(browser.run("return values") == expected);
}

#[test]
fn the_id_of_a_thousand_shards_passes_the_proxy() {
    let node = Cluster::new(1).shards(1).started();
    let gateway = Gateway::start(&node);
    let (_nginx, proxy) = nginx(&node, NGINX, &gateway.http.address);
    let marks = (0..1024).map(|shard| format!("{shard}:1000000000000:1052672"));
    let id = format!("Last-Event-ID: {}", Vec::from_iter(marks).join(","));
    let mut curl = Command::new("curl");
    curl.args([
        "-s",
        "-H",
        &id,
        &format!("http://{proxy}/v1/records?format=events"),
    ]);
    // Only the gateway can know that the log is shorter.
    let said = succeeds(curl);
    assert!(said.contains("out_of_range"), "{said}");
}

#[test]
fn only_a_page_of_the_proxys_own_origin_may_append() {
    let node = Cluster::new(1).shards(1).started();
    let gateway = Gateway::start(&node);
    let (_nginx, proxy) = nginx(&node, NGINX, &gateway.http.address);
    let mut page = gateway.http.clone();
    page.address.clone_from(&proxy);
    let post_from = |origin: &str| page.send("POST", SHARD, &[("origin", origin)], b"one");
    post_from(&format!("http://{proxy}")).ok();
    // The same host with another port is another origin.
    post_from("http://127.0.0.1").refused(403, "a web page");
}

/// By default nginx speaks HTTP/1.0 to the gateway, where a body ends with its connection.
#[test]
fn behind_a_plain_proxy_a_follow_that_breaks_off_does_not_look_complete() {
    let node = Cluster::new(1).shards(1).started();
    let Gateway { mut process, http } = Gateway::with(&node, "--proxy 127.0.0.1");
    let token = succeeds(node.command_on(1, "token new app --append --read"));
    let token = token.trim();
    let site = "server { listen 127.0.0.1:8080; location / { proxy_pass http://127.0.0.1:7080; \
                proxy_set_header Host $host; } }";
    let (_nginx, proxy) = nginx(&node, site, &http.address);
    http.with_token(token).post(SHARD, "one").ok();
    let curl = |token: Option<&str>, query: &str| {
        let mut command = Command::new("curl");
        command.args(["-sN", "--fail", "-H", "Host: logs.example.com"]);
        command.args(token.iter().flat_map(|it| ["--oauth2-bearer", it]));
        command.arg(format!(
            "http://{proxy}{SHARD}?follow=1&format=lines{query}"
        ));
        command.stdout(fs::File::create(node.file("followed")).unwrap());
        Running::new(command)
    };
    let exit_code = |mut curl: Running| {
        wait_until("curl ends", || curl.0.try_wait().unwrap().is_some());
        curl.0.wait().unwrap().code().unwrap()
    };
    // nginx runs as the gateway's own user.
    assert_eq!(exit_code(curl(None, "")), 22);
    assert_eq!(exit_code(curl(Some(token), "&count=1")), 0);
    for is_killed in [false, true] {
        let following = curl(Some(token), "");
        wait_until("the record passes the proxy", || {
            fs::read(node.file("followed")).unwrap() == b"one\n"
        });
        if is_killed {
            process.kill();
        } else {
            assert!(process.stop().success());
        }
        // A partial transfer.
        assert_eq!(exit_code(following), 18);
        process = Gateway::at(&node, &http.address, "--proxy 127.0.0.1").process;
    }
}
