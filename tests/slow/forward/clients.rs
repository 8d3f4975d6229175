//! ReductStore's own clients, reduct-py and reduct-js, use a node's bucket.
//!
//! `scripts/setup` installs them. The examples come from the installed packages. `clients.py` and
//! `clients.js` do what the examples leave out.

use crate::forward::kit::store::TOKEN;
use crate::support::{Node, PATIENCE, Place, finish, ports, succeeds, text, wait_until};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/slow/forward");

/// A node with a bucket.
struct Served {
    _node: Node,
    _place: Place,
    port: u16,
}

impl Served {
    fn start(bucket: &str, token: &str, port: u16) -> Served {
        let place = Place::new();
        let file = place.directory.path().join("token");
        fs::write(&file, token).expect("the token is written");
        let table = format!(
            "[bucket]\nname = {bucket:?}\nlisten = \"127.0.0.1:{port}\"\ntoken_file = {file:?}\n"
        );
        let served = Served {
            _node: Node::start(&place.init(&table), &place.address()),
            _place: place,
            port,
        };
        let head = format!("POST /api/v1/io/{bucket}/q");
        let query = br#"{"query_type":"QUERY"}"#;
        wait_until("the index has caught up", || {
            let stream = served.begin(&head, token, query.len());
            stream.is_some_and(|stream| end(stream, query).starts_with("HTTP/1.1 200"))
        });
        served
    }

    fn central() -> Served {
        Served::start("central", TOKEN, ports::reserve(1))
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Sends the headers of a request; none if the port is not open yet.
    fn begin(&self, head: &str, token: &str, length: usize) -> Option<TcpStream> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).ok()?;
        let text = format!(
            "{head} HTTP/1.1\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\
             content-length: {length}\r\n\r\n"
        );
        stream.write_all(text.as_bytes()).expect("sent");
        Some(stream)
    }
}

/// Sends the rest of a request, and returns the answer.
fn end(mut stream: TcpStream, body: &[u8]) -> String {
    stream.write_all(body).expect("sent");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

/// A file or folder that `scripts/setup` installs.
fn tool(path: &str) -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent();
    let path = target
        .expect("the target directory")
        .join("tools")
        .join(path);
    let shown = path.display();
    assert!(path.exists(), "{shown} is missing; run `scripts/setup`");
    path
}

fn python() -> Command {
    Command::new(tool("reduct-py/bin/python"))
}

fn node_js() -> Command {
    let mut command = Command::new("node");
    command.env("NODE_PATH", tool("reduct-js/node_modules"));
    command
}

/// Runs a client, which must succeed without a warning. Returns its output.
#[track_caller]
fn runs_quietly(command: Command) -> String {
    let output = finish(command);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success() && err.is_empty(), "{out}{err}");
    out
}

fn run_script(mut command: Command, script: &str, url: &str, more: &[&str]) -> String {
    command.arg(Path::new(FOLDER).join(script));
    command.args([url, TOKEN, "central"]).args(more);
    runs_quietly(command)
}

/// Runs the first example in this language from a README. The examples name a fixed port, so the
/// node and the example get a network of their own.
fn run_example(mut command: Command, flag: &str, readme: &str, language: &str) -> String {
    crate::need_root();
    let fence = format!("```{language}\n");
    let (_, rest) = readme.split_once(&fence).expect("an example");
    command.args([flag, rest.split_once("```").expect("its end").0]);
    let apart = std::thread::spawn(move || {
        // SAFETY: the call changes only this thread, and the processes that it starts.
        let made = unsafe { libc::unshare(libc::CLONE_NEWNET) };
        assert_eq!(made, 0, "{}", std::io::Error::last_os_error());
        let mut loopback = Command::new("ip");
        loopback.args(["link", "set", "lo", "up"]);
        succeeds(loopback);
        let _served = Served::start("my-bucket", "my-token", 8383);
        runs_quietly(command)
    });
    apart.join().expect("the example runs")
}

#[test]
fn the_readme_example_of_reduct_py_runs_without_a_warning() {
    let mut describe = python();
    let program = "import importlib.metadata as m; print(m.metadata('reduct-py')['Description'])";
    describe.args(["-c", program]);
    let printed = run_example(python(), "-c", &succeeds(describe), "python");
    let is_found = printed.contains("sensor-2") && printed.contains("<Blob data>");
    assert!(is_found && !printed.contains("sensor-1"), "{printed}");
}

#[test]
fn the_readme_example_of_reduct_js_runs_without_a_warning() {
    let readme = fs::read_to_string(tool("reduct-js/node_modules/reduct-js/README.md"));
    let printed = run_example(node_js(), "-e", &readme.expect("a README"), "js");
    assert_eq!(printed.matches("<Blob data>").count(), 1, "{printed}");
    assert!(printed.contains("1609498801000000"), "{printed}");
}

#[test]
fn reduct_py_gets_the_same_answers_as_from_a_reductstore() {
    let (store, served) = (crate::forward::store(), Served::central());
    let answers = |url: String| run_script(python(), "clients.py", &url, &["answers"]);
    let (expected, got) = (answers(store.url()), answers(served.url()));
    assert!(expected.contains("('cam/left', 2)"), "{expected}");
    assert!(got == expected, "millrace:\n{got}ReductStore:\n{expected}");
}

#[test]
fn reduct_py_mixes_entries_matches_its_own_labels_and_subscribes() {
    let served = Served::central();
    run_script(python(), "clients.py", &served.url(), &["check"]);
}

#[test]
fn reduct_js_mixes_entries_reads_wide_labels_and_streams() {
    let served = Served::central();
    run_script(node_js(), "clients.js", &served.url(), &[]);
}

/// The node gives up on a body after 30 s of silence, and never on one that moves.
#[test]
fn an_upload_that_moves_is_not_timed_out() {
    let served = Served::central();
    let begin = |time| {
        let head = format!("POST /api/v1/b/central/cam?ts={time}");
        served.begin(&head, TOKEN, 34).expect("the port is open")
    };
    let (mut moving, silent) = (begin(1), begin(2));
    for _ in 0..33 {
        moving.write_all(b"v").expect("sent");
        std::thread::sleep(Duration::from_secs(1));
    }
    let (moving, silent) = (end(moving, b"v"), end(silent, b""));
    assert!(moving.starts_with("HTTP/1.1 200"), "{moving}");
    assert!(silent.starts_with("HTTP/1.1 503"), "{silent}");
}
