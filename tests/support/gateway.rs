//! A gateway as a real process, and an HTTP client for it.

use super::{Cluster, Node, PATIENCE, die_with_us, ports, text};
use serde_json::Value;
use ureq::http::{HeaderMap, Request};

pub struct Gateway {
    pub process: Node,
    pub http: Http,
}

#[derive(Clone)]
pub struct Http {
    pub address: String,
    agent: ureq::Agent,
    token: Option<String>,
}

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

impl Gateway {
    pub fn start(cluster: &Cluster) -> Gateway {
        Gateway::with(cluster, "")
    }

    pub fn with(cluster: &Cluster, flags: &str) -> Gateway {
        Gateway::at(cluster, &format!("127.0.0.1:{}", ports::reserve(1)), flags)
    }

    pub fn at(cluster: &Cluster, address: &str, flags: &str) -> Gateway {
        let mut command = cluster.command(format!("gateway --listen {address} {flags}").trim());
        command.stderr(std::fs::File::create(cluster.file("gateway.log")).unwrap());
        die_with_us(&mut command);
        let config = ureq::Agent::config_builder().http_status_as_error(false);
        let config = config.proxy(None).timeout_global(Some(20 * PATIENCE));
        Gateway {
            process: Node::spawn(command, address),
            http: Http {
                address: address.to_owned(),
                agent: config.build().into(),
                token: None,
            },
        }
    }
}

impl Http {
    /// A client that sends this token with each request.
    pub fn with_token(&self, token: &str) -> Http {
        Http {
            token: Some(token.to_owned()),
            ..self.clone()
        }
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[], b"")
    }

    #[track_caller]
    pub fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Reply {
        self.send("POST", path, &[], body.as_ref())
    }

    #[track_caller]
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        let url = format!("http://{}{path}", self.address);
        let mut request = Request::builder().method(method).uri(url);
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request = headers.iter().fold(request, |to, it| to.header(it.0, it.1));
        let response = match method {
            "GET" | "HEAD" => self.agent.run(request.body(()).unwrap()),
            _ => self.agent.run(request.body(body).unwrap()),
        };
        let (head, mut body) = response.expect("the gateway answers").into_parts();
        Reply {
            status: head.status.as_u16(),
            headers: head.headers,
            body: text(&body.read_to_vec().expect("a whole body")),
        }
    }

    /// The value of a metric without labels, such as `reads_open`.
    #[track_caller]
    pub fn metric(&self, name: &str) -> u64 {
        let (page, name) = (
            self.get("/metrics").ok(),
            format!("millrace_gateway_{name} "),
        );
        let value = page.lines().find_map(|line| line.strip_prefix(&name));
        value.expect("such a metric").parse().expect("a count")
    }
}

impl Reply {
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.status, 200, "{}", self.body);
        self.body
    }

    /// The body, which must have this status and be one JSON value.
    #[track_caller]
    pub fn json(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        serde_json::from_str(&self.body).expect("JSON")
    }

    /// The records of a read.
    #[track_caller]
    pub fn records(self) -> Vec<Value> {
        let parse = |line| serde_json::from_str(line).expect("JSON");
        self.ok().lines().map(parse).collect()
    }

    /// The error, which must have this status, these words and a fix.
    #[track_caller]
    pub fn refused(&self, status: u16, words: &str) -> Value {
        let error = self.json(status);
        let message = error["message"].as_str().expect("a message");
        assert!(
            message.contains(words) && message.contains("fix: "),
            "{message}"
        );
        error
    }
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut packer, bytes).unwrap();
    packer.finish().unwrap()
}
