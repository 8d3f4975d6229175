//! Requests to a node's HTTP port, and the search for that port.
//!
//! An *order* is a request that changes something. `ureq` speaks HTTP; the connection comes from
//! `millrace::transport`, so that TLS works and fails as it does at the client port. A request uses
//! no proxy and follows no redirect.

use super::credentials::credentials;
use super::nodes::status;
use millrace::Credentials;
use millrace::client::driver::in_time;
use millrace::operator::{Failure, Recipient};
use millrace::status_json::Status;
use millrace::transport::{Stream, connect, without_zone};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;
use ureq::Agent;
use ureq::config::AutoHeaderValue;
use ureq::http::{Method, Request};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

/// Timeout for each step of a request. It is longer than the node waits for its cores to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends an order to a node's HTTP port and returns its line for the operator.
pub(super) fn text(address: &str, path: &str) -> Result<String, Failure> {
    #[derive(Deserialize)]
    struct Done {
        text: String,
    }
    let Done { text } = request(Method::POST, address, path, "")?;
    Ok(text)
}

/// The same, and prints that line.
pub(super) fn order(address: &str, path: &str) -> Result<(), super::Failure> {
    Ok(super::say(format_args!("{}", text(address, path)?))?)
}

/// Sends an order with a body, and prints nothing.
pub(super) fn post(address: &str, path: &str, body: &str) -> Result<(), Failure> {
    ask(address, path, body).map(|IgnoredAny| ())
}

/// Sends an order with a body, and returns the answer.
pub(super) fn ask<T: DeserializeOwned>(
    address: &str,
    path: &str,
    body: &str,
) -> Result<T, Failure> {
    request(Method::POST, address, path, body)
}

/// Fetches a page of JSON.
pub(super) fn get<T: DeserializeOwned>(address: &str, path: &str) -> Result<T, Failure> {
    request(Method::GET, address, path, "")
}

/// Parses the answer to a request. A refusal is a failure with the node's reason.
fn request<T: DeserializeOwned>(
    method: Method,
    address: &str,
    path: &str,
    body: &str,
) -> Result<T, Failure> {
    #[derive(Deserialize)]
    struct ErrorBody {
        error: String,
    }
    let failed = |error| Failure::temporary(format!("{address}: {}", in_time(error, TIMEOUT)));
    let (code, answer) = send(method, address, path, body).map_err(failed)?;
    let unexpected = |_| Failure::temporary(format!("{address}: unexpected answer: {answer}"));
    if code != 200 {
        let ErrorBody { error } = serde_json::from_str(&answer).map_err(unexpected)?;
        // A conflict may pass, and a new node may have yet to learn the token.
        return Err(match code {
            400 | 403 | 404 => Failure::new(error),
            _ => Failure::temporary(error),
        });
    }
    serde_json::from_str(&answer).map_err(unexpected)
}

/// The HTTP port of the node at this address.
pub(super) fn admin_port(node: &str) -> Result<String, Failure> {
    let status = status(node).map_err(Failure::temporary)?;
    port_of(&Recipient::new(node, &status))
}

/// The node's HTTP address, from its status. A wildcard address is replaced by the node's host. A
/// loopback address is accepted only if the same node answers there: if this command runs on
/// another machine, that address could reach a different node.
pub(super) fn port_of(to: &Recipient) -> Result<String, Failure> {
    let found = unchecked_port_of(to)?;
    if is_loopback(&found) {
        check_same_node(&to.address, &found, (to.cluster, to.node))?;
    }
    Ok(found)
}

/// The same for a port that has just taken an order.
pub(super) fn unchecked_port_of(to: &Recipient) -> Result<String, Failure> {
    let node = &to.address;
    let Some(address) = &to.admin else {
        return Err(Failure::new(format!(
            "the node at {node} has no HTTP port; fix: set node.admin, for example to \
             127.0.0.1:7900, and node.admin_control = true, and restart it"
        )));
    };
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let everywhere = matches!(host, "0.0.0.0" | "[::]");
    let host = match node.rsplit_once(':') {
        Some((node_host, _)) if everywhere => node_host,
        _ => host,
    };
    Ok(format!("{host}:{port}"))
}

/// Fails unless the node with these ids of cluster and node answers at `address`.
fn check_same_node(node: &str, address: &str, ids: (u32, u32)) -> Result<(), Failure> {
    let remote = "run the command there, or set node.admin to an address that this machine reaches";
    let is_same = |it: Status| (it.cluster, it.node) == ids;
    let why = match send(Method::GET, address, "/status", "") {
        Ok((_, body)) if serde_json::from_str(&body).is_ok_and(is_same) => return Ok(()),
        Ok(_) => format!(
            "the HTTP port of the node at {node} is {address}, which is reachable only from \
             that node's machine; fix: {remote}"
        ),
        // TLS has failed, and the error has the fix.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            format!("{address}: {error}")
        }
        Err(_) => format!(
            "the HTTP port of the node at {node} is {address}, and does not answer; fix: start \
             the node if it has stopped; if it is on another machine, {remote}"
        ),
    };
    Err(Failure::temporary(why))
}

fn is_loopback(address: &str) -> bool {
    let address = address.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_loopback())
}

/// Returns the status code and the body of the answer.
fn send(method: Method, address: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        // The node tells a command from a web page by the absence of this header.
        .user_agent(AutoHeaderValue::None);
    let credentials = credentials().for_http(address, TIMEOUT)?;
    let dialer = Dialer(address.to_owned(), credentials.clone());
    let agent = Agent::with_parts(config.build(), dialer, DefaultResolver::default());
    let has_body = method == Method::POST;
    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://{}{path}", without_zone(address)));
    if let Some(token) = credentials.bearer() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let answer = if has_body {
        agent.run(request.body(body).map_err(io::Error::other)?)
    } else {
        agent.run(request.body(()).map_err(io::Error::other)?)
    };
    let answer = answer.map_err(|error| match error {
        ureq::Error::Protocol(why) => io::Error::other(format!("the answer is not HTTP: {why}")),
        other => other.into_io(),
    })?;
    let code = answer.status().as_u16();
    Ok((code, io::read_to_string(answer.into_body().into_reader())?))
}

/// Connects to its address with its credentials.
#[derive(Debug)]
struct Dialer(String, Credentials);

impl Connector for Dialer {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, ureq::Error> {
        let stream = self.1.secure(connect(&self.0, TIMEOUT)?, &self.0)?;
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Connection { stream, buffers }))
    }
}

/// A connection for one request. Its socket has the timeouts.
#[derive(Debug)]
struct Connection {
    stream: Stream,
    buffers: LazyBuffers,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        Ok(self.stream.write_all(&self.buffers.output()[..amount])?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    /// False keeps the connection out of the agent's pool.
    fn is_open(&mut self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_silent_port_on_loopback_may_be_a_stopped_node() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let dying = std::thread::spawn(move || drop(listener.accept()));
        let Err(Failure { text: why, .. }) = check_same_node("127.0.0.1:7200", &address, (7, 1))
        else {
            panic!("nobody answered, yet the port is accepted");
        };
        dying.join().unwrap();
        assert!(
            why.contains("does not answer; fix: start the node"),
            "{why}"
        );
    }
}
