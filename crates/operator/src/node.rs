//! `millrace node add|remove|replace`: changes a cluster's nodes without a file.
//!
//! Each action edits the cluster as it is, and gives the result to `resize.rs`. A machine that
//! keeps the id of the node that it replaces goes to `replace/same_id.rs` instead.

use crate::replace::same_id;
use crate::resize::{Plan, carry_out, led, preview};
use crate::stage::{self, PAUSE, STARTING};
use crate::{Failure, Next, Running, Step, Stop, Survey, World, newest};
use millrace_node::plans::cluster::Wanted;
use millrace_node::status::cluster::Cluster;
use millrace_node::status::problems::Problem;
use millrace_node::status_json::Status;
use std::time::Duration;

/// A cluster with every shard on every node gains copies up to this many, as nodes arrive.
const USUAL_COPIES: usize = 3;

/// What the operator has asked for. One node that leaves and one new node are a replacement.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Addresses of members.
    pub seeds: Vec<String>,
    /// The ids of the nodes that leave.
    pub leaving: Vec<u32>,
    /// The addresses of the new nodes.
    pub new: Vec<String>,
    /// The rack of the new nodes; by default that of the node that leaves.
    pub rack: Option<String>,
    /// Copies of each shard from now on, if the operator has named them.
    pub copies: Option<usize>,
    /// Whether to show the plan only.
    pub dry_run: bool,
    /// How long to wait without progress.
    pub wait: Duration,
}

enum Decision {
    KeepId,
    Resize(Box<Plan>, Cluster),
}

/// Adds, removes or replaces nodes.
pub fn run(world: &mut dyn World, request: &Request) -> Result<(), Failure> {
    let new: Vec<Running> = stage::patiently(world, |survey| {
        request.new.iter().map(|it| survey.node(it)).collect()
    })?;
    match stage::run(world, |survey| next(request, &new, survey))? {
        Decision::KeepId => same_id::run(world, &new[0], request),
        Decision::Resize(plan, cluster) if request.dry_run => preview(
            world,
            &plan,
            &cluster,
            "without --dry-run this is carried out",
        ),
        Decision::Resize(plan, cluster) => {
            carry_out(world, &plan, &cluster, request.wait).map(drop)
        }
    }
}

fn next(request: &Request, new: &[Running], survey: &Survey) -> Next<Decision> {
    let cluster = survey.whole_cluster(&request.seeds)?;
    let is_led = (0..cluster.logs().len()).all(|shard| led(&cluster, shard).is_some());
    let lacks_list = newest(&cluster).number() == 0;
    // An election, or the repair of a damaged list, takes only a moment.
    let waits = (!is_led || lacks_list) && survey.elapsed < STARTING;
    if let (&[id], [new]) = (&request.leaving[..], new) {
        if keeps_id(id, new, &cluster) {
            return Ok(Step::Done(Decision::KeepId));
        }
        if !waits {
            check_other_id(id, &new.address, &new.status, &cluster)?;
        }
        let is_stuck = cluster
            .logs()
            .iter()
            .any(|it| cluster.leader(*it).is_none());
        if is_stuck && !waits && cluster.listed(id).is_some() {
            return Err(Stop::from(format!(
                "nothing was changed: a shard has no leader here, so the new node must keep the \
                 id; fix: stop it and remove its files, {}, and run `millrace node replace {id} \
                 HOST:PORT`",
                cluster.new_machine(id)
            )));
        }
    }
    if waits {
        return Ok(Step::wait(PAUSE));
    }
    let plan = Plan::new(wanted(request, new, newest(&cluster))?, &cluster, survey)?;
    Ok(Step::Done(Decision::Resize(Box::new(plan), cluster)))
}

/// Whether this is node `id` with another disk or address.
fn keeps_id(id: u32, Running { address, status }: &Running, cluster: &Cluster) -> bool {
    let is_same_disk = cluster
        .listed(id)
        .is_some_and(|it| it.disk_number() == status.disk());
    // A node that has moved is the only one to know its new address.
    let is_untouched = cluster
        .answering()
        .filter_map(|(_, it)| it.member(id))
        .all(|it| it.replaced == Some(0) && it.address == *address);
    status.node == id && !(is_same_disk && is_untouched)
}

