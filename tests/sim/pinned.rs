//! Seeds of `scripts/simulate` that have found a bug in a case too rare for the gate's swarms.
//!
//! Most have a mutant that brings the bug back. So `scripts/mutants` fails if a change makes a
//! seed miss its case. Then let `scripts/simulate` find another seed for that mutant.

use crate::runs::{long, runs_exactly, seed};

macro_rules! pinned {
    ($($name:ident: $seed:literal,)*) => {$(
        #[test]
        fn $name() {
            let script = |_, trace| seed::run(long::WANTED, $seed, trace);
            runs_exactly(script, stringify!($name), 1);
        }
    )*};
}

pinned! {
    a_promoted_node_waits_for_no_source_without_blocks: 21002659,
    a_promoted_node_waits_for_no_source_with_earlier_damage: 22006297,
    a_diverged_mirror_keeps_what_the_primary_never_had: 22001041,
    a_fork_is_found_in_a_damaged_block: 22002612,
    a_promoted_leader_repairs_from_another_cluster: 22006548,
}
