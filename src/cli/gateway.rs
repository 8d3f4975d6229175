//! `millrace gateway`: serves HTTP until a signal. `gateway.rs` of the library does the work.

use super::append::{Stored, level};
use super::credentials::credentials;
use super::nodes::Nodes;
use super::times::milliseconds;
use super::{Failure, MS_MOST};
use clap::Args;
use millrace::gateway::{self, Settings};
use millrace::transport::pem;
use millrace::types::whole;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `gateway`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// Where to serve HTTP. Beyond loopback it needs --listen-token-file.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7080")]
    listen: String,
    /// A file with the token that HTTP clients must send. (--token-file is the gateway's own.)
    #[arg(long, value_name = "FILE")]
    listen_token_file: Option<PathBuf>,
    /// A host name that a reverse proxy passes on; repeat the option for each. Without a token,
    /// other names are refused, because web pages can use them to reach this machine.
    #[arg(long = "allow-host", value_name = "NAME", value_delimiter = ',')]
    hosts: Vec<String>,
    /// When a batch is acknowledged: local, leader or quorum; default: the cluster's default.
    #[arg(long)]
    level: Option<String>,
    /// How batches are compressed.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Stored::None)]
    codec: Stored,
    /// How long one batch or one read may take, milliseconds.
    #[arg(long, default_value_t = 10_000, value_parser = milliseconds(1, MS_MOST))]
    timeout_ms: u64,
    /// Threads that serve requests. Raise it if the gateway keeps one CPU busy.
    #[arg(long, default_value_t = 1, value_parser = whole(1_u16, 64))]
    threads: u16,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let token = arguments.listen_token_file.as_ref().map(|path| {
        let token = pem::read(path).and_then(|bytes| pem::token(&bytes));
        let path = path.display();
        token.map_err(|it| {
            Failure::Input(format!(
                "--listen-token-file {path}: {}; fix: {}",
                it.why, it.fix
            ))
        })
    });
    let settings = Settings {
        nodes: arguments.nodes.addresses.clone(),
        credentials: credentials(),
        level: arguments.level.as_deref().map(level).transpose()?,
        codec: arguments.codec.into(),
        timeout: Duration::from_millis(arguments.timeout_ms),
        token: token.transpose()?,
        hosts: arguments.hosts.clone(),
        threads: arguments.threads.into(),
    };
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let port = bind(&arguments.listen, settings.token.is_some())?;
    let (stop, stopping) = tokio::sync::watch::channel(false);
    std::thread::Builder::new().spawn(move || {
        for _ in signals.forever() {
            tracing::info!("stopping");
            stop.send_replace(true);
        }
    })?;
    let nodes = settings.nodes.join(",");
    tracing::info!(address = %port.local_addr()?, nodes, "serving HTTP");
    let token_file = arguments.listen_token_file.as_deref();
    gateway::serve_with_token_file(port, settings, token_file, stopping)?;
    Ok(ExitCode::SUCCESS)
}

fn bind(listen: &str, has_token: bool) -> Result<TcpListener, Failure> {
    let refuse = |why: String| Failure::Input(format!("--listen {listen}: {why}"));
    let addresses = listen
        .to_socket_addrs()
        .map_err(|error| refuse(format!("{error}; fix: write for example 127.0.0.1:7080")))?;
    let addresses: Vec<SocketAddr> = addresses.collect();
    if !has_token && !addresses.iter().all(|it| it.ip().is_loopback()) {
        return Err(refuse(
            "whoever reaches it could append and read; fix: pass --listen-token-file with a long \
             random token, or listen on 127.0.0.1"
                .to_owned(),
        ));
    }
    TcpListener::bind(&addresses[..])
        .map_err(|error| refuse(format!("{error}; fix: name a free port of this machine")))
}
