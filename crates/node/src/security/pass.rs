//! Who is at the other end of a connection, and whether the rules let that caller do something.
//!
//! A token decides alone: a wrong one is refused. Without a token, a certificate's DNS name or a
//! cluster's id gives the name. Every other caller is `anonymous`, and has rights only as
//! `openness.rs` says. The name is looked up again whenever the rules change, so an open connection
//! keeps no right that was removed.

use super::rules::{ANONYMOUS, Identity, Need, Rule, Rules, UNKNOWN, hash};
use super::visitors::{Lack, Visit};
use super::{Security, Session, Source};
use millrace_wire::code::Code;
use millrace_wire::names::StreamName;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// What one caller has shown.
#[derive(Debug, Default)]
pub struct Pass {
    source: Source,
    is_plain: bool,
    /// It is a node of another cluster.
    is_node: bool,
    token: Option<Identity>,
    others: Vec<Identity>,
    has_certificate: bool,
    /// See `Session::untimely`.
    untimely: [u64; 2],
    /// The caller is part of a node of this cluster, so no rule applies.
    is_member: bool,
    /// The rule for `anonymous` does not apply.
    needs_name: bool,
    /// The caller's rule, and the version of the rules that it comes from.
    found: Option<(u64, Option<Arc<Rule>>)>,
    /// Set once the caller has used a right that closing the node would take from it.
    visit: Option<Visit>,
    /// What the caller lacks for a closed node, until that is recorded in `visit`.
    lacks: Option<Lack>,
    /// Rights in use that bring records without a further request.
    lasting: BTreeSet<Need>,
}

/// A refused request.
#[derive(Clone, Debug)]
pub struct Denial {
    name: String,
    need: Need,
    code: Code,
    /// The details for a caller without a name.
    details: [u64; 2],
}

impl Pass {
    /// The pass of a client, or of a node of another cluster if `is_node`.
    pub fn new(source: Source, session: Option<&Session>, is_node: bool) -> Pass {
        let names = session.and_then(|session| session.names(is_node));
        Pass {
            source,
            is_plain: session.is_none(),
            is_node,
            has_certificate: names.is_some(),
            untimely: session.map_or([0, 0], |session| session.untimely),
            others: names
                .into_iter()
                .flatten()
                .map(Identity::Certificate)
                .collect(),
            ..Pass::default()
        }
    }

    /// The caller has sent a token.
    pub fn show_token(&mut self, token: &[u8]) {
        (self.token, self.found) = (Some(Identity::Token(hash(token))), None);
    }

    /// The caller has proved that it knows the secret, and says that it is of this cluster.
    pub fn show_cluster(&mut self, id: u32) {
        self.others.push(Identity::Cluster(id));
        self.found = None;
    }

    /// The caller has proved that it is part of a node of this cluster.
    pub fn show_member(&mut self) {
        self.is_member = true;
    }

    /// Whether the caller has proved that.
    pub fn is_member(&self) -> bool {
        self.is_member
    }

    /// Gives a caller without a name no right.
    pub fn demand_name(&mut self) {
        (self.needs_name, self.found) = (true, None);
    }

    /// Whether the caller may do this now. A denial is counted.
    pub fn check(&mut self, security: &Security, need: Need) -> Result<(), Denial> {
        // The access file lists only other programs, never the parts of a node.
        if self.is_member {
            return Ok(());
        }
        // In this order, a node that counts as informed has its grants in force.
        let was_informed = security.grants().is_informed();
        let Some(version) = security.rules_version() else {
            return self.check_without_rules(security, need);
        };
        self.look_up(security, version);
        self.record_visit(security);
        let rule = self.found.as_ref().and_then(|(_, rule)| rule.as_ref());
        let name = rule.map_or(ANONYMOUS, |rule| rule.name());
        if rule.is_some_and(|rule| rule.allows(need)) {
            if name == ANONYMOUS {
                security.count_anonymous();
            }
            if matches!(need, Need::Read(_) | Need::ReadFrom(_) | Need::Mirror) {
                self.lasting.insert(need);
            }
            return Ok(());
        }
        let (name, code) = match need {
            _ if self.lacks_tls(security) => (UNKNOWN, Code::TlsRequired),
            _ if name == ANONYMOUS && self.token.is_some() && !was_informed => {
                (UNKNOWN, Code::TokensUnknown)
            }
            _ if name == ANONYMOUS && self.token.is_some() => (UNKNOWN, Code::WrongToken),
            Need::Mirror => (name, Code::NoMirrorRight),
            _ if name == ANONYMOUS && self.has_certificate => (UNKNOWN, Code::WrongCertificate),
            Need::Any => (name, Code::NoRights),
            Need::Append(_) => (name, Code::NoAppendRight),
            Need::Read(_) => (name, Code::NoReadRight),
            Need::AppendTo(_) | Need::ReadFrom(_) => (name, Code::NoStreamRight),
            Need::Cursor(_) => (name, Code::NoCursorRight),
            Need::Status => (name, Code::NoStatusRight),
            Need::Control => (name, Code::NoControlRight),
        };
        security.count_denial(name, need);
        let name = name.to_owned();
        let details = match code {
            Code::WrongCertificate => self.untimely,
            _ => [0, 0],
        };
        Err(Denial {
            name,
            need,
            code,
            details,
        })
    }

