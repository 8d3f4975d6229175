//! Machines that found a cluster, join it, lose their disks and meet in a random order.
//!
//! They run the real rules for node lists, and have no logs. The swarm has the logs of a resized
//! cluster, with a list that does not change.

use crate::parts::rng::Rng;
use crate::runs::scaled;
use millrace::membership::{changed, hears_unknown_peers, may_found, may_replace, trim_limits};
use millrace::types::NodeId;
use millrace::wire::membership::facts::TrimLimits;
use millrace::wire::membership::layout::{Change, Place};
use millrace::wire::membership::list::{ListedDisk, MemberList, Membership, Outcome, Proof};
use std::collections::BTreeSet;

struct Machine {
    membership: Membership,
    /// `[[cluster.nodes]]` and `cluster.join`, which nobody ever edits.
    configured: Vec<NodeId>,
    joins: bool,
}

struct Site {
    machines: Vec<Machine>,
    /// The number of every cluster that has existed.
    clusters: BTreeSet<u64>,
    rng: Rng,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u32 + 1)
}

fn blank(index: usize, rng: &mut Rng) -> Membership {
    Membership {
        node: id(index),
        disk: rng.next_u64().max(1),
        is_new: true,
        list: MemberList::default(),
        proof: Proof::Checked,
        recoveries: Default::default(),
        is_shut_out: false,
    }
}

impl Site {
    /// Six machines. The first `founders` have released configurations, and the others join.
    fn new(seed: u64, founders: usize) -> Site {
        let mut rng = Rng::new(seed);
        let machine = |index: usize| Machine {
            membership: blank(index, &mut rng),
            configured: (0..founders.max(index + 1)).map(id).collect(),
            joins: index >= founders,
        };
        Site {
            machines: (0..6).map(machine).collect(),
            clusters: BTreeSet::new(),
            rng,
        }
    }

    fn list(&self, at: usize) -> &MemberList {
        &self.machines[at].membership.list
    }

    fn store(&mut self, at: usize, list: MemberList) {
        self.clusters.insert(list.cluster);
        let membership = &mut self.machines[at].membership;
        (membership.list, membership.is_new) = (list, false);
    }

    fn wipe(&mut self, at: usize) {
        self.machines[at].membership = blank(at, &mut self.rng);
    }

    /// A plan that is made from the list of machine `at`.
    fn plan(&self, at: usize, add: &[usize], remove: &[usize]) -> Change {
        let new = |it: &usize| {
            (
                id(*it),
                Place::default(),
                Some(self.machines[*it].membership.disk),
            )
        };
        Change {
            copies: 1,
            nodes: add.iter().map(new).collect(),
            remove: remove.iter().copied().map(id).collect(),
            base: Some(self.list(at).version()),
        }
    }

    fn apply(&mut self, at: usize, plan: &Change) -> bool {
        changed(&self.machines[at].membership, plan)
            .map(|list| self.store(at, list))
            .is_ok()
    }

    /// A machine founds if it may, and if none of its configured nodes has a list.
    fn try_to_found(&mut self, at: usize) {
        let Machine {
            membership,
            configured,
            joins,
        } = &self.machines[at];
        let all = self.machines[..configured.len()]
            .iter()
            .map(|it| &it.membership);
        if may_found(membership, configured, *joins) && all.clone().all(|it| it.list.is_none()) {
            let entry = |it: &Membership| ListedDisk {
                node: it.node,
                generation: 0,
                disk: it.disk,
                address: String::new(),
            };
            let list = MemberList::found(self.rng.next_u64().max(1), all.map(entry));
            self.store(at, list);
        }
    }

    fn knows(&self, at: usize, peer: usize) -> bool {
        let (list, peer) = (self.list(at), id(peer));
        self.machines[at].configured.contains(&peer)
            || list.of(peer).is_some()
            || list.has_removed(peer)
    }

    fn dial(&mut self, from: usize, to: usize) {
        let is_heard = self.knows(to, from) || hears_unknown_peers(&self.machines[to].membership);
        if from == to || !self.knows(from, to) || !is_heard {
            return;
        }
        for (at, peer) in [(from, to), (to, from)].repeat(3) {
            let Machine {
                membership,
                configured,
                ..
            } = &self.machines[at];
            match membership.meet(
                id(peer),
                &self.machines[peer].membership.says(),
                configured,
                true,
            ) {
                Outcome::Learn(list) => self.store(at, list),
                Outcome::Store(membership) => self.machines[at].membership = *membership,
                Outcome::Refuse(..) => return,
                Outcome::Agree | Outcome::Again => {}
            }
        }
    }

    fn check_one_cluster(&self, seed: u64) {
        let is_one = self.clusters.len() == 1;
        assert!(is_one, "verdict: second_cluster after {seed} seeds");
    }

