//! `millrace token new|revoke|list`: edits and shows the access file.
//!
//! A token is printed once, and the file gets only its hash. The file is replaced in one step, and
//! keeps its comments, mode and owner. Running nodes notice the change by themselves.

use super::{Failure, say, table};
use clap::{Args, Subcommand};
use millrace::atomic_file;
use millrace::client::driver::Credentials;
use millrace::limits::{MAX_SHARDS, SECURITY_FILE_BYTES};
use millrace::security::rules::{HASH_PREFIX, Identity, Need, Rule, Rules, hash, hex};
use millrace::transport::TOKEN_PREFIX;
use millrace::transport::pem::{self, Unusable};
use millrace::types::whole;
use millrace::wire::streams::stream_name;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use toml_edit::{Array, DocumentMut, Item, Value, value};

/// How much of a hash `token list` shows.
const SHOWN_DIGITS: usize = 8;

/// Arguments of `token`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a new token, and add its hash to the access file. A known name keeps its other tokens
    /// and the rights that are not named.
    New(New),
    /// Remove tokens of a name from the access file: all of them, unless --hash or --from selects
    /// one. The name keeps its rights and certificates.
    Revoke(Revoke),
    /// Check the access file, and show its names and their rights.
    List(AccessFile),
}

#[derive(Args, Debug)]
struct AccessFile {
    /// The access file (access.file).
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
}

#[derive(Args, Debug)]
struct New {
    /// The name that the token stands for: letters, digits, _ and -.
    name: String,
    #[command(flatten)]
    access: AccessFile,
    /// May append: everywhere, or to the listed streams and shards, as in --append=orders,0,1.
    #[arg(long, value_name = "SHARDS", num_args = 0..=1, value_delimiter = ',')]
    #[arg(value_parser = shard_or_stream)]
    append: Option<Vec<Value>>,
    /// May read: everything, or the listed streams and shards.
    #[arg(long, value_name = "SHARDS", num_args = 0..=1, value_delimiter = ',')]
    #[arg(value_parser = shard_or_stream)]
    read: Option<Vec<Value>>,
    /// May open, commit, set and delete cursors on shards that it may read: all, or those named.
    #[arg(long, value_name = "NAMES", num_args = 0..=1, value_delimiter = ',')]
    #[arg(value_parser = super::cursor::name)]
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
}

#[derive(Args, Debug)]
struct Revoke {
    /// The name that the tokens stand for.
    name: String,
    #[command(flatten)]
    access: AccessFile,
    /// Only the token whose hash begins like this, as `token list` shows it.
    #[arg(long, value_name = "sha256:DIGITS", value_parser = start_of_hash)]
    hash: Option<String>,
    /// Only the token that this file holds.
    #[arg(long, value_name = "FILE", conflicts_with = "hash")]
    from: Option<PathBuf>,
}