    /// Whether the caller has a right that its request may not need. Nothing is counted.
    pub fn has(&mut self, security: &Security, need: Need) -> bool {
        let has = self.peek(security, need);
        // The Kafka port asks for any right before its client has logged in.
        if need != Need::Any {
            self.record_visit(security);
        }
        has
    }

    /// As [`Pass::has`], for a caller that is served either way.
    pub fn peek(&mut self, security: &Security, need: Need) -> bool {
        if self.is_member {
            return true;
        }
        let Some(version) = security.rules_version() else {
            return self.check_without_rules(security, need).is_ok();
        };
        self.look_up(security, version);
        let rule = self.found.as_ref().and_then(|(_, rule)| rule.as_ref());
        rule.is_some_and(|rule| rule.allows(need))
    }

    /// Without rules no token is known. A gateway passes on whatever a stranger sends, so a token
    /// must not get the rights of the gateway's user.
    fn check_without_rules(&self, security: &Security, need: Need) -> Result<(), Denial> {
        // The handshake of nodes has admitted a mirror.
        if self.is_node || security.is_open() || self.source.is_own_user && self.token.is_none() {
            return Ok(());
        }
        Err(Denial {
            name: UNKNOWN.to_owned(),
            need,
            code: Code::OnlyOwnUser,
            details: [0, 0],
        })
    }

    fn look_up(&mut self, security: &Security, version: u64) {
        if self.found.as_ref().is_some_and(|(of, _)| *of == version) {
            return;
        }
        let rule = security.rules().and_then(|it| self.find(&it, security));
        self.lacks = match &rule {
            _ if self.is_node || self.source.is_own_user || !security.is_open() => None,
            Some(rule) if rule.name() == ANONYMOUS => Some(Lack::Token),
            Some(_) if self.is_plain => Some(Lack::Tls),
            _ => None,
        };
        self.visit.take_if(|_| self.lacks.is_none());
        self.found = Some((version, rule));
    }

    fn record_visit(&mut self, security: &Security) {
        if let Some(lacks) = self.lacks.take() {
            self.visit = Some(security.visitors.enter(self.source.host, lacks));
        }
    }

    /// `millrace close` also ends the rights of plain connections that are open already.
    fn lacks_tls(&self, security: &Security) -> bool {
        self.is_plain && !self.is_node && security.requires_tls(self.source)
    }

    /// Checks again the rights that a waiting read or a mirror relies on.
    pub fn check_lasting(&mut self, security: &Security) -> Result<(), Denial> {
        let mut lasting = std::mem::take(&mut self.lasting).into_iter();
        lasting.try_for_each(|need| self.check(security, need))
    }

    fn find(&self, rules: &Rules, security: &Security) -> Option<Arc<Rule>> {
        if self.lacks_tls(security) {
            return None;
        }
        if let Some(token @ Identity::Token(hash)) = &self.token {
            let granted = security.grants().in_force();
            if granted.grants.of(hash).is_some_and(|it| it.is_revoked) {
                return None;
            }
            return rules.of(token).or(granted.rules.get(hash)).cloned();
        }
        let named = self.others.iter().find_map(|it| rules.of(it));
        if named.is_some() || self.needs_name {
            return named.cloned();
        }
        if self.source.is_own_user && !self.is_node {
            return Some(rules.own_user().clone());
        }
        let applies = self.is_node || security.is_open();
        rules.anonymous().filter(|_| applies).cloned()
    }
}

impl Denial {
    /// The code and the details of its `Error` frame.
    pub fn on_wire(&self) -> (Code, [u64; 2]) {
        match (&self.name[..], self.need) {
            (UNKNOWN, _) => (self.code, self.details),
            (name, Need::Append(Some(shard)) | Need::Read(Some(shard))) => {
                (self.code, Code::details_of_shard(name, shard))
            }
            (name, _) => (self.code, Code::details_of_name(name)),
        }
    }

    /// The HTTP status: 401 asks the caller to say who it is, 403 does not.
    pub fn http_status(&self) -> u16 {
        match &self.name[..] {
            ANONYMOUS | UNKNOWN => 401,
            _ => 403,
        }
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, right) = (&self.name, self.need.name());
        match (&name[..], self.need) {
            (UNKNOWN, _) | (_, Need::Any) => return f.write_str(&self.code.explain(self.details)),
            (ANONYMOUS, Need::AppendTo(_) | Need::ReadFrom(_)) => {
                write!(f, "{name} lacks the right `{right}` on all shards")?;
            }
            (_, Need::AppendTo(stream) | Need::ReadFrom(stream)) => {
                let stream = StreamName::from(stream);
                return write!(
                    f,
                    "{name} lacks the right `{right}` on all shards of {stream}; fix: make a token \
                     with --{right}={stream}, or add that under [{name}] in the access file"
                );
            }
            _ => write!(f, "{name} lacks the right `{right}`")?,
        }
        match &name[..] {
            ANONYMOUS => f.write_str("; fix: send a token or a client certificate"),
            _ => write!(
                f,
                "; fix: make a token with --{right}, or set {right} = true under [{name}] in the \
                 access file"
            ),
        }
    }
}
