//! Works on the disks of nodes: damages their files, replays a power loss, checks free space.

pub mod damage;
pub mod space;
pub mod tamper;
pub mod writelog;
