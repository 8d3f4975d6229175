//! The world in which the operator's procedures run for a command: sockets, a terminal and a clock.
//!
//! It turns each typed order into its request, and decides nothing. Read `operator/src/world.rs`.

use super::{diverge, encoded, http, nodes, say, stream, table, token};
use millrace::config::{Config, NodeList};
use millrace::init::Purpose;
use millrace::operator::{
    Answer, Ended, Failure, Line, Order, Outcome, Recipient, Reply, World, star,
};
use millrace::recover::Adoption;
use millrace::runtime::replace;
use millrace::security::Security;
use millrace::star::change::{self, Plan, Planned};
use millrace::types::NodeId;
use millrace::types::ShardId;
use millrace::wire::membership::layout::Change;
use millrace::wire::membership::list::Membership;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

/// How long a poll waits for a node that it has just asked.
const PROMPT: Duration = Duration::from_millis(100);

/// The least pause after a survey, for each log. The status of thousands costs a node much time.
const PAUSE_PER_LOG: Duration = Duration::from_micros(500);

pub(super) struct Sockets {
    began: Instant,
    least_pause: Duration,
    /// The polled addresses whose answers are still to be fetched, and until when to wait for each.
    polled: BTreeMap<String, (Receiver<Answer>, Instant)>,
    own: Option<OwnNode>,
    /// The members of which that node has been told.
    members: BTreeSet<String>,
}

/// The node in whose name `millrace replace` connects.
pub(super) struct OwnNode {
    pub(super) config: Config,
    pub(super) security: Arc<Security>,
    pub(super) membership: Membership,
}

impl Sockets {
    pub(super) fn new() -> Sockets {
        Sockets {
            began: Instant::now(),
            least_pause: Duration::ZERO,
            polled: BTreeMap::new(),
            own: None,
            members: BTreeSet::new(),
        }
    }

    pub(super) fn of_node(own: OwnNode) -> Sockets {
        Sockets {
            own: Some(own),
            ..Sockets::new()
        }
    }
}

impl World for Sockets {
    fn statuses(&mut self, addresses: &[String]) -> Result<Vec<Answer>, Ended> {
        let answers = nodes::statuses(addresses);
        let logs = answers.iter().flatten().map(|it| it.shards.len()).max();
        self.least_pause = self
            .least_pause
            .max(PAUSE_PER_LOG * logs.unwrap_or(0) as u32);
        if let Some(own) = &self.own {
            // A node accepts only the certificates of the members that it knows.
            let peers = answers.iter().flatten();
            let peers = peers.filter(|it| it.cluster == own.config.cluster.id.0);
            let members = peers.flat_map(|it| &it.members);
            let new = members.filter(|it| self.members.insert(it.address.clone()));
            own.security.add_members(new.map(|it| it.address.clone()));
        }
        Ok(answers)
    }

    fn poll(&mut self, addresses: &[String]) -> Result<Vec<Option<Answer>>, Ended> {
        for address in addresses {
            self.polled.entry(address.clone()).or_insert_with(|| {
                let ((sender, answer), address) = (mpsc::channel(), address.clone());
                thread::spawn(move || drop(sender.send(nodes::ask(&address))));
                (answer, Instant::now() + PROMPT)
            });
        }
        let fetch = |address| {
            let (answer, until) = self.polled.get(address)?;
            let left = until.saturating_duration_since(Instant::now());
            let answer = answer.recv_timeout(left).ok()?;
            self.polled.remove(address);
            Some(answer)
        };
        Ok(addresses.iter().map(fetch).collect())
    }

    fn order(&mut self, to: &Recipient, order: &Order) -> Result<Outcome, Ended> {
        Ok(send(to, order, self.own.as_ref()))
    }