fn start_of_hash(text: &str) -> Result<String, &'static str> {
    let text = text.to_ascii_lowercase();
    let digits = text.strip_prefix(HASH_PREFIX).unwrap_or(&text);
    if digits.len() < SHOWN_DIGITS || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err("must be at least the 8 hex digits that `millrace token list` shows");
    }
    Ok(format!("{HASH_PREFIX}{digits}"))
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    match &arguments.action {
        Action::New(new) => add(new)?,
        Action::Revoke(revoke) => remove(revoke)?,
        Action::List(AccessFile { file }) => {
            let rules = pem::read(file).and_then(|bytes| Rules::parse_for_node(&bytes));
            list(&rules.map_err(|why| unusable(file, &why))?)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn unusable(path: &Path, Unusable { why, fix }: &Unusable) -> Failure {
    Failure::Input(format!("{}: {why}; fix: {fix}", path.display()))
}

fn add(new: &New) -> Result<(), Failure> {
    let token = match &new.from {
        Some(path) => token_in(path)?,
        None => {
            let mut random = [0; 32];
            getrandom::fill(&mut random).map_err(|error| Failure::Failed(error.to_string()))?;
            format!("{TOKEN_PREFIX}{}", hex(&random))
        }
    };
    let rights = edit(&new.access.file, |document| add_to(document, new, &token))?;
    if new.from.is_none() {
        say(format_args!("{token}"))?;
    }
    let (name, path) = (&new.name, new.access.file.display());
    eprintln!("millrace: added a token of {name} ({rights}) to {path}; every node needs it");
    Ok(())
}

fn remove(revoke: &Revoke) -> Result<(), Failure> {
    let start = match &revoke.from {
        Some(path) => hash(token_in(path)?.as_bytes()),
        None => revoke.hash.clone().unwrap_or_default(),
    };
    let (name, path) = (&revoke.name, &revoke.access.file);
    // Only `token new` starts a file.
    pem::read(path).map_err(|why| unusable(path, &why))?;
    let (removed, left) = edit(path, |document| remove_from(document, name, &start))?;
    eprintln!(
        "millrace: removed {removed} of {} tokens of {name} from {}; a node accepts them until it \
         has this file",
        removed + left,
        path.display()
    );
    Ok(())
}

fn token_in(path: &Path) -> Result<String, Failure> {
    let read = Credentials::default().token_file(path);
    let read = read.map_err(|error| Failure::Input(error.to_string()))?;
    Ok(read.bearer().unwrap_or_default().to_owned())
}

/// Changes the access file in one step. A missing file counts as empty.
fn edit<T>(
    path: &Path,
    change: impl FnOnce(&mut DocumentMut) -> Result<T, Unusable>,
) -> Result<T, Failure> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let unwritable = |error: io::Error| {
        let fix = "name a file in a folder that this user may change";
        unusable(&path, &Unusable::new(error, fix))
    };
    // The lock keeps two commands from losing each other's change.
    let folder = path.parent().filter(|folder| *folder != "");
    let folder = File::open(folder.unwrap_or(Path::new("."))).map_err(unwritable)?;
    folder.lock().map_err(unwritable)?;
    let mut document = document(&path).map_err(|why| unusable(&path, &why))?;
    let outcome = change(&mut document).map_err(|why| unusable(&path, &why))?;
    replace(&path, &document.to_string()).map_err(unwritable)?;
    Ok(outcome)
}

fn document(path: &Path) -> Result<DocumentMut, Unusable> {
    let bytes = if path.exists() {
        pem::read(path)?
    } else {
        vec![]
    };
    Rules::parse(&bytes)?;
    let document = String::from_utf8_lossy(&bytes).parse::<DocumentMut>();
    document.map_err(|error| Unusable::new(error.message(), "correct it"))
}

/// Removes the hashes that begin with `start`. Returns how many were removed, and how many are
/// left. The name stays: a node refuses a file without names, and would keep the old rules.
fn remove_from(
    document: &mut DocumentMut,
    name: &str,
    start: &str,
) -> Result<(usize, usize), Unusable> {
    let missing = |why: &str| {
        let fix = "`millrace token list` shows the names and their tokens";
        Unusable::new(format!("nothing was revoked: {why}"), fix)
    };
    // The name is not repeated, because it may be a pasted token.
    let rule = document.get_mut(name).and_then(Item::as_table_like_mut);
    let rule = rule.ok_or_else(|| missing("it does not have this name"))?;
    let tokens = rule.get_mut("tokens").and_then(Item::as_array_mut);
    let tokens = tokens.ok_or_else(|| missing("the name has no token"))?;
    let before = tokens.len();
    let is_selected = |hash: &str| hash.to_ascii_lowercase().starts_with(start);
    tokens.retain(|hash| !hash.as_str().is_some_and(is_selected));
    match before - tokens.len() {
        0 => Err(missing("the name has no such token")),
        removed => Ok((removed, tokens.len())),
    }
}

/// Adds the token and the rights. Returns all rights of the name.
fn add_to(document: &mut DocumentMut, new: &New, token: &str) -> Result<String, Unusable> {
    let rule = document.entry(&new.name).or_insert_with(toml_edit::table);
    let tokens = rule["tokens"].or_insert(value(Array::new())).as_array_mut();
    tokens.expect("checked above").push(hash(token.as_bytes()));
    let shards = |listed: &Vec<Value>| match listed.len() {
        0 => value(true),
        _ => value(listed.iter().cloned().collect::<Array>()),
    };
    let names = |listed: &Vec<String>| match listed.len() {
        0 => value(true),
        _ => value(listed.iter().collect::<Array>()),
    };
    let rights: [(&str, Option<Item>); 5] = [
        ("append", new.append.as_ref().map(shards)),
        ("read", new.read.as_ref().map(shards)),
        ("cursors", new.cursors.as_ref().map(names)),
        ("status", new.status.then(|| value(true))),
        ("control", new.control.then(|| value(true))),
    ];
    for (key, right) in rights {
        if let Some(right) = right {
            rule[key] = right;
        }
    }
    let text = document.to_string();
    if text.len() > SECURITY_FILE_BYTES {
        let why = format!("it would have more than {SECURITY_FILE_BYTES} bytes");
        return Err(Unusable::new(why, "remove tokens that are not in use"));
    }
    let rules = Rules::parse(text.as_bytes())?;
    let has_rights = |rule: &Rule| rule.name() == new.name && rule.allows(Need::Any);
    let Some(rule) = rules.all().find(|rule| has_rights(rule)) else {
        let fix = "pass --append, --read, --status or --control";
        return Err(Unusable::new(
            format!("{} would have no right", new.name),
            fix,
        ));
    };
    Ok(rights_of(rule))
}

/// Replaces the file, and keeps its mode and owner.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_added_extension(format!("{}.new", std::process::id()));
    atomic_file::replace(path, &temporary, |file| {
        if let Ok(before) = fs::metadata(path) {
            fchown(&*file, Some(before.uid()), Some(before.gid()))?;
            file.set_permissions(before.permissions())?;
        }
        file.write_all(text.as_bytes())
    })
}

