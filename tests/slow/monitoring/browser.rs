//! A real Chromium without a window, driven over the WebDriver protocol (W3C) by ChromeDriver.
//!
//! It has its own profile, and flags that stop it from contacting anything but the page.

use crate::monitoring::prometheus::need;
use crate::support::{PATIENCE, ports, wait_until};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

pub struct Browser {
    driver: Child,
    port: u16,
    session: String,
    _profile: tempfile::TempDir,
}

impl Browser {
    pub fn start() -> Browser {
        let on_path = |name: &str| {
            let path = std::env::var_os("PATH").unwrap_or_default();
            std::env::split_paths(&path).any(|folder| folder.join(name).is_file())
        };
        for program in ["chromium", "chromedriver"] {
            need(on_path(program), program);
        }
        let profile = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let port = ports::reserve(1);
        let driver = Command::new("chromedriver")
            .arg(format!("--port={port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("ChromeDriver starts");
        let mut browser = Browser {
            driver,
            port,
            session: String::new(),
            _profile: profile,
        };
        wait_until("ChromeDriver listens", || {
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        let session = browser.ask("POST", "/session", &browser.wishes());
        browser.session = session["sessionId"].as_str().expect("a session").to_owned();
        browser
    }

    fn wishes(&self) -> Value {
        let profile = format!("--user-data-dir={}", self._profile.path().display());
        let mut flags = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-dev-shm-usage",
            &profile,
        ];
        // SAFETY: the call only reads the user id. Chromium refuses to start as root with its
        // sandbox.
        if unsafe { libc::geteuid() } == 0 {
            flags.push("--no-sandbox");
        }
        json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": flags },
            "goog:loggingPrefs": { "browser": "ALL", "performance": "ALL" },
        } } })
    }

    pub fn open(&self, url: &str) {
        self.of_session("/url", &json!({ "url": url }));
    }

    /// What a script in the page returns.
    pub fn run(&self, script: &str) -> Value {
        self.of_session("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// The text that a reader sees.
    pub fn text(&self) -> String {
        let text = self.run("return document.body.innerText");
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the page shows a text.
    pub fn wait_for(&self, text: &str) {
        let until = Instant::now() + PATIENCE;
        while !self.text().contains(text) {
            let late = Instant::now() > until;
            assert!(!late, "the page never shows `{text}`:\n{}", self.text());
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
    }

    /// Sets the page's width in CSS pixels, and a light or dark colour scheme.
    pub fn look_like(&self, width: u32, scheme: &str) {
        let size =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.devtools("Emulation.setDeviceMetricsOverride", size);
        let scheme = json!({ "name": "prefers-color-scheme", "value": scheme });
        self.devtools(
            "Emulation.setEmulatedMedia",
            json!({ "features": [scheme] }),
        );
    }

    /// What the console holds since the last call, warnings and errors only.
    pub fn complaints(&self) -> Vec<String> {
        let lines = self.of_session("/se/log", &json!({ "type": "browser" }));
        let lines = lines.as_array().expect("a list").iter();
        let grave = lines.filter(|line| line["level"] == "SEVERE" || line["level"] == "WARNING");
        grave.map(|line| line["message"].to_string()).collect()
    }

    /// Every URL requested since the start, except the browser's internal pages and inline data.
    pub fn requests(&self) -> Vec<String> {
        let lines = self.of_session("/se/log", &json!({ "type": "performance" }));
        let lines = lines.as_array().expect("a list").iter();
        let events = lines.filter_map(|line| {
            let event: Value = serde_json::from_str(line["message"].as_str()?).ok()?;
            let event = &event["message"];
            let url = event["params"]["request"]["url"].as_str()?;
            let own = url.starts_with("chrome:") || url.starts_with("data:");
            let sent = event["method"] == "Network.requestWillBeSent";
            (sent && !own).then(|| url.to_owned())
        });
        events.collect()
    }

    fn devtools(&self, command: &str, parameters: Value) -> Value {
        let order = json!({ "cmd": command, "params": parameters });
        self.of_session("/goog/cdp/execute", &order)
    }

    fn of_session(&self, path: &str, body: &Value) -> Value {
        let path = format!("/session/{}{path}", self.session);
        self.ask("POST", &path, body)
    }

    /// The `value` of ChromeDriver's answer.
    fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let (head, body) = self.send(method, path, body).expect("ChromeDriver answers");
        let value: Value = serde_json::from_str(&body).unwrap_or_else(|_| panic!("{body}"));
        assert!(head.contains(" 200 "), "{path}: {body}");
        value["value"].clone()
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> io::Result<(String, String)> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(2 * PATIENCE))?;
        let (body, port) = (body.to_string(), self.port);
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: 127.0.0.1:{port}\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        // The driver keeps the connection open: the answer ends where its head says.
        let mut stream = BufReader::new(stream);
        let (mut head, mut length) = (String::new(), 0);
        loop {
            let from = head.len();
            stream.read_line(&mut head)?;
            match head[from..].trim().split_once(':') {
                Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                    length = value.trim().parse().map_err(io::Error::other)?;
                }
                None if head[from..].trim().is_empty() => break,
                _ => {}
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        Ok((head, String::from_utf8(body).map_err(io::Error::other)?))
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ends Chromium too, also one whose start took too long: killing the driver would leave it.
        let asked = self.send("GET", "/shutdown", &json!({})).is_ok();
        let until = Instant::now() + PATIENCE;
        while asked && Instant::now() < until && matches!(self.driver.try_wait(), Ok(None)) {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
