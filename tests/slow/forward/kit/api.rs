//! Reads buckets over version 1 of ReductStore's HTTP API. A second millrace answers it as well.
//!
//! It has its own batch parser, so an encoding bug in the product cannot cancel out on reading. A
//! server that refuses a request fails the test with the server's reason.

use crate::support::PATIENCE;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::time::{Duration, Instant};
use ureq::Agent;
use ureq::http::{HeaderMap, Method, Request};

/// Above what the server puts into one answer (512 KB).
const HEADER_BYTES_MAX: usize = 1 << 20;

/// A record as the server has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Microseconds since 1970.
    pub time: u64,
    pub labels: BTreeMap<String, String>,
    pub content_type: String,
    pub value: Vec<u8>,
}

/// The API of one server, for the holder of one token.
pub struct Api {
    agent: Agent,
    root: String,
    /// None for a caller without a token.
    authorization: Option<String>,
}

impl Api {
    /// For the server at `url`, such as `http://127.0.0.1:8383`.
    pub fn new(url: &str, token: &str) -> Api {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .input_buffer_size(HEADER_BYTES_MAX)
            .max_response_header_size(HEADER_BYTES_MAX)
            // A server under test may exit at any time, so do not reuse connections.
            .max_idle_connections(0)
            .proxy(None)
            .timeout_global(Some(PATIENCE));
        Api {
            agent: config.build().new_agent(),
            root: format!("{url}/api/v1"),
            authorization: (!token.is_empty()).then(|| format!("Bearer {token}")),
        }
    }

    pub fn is_alive(&self) -> bool {
        let answer = self.ask(Method::GET, "alive", String::new());
        answer.is_ok_and(|answer| answer.status == 200)
    }

    /// Creates a bucket with ReductStore's settings, as JSON.
    pub fn create_bucket(&self, name: &str, settings: &Value) {
        self.post(&format!("b/{name}"), settings).expect_success();
    }

    /// Whether the server is ready to say what a bucket has.
    pub fn has_bucket(&self, name: &str) -> bool {
        let answer = self.ask(Method::GET, &format!("b/{name}"), String::new());
        answer.is_ok_and(|answer| answer.status == 200)
    }

    /// Whether an entry has a record of this time.
    pub fn has(&self, bucket: &str, entry: &str, time: u64) -> bool {
        self.get(&format!("b/{bucket}/{entry}?ts={time}")).status == 200
    }

    /// Has a ReductStore replicate a bucket to another server.
    pub fn replicate(&self, bucket: &str, url: &str, target: &str, token: &str) {
        let task = json!({
            "src_bucket": bucket,
            "dst_host": url,
            "dst_bucket": target,
            "dst_token": token,
            "entries": [],
        });
        self.post("replications/copy", &task).expect_success();
    }

    /// The names of a bucket's entries, in order.
    pub fn entries(&self, bucket: &str) -> Vec<String> {
        let answer = self.get(&format!("b/{bucket}")).expect_success().json();
        let entries = answer["entries"].as_array().expect("a list of entries");
        let name = |entry: &Value| entry["name"].as_str().expect("a name").to_owned();
        let mut names: Vec<String> = entries.iter().map(name).collect();
        names.sort();
        names
    }

    /// Every record of an entry that can be read whole, in order of time. An entry that does not
    /// exist has none.
    pub fn records(&self, bucket: &str, entry: &str) -> Vec<Stored> {
        let path = format!("b/{bucket}/{entry}");
        let ask = || self.post(&format!("{path}/q"), &json!({"query_type": "QUERY"}));
        let mut query = ask();
        if query.status == 404 {
            if !self.entries(bucket).iter().any(|name| name == entry) {
                return Vec::new();
            }
            // The entry's first record may have arrived between the two requests.
            query = ask();
        }
        let id = query.expect_success().json()["id"].to_string();
        let mut records = Vec::new();
        loop {
            let batch = self.get(&format!("{path}/batch?q={id}")).expect_success();
            if batch.status == 204 {
                return records;
            }
            records.extend(self.records_of_batch(&path, &batch));
        }
    }

