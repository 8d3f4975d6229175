//! Finds settings and rules that work, but are probably not what the operator meant.

use super::Keys;
use super::rules::{ANONYMOUS, Identity, Need, Rule, Rules};
use crate::config::{Config, TlsMode};

/// Says that a node is open, or that a setting which would open it has no effect.
pub(super) fn openness(config: &Config, rules: Option<&Rules>, is_closed: bool) -> Option<String> {
    let anonymous = rules.and_then(Rules::anonymous);
    let has_rights = anonymous.is_some_and(|it| it.allows(Need::Any));
    let text = match (config.admits.strangers, is_closed) {
        (true, true) => "the cluster is closed, so access.insecure has no effect; fix: remove it",
        (true, false) if rules.is_none() => {
            "the node is open (access.insecure): anyone who reaches it may read, append and \
             delete; fix: close it, as operating/by-hand.md in the manual says"
        }
        (true, false) => {
            "the node is open (access.insecure): it does not insist on TLS and a token; fix: give \
             each client a token, and run `millrace close`"
        }
        (false, false) if has_rights => {
            "in access.file, the rights of [anonymous] do not apply to strangers; fix: remove all \
             but `mirror`, or set access.insecure = true"
        }
        (false, _) => return None,
    };
    Some(text.to_owned())
}

/// One line for each doubt, with its fix. A kind of doubt about the rules is named only once.
pub(super) fn doubts(config: &Config, keys: Option<&Keys>, rules: Option<&Rules>) -> Vec<String> {
    let (tls, mut doubts) = (&config.tls, Vec::new());
    let is_plain = tls.clients == TlsMode::Off;
    if !tls.is_on() && tls.cert_file.is_some() {
        doubts.push("tls.cert_file is set, but nothing is encrypted; fix: set tls.mode".to_owned());
    }
    if !is_plain && keys.is_some_and(|keys| !keys.names_host()) {
        let text = "clients will refuse tls.cert_file, because it does not name this node's host \
                    in [[cluster.nodes]]; fix";
        doubts.push(format!("{text}: {}", super::RENEW));
    }
    let mut doubt = |text: &str, holds: &dyn Fn(&Rule) -> bool| {
        let found = rules.and_then(|rules| rules.all().find(|rule| holds(rule)));
        doubts.extend(found.map(|rule| format!("in access.file, [{}] {text}", rule.name())));
    };
    let has = |rule: &Rule, is: fn(&Identity) -> bool| rule.identities().iter().any(is);
    doubt(
        "has a token, which crosses the network unencrypted; fix: switch TLS on for clients",
        &|rule| is_plain && has(rule, |it| matches!(it, Identity::Token(_))),
    );
    let lacks_ca = |rule: &Rule| tls.client_ca_file.is_none() && rule.allows(Need::Any);
    doubt(
        "has a certificate that no client can show; fix: set tls.client_ca_file",
        &|rule| lacks_ca(rule) && has(rule, |it| matches!(it, Identity::Certificate(_))),
    );
    doubt(
        "applies to nobody; fix: give it tokens, certificates or clusters, or remove it",
        &|rule| rule.identities().is_empty() && rule.name() != ANONYMOUS,
    );
    let is_beyond = |right| match right {
        Need::Append(Some(shard)) | Need::Read(Some(shard)) => shard >= config.cluster.shards,
        _ => false,
    };
    doubt(
        &format!(
            "lists a shard that the cluster does not have; fix: use shards from 0 to {}",
            config.cluster.shards - 1
        ),
        &|rule| rule.rights().any(is_beyond),
    );
    doubts
}
