//! The catalogue of log lines: one entry for each kind of line that a node writes.
//!
//! A line carries the entry's name, the affected log, and the details. Names and numbers are never
//! reused, so tools can match them. Error codes are in `code.rs`.

/// How urgently a log line needs an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Normal operation; no action is needed.
    Info,
    /// Needs attention if it persists or repeats.
    Warn,
    /// Needs attention now.
    Error,
}

macro_rules! messages {
    ($($name:ident $number:literal $severity:ident $meaning:literal, $fix:literal;)*) => {
        /// A message. See the list in the source for number, severity, meaning and fix.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Message {
            $(#[doc = $meaning] $name = $number,)*
        }

        impl Message {
            /// Every message.
            pub const ALL: &'static [Message] = &[$(Message::$name,)*];

            /// The message's name.
            pub fn name(self) -> &'static str {
                match self { $(Message::$name => stringify!($name),)* }
            }

            /// How urgently it needs an operator.
            pub fn severity(self) -> Severity {
                match self { $(Message::$name => Severity::$severity,)* }
            }

            /// What it means.
            pub fn meaning(self) -> &'static str {
                match self { $(Message::$name => $meaning,)* }
            }

            /// What to do about it; empty if nothing is to be done.
            pub fn fix(self) -> &'static str {
                match self { $(Message::$name => $fix,)* }
            }
        }
    };
}

