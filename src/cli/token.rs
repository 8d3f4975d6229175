//! `millrace token new|revoke|list`: the tokens of all nodes and sites, or those of one file.
//!
//! A token is printed once, and the nodes get only its hash. `token/sites.rs` talks to the nodes,
//! and `token/file.rs` edits an access file.

pub(super) mod file;
pub(super) mod sites;

use super::sockets::Sockets;
use super::{Failure, say, table};
use clap::{Args, Subcommand};
use millrace::client::driver::Credentials;
use millrace::config::TlsMode;
use millrace::init::Owner;
use millrace::limits::MAX_SHARDS;
use millrace::local::CA;
use millrace::operator::tokens::change::{self, Revocation, SHOWN_DIGITS, shown};
use millrace::security::grants::{fix_of_full_table, now_s};
use millrace::security::rules::{HASH_PREFIX, STREAM_PREFIX, hash, hex};
use millrace::transport::pem::{self, Unusable};
use millrace::transport::{TOKEN_PREFIX, token_ca};
use millrace::types::whole;
use millrace::wire::grants::{Grant, Grants};
use millrace::wire::names::{StreamName, is_number};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use toml_edit::{DocumentMut, Value};

/// Arguments of `token`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a new token, which all nodes and sites accept. With --file, a known name keeps its
    /// other tokens and the rights that are not named.
    New(New),
    /// Revoke the tokens of a name: all of them, unless --hash or --from selects one.
    Revoke(Revoke),
    /// Show the valid tokens and their rights.
    List(Place),
}

#[derive(Args, Debug)]
struct Place {
    /// Only edit or show this access file, instead of the running nodes.
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    file: Option<PathBuf>,
    #[command(flatten)]
    own: sites::OwnNode,
}

#[derive(Args, Debug)]
struct New {
    /// The name that the token stands for: letters, digits, _ and -.
    name: String,
    #[command(flatten)]
    place: Place,
    /// May append: everywhere, or to the listed streams and shards, as in --append=orders,0,1.
    /// A stream that is named 12 is stream:12.
    #[arg(long, value_name = "SHARDS", num_args = 0..=1, value_delimiter = ',')]
    #[arg(value_parser = shard_or_stream)]
    append: Option<Vec<Value>>,
    /// May read: everything, or the listed streams and shards.
    #[arg(long, value_name = "SHARDS", num_args = 0..=1, value_delimiter = ',')]
    #[arg(value_parser = shard_or_stream)]
    read: Option<Vec<Value>>,
    /// May open, commit, set and delete cursors on shards that it may read: all, or those named.
    #[arg(long, value_name = "NAMES", num_args = 0..=1, value_delimiter = ',')]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cursors: Option<Vec<String>>,
    /// May see the status and the metrics.
    #[arg(long)]
    status: bool,
    /// May see the status and give orders.
    #[arg(long)]
    control: bool,
    /// Add the token that this file holds, instead of a new one.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Let it stop working after this time, such as 30d.
    #[arg(long, value_name = "AGE", conflicts_with = "file", value_parser = super::times::age)]
    expires: Option<Duration>,
    /// Write it to a new file that only its owner can read, instead of printing it.
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    out: Option<PathBuf>,
    /// The owner of that file; default: this user.
    #[arg(long, value_name = "NAME", requires = "out")]
    #[arg(value_parser = |name: &str| Owner::named(name).ok_or("there is no such user"))]
    user: Option<Owner>,
}

#[derive(Args, Debug)]
struct Revoke {
    /// The name that the tokens stand for.
    name: String,
    #[command(flatten)]
    place: Place,
    /// Only the token whose hash begins like this, as `token list` shows it.
    #[arg(long, value_name = "sha256:DIGITS", value_parser = start_of_hash)]
    hash: Option<String>,
    /// Only the token that this file holds.
    #[arg(long, value_name = "FILE", conflicts_with = "hash")]
    from: Option<PathBuf>,
    /// Revoke even the last token of `operator`.
    #[arg(long)]
    last: bool,
}

fn start_of_hash(text: &str) -> Result<String, &'static str> {
    let text = text.to_ascii_lowercase();
    let digits = text.strip_prefix(HASH_PREFIX).unwrap_or(&text);
    if digits.len() < SHOWN_DIGITS || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err("must be at least the 8 hex digits that `millrace token list` shows");
    }
    Ok(format!("{HASH_PREFIX}{digits}"))
}

/// The name of a stream, or a shard of `default`, as the access file has it.
fn shard_or_stream(text: &str) -> Result<Value, String> {
    let name = text
        .strip_prefix(STREAM_PREFIX)
        .or(Some(text).filter(|it| !is_number(it)));
    if name.and_then(StreamName::new).is_some() {
        return Ok(text.into());
    }
    let shard = whole(0, MAX_SHARDS as u16 - 1)(text);
    shard
        .map(|it| i64::from(it).into())
        .map_err(|rule| format!("{rule}, or a stream's name, such as orders or {STREAM_PREFIX}12"))
}

