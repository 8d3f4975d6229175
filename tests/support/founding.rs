//! The configuration of a node that `millrace init` has made, with the settings of a test.
//!
//! `cluster.rs` and `node.rs` use it. A test changes settings as an operator does, in the file.

use super::millrace;
use lab::local::config::Config;
use lab::local::init::Home;
use millrace::Credentials;
use std::fs;
use std::process::Command;

/// Logs for streams, unless a test names a number. Each costs time at every start.
pub const SMALL_POOL: u16 = 2;

/// The keys that `init` itself must get: it stores them, binds them, or checks the pool by them.
const KEYS_OF_INIT: [&str; 8] = [
    "cluster.id",
    "cluster.shards",
    "cluster.stream_shards",
    "cores.count",
    "kafka.listen",
    "log.max_block_bytes",
    "log.segment_bytes",
    "node.admin",
];

/// Runs `init`, with `--join` if there is a founder. Returns the configuration that it wrote.
#[track_caller]
pub fn init(home: &Home, founder: Option<&Home>, settings: &Config) -> Config {
    let flags = flags(settings);
    let done = match founder {
        None => home.found(millrace(), &flags),
        Some(founder) => home.join(millrace(), founder, &flags),
    };
    done.unwrap_or_else(|why| panic!("init fails: {why}"));
    Config::read(&home.config_file()).expect("init wrote it")
}

/// Runs `init --mirror-of` for a node of `site`. Returns the configuration that it wrote.
#[track_caller]
pub fn mirror(home: &Home, primary: &Home, site: &[String], settings: &Config) -> Config {
    let done = home.mirror(millrace(), primary, site, &flags(settings));
    done.unwrap_or_else(|why| panic!("init fails: {why}"));
    Config::read(&home.config_file()).expect("init wrote it")
}

fn flags(settings: &Config) -> Vec<String> {
    let flag = |key: &&str| {
        let value = settings.get(key)?;
        let text = value.as_str().map_or(value.to_string(), str::to_owned);
        Some(format!("{key}={text}"))
    };
    KEYS_OF_INIT.iter().filter_map(flag).collect()
}

/// Replaces a configuration in one step, because a command of another thread may be reading it.
pub fn replace(path: &std::path::Path, config: &Config) {
    if Config::read(path).is_ok_and(|it| it == *config) {
        return;
    }
    let draft = path.with_extension(format!("{:?}", std::thread::current().id()));
    config.write(&draft).expect("the configuration is written");
    fs::rename(draft, path).expect("the folder is ours");
}

/// Lets a command act as the operator of the cluster.
pub fn as_operator(command: &mut Command, home: &Home) {
    command.env("MILLRACE_CA_FILE", home.ca_file());
    command.env("MILLRACE_TOKEN_FILE", home.token_file());
}

/// The operator's credentials, for the library.
pub fn credentials(home: &Home) -> Credentials {
    let tls = Credentials::tls(home.ca_file());
    tls.and_then(|it| it.token_file(home.token_file()))
        .expect("sound files")
}

/// The settings with which a hand-written node uses the secrets that `init` left in `home`. All
/// nodes of the tests have the same host, so the certificate fits.
pub fn secrets_of(home: &Home) -> Config {
    let mut config = Config::default();
    config.set("tls.mode", "require");
    config.set("tls.clients", "accept");
    for (key, name) in [
        ("cluster.secret_file", "secret"),
        ("tls.cert_file", "node.pem"),
        ("tls.key_file", "node.key"),
        ("access.file", "access.toml"),
    ] {
        config.set_path(key, &home.folder.join(name));
    }
    config
}
