//! Decides which nodes hold and lead each shard. It is a pure function.
//!
//! Its priorities are distinct racks, even copies, few moves, and then even leaders. Each is a cost
//! that outweighs all later ones. A greedy choice comes first. Then copies are passed along cycles
//! of nodes for as long as that lowers the total cost. Leaders are chosen in the same way, as a
//! single copy that only a holder may have.
//!
//! New copies are also mixed, so that all pairs of nodes share about as many shards. A later drain
//! then finds room for each copy without moving another.

use millrace_wire::membership::roster::Group;
use millrace_wire::types::NodeId;

/// The cost of a move is 1.
const UNEVEN: i64 = 1 << 16;
const LOADED: i64 = 1 << 5;
const FORBIDDEN: i64 = 1 << 36;
/// Exchanges that `mix` tries for each shard.
const MIX_TRIES: usize = 100;

/// A node of the wanted cluster, and its rack. Nodes without a rack fail independently.
pub type Machine<'a> = (NodeId, Option<&'a str>);

/// A set of machines: bit `i` is the one at index `i`.
type Set = u16;

/// The groups for all shards, given where they are `now`. `machines` are ascending by id, and there
/// are at least `copies` and at most 16 of them.
pub fn place(now: &[Group], machines: &[Machine], copies: usize) -> Vec<Group> {
    let count = machines.len();
    assert!((1..=count).contains(&copies) && count <= Set::BITS as usize);
    let set_of = |has: &dyn Fn(&Machine) -> bool| -> Set {
        let indexes = (0..count).filter(|index| has(&machines[*index]));
        indexes.map(|index| 1 << index).sum()
    };
    let named = machines.iter().filter(|it| it.1.is_some());
    let mut racks: Vec<Set> = named.map(|one| set_of(&|it| it.1 == one.1)).collect();
    racks.sort_unstable();
    racks.dedup();
    let held = Vec::from_iter(now.iter().map(|group| set_of(&|it| group.has(it.0))));
    let cost = |shard: usize, set: Set| {
        let together = racks.iter().map(|rack| size(set & rack).pow(2));
        FORBIDDEN * together.sum::<i64>() + size(set & !held[shard])
    };
    let mut holders = balance(&held, count, copies, cost);
    mix(&mut holders, cost);
    let led = now.iter().map(|group| set_of(&|it| it.0 == group.leader));
    let led = Vec::from_iter(led.zip(&holders).map(|(leader, set)| leader & set));
    let leaders = balance(&led, count, 1, |shard, set| {
        FORBIDDEN * size(set & !holders[shard]) + size(set & !led[shard])
    });
    let ids = |set: Set| Vec::from_iter(members(set).map(|index| machines[index].0));
    let group = |(holders, leader): (Set, Set)| Group {
        nodes: ids(holders),
        leader: ids(leader)[0],
    };
    holders.into_iter().zip(leaders).map(group).collect()
}

/// Chooses other leaders among the holders, until each stream has even leaders by itself. Where a
/// stream does not divide evenly, the rest goes to the machines that lead least. `streams` has the
/// indexes of each stream's groups.
pub fn spread_leaders(groups: &mut [Group], streams: &[Vec<usize>], machines: &[Machine]) {
    let set_of = |has: &dyn Fn(NodeId) -> bool| -> Set {
        (0..machines.len())
            .filter(|at| has(machines[*at].0))
            .map(|at| 1 << at)
            .sum()
    };
    let holders = Vec::from_iter(groups.iter().map(|group| set_of(&|it| group.has(it))));
    let mut leaders = Vec::from_iter(groups.iter().map(|group| set_of(&|it| it == group.leader)));
    // Each change lowers the cost of its stream, or else the squares of all loads. So this ends.
    let mut before = Vec::new();
    while leaders != before {
        before.clone_from(&leaders);
        for stream in streams {
            let own = Vec::from_iter(stream.iter().map(|at| core::mem::take(&mut leaders[*at])));
            let load = |at: usize| leaders.iter().filter(|it| **it >> at == 1).count() as i64;
            let others = Vec::from_iter((0..machines.len()).map(load));
            let chosen = balance(&own, machines.len(), 1, |shard, set| {
                let load: i64 = members(set).map(|at| others[at]).sum();
                FORBIDDEN * size(set & !holders[stream[shard]])
                    + LOADED * load
                    + size(set & !own[shard])
            });
            stream
                .iter()
                .zip(chosen)
                .for_each(|(at, set)| leaders[*at] = set);
        }
    }
    for (group, set) in groups.iter_mut().zip(leaders) {
        group.leader = machines[set.trailing_zeros() as usize].0;
        assert!(group.is_sound(), "a leader holds its shard");
    }
}

