//! The tests that need no real node: the real engine over simulated disks, networks and time.
//!
//! | module | what it holds |
//! |---|---|
//! | `swarm` | sets, meshes and stars with random features and faults; start here |
//! | `scenarios` | directed runs of sets and meshes, for histories that the swarm rarely reaches |
//! | `star` | the operator who switches, promotes and restores, and directed runs of stars |
//! | `disasters` | most disks fail, and an operator follows `status` with the real commands |
//! | `crash` | every state that a crash can leave on the disk of one log |
//! | `membership` | founding, joining and plans: the node lists alone, without logs |
//! | `catalog` | the commands that create, delete and repair streams |
//! | `placement` | where the shards of a resized cluster go |
//! | `corpora` | the inputs that the fuzzer has found |
//! | `mutants` | which test catches which deliberate fault |
//! | `set` | the one world: sites of nodes, their clients and faults. A set is a star of one site |
//! | `workers` | applications with the real reader and drawn handlers, against a set |
//! | `tables` | a compacted stream with the real cleaner and readers |
//! | `checks` | the invariants of every run |
//! | `parts` | the simulated disk, network and memory |
//! | `runs` | seeds, traces and reports |
//!
//! A run is a function of its seed. These variables choose the runs:
//!
//! | variable | effect |
//! |---|---|
//! | `THOROUGH=1` | all seeds, rounds and crash images; by default, a few |
//! | `SEED=k` | replays one seed |
//! | `SEEDS=n` | the number of seeds of a swarm |
//! | `LINES=n` | the length of a failing seed's trace |

mod catalog;
mod checks;
#[cfg(feature = "node")]
mod corpora;
mod crash;
#[cfg(feature = "node")]
mod disasters;
mod grants;
mod journal;
mod membership;
mod mutants;
mod parts;
mod placement;
mod runs;
mod scenarios;
mod set;
mod star;
mod swarm;
mod tables;
mod workers;