/// Refuses what looks like a mistyped id or address, because the node that leaves is erased.
fn check_other_id(id: u32, address: &str, new: &Status, cluster: &Cluster) -> Result<(), Failure> {
    let runs = cluster
        .members
        .iter()
        .any(|it| it.id == id && it.is_alive());
    let dead = cluster.members.iter().find(|it| !it.is_alive());
    let now = newest(cluster);
    let is_member = new.node != id && is_new(&Wanted::of(now), now, address, new) == Ok(false);
    let why = match dead {
        _ if is_member && now.member(id).is_some() && !is_under_way(id, new.node, cluster) => {
            format!(
                "{address} is node {} already; fix: name the new machine; to go on without one, or \
                 to finish an interrupted replacement, run `millrace node remove {id}`",
                new.node
            )
        }
        Some(dead) if runs && new.waits_to_join() => format!(
            "node {id} runs, and node {0} does not; fix: start node {0}, or run `millrace node \
             replace {0} {address}`",
            dead.id
        ),
        _ => return Ok(()),
    };
    Err(Failure::new(format!("nothing was changed: {why}")))
}

/// Whether the moves prove that an earlier run has begun to replace node `old` by node `new`. A
/// move from one to the other is not enough, because `node add` makes such moves too.
fn is_under_way(old: u32, new: u32, cluster: &Cluster) -> bool {
    let roster = |shard| led(cluster, shard)?.1.roster.as_ref();
    let rosters = Vec::from_iter((0..cluster.logs().len()).map(roster));
    let keeps_nothing = rosters
        .iter()
        .all(|it| it.is_some_and(|it| !it.to.contains(&old)));
    let hands_over = rosters
        .iter()
        .flatten()
        .any(|it| it.from.contains(&old) && !it.from.contains(&new) && it.to.contains(&new));
    keeps_nothing && hands_over
}

/// The cluster that is `now`, after the request.
fn wanted(request: &Request, new: &[Running], now: &Status) -> Result<Wanted, Failure> {
    let leaving = &request.leaving;
    let mut wanted = Wanted::of(now);
    let former = leaving
        .first()
        .and_then(|id| wanted.node(*id)?.rack.clone());
    let rack = request.rack.clone().or(former);
    for Running {
        address,
        status: found,
    } in new
    {
        if is_new(&wanted, now, address, found)? {
            wanted.add(found.node, address.clone(), rack.clone());
        } else if leaving.contains(&found.node) {
            let text = format!("{address} is the node that leaves; fix: name the new node");
            return Err(Failure::input(text));
        }
    }
    for id in leaving {
        let was_removed = now.resize.removed.contains(id);
        if now.address_of(*id).is_none() && !was_removed {
            return Err(Failure::input(format!(
                "there is no node {id}; fix: see `millrace node list`"
            )));
        }
    }
    wanted.nodes.retain(|it| !leaving.contains(&it.id));
    let copies = request
        .copies
        .map_or_else(|| copies(now, wanted.nodes.len()), Ok)?;
    wanted.with_copies(copies).map_err(Failure::input)
}

/// Whether the node `found` at `address` is not listed yet. Fails if another node has its id.
fn is_new(wanted: &Wanted, now: &Status, address: &str, found: &Status) -> Result<bool, Failure> {
    if found.is_twin_of(now) {
        let (address, cluster) = (address.to_owned(), now.cluster);
        return Err(Failure::new(
            Problem::SecondCluster { address, cluster }.to_string(),
        ));
    }
    let id = found.node;
    let why = match wanted.node(id) {
        _ if found.cluster != now.cluster => "belongs to another cluster".to_owned(),
        None => return Ok(true),
        Some(listed) if listed.address == address || !found.waits_to_join() => return Ok(false),
        Some(_) if id != now.node && now.member(id).is_some() && !now.is_connected_to(id) => {
            return Err(Failure::new(format!(
                "the node at {address} has the id {id}, of a node that is down; fix: to take its \
                 place, run `millrace node replace {id} {address}`"
            )));
        }
        Some(listed) => format!("has the id {id}, like the node at {}", listed.address),
    };
    Err(Failure::new(format!(
        "the node at {address} {why}; fix: make a new node in an empty folder, with `millrace init \
         --join`"
    )))
}

/// The copies for so many nodes, if the operator names none. They never become fewer by themselves.
fn copies(now: &Status, nodes: usize) -> Result<usize, Failure> {
    let copies = now.wanted_copies();
    if nodes == 0 {
        Err(Failure::input(
            "no node would stay; fix: add one first".to_owned(),
        ))
    } else if nodes < copies {
        Err(Failure::new(format!(
            "too few nodes would stay for {copies} copies; fix: add a node first, or \
             accept fewer copies with --copies {nodes}"
        )))
    } else if copies == now.members.len() {
        Ok(copies.max(nodes.min(USUAL_COPIES)))
    } else {
        Ok(copies)
    }
}
