//! A real Prometheus that scrapes nodes under test, and the other tools that read their pages.
//!
//! `scripts/setup` puts them on the machine. Without its tool a test fails.

use crate::support::http::ask;
use crate::support::{finish, ports, text, wait_until};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A tool of Prometheus, unpacked below the target directory.
pub fn tool(name: &str) -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let path = target.join("tools/prometheus/usr/bin").join(name);
    need(path.is_file(), name);
    path
}

/// Fails the test if a tool is missing.
#[track_caller]
pub fn need(is_there: bool, name: &str) {
    assert!(is_there, "{name} is missing; fix: run scripts/setup");
}

/// The server, which ends with its handle.
pub struct Prometheus {
    child: Child,
    address: String,
    _directory: tempfile::TempDir,
}

impl Prometheus {
    /// Starts a server that scrapes these HTTP ports once a second.
    pub fn start(nodes: &[String]) -> Prometheus {
        let program = tool("prometheus");
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let config = directory.path().join("prometheus.yml");
        let targets = nodes.join("', '");
        let text = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n  \
             - job_name: millrace\n    static_configs:\n      - targets: ['{targets}']\n"
        );
        std::fs::write(&config, text).unwrap();
        let address = format!("127.0.0.1:{}", ports::reserve(1));
        let child = Command::new(program)
            .arg(format!("--config.file={}", config.display()))
            .arg(format!(
                "--storage.tsdb.path={}",
                directory.path().display()
            ))
            .arg(format!("--web.listen-address={address}"))
            .arg("--log.level=error")
            .stdin(Stdio::null())
            .spawn()
            .expect("Prometheus starts");
        let server = Prometheus {
            child,
            address,
            _directory: directory,
        };
        wait_until("Prometheus listens", || {
            std::net::TcpStream::connect(&server.address).is_ok()
        });
        server
    }

    /// Evaluates an expression. Returns each sample's value, which may be NaN.
    pub fn query(&self, expression: &str) -> Vec<f64> {
        let path = format!("/api/v1/query?query={}", escaped(expression));
        let (code, body) = ask(&self.address, "GET", &path);
        if code == 503 {
            return Vec::new(); // It is still starting.
        }
        assert_eq!(code, 200, "{expression}: {body}");
        let answer: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{body}"));
        let rows = answer["data"]["result"].as_array().expect("a vector");
        let value = |row: &Value| row["value"][1].as_str().unwrap().parse().unwrap();
        rows.iter().map(value).collect()
    }

    /// Waits until an expression returns at least one sample and all samples are numbers.
    pub fn wait_for_numbers(&self, expression: &str) -> Vec<f64> {
        let mut values = Vec::new();
        wait_until(expression, || {
            values = self.query(expression);
            !values.is_empty() && values.iter().all(|value| value.is_finite())
        });
        values
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A text as the value of a URL's parameter.
fn escaped(text: &str) -> String {
    let byte = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'.' => char::from(byte).to_string(),
        other => format!("%{other:02X}"),
    };
    text.bytes().map(byte).collect()
}

/// Parses a page with the Python client's OpenMetrics parser. Returns the number of families.
pub fn python_reads(page: &str, file: &Path) -> usize {
    const PROGRAM: &str = "import sys\n\
        from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse\n\
        print(len(list(parse(open(sys.argv[1], encoding='utf-8').read()))))";
    let library = "/usr/lib/python3/dist-packages/prometheus_client";
    need(Path::new(library).is_dir(), "Python's prometheus_client");
    std::fs::write(file, page).unwrap();
    let mut command = Command::new("/usr/bin/python3");
    command.args(["-c", PROGRAM]).arg(file);
    let output = finish(command);
    let said = text(&output.stderr);
    assert!(output.status.success(), "{said}");
    text(&output.stdout).trim().parse().expect("a number")
}
