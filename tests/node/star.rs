//! Stars of real nodes, operated with the real commands. `tests/slow/star.rs` has more.

mod changes;
mod disks;
mod orders;
mod peers;
mod recovery;
