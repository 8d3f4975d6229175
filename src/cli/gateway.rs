//! `millrace gateway`: serves HTTP until a signal. `gateway.rs` of the library does the work.

use super::append::{Stored, level};
use super::credentials::credentials;
use super::nodes::Nodes;
use super::times::milliseconds;
use super::{Failure, MS_MOST};
use clap::Args;
use millrace::gateway::{self, Certificate, Port, Proxy, Settings};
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
    /// Where to serve HTTP. Beyond loopback it needs --listen-cert-file or --proxy.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7080")]
    listen: String,
    /// Serve HTTPS with this certificate, in PEM.
    #[arg(long, value_name = "FILE", requires = "listen_key_file")]
    listen_cert_file: Option<PathBuf>,
    /// The key of that certificate, in PEM.
    #[arg(long, value_name = "FILE", requires = "listen_cert_file")]
    listen_key_file: Option<PathBuf>,
    /// The IP address or network from which a reverse proxy connects. Every caller then needs a
    /// token, also the gateway's own Unix user.
    #[arg(long = "proxy", value_name = "ADDRESS", value_delimiter = ',')]
    proxies: Vec<Proxy>,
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
    let settings = Settings {
        nodes: arguments.nodes.addresses.clone(),
        credentials: credentials(),
        level: arguments.level.as_deref().map(level).transpose()?,
        codec: arguments.codec.into(),
        timeout: Duration::from_millis(arguments.timeout_ms),
        threads: arguments.threads.into(),
    };
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let port = bind(arguments)?;
    let (stop, stopping) = tokio::sync::watch::channel(false);
    std::thread::Builder::new().spawn(move || {
        for _ in signals.forever() {
            tracing::info!("stopping");
            stop.send_replace(true);
        }
    })?;
    let nodes = settings.nodes.join(",");
    tracing::info!(address = %port.listener.local_addr()?, nodes, "serving HTTP");
    gateway::serve(port, settings, stopping)?;
    Ok(ExitCode::SUCCESS)
}

fn bind(arguments: &Arguments) -> Result<Port, Failure> {
    let (listen, proxies) = (&arguments.listen, arguments.proxies.clone());
    let files = arguments.listen_cert_file.clone();
    let files = files.zip(arguments.listen_key_file.clone());
    let certificate = files.map(|(cert, key)| Certificate::load(cert, key));
    let certificate = certificate.transpose().map_err(Failure::Input)?;
    let refuse = |why: String| Failure::Input(format!("--listen {listen}: {why}"));
    let addresses = listen
        .to_socket_addrs()
        .map_err(|error| refuse(format!("{error}; fix: write for example 127.0.0.1:7080")))?;
    let addresses: Vec<SocketAddr> = addresses.collect();
    let is_loopback = addresses.iter().all(|it| it.ip().is_loopback());
    if !is_loopback && certificate.is_none() && proxies.is_empty() {
        return Err(refuse(
            "tokens and records would cross the network in clear; fix: pass --listen-cert-file \
             and --listen-key-file, or name a reverse proxy with --proxy, or listen on 127.0.0.1"
                .to_owned(),
        ));
    }
    let listener = TcpListener::bind(&addresses[..])
        .map_err(|error| refuse(format!("{error}; fix: name a free port of this machine")))?;
    Ok(Port {
        listener,
        certificate,
        proxies,
    })
}
