//! Chooses the executors' CPUs by the machine's topology, and finds what slows them.
//!
//! *Siblings* are the hardware threads of one physical core. Executors get a physical core each,
//! within one NUMA node as far as it reaches. Efficiency cores follow, and siblings come last.

use super::{entries, lasting_fix, value};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::Path;

/// Fast cores differ a little among themselves.
const FAST_CAPACITY: u32 = 800;

#[derive(Clone, Debug)]
struct Cpu {
    id: usize,
    /// The kernel's list of its siblings, which is the same text for each of them.
    physical_core: String,
    numa_node: usize,
    is_efficiency_core: bool,
    governor: Option<String>,
}

/// Some CPUs of this machine.
#[derive(Debug)]
pub struct Cpus(Vec<Cpu>);

impl Cpus {
    /// Looks up the CPUs with these numbers.
    pub fn read(ids: &[usize]) -> Cpus {
        Cpus::read_in(Path::new("/sys/devices"), ids)
    }

    fn read_in(root: &Path, ids: &[usize]) -> Cpus {
        let directory_of = |id: usize| root.join(format!("system/cpu/cpu{id}"));
        // Intel lists its efficiency cores. Other CPUs have a capacity of at most 1,024.
        let listed = value(&root.join("cpu_atom/cpus")).unwrap_or_default();
        let read = |&id: &usize| {
            let directory = directory_of(id);
            let capacity =
                value(&directory.join("cpu_capacity")).and_then(|it| it.parse::<u32>().ok());
            let siblings = value(&directory.join("topology/thread_siblings_list"));
            let numa_node = entries(&directory).find_map(|link| {
                link.file_name()
                    .to_str()?
                    .strip_prefix("node")?
                    .parse()
                    .ok()
            });
            Cpu {
                id,
                physical_core: siblings.unwrap_or_else(|| id.to_string()),
                numa_node: numa_node.unwrap_or(0),
                is_efficiency_core: is_in(&listed, id)
                    || capacity.is_some_and(|it| it < FAST_CAPACITY),
                governor: value(&directory.join("cpufreq/scaling_governor")),
            }
        };
        Cpus(ids.iter().map(read).collect())
    }

    /// The number of physical cores among them.
    pub(crate) fn physical_cores(&self) -> usize {
        BTreeSet::from_iter(self.0.iter().map(|cpu| &cpu.physical_core)).len()
    }

    /// Chooses `count` of the CPUs, at least one. Each node id starts at another CPU, because a
    /// node cannot know whether other nodes of its cluster run on the same machine.
    pub(crate) fn choose(&self, count: usize, node_id: usize) -> Vec<usize> {
        let mut order = best_first(self.0.iter().collect(), count);
        order.sort_by_key(|cpu| cpu.is_efficiency_core);
        let alike =
            order.partition_point(|cpu| cpu.is_efficiency_core == order[0].is_efficiency_core);
        order[..alike].rotate_left(node_id * count % alike);
        let chosen = best_first(order, count).into_iter().take(count);
        chosen.map(|cpu| cpu.id).collect()
    }

    /// What slows executors on these CPUs, each with its fix.
    pub fn warnings(&self) -> Vec<String> {
        let all = [self.shared_core(), self.slow_governor()];
        all.into_iter().flatten().collect()
    }

    fn shared_core(&self) -> Option<String> {
        self.0.iter().find_map(|one| {
            let mut others = self.0.iter().filter(|other| other.id != one.id);
            let sibling = others.find(|other| other.physical_core == one.physical_core)?;
            Some(format!(
                "CPUs {} and {} are threads of one physical core, so their executors slow each \
                 other; fix: lower cores.count, or name CPUs of different cores in cores.cpus \
                 (lscpu -e)",
                one.id, sibling.id
            ))
        })
    }

    fn slow_governor(&self) -> Option<String> {
        self.0.iter().find_map(|cpu| {
            let governor = cpu.governor.as_deref().filter(|it| *it != "performance")?;
            Some(format!(
                "CPU {} has the governor {governor}, which may lower its clock between requests; \
                 fix: {}",
                cpu.id,
                lasting_fix(
                    "governor",
                    "/sys/devices/system/cpu/cpufreq/policy*/scaling_governor",
                    "performance"
                )
            ))
        })
    }
}

/// Whether a list such as `0-3,8` has this CPU.
fn is_in(list: &str, id: usize) -> bool {
    list.split(',').any(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let bounds = first.parse().ok().zip(last.parse().ok());
        bounds.is_some_and(|(first, last)| (first..=last).contains(&id))
    })
}

/// Sorts CPUs for `count` executors. Prefers the NUMA node of the first CPU, unless only another
/// one has enough physical cores. Equally good CPUs keep their order.
fn best_first(cpus: Vec<&Cpu>, count: usize) -> Vec<&Cpu> {
    let home = cpus[0].numa_node;
    let mut threads_of_core = BTreeMap::<&str, usize>::new();
    let mut cores_of_node = BTreeMap::<usize, usize>::new();
    let mut ranked = Vec::new();
    for cpu in cpus {
        let earlier_siblings = threads_of_core.entry(&cpu.physical_core).or_default();
        *cores_of_node.entry(cpu.numa_node).or_default() += usize::from(*earlier_siblings == 0);
        ranked.push((*earlier_siblings, cpu));
        *earlier_siblings += 1;
    }
    ranked.sort_by_key(|&(earlier_siblings, cpu)| {
        let node = cpu.numa_node;
        let is_too_small = cores_of_node[&node] < count;
        (
            earlier_siblings,
            cpu.is_efficiency_core,
            is_too_small,
            node != home,
            node,
        )
    });
    ranked.into_iter().map(|(_, cpu)| cpu).collect()
}