messages! {
    EpochOpened 1 Info
        "this node leads the log from now on",
        "";
    EpochWaits 2 Info
        "this node cannot open an epoch yet: too few members answer",
        "if this persists, check the other nodes. If a majority has lost its data, you can accept \
         the remaining blocks as the whole log: keep the nodes with blocks running; stop the \
         others and move the log's directory away on each; start only enough of them for a \
         majority (one of three) once with `millrace serve --new-member`; start the rest normally \
         when there is a leader";
    EpochLost 3 Warn
        "this node no longer leads the log; waiting appends end as Unknown",
        "none: a new epoch opens as soon as a majority votes for it";
    BlocksCopied 4 Info
        "the leader copies blocks that only another member held",
        "";
    CannotLead 5 Error
        "the committed blocks of the most up-to-date member and the configured leader differ",
        "run `millrace diverge show`; nothing is deleted automatically";
    PeerError 6 Warn
        "another node refused a frame from this node",
        "see the code in the line and that node's log";
    AckPastEnd 7 Error
        "a follower acknowledged blocks that this leader does not have",
        "compare the two logs; check whether two clusters share a directory";
    MemoryChanged 8 Info
        "a follower lost its history, or has caught up after losing it",
        "";
    LogsDiverged 9 Error
        "a follower holds different committed blocks; the link stays stopped",
        "run `millrace diverge show`; nothing is deleted automatically";
    StateLost 10 Error
        "a follower acknowledged blocks that it no longer holds",
        "check whether its disk was replaced or its writes are not durable";
    LinkReplicating 11 Info
        "blocks flow on the link",
        "";
    LinkWaitsForCredit 12 Warn
        "the follower takes blocks more slowly than they are written",
        "if this persists, check the follower's disk or raise the credit";
    LinkPaused 13 Info
        "an operator or the follower asked for a pause",
        "if an operator paused it, run `millrace link resume`";
    LinkStopped 14 Error
        "the link stays stopped until an operator acts",
        "see the cause in the line";
    LinkDisconnected 15 Warn
        "the follower cannot be reached",
        "check that node and the network";
    LeaderSilent 16 Warn
        "no heartbeat from the leader within rpc_timeout_ms",
        "check that node and the network";
    BlocksCut 17 Warn
        "uncommitted blocks were truncated: they differ from the leader's, or were damaged",
        "none; records acknowledged only at `leader` or `local` may be lost, so use `quorum` for \
         records that must survive a change of leader";
    TornTail 18 Info
        "the end of the log was torn by a crash, or is damaged, and was truncated",
        "none: if the node has acknowledged those blocks, other nodes hold them too";
    DoubtKept 80 Info
        "this replica may have acknowledged blocks that it no longer holds; its vote counts only \
         for a log that has them, or when all voters answer",
        "none if the other nodes run";
    DoubtDropped 81 Warn
        "no voter holds the blocks that a replica truncated after a crash, so the log goes on \
         without them",
        "none after a power loss: those writes were never committed";
    CrashWaitOver 95 Warn
        "after a loss of power, this replica has stopped waiting for the absent voters",
        "start the absent node; if it holds records that no other node has, it keeps them, and \
         `millrace status` says so";
    RecordsKept 96 Warn
        "records left this replica, and are kept in salvaged/: a mirror skipped a gap, they lay \
         behind damage, or the leader may lack them",
        "`millrace status` names the folder, and the command that prints its records";
    RecordsLost 99 Warn
        "`millrace recover` has given up records that were damaged in every copy; readers pass \
         their offsets",
        "if you need them, take them from a backup, a secondary or their producer";
    LogClosed 19 Error
        "the log is closed; after an error of its disk, the node opens it again by itself",
        "see the fix in the line";
    DiskFull 20 Error
        "there is no space for the next segment file: appends are refused, replication goes on",
        "free space, or let a marked cursor pass the oldest segment; the log resumes by itself";
    DiskHasSpace 21 Info
        "the log takes appends again",
        "";
    PauseAsked 22 Warn
        "this follower cannot keep up and asks its leader to pause",
        "check this node's disk or CPU load, as the line says; replication resumes by itself";
    PauseEnded 23 Info
        "this follower asks its leader to resume",
        "";
    ConnectionsFull 24 Warn
        "connection limit of a core reached; new clients are refused",
        "find the clients that open them; share connections, or raise node.max_clients";
    NotAccepted 25 Warn
        "the system refuses to accept connections",
        "raise the limit of open files (ulimit -Hn, LimitNOFILE in the service), or see the error";
    TwoOfOneId 26 Error
        "two processes seem to run with the same node id: their connections keep replacing each \
         other",
        "stop one of the two, or give it a node.id of its own";
    CheckpointLost 27 Error
        "the only member of the log lost its checkpoint and cannot tell whether the log is \
         complete",
        "restore a backup (`millrace restore`), or start the node once with --new-member to accept \
         the records on disk as the complete log; after `init` or a resize, with \
         --new-member=SHARD";
    LogAdopted 28 Warn
        "--new-member accepted the records on disk as the complete log",
        "none";
    ElectionBegins 29 Warn
        "no heartbeat from a leader: starting an election",
        "if this persists, check why the other nodes do not answer";
    MajorityLost 30 Error
        "this leader lost contact with a majority and stepped down",
        "check the other nodes and the network";
    HandOver 31 Info
        "a handover of the leadership started or timed out",
        "";
    Reloaded 71 Info
        "changed certificates or access rules are in force",
        "";
    NotReloaded 72 Error
        "changed certificates or access rules cannot be used; the earlier ones stay in force",
        "correct the file that the line names, before the next restart";
    DoubtfulSecurity 73 Warn
        "a certificate or token expires soon, or a TLS setting or access rule looks mistaken",
        "see the line";
    CertificateUnusable 74 Error
        "a certificate in force has expired, is not valid yet, or is refused by every client",
        "renew the file that the line names, or set this machine's clock";
    OnlyLoopback 51 Warn
        "this node listens on loopback only, where nodes on other machines cannot reach it",
        "set node.address to 0.0.0.0 with the port, or correct this machine's line in /etc/hosts: \
         Debian and Ubuntu give the host's own name the address 127.0.1.1";
    EmptyLog 52 Warn
        "this single node starts with an empty log: its data directory holds none",
        "none if the cluster is new; else stop the node and correct node.data_dir";
    DataGone 53 Error
        "the files of the data directory were deleted or moved: their records are lost when this \
         process exits",
        "if the other nodes have their files, restart this node and it catches up; if all nodes \
         lost them, run `millrace backup` before you stop any node";
    NewDisk 54 Warn
        "this node started with an empty data directory, which the other nodes accept as its new \
         disk",
        "none if the old disk is lost; if it was only unmounted, do not put it back: the other \
         nodes now refuse it";
    DamageFound 33 Error
        "damaged data found on this node's disk; other nodes repair it, if they hold the log",
        "none if it happens once; if it repeats, replace the device";
    DamageRepaired 34 Info
        "damaged blocks were repaired and verified",
        "";
    DamageStays 35 Error
        "no reachable node has an intact copy of the damaged blocks",
        "check that the other nodes are up; `millrace scrub` lists the damage";
    Rewritten 36 Warn
        "a damaged segment header or checkpoint copy was rewritten",
        "none if it happens once; if it repeats, replace the device";
    Scrubbed 37 Info
        "the log was read from end to end and compared with its checksums",
        "";
    MemoryLost 38 Warn
        "this replica may have lost acknowledged data or votes: its checkpoint or the log's end \
         was damaged, or an operator removed blocks. It will not vote, lead or acknowledge until \
         it has caught up",
        "none while a majority of the other members is up; else start those first";
    DiskHangs 39 Error
        "the disk has stopped answering; another member leads if it can",
        "see the kernel's log and the storage below node.data_dir; the log resumes by itself";
    DiskAnswers 40 Info
        "the disk completes operations again",
        "";
    UncleanStart 41 Warn
        "this node was not stopped cleanly; records acknowledged at `local` may not have reached \
         its disk",
        "none; use `leader` or `quorum` for records that must survive a crash, and stop nodes with \
         SIGTERM";
    DiskSpaceLow 45 Warn
        "the disk of the data directory is nearly full",
        "free space, use a larger disk, or run `millrace stream set` if old records may be deleted";
    OpenFilesLow 46 Warn
        "this process is close to its limit of open files",
        "raise the limit (LimitNOFILE in systemd, ulimit -n) and restart, or use larger segments \
         (log.segment_bytes)";
    TrimmedByAge 47 Info
        "segments older than the age limit were trimmed",
        "";
    TickAhead 48 Warn
        "the log's last append time is far ahead of this node's clock",
        "compare the clocks of all nodes, and restart a node after correcting its clock; append \
         times stay ahead until the clock reaches them";
    TopologyChanged 60 Info "this log has learned a new topology of its star", "";
    MirrorChanged 61 Info "this mirror replicates, or its cluster was removed from the star", "";
    MirrorWaits 62 Warn "this mirror gets no new blocks",
        "if this persists, see `millrace star show`";
    MirrorStopped 63 Error "this mirror cannot continue its log until an operator acts",
        "see the fix in the line";
    RosterChanged 75 Info
        "a move of the log to other nodes has taken a step",
        "";
    CopyDeleted 76 Info
        "this node no longer holds the log, and deletes its copy",
        "";
    CommitsHeld 89 Warn
        "commits of cursors are kept beside the log, so mirrors and backups get them late",
        "free space if a disk is full; otherwise let the readers commit less often";
    SegmentNotCopied 98 Warn
        "a segment could not be packed, or unpacked for a repair; it stays as it is for now",
        "apply the fix in the log line; the node tries again by itself";
}

impl Message {
    /// The message's number.
    pub fn number(self) -> u16 {
        self as u16
    }
}

#[cfg(test)]
mod tests {
    //! The catalogue is complete and unambiguous.

    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_message_is_one_and_says_what_it_means() {
        let numbers: BTreeSet<u16> = Message::ALL.iter().map(|m| m.number()).collect();
        let names: BTreeSet<&str> = Message::ALL.iter().map(|m| m.name()).collect();
        assert_eq!(numbers.len(), Message::ALL.len());
        assert_eq!(names.len(), Message::ALL.len());
        for message in Message::ALL {
            assert!(!message.meaning().is_empty(), "{message:?}");
            let calm = message.severity() == Severity::Info;
            assert!(calm || !message.fix().is_empty(), "{message:?}");
        }
    }

    /// Numbers and names are never reused: tools look for them.
    #[test]
    fn published_numbers_keep_their_names() {
        let first: Vec<&str> = Message::ALL.iter().take(4).map(|m| m.name()).collect();
        assert_eq!(
            first,
            ["EpochOpened", "EpochWaits", "EpochLost", "BlocksCopied"]
        );
        assert_eq!(Message::LogClosed.number(), 19);
    }
}
