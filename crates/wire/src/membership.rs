//! Who belongs to a cluster, and who holds each log. Start with `list.rs`.
//!
//! | word | what it names | file |
//! |---|---|---|
//! | cluster number | the random number that tells two clusters with one id apart | `number.rs` |
//! | member list | that number, and the one accepted disk of each node | `list.rs` |
//! | layout | the part of the list with addresses, racks, copies and removed ids | `layout.rs` |
//! | membership | one node's own disk, its copy of the list, and its recoveries | `list.rs` |
//! | recovery | a new cluster number for the disks that are left | `recoveries.rs` |
//! | facts | what a node tells a peer about its own settings | `facts.rs` |
//! | roster | the nodes that vote for one log, and hold it | `roster.rs` |
//!
//! A list without a layout leaves the nodes to the configuration, and every roster is then fixed.
//! `engine/src/membership.rs` has the rules that need the state of the logs.

pub mod facts;
pub mod layout;
pub mod list;
pub mod number;
pub mod recoveries;
pub mod roster;
