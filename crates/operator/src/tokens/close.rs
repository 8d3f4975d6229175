//! `millrace close`: makes all nodes of an open cluster insist on TLS and a token, while they run.
//!
//! The change is one more revocation, so it spreads and lasts like any other.

use super::{Sites, change};
use crate::text::{age, cell};
use crate::{Failure, Line, World, stage};
use millrace_node::security::openness::closing;
use millrace_node::security::visitors::{Lack, Visitor};

/// How far the operator has agreed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// Only show who would lose access.
    None,
    /// Close, unless such a client is connected.
    Yes,
    /// Close in any case.
    Force,
}

/// Shows who still comes without a token or TLS, and closes the cluster.
pub fn run(world: &mut dyn World, mut sites: Sites, consent: Consent) -> Result<(), Failure> {
    sites.check()?;
    let closing = [closing()];
    if !sites.stored().covers(&closing[0]) {
        let title = "nothing was changed, because these nodes cannot say who uses them; fix: start \
                     or remove them, and repeat this command";
        change::fail_for_silent(&sites, title)?;
        let connections = show_visitors(world, &sites)?;
        match consent {
            Consent::None => return stage::end_preview(world),
            Consent::Yes if connections > 0 => {
                return Err(Failure::new(format!(
                    "nothing was changed: {connections} open connection(s) would lose their \
                     access; fix: give those clients a token from `millrace token new`, or pass \
                     --force"
                )));
            }
            Consent::Yes | Consent::Force => {}
        }
    }
    let nodes = sites.store(world, &closing)?;
    let title = "these nodes stay open until they meet another node; fix: start or replace them, \
                 and repeat this command";
    change::fail_for_silent(&sites, title)?;
    Ok(say!(
        world,
        "closed on {nodes} node(s): clients need TLS and a token. Remove access.insecure from any \
         configuration that has it; that needs no restart."
    )?)
}

/// Returns how many connections they have open.
fn show_visitors(world: &mut dyn World, sites: &Sites) -> Result<u64, Failure> {
    let titles = ["client", "lacks", "at", "connections", "last seen"];
    let (mut rows, mut connections) = (vec![titles.map(str::to_owned).to_vec()], 0);
    for holder in &sites.holders {
        let (name, Ok(list)) = (holder.name(), &holder.list) else {
            continue;
        };
        let refused = |why| Failure::new(format!("nothing was changed: {name} {why}"));
        let visitors = &list.visitors;
        if !list.has_tls {
            let why = "has no TLS for clients; fix: set tls.clients = \"accept\", and restart it";
            return Err(refused(why));
        }
        connections += visitors.iter().map(|it| it.connections).sum::<u64>();
        rows.extend(visitors.iter().map(|it| row(it, name.to_string())));
    }
    if rows.len() == 1 {
        say!(
            world,
            "since the nodes started, every client has had TLS and a token"
        )?;
    } else {
        world.say(Line::Table(rows))?;
    }
    Ok(connections)
}

fn row(visitor: &Visitor, node: String) -> Vec<String> {
    let host = if visitor.host.is_unspecified() {
        "further hosts".to_owned()
    } else {
        visitor.host.to_string()
    };
    let lacks = match visitor.lacks {
        Lack::Token => "a token",
        Lack::Tls => "TLS",
    };
    let seen = match visitor.connections {
        0 => format!("{} ago", age(visitor.idle_s.saturating_mul(1000))),
        _ => "now".to_owned(),
    };
    vec![host, cell(lacks), node, cell(visitor.connections), seen]
}
