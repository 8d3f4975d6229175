//! `millrace token --file`: edits and shows one access file.
//!
//! The file is replaced in one step, and keeps its comments, mode and owner. A running node notices
//! the change by itself.

use super::{New, Revocation, shown};
use crate::cli::{ConfigArguments, Failure, table};
use millrace::atomic_file;
use millrace::limits::SECURITY_FILE_BYTES;
use millrace::security::rules::{Identity, Need, Rule, Rules, hash};
use millrace::transport::pem::{self, Unusable};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, absolute};
use toml_edit::{Array, DocumentMut, Item, Value, value};

fn unusable(path: &Path, Unusable { why, fix }: &Unusable) -> Failure {
    Failure::Input(format!("{}: {why}; fix: {fix}", path.display()))
}

pub(super) fn add(path: &Path, new: &New, token: &str) -> Result<(), Failure> {
    let is_new = !path.exists();
    let own = ConfigArguments::default()
        .load()
        .ok()
        .and_then(|it| absolute(it.access_file?).ok());
    if is_new
        && let Some(own) = own.filter(|it| it.exists())
        && absolute(path)?.parent() == own.parent()
    {
        let fix = format!(
            "name {}, which the node reads, or leave --file out",
            own.display()
        );
        return Err(Failure::Input(format!(
            "{}: there is no such file; fix: {fix}",
            path.display()
        )));
    }
    let (before, rights) = edit(path, |document| {
        let rules = Rules::parse(document.to_string().as_bytes())?;
        let rights = add_to(document, new, token)?;
        let now = Rule::of_grant(&millrace::wire::grants::Grant {
            rights: rights.clone(),
            ..Default::default()
        });
        let loses =
            |it: &&Rule| it.name() == new.name && !it.rights().all(|right| now.allows(right));
        Ok((rules.all().find(loses).map(Rule::text), rights))
    })?;
    let (name, path) = (&new.name, path.display());
    let which = if is_new { "the new file " } else { "" };
    eprintln!("millrace: added a token of {name} ({rights}) to {which}{path}; every node needs it");
    if let Some(before) = before {
        eprintln!("millrace: warning: all tokens of {name} have lost rights; they had {before}");
    }
    Ok(())
}

pub(super) fn remove(path: &Path, revoke: &Revocation) -> Result<(), Failure> {
    // Only `token new` starts a file.
    pem::read(path).map_err(|why| unusable(path, &why))?;
    let (name, start) = (&revoke.name, &revoke.hash_start);
    let (removed, left) = edit(path, |document| {
        let (removed, left) = remove_from(document, name, start)?;
        revoke.check_rest(left)?;
        Ok((removed, left))
    })?;
    eprintln!(
        "millrace: removed {removed} of {} tokens of {name} from {}; a node accepts them until it \
         has this file",
        removed + left,
        path.display()
    );
    Ok(())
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
    let folder = path.parent().filter(|folder| !folder.is_empty());
    let folder = File::open(folder.unwrap_or(Path::new("."))).map_err(unwritable)?;
    folder.lock().map_err(unwritable)?;
    let mut document = document(&path).map_err(|why| unusable(&path, &why))?;
    let outcome = change(&mut document).map_err(|why| unusable(&path, &why))?;
    replace(&path, &document.to_string(), false).map_err(unwritable)?;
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
pub(super) fn add_to(
    document: &mut DocumentMut,
    new: &New,
    token: &str,
) -> Result<String, Unusable> {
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
    Ok(rule.text())
}

/// Replaces the file, and keeps its mode and owner.
pub(in crate::cli) fn replace(path: &Path, text: &str, is_secret: bool) -> io::Result<()> {
    let temporary = path.with_added_extension(format!("{}.new", std::process::id()));
    atomic_file::replace(path, &temporary, |file| {
        if let Ok(before) = fs::metadata(path) {
            fchown(&*file, Some(before.uid()), Some(before.gid()))?;
            file.set_permissions(before.permissions())?;
        } else if is_secret {
            file.set_permissions(Permissions::from_mode(0o600))?;
        }
        file.write_all(text.as_bytes())
    })
}

pub(super) fn list(path: &Path) -> Result<(), Failure> {
    let rules = pem::read(path).and_then(|bytes| Rules::parse_for_node(&bytes));
    let rules = rules.map_err(|why| unusable(path, &why))?;
    let row = |rule: &Rule| {
        let identities = rule.identities().iter().map(|identity| match identity {
            Identity::Token(hash) => shown(hash),
            Identity::Certificate(name) => name.clone(),
            Identity::Cluster(id) => format!("cluster {id}"),
        });
        let identities = identities.collect::<Vec<_>>().join(", ");
        vec![rule.name().to_owned(), rule.text(), identities]
    };
    let mut lines = vec![["name", "rights", "known by"].map(str::to_owned).into()];
    lines.extend(rules.all().map(row));
    Ok(table::aligned(&lines)?)
}