    fn orders(&mut self, orders: &[(Recipient, Order)]) -> Result<Vec<Outcome>, Ended> {
        // Tokens also go to nodes that may be dead, and their timeouts must not add up.
        if orders.iter().all(|(_, it)| matches!(it, Order::Tokens(_))) {
            return Ok(nodes::all_at_once(orders, |(to, it)| send(to, it, None)));
        }
        orders.iter().map(|(to, it)| self.order(to, it)).collect()
    }

    fn say(&mut self, line: Line) -> Result<(), Ended> {
        let printed = match line {
            Line::Text(text) => say(format_args!("{text}")),
            Line::Table(rows) => table::aligned(&rows),
            Line::Tokens(tokens) => token::print(&tokens),
            Line::Note(text) => {
                eprintln!("millrace: {text}");
                Ok(())
            }
        };
        printed.map_err(|error| Ended(error.to_string()))
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn pause(&mut self, time: Duration) -> Result<(), Ended> {
        thread::sleep(time.max(std::mem::take(&mut self.least_pause)));
        Ok(())
    }
}

fn send(to: &Recipient, order: &Order, own: Option<&OwnNode>) -> Outcome {
    let post = |path: &str, body: Value| post(to, path, &body.to_string());
    let text = |path: &str| http::text(&http::port_of(to)?, path).map(Reply::Text);
    match order {
        Order::Trial => post("/resize/moves", json!([])),
        Order::FindPort => http::port_of(to).map(|_| Reply::Done),
        Order::Invite(purpose) => invite(to, *purpose),
        Order::Greet(node, at) => post("/resize/greet", json!({ "id": node.0, "address": at })),
        Order::ChangeList(change) => post("/resize/nodes", list_body(change)),
        Order::Move(targets, base) => {
            let targets = targets.iter().map(|(shard, to)| {
                let nodes = Vec::from_iter(to.nodes.iter().map(|it| it.0));
                let base = base.map(|(count, node)| (count, node.0));
                json!({ "shard": shard.0, "nodes": nodes, "leader": to.leader.0, "base": base })
            });
            post("/resize/moves", targets.collect())
        }
        Order::HandOver(pairs) => {
            let pairs = pairs.iter().map(|(shard, to)| json!([shard.0, to.0]));
            post("/resize/leaders", pairs.collect())
        }
        Order::Promote(shard, node) => {
            self::post(to, &format!("/shards/{shard}/promote/{node}"), "")
        }
        Order::Replace(replacement) => post("/resize/replace", json!(replacement)),
        Order::AnnounceDisk => announce(to, own.expect("`replace` acts as a node")),
        Order::Renumber(number, it) => {
            let body = json!({ "cluster": number, "formers": it.formers, "disks": it.disks });
            post("/recover/renumber", body)
        }
        Order::Adopt(number, shards) => post("/recover/adopt", adoptions(*number, shards)),
        Order::RepairStreams(nodes) => Ok(stream::repair_at(nodes).map(|()| Reply::Done)?),
        Order::Star(order) => change_star(to, order),
        // On release 0.4, `/finalize` would leave compact records out.
        Order::Finalize => text("/finalize/compact-records"),
        Order::Scrub => text("/scrub/now"),
        Order::Repair => text("/scrub/repair"),
        Order::PauseLink(peer) => text(&format!("/links/{peer}/pause")),
        Order::ResumeLink(peer) => text(&format!("/links/{peer}/resume")),
        Order::CatchUp(bytes_per_s) => text(&format!("/catch-up/{bytes_per_s}")),
        Order::FindBatch(log, offset) => Ok(diverge::find_batch(&to.address, *log, *offset)?),
        Order::Backfill(it) => {
            let (task, entries) = (encoded(&it.task), encoded(&it.entries));
            let times = format!("from={}&to={}", it.times_us.start(), it.times_us.end());
            self::post(
                to,
                &format!("/forward/{task}/backfill?{times}&entries={entries}"),
                "",
            )
        }
        Order::BackfillProgress(task) => {
            let path = format!("/forward/{}/backfill", encoded(task));
            http::get(&http::unchecked_port_of(to)?, &path).map(Reply::Backfill)
        }
        Order::Tokens(entries) => token::sites::give(&to.address, entries).map(Reply::Tokens),
        Order::NewSecret(it) => {
            token::sites::ask(&to.address, [], it.clone().into()).map(Reply::Tokens)
        }
    }
}

fn post(to: &Recipient, path: &str, body: &str) -> Outcome {
    http::post(&http::port_of(to)?, path, body).map(|()| Reply::Done)
}

fn invite(to: &Recipient, purpose: Purpose) -> Outcome {
    let (reserves, adds_none) = (purpose == Purpose::NewId, purpose == Purpose::Settings);
    let body = json!({ "reserves": reserves, "adds_none": adds_none });
    http::ask(&http::port_of(to)?, "/resize/invite", &body.to_string()).map(Reply::Invitation)
}

fn announce(to: &Recipient, own: &OwnNode) -> Outcome {
    let peer = (NodeId(to.node), to.address.as_str());
    let list = replace::order(&own.config, &own.security, &own.membership, peer)
        .map_err(Failure::temporary)?;
    let members = NodeList::new(&own.config, &list);
    own.security
        .add_members(members.peers().map(|(_, it)| it.to_owned()));
    Ok(Reply::List(list))
}

fn list_body(change: &Change) -> Value {
    let nodes = Vec::from_iter(change.nodes.iter().map(|(node, place, disk)| {
        let rack = Some(&place.rack).filter(|it| !it.is_empty());
        let disk = disk.map(|it| format!("{it:016x}"));
        json!({ "id": node.0, "address": place.address, "rack": rack, "disk": disk })
    }));
    let remove = Vec::from_iter(change.remove.iter().map(|it| it.0));
    let base = change.base.map(|(count, node)| (count, node.0));
    json!({ "copies": change.copies, "nodes": nodes, "remove": remove, "base": base })
}

/// The body of `/recover/adopt`.
fn adoptions(number: u64, orders: &[(ShardId, Adoption)]) -> serde_json::Value {
    let mut lists = BTreeMap::from([("shards", Vec::new())]);
    for (ShardId(shard), order) in orders {
        let (key, entry) = match order {
            Adoption::Vote(after) => ("shards", json!([shard, after.0])),
            Adoption::DropDoubt => ("shards", json!([shard, null])),
            Adoption::Abstain => ("abstains", json!(shard)),
            Adoption::GiveUp(block) => ("cuts", json!([shard, block.0])),
            Adoption::Enlist {
                after,
                voters,
                target,
            } => {
                let groups = [voters, target]
                    .map(|it| (it.leader.0, Vec::from_iter(it.nodes.iter().map(|it| it.0))));
                ("rosters", json!([shard, after.0, groups]))
            }
        };
        lists.entry(key).or_default().push(entry);
    }
    let mut body = json!(lists);
    body["cluster"] = number.into();
    body
}

fn change_star(to: &Recipient, order: &change::Order) -> Outcome {
    let outcome = match order {
        change::Order::Apply(plan) => post(to, "/star/apply", &plan_body(plan).to_string()),
        change::Order::Switch(id) => post(to, &format!("/star/switch/{id}"), ""),
        change::Order::Force => post(to, "/star/force", ""),
    };
    outcome.map_err(|why| star::refusal(order, why.text))
}

fn plan_body(plan: &Plan) -> Value {
    let cluster = |it: &Planned| {
        let nodes: Vec<_> = it.nodes.iter().map(|it| (it.id.0, &it.address)).collect();
        json!({ "id": it.id.0, "shards": it.shards, "from_now": it.from_now, "nodes": nodes })
    };
    let clusters: Vec<_> = plan.clusters.iter().map(cluster).collect();
    let edges: Vec<_> = plan.edges.iter().map(|(from, to)| (from.0, to.0)).collect();
    json!({ "clusters": clusters, "edges": edges })
}