pub(super) fn run(arguments: &Arguments, ca_file: Option<&Path>) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::New(new) => add(new, ca_file)?,
        Action::Revoke(revoke) => remove(revoke)?,
        Action::List(Place {
            file: Some(path), ..
        }) => file::list(path)?,
        Action::List(place) => change::list(&mut Sockets::new(), &place.own.sites()?)?,
    }
    Ok(ExitCode::SUCCESS)
}

impl Place {
    /// The CA beside the configuration, if the token is for that node and its clients have TLS.
    fn own_ca(&self) -> Option<PathBuf> {
        let own = self.own.arguments();
        let config = own.load().ok()?;
        let rules = fs::canonicalize(config.access_file?).ok();
        let is_own = self
            .file
            .as_ref()
            .is_none_or(|it| fs::canonicalize(it).ok() == rules);
        let path = own.file()?.with_file_name(CA);
        (is_own && config.tls.clients != TlsMode::Off && path.exists()).then_some(path)
    }
}

fn refused(Unusable { why, fix }: Unusable) -> Failure {
    Failure::Input(format!("{why}; fix: {fix}"))
}

/// A random token. It carries the CA of `--ca-file`, or else the one beside the configuration.
fn generate(place: &Place, ca_file: Option<&Path>) -> Result<String, Failure> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| Failure::Failed(error.to_string()))?;
    let token = format!("{TOKEN_PREFIX}{}", hex(&random));
    let Some(path) = ca_file.map(Path::to_owned).or_else(|| place.own_ca()) else {
        return Ok(token);
    };
    let authorities = pem::read(&path).and_then(|it| pem::authorities(&it));
    let authorities = authorities.map_err(|Unusable { why, fix }| {
        Failure::Input(format!("{}: {why}; fix: {fix}", path.display()))
    })?;
    Ok(token_ca::add(&token, &authorities).unwrap_or_else(|| {
        let path = path.display();
        eprintln!("millrace: {path} does not fit a token, so give the program that file too");
        token
    }))
}

fn add(new: &New, ca_file: Option<&Path>) -> Result<(), Failure> {
    let token = match &new.from {
        Some(path) => token_in(path)?,
        None => generate(&new.place, ca_file)?,
    };
    let store = || match &new.place.file {
        Some(path) => file::add(path, new, &token),
        None => grant(new, &token),
    };
    let Some(path) = &new.out else {
        store()?;
        if new.from.is_none() {
            say(format_args!("{token}"))?;
        }
        return Ok(());
    };
    let unwritable = |error| {
        refused(Unusable::new(
            format!("--out {}: {error}", path.display()),
            "name a new file in a folder that this user may change",
        ))
    };
    let mut out = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(unwritable)?;
    let mut fill = || {
        new.user.map_or(Ok(()), |it| it.take(path))?;
        writeln!(out, "{token}")?;
        out.sync_all()
    };
    fill()
        .map_err(unwritable)
        .and_then(|()| store())
        .inspect_err(|_| _ = fs::remove_file(path))
}

fn grant(new: &New, token: &str) -> Result<(), Failure> {
    let grant = Grant {
        hash: hash(token.as_bytes()),
        is_revoked: false,
        name: new.name.clone(),
        rights: file::add_to(&mut DocumentMut::new(), new, token).map_err(refused)?,
        expires_at_s: new.expires.map(|it| now_s() + it.as_secs()),
    };
    change::check_size(&grant)?;
    let sites = new.place.own.sites()?;
    let access_file = new.place.own.arguments().load()?.access_file;
    let when_full = fix_of_full_table(&access_file.unwrap_or_default());
    Ok(change::grant(
        &mut Sockets::new(),
        sites,
        &grant,
        &when_full,
    )?)
}

fn remove(revoke: &Revoke) -> Result<(), Failure> {
    let start = match &revoke.from {
        Some(path) => hash(token_in(path)?.as_bytes()),
        None => revoke.hash.clone().unwrap_or_default(),
    };
    let revocation = Revocation {
        name: revoke.name.clone(),
        hash_start: start,
        last: revoke.last,
    };
    match &revoke.place.file {
        Some(path) => file::remove(path, &revocation),
        None => Ok(revocation.run(&mut Sockets::new(), revoke.place.own.sites()?, now_s())?),
    }
}

pub(super) fn token_in(path: &Path) -> Result<String, Failure> {
    let read = Credentials::default().token_file(path);
    let read = read.map_err(|error| Failure::Input(error.to_string()))?;
    Ok(read.bearer().unwrap_or_default().to_owned())
}

/// Prints the valid tokens.
pub(super) fn print(tokens: &Grants) -> io::Result<()> {
    let now_s = now_s();
    let row = |it: &Grant| {
        let left = it
            .expires_at_s
            .map(|at| table::age((at - now_s).saturating_mul(1000)));
        vec![
            it.name.clone(),
            it.rights.clone(),
            shown(&it.hash),
            table::cell(left),
        ]
    };
    let mut lines = Vec::from_iter(tokens.iter().filter(|it| it.is_valid(now_s)).map(row));
    lines.sort();
    lines.insert(
        0,
        ["name", "rights", "hash", "expires in"]
            .map(str::to_owned)
            .into(),
    );
    table::aligned(&lines)
}
