//! What `millrace token new`, `revoke` and `list` refuse, and when they count as done.

use super::Sites;
use crate::{Failure, Line, World, stage};
use millrace_client::transport::pem::Unusable;
use millrace_node::security::grants::percent_full;
use millrace_node::security::rules::HASH_PREFIX;
use millrace_wire::grants::Grant;
use millrace_wire::limits::GRANT_BYTES;

/// How much of a hash `token list` shows.
pub const SHOWN_DIGITS: usize = 8;

/// The start of a hash, as `token list` shows it.
pub fn shown(hash: &str) -> String {
    hash.chars()
        .take(HASH_PREFIX.len() + SHOWN_DIGITS)
        .collect()
}

/// Shows the valid tokens. Fails if a silent node may know of more changes.
pub fn list(world: &mut dyn World, sites: &Sites) -> Result<(), Failure> {
    world.say(Line::Tokens(sites.tokens()))?;
    fail_for_silent(sites, "the list may lack the changes of")
}

pub(super) fn fail_for_silent(sites: &Sites, title: &str) -> Result<(), Failure> {
    match &sites.silent()[..] {
        [] => Ok(()),
        silent => Err(Failure::new(format!("{title}\n{}", silent.join("\n")))),
    }
}

/// Refuses a token that no node would store.
pub fn check_size(grant: &Grant) -> Result<(), Failure> {
    if grant.is_sound() {
        return Ok(());
    }
    let text = format!("the rights take more than {GRANT_BYTES} bytes; fix: list fewer");
    Err(Failure::input(text).unchanged())
}

/// Stores a new token on every node that answers. `when_full` is the fix for a full table.
pub fn grant(
    world: &mut dyn World,
    mut sites: Sites,
    grant: &Grant,
    when_full: &str,
) -> Result<(), Failure> {
    if sites.tokens().of(&grant.hash).is_some_and(|it| it != grant) {
        let text = "this token is known or revoked, and never changes; fix: make a new one";
        return Err(Failure::input(text.to_owned()).unchanged());
    }
    if percent_full(&sites.stored()) >= 100 {
        let text = format!(
            "the token table is full (about 10,000 tokens, revoked and expired ones included); \
             fix: {when_full}"
        );
        return Err(Failure::input(text).unchanged());
    }
    let nodes = sites.store(world, std::slice::from_ref(grant))?;
    let Grant { name, rights, .. } = grant;
    let mut notes = vec![format!(
        "a token of {name} ({rights}) is stored on {nodes} node(s)"
    )];
    for node in sites.silent() {
        notes.push(format!(
            "warning: this node gets it when it is back: {node}"
        ));
    }
    Ok(stage::note_all(world, notes)?)
}

/// Which tokens to revoke.
#[derive(Debug)]
pub struct Revocation {
    /// The name that they stand for.
    pub name: String,
    /// How their hashes begin; empty for all.
    pub hash_start: String,
    /// Whether the operator's last token may go.
    pub last: bool,
}

impl Revocation {
    /// Refuses to leave the operator without a token, if `left` tokens of the name would stay.
    pub fn check_rest(&self, left: usize) -> Result<(), Unusable> {
        if self.name == "operator" && left == 0 && !self.last {
            let why = "nothing was revoked: this is the operator's last token";
            return Err(Unusable::new(why, "make another one first, or pass --last"));
        }
        Ok(())
    }

    /// Fails unless every node of every site has stored the revocation.
    pub fn run(&self, world: &mut dyn World, mut sites: Sites, now_s: u64) -> Result<(), Failure> {
        // A node that has not answered lists no token, which says nothing about this name.
        sites.check()?;
        let (known, name) = (sites.tokens(), &self.name);
        // Revoked tokens count too, so that a repeated command finishes the first one.
        let (chosen, rest): (Vec<_>, Vec<_>) = known
            .iter()
            .filter(|it| it.name == *name)
            .partition(|it| it.hash.starts_with(&self.hash_start));
        if chosen.is_empty() {
            // The name is not repeated, because it may be a pasted token.
            let text = "nothing was revoked: this name has no such token; fix: `millrace token \
                        list` shows the names and their tokens";
            return Err(Failure::input(text.to_owned()));
        }
        self.check_rest(rest.iter().filter(|it| it.is_valid(now_s)).count())
            .map_err(|Unusable { why, fix }| Failure::input(format!("{why}; fix: {fix}")))?;
        let revoked = Vec::from_iter(chosen.iter().map(|it| it.revoked()));
        let (count, nodes) = (revoked.len(), sites.store(world, &revoked)?);
        let mut notes = vec![format!(
            "{count} token(s) of {name} are revoked on {nodes} node(s)"
        )];
        let all = sites.tokens();
        for listed in sites.of_files().iter().filter(|it| it.name == *name) {
            if all.of(&listed.hash).is_some_and(|it| !it.is_valid(now_s)) {
                notes.push(format!(
                    "warning: the access file still lists the revoked token {} of {name}; nothing \
                     is needed now, but revoke it again after `millrace restore`",
                    shown(&listed.hash)
                ));
            }
        }
        stage::note_all(world, notes)?;
        let title = "these nodes accept them until they meet another node; fix: start or replace \
                     them, and repeat this command";
        fail_for_silent(&sites, title)
    }
}