    /// The body has the values one after another, in order of time. It ends early if the server
    /// could not read one of them. The values that are missing are read one by one.
    fn records_of_batch(&self, path: &str, batch: &Answer) -> Vec<Stored> {
        let mut headers = batch.record_headers();
        headers.sort_by_key(|(time, _)| *time);
        let mut rest = &batch.body[..];
        let record = |(time, header): (u64, String)| {
            let parsed = parse(&header).unwrap_or_else(|| panic!("{path}, {time}: {header}"));
            let (size, content_type, labels) = parsed;
            let value = match rest.split_at_checked(size) {
                Some((value, after)) => {
                    rest = after;
                    value.to_vec()
                }
                None => {
                    rest = &[];
                    self.value(path, time)
                }
            };
            assert_eq!(value.len(), size, "length of {path} at {time}");
            Stored {
                time,
                labels,
                content_type,
                value,
            }
        };
        headers.into_iter().map(record).collect()
    }

    fn value(&self, path: &str, time: u64) -> Vec<u8> {
        let answer = self.get(&format!("{path}?ts={time}"));
        answer.expect_success().body
    }

    fn get(&self, path: &str) -> Answer {
        let answer = self.ask_until_ready(Method::GET, path, "");
        answer.unwrap_or_else(|error| panic!("GET {path}: {error}"))
    }

    fn post(&self, path: &str, body: &Value) -> Answer {
        let answer = self.ask_until_ready(Method::POST, path, &body.to_string());
        answer.unwrap_or_else(|error| panic!("POST {path}: {error}"))
    }

    /// A server that has just started answers 503 for a while.
    fn ask_until_ready(
        &self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<Answer, ureq::Error> {
        let until = Instant::now() + PATIENCE;
        loop {
            let answer = self.ask(method.clone(), path, body.to_owned())?;
            if answer.status != 503 || Instant::now() > until {
                return Ok(answer);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn ask(&self, method: Method, path: &str, body: String) -> Result<Answer, ureq::Error> {
        let mut request = Request::builder()
            .method(method.clone())
            .uri(format!("{}/{path}", self.root))
            .header("content-type", "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let response = if method == Method::GET {
            self.agent.run(request.body(())?)?
        } else {
            self.agent.run(request.body(body)?)?
        };
        let (parts, body) = response.into_parts();
        let mut bytes = Vec::new();
        // Keep the bytes that arrived before an error. The caller detects a short body.
        let _ = body.into_reader().read_to_end(&mut bytes);
        Ok(Answer {
            request: format!("{method} {path}"),
            status: parts.status.as_u16(),
            headers: parts.headers,
            body: bytes,
        })
    }
}

/// What a server answered.
struct Answer {
    request: String,
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Answer {
    fn expect_success(self) -> Answer {
        let reason = self.headers.get("x-reduct-error");
        let (request, status) = (&self.request, self.status);
        assert!(status / 100 == 2, "{request}: {status}, {reason:?}");
        self
    }

    fn json(&self) -> Value {
        let value = serde_json::from_slice(&self.body);
        value.unwrap_or_else(|error| panic!("{}: {error}", self.request))
    }

    /// Time and header of each record of a batch.
    fn record_headers(&self) -> Vec<(u64, String)> {
        let record = |(name, value): (&ureq::http::HeaderName, &ureq::http::HeaderValue)| {
            let time = name.as_str().strip_prefix("x-reduct-time-")?.parse();
            let header = String::from_utf8_lossy(value.as_bytes()).into_owned();
            Some((time.expect("a time in microseconds"), header))
        };
        self.headers.iter().filter_map(record).collect()
    }
}

/// Reads `size,content-type,label=value,label="a,b"`: size, content type and labels.
fn parse(header: &str) -> Option<(usize, String, BTreeMap<String, String>)> {
    let (size, rest) = header.split_once(',')?;
    let (content_type, mut rest) = rest.split_once(',').unwrap_or((rest, ""));
    let mut labels = BTreeMap::new();
    while !rest.is_empty() {
        let (name, text) = rest.split_once('=')?;
        let end = text.find(',').unwrap_or(text.len());
        let (value, after) = quoted(text).unwrap_or_else(|| text.split_at(end));
        labels.insert(name.to_owned(), value.to_owned());
        rest = after.strip_prefix(',').unwrap_or(after);
    }
    Some((size.parse().ok()?, content_type.to_owned(), labels))
}

/// A value in quotes, and what follows it. The server quotes a value only if it has a comma; other
/// quotes belong to the value.
fn quoted(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('"')?;
    let ends_value = |end: &usize| matches!(text[end + 1..].chars().next(), None | Some(','));
    let end = text
        .match_indices('"')
        .map(|(end, _)| end)
        .find(ends_value)?;
    let (value, after) = (&text[..end], &text[end + 1..]);
    value.contains(',').then_some((value, after))
}
