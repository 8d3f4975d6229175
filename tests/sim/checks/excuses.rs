//! What the simulator excuses, and every combination that it does not draw.
//!
//! An *excuse* is what no design could avoid, or what the user chose. Anything else needs a fix.
//! `rule.rs` says how the list is used.
//!
//! An excuse needs proof from the world: its faults, its clients' requests or its disks. A node's
//! status may only narrow it.
//!
//! `set/rot.rs` skips three kinds of damage for another reason: its image of the disk cannot follow
//! them. `World::lose_checkpoint` stands in for a missing or short checkpoint, and for damage to
//! its only sound copy. `next.seg` is damaged only while its node is down.

use super::rule::rules;

rules! {
    // Acknowledged records that may be missing.

    /// An ack at `local` obliges nobody.
    LOCAL_ACK = "concepts/guarantees.md": "nothing: a crash of the leader may lose it";
    /// Acks at `leader` before a change of the leader. A planned switch is no such change.
    OTHER_LEADER = "concepts/guarantees.md":
        "if another node is elected before the leader is back, records that only the old leader \
         held are dropped";
    /// Acks at `leader` before the world harmed that leader's disk. In a mesh, their epoch too.
    LEADERS_DISK = "concepts/guarantees.md":
        "a crash or power loss of every node, if the leader's disk survives";
    /// Acks of an abandoned branch. Those at `quorum` must still be on some disk.
    FORCED_PROMOTION = "operating/star.md":
        "the records not yet mirrored, even if acknowledged at `quorum`; they stay on the old \
         primary's disks";
    /// Those that the old primary's own operator has deleted are on no disk.
    POOL_SKIPS_GAP = "operating/star.md":
        "a mirror drops the records that a delete or a limit has removed";
    /// Acks before a restore. The backup's own blocks must be there.
    RESTORE = "operating/backup.md":
        "Records appended after the last backup are lost, and new records reuse their offsets.";
    /// A delete or a limit that no block holds yet may allow a trim.
    TRIM_AHEAD = "operating/operations.md":
        "They drop the stream's old segments first, and then store the change.";
    /// A commit of a cursor in a mesh needs only the origin's disk.
    CURSOR_IN_MESH = "clients/cursors.md":
        "It is as durable as a record at the cluster's default level";

    /// The run ends, and is counted. `harm.rs` judges both conditions by the world's own clock.
    VANISHED_WRITES = "concepts/guarantees.md":
        "**The last writes vanish from a disk without a trace, and the other holder is late.** The \
         records are then lost.";
    /// The same for a set that waits, after a lost disk, a damaged one and a torn write.
    MAY_BE_COMMITTED = "concepts/guarantees.md":
        "It also waits if the damaged, emptied and torn logs together are a majority";

    // Checks that are waived.

    /// A disk that the world has harmed counts as holding what it acknowledged, and its node's
    /// positions may fall. And the world harms no more disks of a set than that.
    MINORITY_OF_DISKS = "concepts/guarantees.md": "the loss of any minority of disks";
    /// A log may start after its marked cursors.
    RETENTION_PASSES_MARKS = "clients/cursors.md": "`fifo` retention still trims above its limits.";
    /// So may a log in a star, up to where it ended when a cluster joined that way.
    FROM_NOW = "operating/star.md": "skip the records written so far";
    /// A segment may go before its age.
    MARKS_PASS_RETENTION = "operating/operations.md":
        "With any of the three settings, a [marked cursor](../clients/cursors.md#trim-on-request) \
         frees the segments that it has passed.";
    /// A reader without an epoch may be refused beyond the log's end, and starts again.
    READER_REWINDS = "operating/backup.md":
        "A consumer that stores only its offset must rewind by itself.";
    /// A node with such a disk is not checked. The others must refuse it.
    FOREIGN_DISK = "operating/replace.md":
        "The directory belongs to another cluster, though `cluster.id` is the same.";
    /// Readers of a cluster that was promoted outside the star are not compared with the star.
    LEFT_THE_STAR = "operating/star.md":
        "`millrace star promote --force --yes` there makes it writable on its own.";

    // Where the world needs its operator to come to rest.

    /// The operator who forced the promotion runs `star rejoin`.
    GAP = "operating/star.md":
        "a former primary that missed the promotion may hold records that were never mirrored";
    /// The operator rebuilds a mirror whose damaged block is on no other disk. Before the last
    /// scrub, the world undoes such damage on any node of a star. If a promotion has left that
    /// block behind, it need not be on any disk. If it was the only block after a gap, a promoted
    /// log has no tag, no cursors and no producers.
    LAST_COPY_DAMAGED = "operating/star.md":
        "If the only copy of a block is damaged, that node keeps logging";
    /// Such a mirror rejoins, if it really holds a block that the primary lacks.
    DIVERGED = "operating/star.md": "its logs show `diverged` if they hold unmirrored blocks";
    /// A switch is undone by force if its target gets a gap, or most of its nodes are emptied.
    SWITCH_STOPS = "operating/star.md": "To go on sooner, promote the surviving cluster by force.";

    // Combinations that are not drawn.

    /// No damage and no blank disk in a site of one node.
    SOLE_COPY = "operating/replace.md": "A cluster of one node has nothing to copy from";
    /// None while a resized set has fewer than three copies or moves there, and no such move during
    /// damage. None in a star's site that ever has so few. Elsewhere in a resized site, one disk at
    /// a time, because any move may lead to three.
    FEWER_COPIES = "operating/resize.md":
        "Before it lowers `copies`, the command scrubs the copies that stay, because one that \
         leaves might be the last good one";
    /// A node of the primary keeps its gap until another one has regained its lost blocks.
    ONE_AT_A_TIME = "operating/replace.md":
        "Do not empty the directories of several nodes at once.";
    /// No damage to the newest blocks of a mesh's origin.
    ORIGINS_TAIL = "concepts/guarantees.md":
        "If damage took blocks that its checkpoint had not recorded, and their holders are away, \
         it uses their offsets again";
    /// No new address until every node knows the present ones.
    UNKNOWN_ADDRESSES = "operating/star.md":
        "The cluster has one node, or all its nodes moved while the primary could not reach them.";
    /// No forced promotion of a cluster whose emptied nodes cannot vote yet.
    EMPTIED_SECONDARY = "operating/star.md":
        "`switch` and `promote` refuse until a majority can vote.";
    /// No blocks of 4 KiB in a star with cursors, where the table would hold one producer.
    TABLE_FITS_A_BLOCK = "concepts/guarantees.md": "That table must fit into one block";
    /// In the pool, only clients that name their stream retry a producer's first batch. The others
    /// outlive a delete, as no real client does, and the next stream would take the retry as new.
    NAMES_ITS_STREAM = "clients/streams.md":
        "It never reads or writes a later stream, even of the same name.";
    /// No pool in a mesh, or with small blocks.
    POOL_NEEDS = "reference/configuration.md":
        "Needs a set, and `log.max_block_bytes` of at least 16,384";
    /// No moves in a mesh.
    MESH_IS_NOT_RESIZED = "operating/resize.md":
        "the cluster is a mesh, or has `cluster.election = false`";
    /// No mesh among the sites of a star.
    MESH_IS_NO_SITE = "operating/star.md": "A mesh cannot be part of a star.";
}