fn size(set: Set) -> i64 {
    set.count_ones().into()
}

fn members(set: Set) -> impl Iterator<Item = usize> + Clone {
    (0..Set::BITS as usize).filter(move |index| set >> index & 1 != 0)
}

/// Gives each shard `each` of `count` machines, at the lowest cost. A machine's load costs its
/// square.
fn balance(start: &[Set], count: usize, each: usize, cost: impl Fn(usize, Set) -> i64) -> Vec<Set> {
    let load = |index| start.iter().filter(|set| *set >> index & 1 != 0).count() as i64;
    let mut plan = Plan {
        sets: start.to_vec(),
        loads: (0..count).map(load).collect(),
        cost,
    };
    for shard in 0..start.len() {
        while size(plan.sets[shard]) != each as i64 {
            plan.approach(shard, each);
        }
    }
    while let Some(cycle) = plan.gainful_cycle() {
        if !plan.pass_along(&cycle) {
            break;
        }
        while plan.pass_along(&cycle) {}
    }
    plan.sets
}

/// Lets pairs of shards exchange a machine, where that costs nothing and evens out how many shards
/// two machines share. The pairs come from a fixed sequence.
fn mix(sets: &mut [Set], cost: impl Fn(usize, Set) -> i64) {
    let mut shared = [[0_i64; Set::BITS as usize]; Set::BITS as usize];
    // Adds a set to the counts or takes it away. Returns how the sum of their squares changes.
    let mut count = |set: Set, change: i64| -> i64 {
        let pairs = members(set).flat_map(|one| members(set >> one >> 1).map(move |it| (one, it)));
        let step = |(one, distance): (usize, usize)| {
            shared[one][distance] += change;
            2 * change * shared[one][distance] - 1
        };
        pairs.map(step).sum()
    };
    sets.iter().for_each(|set| _ = count(*set, 1));
    let mut random = 1_u64;
    let mut draw = |below: usize| {
        random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (random >> 33) as usize % below.max(1)
    };
    for _ in 0..MIX_TRIES * sets.len() {
        let shards = [draw(sets.len()), draw(sets.len())];
        let before = shards.map(|shard| sets[shard]);
        let mut pick = |own: Set| members(own).nth(draw(size(own) as usize));
        let (one, other) = (pick(before[0] & !before[1]), pick(before[1] & !before[0]));
        let Some(both) = one.zip(other).map(|(one, other)| 1 << one | 1 << other) else {
            continue;
        };
        let after = before.map(|set| set ^ both);
        let price = |sets: [Set; 2]| cost(shards[0], sets[0]) + cost(shards[1], sets[1]);
        let mut exchange = |from: [Set; 2], to: [Set; 2]| {
            count(from[0], -1) + count(from[1], -1) + count(to[0], 1) + count(to[1], 1)
        };
        if price(after) > price(before) {
            continue;
        }
        // `exchange` changes the counts, so an exchange that gains nothing must be undone.
        let gains = exchange(before, after) < 0;
        if gains {
            (sets[shards[0]], sets[shards[1]]) = after.into();
        } else {
            exchange(after, before);
        }
    }
}

struct Plan<Cost> {
    sets: Vec<Set>,
    loads: Vec<i64>,
    cost: Cost,
}