#[cfg(test)]
mod tests {
    use super::super::put;
    use super::*;
    use std::collections::BTreeSet;

    /// The physical core and the NUMA node of each of 16 CPUs: two sockets with four cores each.
    type Layout = fn(usize) -> (usize, usize);
    const SIBLINGS_ADJACENT: Layout = |id| (id / 2, id / 8);
    const SIBLINGS_LAST: Layout = |id| (id % 8, id % 8 / 4);
    const SOCKETS_ALTERNATE: Layout = |id| (id % 8, id % 2);

    fn machine(layout: Layout) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for id in 0..16 {
            let siblings = (0..16).filter(|other| layout(*other) == layout(id));
            let siblings: Vec<_> = siblings.map(|id| id.to_string()).collect();
            let cpu = root.path().join(format!("system/cpu/cpu{id}"));
            put(&cpu, "topology/thread_siblings_list", &siblings.join(","));
            put(&cpu, &format!("node{}", layout(id).1), "");
            put(&cpu, "cpufreq/scaling_governor", "performance");
        }
        root
    }

    #[test]
    fn executors_get_a_physical_core_each_and_one_numa_node_first() {
        for layout in [SIBLINGS_ADJACENT, SIBLINGS_LAST, SOCKETS_ALTERNATE] {
            let cpus = Cpus::read_in(machine(layout).path(), &Vec::from_iter(0..16));
            for (count, node_id) in (1..=16).flat_map(|count| (1..6).map(move |id| (count, id))) {
                let chosen = BTreeSet::from_iter(cpus.choose(count, node_id));
                let cores = BTreeSet::from_iter(chosen.iter().map(|id| layout(*id).0));
                let nodes = BTreeSet::from_iter(chosen.iter().map(|id| layout(*id).1));
                let expected = (count, count.min(8), count.div_ceil(4).min(2));
                assert_eq!((chosen.len(), cores.len(), nodes.len()), expected);
            }
            let four_nodes = (1..=4).flat_map(|node_id| cpus.choose(2, node_id));
            let cores = BTreeSet::from_iter(four_nodes.map(|id| layout(id).0));
            assert_eq!(cores.len(), 8, "the nodes of a local cluster spread");
        }
    }

    #[test]
    fn every_node_gets_the_fast_cores_of_a_hybrid_cpu_first() {
        let layout: Layout = |id| (if id < 8 { id / 2 } else { id }, 0);
        let [listed, rated] = [layout; 2].map(machine);
        put(listed.path(), "cpu_atom/cpus", "8,9-15");
        for id in 0..16 {
            put(
                rated.path(),
                &format!("system/cpu/cpu{id}/cpu_capacity"),
                ["1024", "980", "446", "446"][id / 4],
            );
        }
        for root in [listed, rated] {
            let cpus = Cpus::read_in(root.path(), &Vec::from_iter(0..16));
            for (count, node_id) in (1..=12).flat_map(|count| (1..9).map(move |id| (count, id))) {
                let fast = cpus.choose(count, node_id).into_iter().filter(|id| *id < 8);
                assert_eq!(fast.count(), count.min(4));
            }
            let cores = (1..=4).map(|node_id| layout(cpus.choose(1, node_id)[0]));
            assert_eq!(BTreeSet::from_iter(cores).len(), 4);
        }
    }

    #[test]
    fn a_numa_node_with_too_few_allowed_cores_comes_last() {
        let cpus = Cpus::read_in(machine(SIBLINGS_LAST).path(), &[3, 4, 5]);
        assert!((1..6).all(|node_id| !cpus.choose(2, node_id).contains(&3)));
    }

    #[test]
    fn without_a_topology_nodes_take_the_cpus_in_turn() {
        let cpus = Cpus::read_in(tempfile::tempdir().unwrap().path(), &[2, 3, 5]);
        let chosen = [1, 2, 3].map(|node_id| cpus.choose(2, node_id));
        assert_eq!(chosen, [[5, 2], [3, 5], [2, 3]]);
        assert!(cpus.warnings().is_empty());
    }

    #[test]
    fn siblings_and_governors_are_reported() {
        let root = machine(SIBLINGS_LAST);
        put(
            root.path(),
            "system/cpu/cpu2/cpufreq/scaling_governor",
            "powersave",
        );
        let said = |ids| Cpus::read_in(root.path(), ids).warnings().concat();
        assert_eq!(said(&[0, 1]), "");
        assert!(said(&[0, 1, 9]).starts_with("CPUs 1 and 9 are threads of one physical core"));
        assert!(said(&[1, 2]).starts_with("CPU 2 has the governor powersave"));
    }
}