/// The name of a stream, or a shard of `default`, as the access file has it.
fn shard_or_stream(text: &str) -> Result<Value, String> {
    if stream_name(text).is_some() {
        return Ok(text.into());
    }
    let shard = whole(0, MAX_SHARDS as u16 - 1)(text);
    shard
        .map(|it| i64::from(it).into())
        .map_err(|rule| format!("{rule}, or a stream's name"))
}

/// Such as `append=0,1 read`.
fn rights_of(rule: &Rule) -> String {
    let mut rights: Vec<String> = Vec::new();
    for right in rule.rights() {
        let one = match right {
            Need::Append(Some(shard)) | Need::Read(Some(shard)) => shard.to_string(),
            Need::Cursor(Some(name)) | Need::AppendTo(name) | Need::ReadFrom(name) => {
                name.to_string()
            }
            _ => {
                rights.push(right.name().to_owned());
                continue;
            }
        };
        match rights.last_mut().filter(|it| it.starts_with(right.name())) {
            Some(last) => *last += &format!(",{one}"),
            None => rights.push(format!("{}={one}", right.name())),
        }
    }
    rights.join(" ")
}

fn list(rules: &Rules) -> io::Result<()> {
    let row = |rule: &Rule| {
        let identities = rule.identities().iter().map(|identity| match identity {
            Identity::Token(hash) => hash[..HASH_PREFIX.len() + SHOWN_DIGITS].to_owned(),
            Identity::Certificate(name) => name.clone(),
            Identity::Cluster(id) => format!("cluster {id}"),
        });
        let identities = identities.collect::<Vec<_>>().join(", ");
        vec![rule.name().to_owned(), rights_of(rule), identities]
    };
    let mut lines = vec![["name", "rights", "known by"].map(str::to_owned).into()];
    lines.extend(rules.all().map(row));
    table::aligned(&lines)
}
