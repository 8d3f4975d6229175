//! Who is at the other end of a connection, and whether the rules let that caller do something.
//!
//! A token decides alone: a wrong one is refused. Without a token, a certificate's DNS name or a
//! cluster's id gives the name. Every other caller is `anonymous`. The name is looked up again
//! whenever the rules change, so an open connection keeps no right that was removed.

use super::rules::{ANONYMOUS, Identity, Need, Rule, Rules, UNKNOWN, hash};
use super::{Security, Session};
use millrace_wire::code::Code;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// What one caller has shown.
#[derive(Debug, Default)]
pub struct Pass {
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
    pub fn new(session: Option<&Session>, is_node: bool) -> Pass {
        let names = session.and_then(|session| session.names(is_node));
        Pass {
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
            return Ok(());
        };
        self.look_up(security, version);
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
        if self.is_member {
            return true;
        }
        let Some(version) = security.rules_version() else {
            return true;
        };
        self.look_up(security, version);
        let rule = self.found.as_ref().and_then(|(_, rule)| rule.as_ref());
        rule.is_some_and(|rule| rule.allows(need))
    }

    fn look_up(&mut self, security: &Security, version: u64) {
        if self.found.as_ref().is_none_or(|(of, _)| *of != version) {
            self.found = security
                .rules()
                .map(|rules| (version, self.find(&rules, security)));
        }
    }

    /// Checks again the rights that a waiting read or a mirror relies on.
    pub fn check_lasting(&mut self, security: &Security) -> Result<(), Denial> {
        let mut lasting = std::mem::take(&mut self.lasting).into_iter();
        lasting.try_for_each(|need| self.check(security, need))
    }

    fn find(&self, rules: &Rules, security: &Security) -> Option<Arc<Rule>> {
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
        rules.anonymous().cloned()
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