impl<Cost: Fn(usize, Set) -> i64> Plan<Cost> {
    /// Adds or removes one machine of a shard.
    fn flip(&mut self, shard: usize, index: usize) {
        self.sets[shard] ^= 1 << index;
        self.loads[index] += 2 * i64::from(self.sets[shard] >> index & 1) - 1;
    }

    /// What it costs to raise or lower a machine's load by one.
    fn load_cost(&self, index: usize, change: i64) -> i64 {
        UNEVEN * (2 * change * self.loads[index] + 1)
    }

    /// Takes the cheapest step towards `each` machines.
    fn approach(&mut self, shard: usize, each: usize) {
        let (set, count) = (self.sets[shard], self.loads.len());
        let change = (each as i64 - size(set)).signum();
        let price = |it: &usize| (self.cost)(shard, set ^ 1 << it) + self.load_cost(*it, change);
        let turn = (0..count).map(|step| (shard + step) % count);
        let able = turn.filter(|index| (set >> index & 1 == 0) == (change > 0));
        let best = able.min_by_key(price).expect("there are enough machines");
        self.flip(shard, best);
    }

    /// What it costs to pass a shard from one machine to another, if that is possible.
    fn price(&self, shard: usize, from: usize, to: usize) -> Option<i64> {
        let (set, both) = (self.sets[shard], 1 << from | 1 << to);
        let is_possible = set & both == 1 << from && from != to;
        is_possible.then(|| (self.cost)(shard, set ^ both) - (self.cost)(shard, set))
    }

    /// Edges whose prices add up to less than 0 (Bellman-Ford). The index after the last machine
    /// stands for the loads: an edge from it lowers a load, and an edge to it raises one.
    fn gainful_cycle(&self) -> Option<Vec<(usize, usize)>> {
        let count = self.loads.len();
        let mut prices = vec![vec![None; count + 1]; count + 1];
        for (shard, set) in self.sets.iter().enumerate() {
            for (from, to) in members(*set).flat_map(|from| (0..count).map(move |to| (from, to))) {
                let both = [prices[from][to], self.price(shard, from, to)];
                prices[from][to] = both.into_iter().flatten().min();
            }
        }
        (0..count).for_each(|index| {
            prices[count][index] = Some(self.load_cost(index, -1));
            prices[index][count] = Some(self.load_cost(index, 1));
        });
        let (mut distance, mut before, mut last) = (vec![0; count + 1], vec![0; count + 1], None);
        for _ in 0..=count {
            last = None;
            for (from, row) in prices.iter().enumerate() {
                for (to, price) in row.iter().enumerate() {
                    if let Some(price) = price.filter(|it| distance[from] + it < distance[to]) {
                        (distance[to], before[to], last) = (distance[from] + price, from, Some(to));
                    }
                }
            }
        }
        let first = (0..=count).fold(last?, |at, _| before[at]);
        let back = core::iter::successors(Some(first), |at| {
            Some(before[*at]).filter(|it| *it != first)
        });
        Some(back.map(|to| (before[to], to)).collect())
    }

    /// Passes the cheapest shard along each edge, unless that gains nothing in all.
    fn pass_along(&mut self, cycle: &[(usize, usize)]) -> bool {
        let (count, mut total, mut passed) = (self.loads.len(), 0, Vec::new());
        for &(from, to) in cycle.iter().filter(|edge| edge.0.max(edge.1) < count) {
            let shards = 0..self.sets.len();
            let offers = shards.filter_map(|shard| Some((self.price(shard, from, to)?, shard)));
            let Some((price, shard)) = offers.min() else {
                total = 0;
                break;
            };
            total += price + self.load_cost(from, -1) + self.load_cost(to, 1);
            passed.extend([(shard, from), (shard, to)]);
            self.flip(shard, from);
            self.flip(shard, to);
        }
        if total >= 0 {
            passed
                .into_iter()
                .for_each(|(shard, index)| self.flip(shard, index));
        }
        total < 0
    }
}