    /// Every machine dials every other, in a random order.
    fn settle(&mut self) {
        let mut pairs = Vec::from_iter((0..3 * 36).map(|it| (it / 6 % 6, it % 6)));
        while !pairs.is_empty() {
            let (from, to) = pairs.swap_remove(self.rng.index(pairs.len()));
            self.dial(from, to);
        }
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..scaled(100, 2000)
}

#[test]
fn nodes_made_by_init_never_found_a_second_cluster() {
    for seed in seeds() {
        let mut site = Site::new(seed, 0);
        assert!(site.apply(0, &site.plan(0, &[0, 1, 2], &[])));
        for _ in 0..200 {
            let (at, other) = (site.rng.index(6), site.rng.index(6));
            let is_member = site.list(at).of(id(at)).is_some();
            match site.rng.below(12) {
                0 => site.wipe(at),
                1 if is_member => _ = site.apply(at, &site.plan(at, &[other], &[])),
                2 if is_member => _ = site.apply(at, &site.plan(at, &[], &[other])),
                3 => site.try_to_found(at),
                _ => site.dial(at, other),
            }
        }
        site.check_one_cluster(seed);
    }
}

#[test]
fn blank_founders_return_to_the_cluster_that_dials_them() {
    for seed in seeds() {
        let mut site = Site::new(seed, 3);
        site.try_to_found(0);
        assert!(site.apply(0, &site.plan(0, &[3, 4, 5], &[])));
        site.settle();
        (0..3).for_each(|at| site.wipe(at));
        site.settle();
        site.try_to_found(0);
        site.settle();
        site.check_one_cluster(seed);
        assert!(
            (0..6).all(|at| site.list(at) == site.list(5)),
            "seed {seed}"
        );
    }
}

#[test]
fn a_plan_applies_only_to_the_list_that_it_was_made_from() {
    for seed in seeds() {
        let mut site = Site::new(seed, 0);
        assert!(site.apply(0, &site.plan(0, &[0, 1, 2], &[])));
        site.settle();
        // Each plan, and how many others had been applied when it was made.
        let (mut plans, mut applied) = (Vec::new(), 0);
        for _ in 0..12 {
            let (leader, new) = (site.rng.index(3), site.rng.index(6));
            if plans.is_empty() || site.rng.flip() {
                plans.push((site.plan(leader, &[new], &[]), applied));
                continue;
            }
            let (plan, before) = plans.swap_remove(site.rng.index(plans.len()));
            let is_fresh = before == applied;
            let is_right = site.apply(leader, &plan) == is_fresh;
            assert!(is_right, "verdict: wrong_plan after {seed} seeds");
            applied += u32::from(is_fresh);
            site.settle();
        }
    }
}

#[test]
fn no_single_node_trims_what_the_others_keep() {
    let limits = [None, Some(1), Some(3)];
    let all = limits
        .map(|bytes| limits.map(|age_s| TrimLimits { bytes, age_s }))
        .concat();
    // Whether a segment goes that has the age 2, in a log of size 2.
    let trims = |it: TrimLimits| [it.bytes, it.age_s].contains(&Some(1));
    for own in all.clone() {
        for others in all.iter().filter(|it| !trims(**it)) {
            for heard in 0..=2 {
                assert!(
                    !trims(trim_limits(own, &vec![*others; heard], 2)),
                    "verdict: trimmed_early with {own:?} and {others:?}"
                );
            }
        }
        assert_eq!(
            trim_limits(own, &[own], 2),
            own,
            "a dead node stops no trim"
        );
        assert_eq!(trim_limits(own, &[], 0), own);
    }
}

#[test]
fn a_replacement_expels_no_live_node_and_leaves_the_old_disk_no_majority() {
    for seed in seeds() {
        let mut site = Site::new(seed, 0);
        let all = Vec::from_iter(0..2 + site.rng.index(5));
        assert!(site.apply(0, &site.plan(0, &all, &[])));
        site.settle();
        // The operator types any id.
        let typed = site.rng.index(all.len());
        let up = Vec::from_iter(all.iter().copied().filter(|_| site.rng.below(3) > 0));
        let peers = Vec::from_iter(up.iter().copied().filter(|it| *it != typed));
        let answers = Vec::from_iter(peers.iter().map(|it| (id(*it), up.contains(&typed))));
        if may_replace(all.len(), &answers).is_err() {
            continue;
        }
        for peer in peers {
            site.machines[peer]
                .membership
                .list
                .replace(id(typed), 1, None);
        }
        let old = site.machines[typed].membership.disk;
        let accepts = |at: &&usize| {
            site.list(**at)
                .of(id(typed))
                .is_some_and(|it| it.disk == old)
        };
        let is_safe = !up.contains(&typed) && 2 * all.iter().filter(accepts).count() <= all.len();
        assert!(is_safe, "verdict: wrong_replacement after {seed} seeds");
    }
}
