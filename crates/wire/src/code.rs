//! Error codes: what went wrong, whether to retry, and the fix.
//!
//! One list serves the wire and operators. Numbers are never reused. An `Error` frame carries the
//! code and up to two numbers with details.

use super::capability::Capabilities;

/// The second detail of `NoSource` for a reader that waits at the end of a diverged mirror.
pub const MIRROR_DIVERGED: u64 = 1;
/// The same for a mirror whose cluster was removed from the star.
pub const MIRROR_REMOVED: u64 = 2;
/// The same for a mirror whose next records are trimmed everywhere.
pub const MIRROR_GAP: u64 = 3;
/// The details of `Timeout` for a reader that waits at a node that gets no new records. They cannot
/// be the ends of a log, so older clients ignore them.
pub const CUT_OFF: [u64; 2] = [u64::MAX, 0];

/// Whether and where to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The same request to the same node may succeed later.
    Later,
    /// The same request may succeed at another node or port.
    Elsewhere,
    /// The same request will never succeed.
    Final,
    /// The request may have taken effect.
    UnknownOutcome,
}

macro_rules! codes {
    ($($name:ident $number:literal $retry:ident $text:literal, $fix:literal;)*) => {
        /// Why a node refused a request. Each code has a number, a retry class and a fix.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Code {
            $(#[doc = $text] $name = $number,)*
        }

        impl Code {
            /// Every code.
            pub const ALL: &'static [Code] = &[$(Code::$name,)*];

            /// The code's name.
            pub fn name(self) -> &'static str {
                match self { $(Code::$name => stringify!($name),)* }
            }

            /// Whether and where to retry.
            pub fn retry(self) -> Retry {
                match self { $(Code::$name => Retry::$retry,)* }
            }

            /// What it means, in a few words.
            pub fn text(self) -> &'static str {
                match self { $(Code::$name => $text,)* }
            }

            /// How to fix it.
            pub fn fix(self) -> &'static str {
                match self { $(Code::$name => $fix,)* }
            }

            /// Another name of [`Code::fix`].
            pub fn mend(self) -> &'static str {
                self.fix()
            }
        }
    };
}

codes! {
    Unsupported 1 Final
        "unknown frame type",
        "use a client of this node's version";
    WrongDirection 2 Final
        "the frame is not valid in this direction",
        "connect to the right port with the right role";
    BadFrame 3 Final
        "the frame has a wrong CRC or length",
        "check the network path and the client's version";
    WrongVersion 4 Final
        "the protocol versions differ",
        "upgrade the older side";
    WrongCluster 5 Final
        "the peer belongs to another cluster",
        "correct [cluster] id or the address";
    WrongNode 6 Final
        "the peer has an unexpected node id",
        "correct the addresses in [[cluster.nodes]]";
    WrongFingerprint 7 Final
        "shards, limits or node list differ between the nodes",
        "give all nodes the same [cluster], log.max_block_bytes, log.max_block_records and \
         link.max_batch_bytes; stop all nodes to change them";
    WrongCore 8 Elsewhere
        "the shard lives on another port",
        "connect to the port given in this error";
    NotLeader 9 Elsewhere
        "this node does not lead the log",
        "send to the leader given in this error";
    UnknownLog 10 Final
        "no such shard or origin here",
        "use a shard below the cluster's shard count";
    UnknownLevel 11 Final
        "the level is none of local, leader, quorum",
        "name one of the three";
    BadBatch 12 Final
        "the batch is malformed",
        "encode it with this version's client";
    BadCrc 13 Final
        "CRC mismatch",
        "send it again; check memory and network if it repeats";
    EmptyBatch 14 Final
        "a batch needs at least one record",
        "leave it out";
    TooLarge 15 Final
        "the batch is above link.max_batch_bytes or log.max_block_records",
        "make smaller batches or raise that limit on all nodes";
    NotReady 16 Later
        "the log is still opening its epoch or recovering",
        "retry; see `millrace status` for what it waits for";
    Overloaded 17 Later
        "too many requests are waiting",
        "retry later or lower the rate";
    LogFailed 18 Elsewhere
        "the log is closed: its disk failed, or its data is damaged",
        "run `millrace status` on that node for the cause and the fix";
    NoSpace 19 Later
        "the disk is full, or keeps its last space for other streams",
        "free space, lower a limit with `millrace stream set` (`millrace stream list` has the \
         sizes), or let a marked cursor pass the oldest segment";
    Unknown 20 UnknownOutcome
        "the outcome is not known: the batch, or the cursor's change, may be in the log once",
        "read the log, or list its cursors, to find out";
    OutOfRange 21 Final
        "the offset is below the log's start or past its end",
        "read between the two offsets given in this error";
    Timeout 22 Later
        "no records arrived before the timeout",
        "retry";
    StaleEpoch 23 Final
        "a higher epoch is in force",
        "adopt the epoch given in this error";
    OutOfSync 24 Later
        "the frame does not continue the log",
        "resend from the block given in this error";
    Diverged 25 Final
        "committed blocks differ between the two nodes",
        "run `millrace diverge show`; nothing is deleted automatically";
    OverCredit 26 Final
        "more was sent than the receiver's credit allows",
        "obey the limits granted";
    MemoryLost 27 Later
        "this replica may have lost acknowledged data or votes and is catching up",
        "wait until it has caught up with the leader";
    WrongMembers 28 Final
        "the log was created with another member list",
        "restore the former [[cluster.nodes]]";
    Stopping 29 Elsewhere
        "the node is stopping",
        "connect again later";
    Replaced 30 Later
        "a newer connection of the link took over",
        "use the newer one";
    SequenceGap 31 Later
        "the batch does not follow its producer's last batch in the log",
        "resend the batches in order, from the sequence given in this error";
    SequenceReused 32 Final
        "another batch of the producer has this sequence",
        "continue after the last batch's sequence, or raise the producer's epoch and begin at \
         sequence 0";
    UnknownProducer 33 UnknownOutcome
        "the log does not know the producer and the batch is not its first",
        "read the log to find out, then raise the producer's epoch and begin at sequence 0";
    ProducerFenced 34 Final
        "a newer epoch of the producer has written to the log",
        "stop this producer; a newer instance has replaced it";
    Truncated 35 Final
        "the reader's last batch is no longer in the log: it was never committed",
        "discard the records from the offset given in this error, and read again from there";
    TooManyConnections 36 Elsewhere
        "the core has reached its connection limit",
        "share connections among producers and readers, or raise node.max_clients";
    LogBehind 37 Final
        "the candidate's log is behind this node's log",
        "none: a node with a more recent log will lead";
    WrongSecret 38 Final
        "the secrets of the two nodes differ",
        "give all nodes the same cluster.secret_file, byte for byte; list both files during a \
         rotation";
    SecretMissing 39 Final
        "one of the two nodes has a secret and the other one has none",
        "set cluster.secret_file on all nodes, or on none; stop all nodes to add or remove it";
    NameUnknown 51 Later
        "the host name of the node cannot be looked up",
        "correct its address in [[cluster.nodes]], or check that the name server answers";
    PortUnreachable 52 Later
        "cannot connect to the node's port",
        "check that the node is running and that its address in [[cluster.nodes]] is correct; open \
         one port per core in the firewall, counting up from the port in that address";
    RetentionFull 40 Final
        "the log has reached its size limit (log.retention = hard)",
        "raise log.retention_bytes and restart the nodes, or let the marked cursors read on: \
         `millrace cursor list` shows their lag";
    BlocksDamaged 41 Later
        "the blocks are damaged on this node's disk and being fetched from another node",
        "retry; see `millrace scrub` for what is damaged, and whether the other nodes are up";
    LacksCapability 42 Final
        "the refused node lacks a capability that the cluster requires",
        "upgrade that node to 0.4 first, and then to the version that finalized the cluster";
    WrongDisk 43 Final
        "this disk was replaced or belongs to another node; the cluster accepts a different disk \
         for this node id",
        "run the node with the accepted disk; if that one is lost, see `millrace status` before \
         you start the node with an empty data directory";
    ForeignDisk 44 Final
        "the disks belong to two clusters",
        "start the node with its own data directory, or with an empty one";
    NotReplaced 45 Final
        "a blank disk has the id of a known node, but another address, or a shard needs the old \
         disk",
        "mount that node's volume, or correct node.id; if its disk is lost for good, run `millrace \
         node replace ID HOST:PORT`";
    DisksUnknown 46 Later
        "the nodes have not agreed on their disk numbers yet",
        "start all nodes except a replaced one, with this version; if two lists still differ, \
         remove the members.toml that is wrong and restart its node";
    Removed 47 Final
        "this node id was removed from the cluster, and is never used again",
        "stop the node; to add its machine again, delete its files and run `millrace init --join`";
    StaleRoster 48 Later
        "the log has moved to other nodes since the candidate last heard of it",
        "none: the candidate has been sent the newer roster";
    NotJoined 49 Later
        "the cluster has not added the new node yet",
        "a new node needs cluster.join = true, which `millrace init --join` sets, and then \
         `millrace node add`; the first nodes of a cluster need equal lists and no cluster.join";
    NotPrimary 60 Elsewhere "this cluster is a secondary and takes no appends",
        "append to the primary; `millrace star show` lists its addresses";
    NoSource 61 Elsewhere "this node has no new records to pass on",
        "read from the primary, which `millrace star show` lists; a mirror chooses another source \
         by itself";
    LeaseExpired 62 Later "the primary has not reached another cluster for star.lease_ms",
        "restore the line to a secondary, or remove the secondaries with `millrace star apply`";
    WrongStar 63 Final "the clusters differ in origin, shard count or block limits",
        "set star.origin to the id of the founding cluster, and copy its cluster.shards, \
         log.max_block_bytes, log.max_block_records and link.max_batch_bytes";
    OtherReign 64 Later "one of the two nodes has not finished a change of the star's primary",
        "if this persists, see `millrace star show`";
    OnlyOwnUser 69 Final "the node has no access rules, so it serves only its own Unix user, \
        without a token",
        "run the client as that user and pass no token; or give the node access.file, or set \
         access.insecure = true";
    TlsRequired 70 Final "the node requires TLS, and the other side does not use it",
        "give a client a file from `millrace token new` in MILLRACE_TOKEN_FILE, or the CA too \
         (--ca-file) if its token has none; give a node tls.mode = accept or require";
    NotANode 71 Final "the other side has not proved that it is a node",
        "have tls.node_ca_file sign a current certificate for its host in [[cluster.nodes]]; \
         without that CA, set cluster.secret_file";
    WrongToken 72 Final "the token is unknown, revoked or expired",
        "send the whole token, in HTTP after `Bearer`, or make another with `millrace token new`; \
         if operator.token was replaced, copy the new one here";
    WrongCertificate 73 Final "the client certificate is not valid, or not in the access file",
        "have tls.client_ca_file sign a current one with CA:FALSE, and list its DNS name in the \
         access file";
    NoRights 74 Final "the caller has none of the rights append, read, status and control",
        "pass a token from `millrace token new` (--token-file or MILLRACE_TOKEN_FILE) or a \
         certificate, or give the name a right in the access file";
    NoAppendRight 75 Final "the caller lacks the right `append` on this shard",
        "make a token with --append, or add the shard to `append` under that \
         name in the access file";
    NoReadRight 76 Final "the caller lacks the right `read` on this shard",
        "make a token with --read, or add the shard to `read` under that name in the access file";
    NoStatusRight 77 Final "the caller lacks the right `status`",
        "make a token with --status, or set status = true under that name in the access file";
    NoControlRight 78 Final "the caller lacks the right `control`",
        "present a token or certificate whose name has control = true in the access file, such as \
         operator.token with ca.pem from `millrace init`";
    NoMirrorRight 79 Final "the cluster lacks the right `mirror`",
        "in the access file of the refusing node, give a name mirror = true, and list the \
         cluster's id or certificates under it";
    WrongOffset 80 Final "the log does not end at the expected offset, so nothing was appended",
        "read the log up to its end, then decide again";
    CursorTaken 81 Final "a newer reader holds the cursor, or it was set by hand",
        "stop this reader, or connect again to take the cursor back";
    NoSuchCursor 82 Final "the log has no cursor of this name",
        "see `millrace cursor list`; a reader with that name, or `cursor set`, creates it";
    TooManyCursors 83 Final "the log has no room for another cursor",
        "delete one with `millrace cursor delete`; a log holds one for each KiB of \
         log.max_block_bytes, and at most 64";
    NotFinalized 84 Final "the cluster is not finalized with the capability `cursors`",
        "upgrade all nodes, then run `millrace finalize --yes` once";
    NoCursorRight 85 Final "the caller lacks the right `cursors` for this cursor",
        "make a token with --cursors=NAME, or add the cursor's name to \
         `cursors` in the access file";
    NoTrimRight 86 Final "the caller may not add, change or remove a cursor's mark for trimming",
        "set node.admin_control = true on every node; with an access file, also set control = \
         true under the caller's name";
    NoSuchStream 87 Final "the stream does not exist, or was deleted",
        "see `millrace stream list`, or make it with `millrace stream create NAME`; if it was \
         created anew, connect again";
    StreamExists 88 Final "a stream of this name exists with other settings",
        "compare shards and retention in `millrace stream list`; `millrace stream set` changes the \
         retention, `millrace stream grow` adds shards; fewer shards, or a change of \
         `--compact`, need another name";
    ShardsNeedNodes 89 Final "too few shards are ready, and adding some needs every node",
        "start or replace that node, upgrade it if it is older, or delete a stream";
    OnlyDefault 90 Final "the cluster can have no stream but `default`",
        "use a set, not a mesh, with log.max_block_bytes of at least 16384";
    OrdersOff 91 Final "the node takes no orders, so streams cannot be changed",
        "on every node, set node.admin and node.admin_control = true";
    NoStreamRight 92 Final "the caller lacks the right for this request on this stream",
        "appending needs a token made with --append=STREAM, and reading one with --read=STREAM; \
         or add the stream's name to `append` or `read` in the access file";
    TooManyWorkers 93 Final "the shard has as many workers as it takes, over all its groups",
        "stop the workers that exceed the stream's shards: they stay idle anyway";
    CursorChanged 100 Later "the cursor may have been opened, set or deleted since the stamp",
        "repeat the request with the new stamp, unless an earlier copy may have arrived";
    CannotConfirm 105 Final "a mesh, or a node of an older version, has no confirmed reads",
        "in a mesh, read with level local at the origin, which has all that it acknowledged; in a \
         set, upgrade the nodes";
    NoMajority 106 Later "the leader cannot reach a majority to confirm the read",
        "start the other nodes, or read with level committed";
    EndUnconfirmed 107 Later "records may be missing, because the end of the log is not confirmed",
        "see `millrace status`; to accept an end that may be stale, read at one node with level \
         committed, or in a mesh with level local";
    StreamTooLarge 110 Final "a node's disk has no room for the new shards",
        "create it with fewer shards, delete a stream, or free space on that node";
    ShutOut 111 Later "the cluster was recovered without this node",
        "stop this node, and name only nodes of the recovered cluster";
    TokensUnknown 112 Later "this empty node has not got the cluster's tokens yet",
        "ask another node; to add this one, run the command in the folder of a member; if the \
         secrets were replaced after its `init`, first copy `secret` and `operator.token` to it";
    TooManyShards 113 Final "the streams would have more than 4,096 shards",
        "delete a stream, or use a second cluster";
    ShardsNeedFiles 114 Final "a node's limit of open files is too low for further shards",
        "delete a stream, or raise that limit (ulimit -Hn, or LimitNOFILE in the service) and \
         restart the node";
    ShardsNeedMemory 115 Final "a node has too little memory for further shards",
        "delete a stream, or give that node 512 KiB for each shard and restart it";
    StarHasTooManyShards 116 Final "the streams of a star would have more than 1,024 shards",
        "delete a stream, or use a cluster outside the star";
    ShardsNeedFinalize 117 Final "more than 1,024 shards need the capability `many_logs`",
        "upgrade all nodes and clients, then run `millrace finalize --yes` once";
    Compacted 118 Final "the records at this offset are in the snapshot of a compacted stream",
        "read them with a reader of version 0.5 or later";
    SnapshotMissing 119 Final "this copy of a compacted stream lacks its older keys",
        "read at the primary, or wait until this copy has caught up; if no copy is whole, \
         `millrace status` says how to go on";
    CursorReserved 120 Final "only the cleaner of a compacted stream moves this cursor",
        "choose another name";
}

impl Code {
    /// The code's number on the wire.
    pub fn number(self) -> u16 {
        self as u16
    }

    /// Whether it says why a cluster cannot have further shards.
    pub fn limits_shards(self) -> bool {
        matches!(
            self,
            Code::ShardsNeedNodes
                | Code::TooManyShards
                | Code::ShardsNeedFiles
                | Code::ShardsNeedMemory
                | Code::StarHasTooManyShards
                | Code::ShardsNeedFinalize
        )
    }

    /// Labels of the code's detail numbers; empty if a number is unused or its meaning varies.
    fn details(self) -> [&'static str; 2] {
        match self {
            Code::WrongVersion | Code::WrongCluster | Code::WrongFingerprint => {
                ["the refusing side's", "the refused side's"]
            }
            Code::LacksCapability => ["required", "the refused side has"],
            Code::ForeignDisk => ["the refusing side's cluster", "the refused side's"],
            Code::WrongDisk | Code::NotReplaced => ["accepted disk", "refused disk"],
            Code::SecretMissing => ["the refusing side has", "the refused side has"],
            Code::WrongNode => ["it is", "expected"],
            Code::TooLarge => ["it has", "at most"],
            Code::RetentionFull => ["bytes held", "bound"],
            Code::OutOfRange => ["from", "to"],
            Code::Timeout => ["end of what may be read", "end of the log"],
            Code::Overloaded | Code::TooManyConnections | Code::TooManyCursors => ["at most", ""],
            Code::WrongOffset => ["log end", "expected"],
            Code::ShardsNeedNodes => ["missing node", "shards ready or in use"],
            _ if self.limits_shards() => ["node", "shards for streams"],
            Code::StreamTooLarge => ["node", "shards that fit"],
            Code::StreamExists => ["its shards", ""],
            Code::UnknownLevel => ["level", ""],
            Code::WrongCore | Code::PortUnreachable => ["port", ""],
            Code::DisksUnknown => ["the lists differ for node", ""],
            Code::NotLeader => ["leader", ""],
            Code::NotPrimary => ["primary cluster", ""],
            Code::StaleEpoch | Code::ProducerFenced => ["epoch", ""],
            Code::SequenceGap => ["sequence", ""],
            Code::SequenceReused | Code::Truncated => ["offset", ""],
            _ => ["", ""],
        }
    }

    /// The details of a missing right: the caller's name, padded with zeros. A name of more than 16
    /// bytes is cut, and ends with `~`.
    pub fn details_of_name(name: &str) -> [u64; 2] {
        let mut bytes = [0; 16];
        bytes
            .iter_mut()
            .zip(name.bytes())
            .for_each(|(to, byte)| *to = byte);
        if name.len() > bytes.len() {
            bytes[15] = b'~';
        }
        let both = u128::from_le_bytes(bytes);
        [both as u64, (both >> 64) as u64]
    }

    /// The details of a missing right on a shard: the name in 14 bytes, then the shard with its top
    /// bit set, high byte first. That byte ends the name for clients that know of no shard.
    pub fn details_of_shard(name: &str, shard: u16) -> [u64; 2] {
        let [one, two] = Code::details_of_name(name);
        let mut bytes = two.to_le_bytes();
        if name.len() > 14 {
            bytes[5] = b'~';
        }
        bytes[6..].copy_from_slice(&(shard | 0x8000).to_be_bytes());
        [one, u64::from_le_bytes(bytes)]
    }

    /// One line with the code's meaning, name, detail numbers and fix.
    pub fn explain(self, details: [u64; 2]) -> String {
        let names = self.details();
        let named = names.into_iter().zip(details);
        let said = |(name, number): (&str, u64)| match (self, name) {
            (_, "") => number.to_string(),
            // As `millrace config` prints it.
            (Code::WrongFingerprint, _) => format!("{name}: {number:08x}"),
            // As `millrace status` prints them.
            (Code::ForeignDisk | Code::WrongDisk | Code::NotReplaced, _) => {
                format!("{name}: {number:016x}")
            }
            (Code::LacksCapability, _) => {
                let names = Capabilities::from_bits(number).names().join(" ");
                format!("{name}: {}", if number == 0 { "none" } else { &names })
            }
            _ => format!("{name}: {number}"),
        };
        let one = !names[0].is_empty() && names[1].is_empty();
        let numbers: Vec<String> = named.take(if one { 1 } else { 2 }).map(said).collect();
        let numbers = match details {
            // The range of an empty log is worth telling.
            [0, 0] if self != Code::OutOfRange => String::new(),
            [end_s, 0] if self == Code::WrongCertificate => {
                format!(" (by the node's clock it expired at Unix time {end_s})")
            }
            [0, start_s] if self == Code::WrongCertificate => {
                format!(" (by the node's clock it is not valid before Unix time {start_s})")
            }
            _ if (Code::NoRights..=Code::NoMirrorRight).contains(&self)
                || matches!(self, Code::NoCursorRight | Code::NoStreamRight) =>
            {
                let bytes = details.into_iter().flat_map(u64::to_le_bytes);
                let name = bytes.take_while(u8::is_ascii_graphic).map(char::from);
                let name: String = name.collect();
                match ((details[1] >> 48) as u16).swap_bytes().checked_sub(0x8000) {
                    Some(shard) => format!(" (name: {name}, shard: {shard})"),
                    None => format!(" (name: {name})"),
                }
            }
            [0, MIRROR_DIVERGED] if self == Code::NoSource => " (its log has diverged)".to_owned(),
            [0, MIRROR_REMOVED] if self == Code::NoSource => {
                " (its cluster was removed)".to_owned()
            }
            [0, MIRROR_GAP] if self == Code::NoSource => " (its log has a gap)".to_owned(),
            _ => format!(" ({})", numbers.join(", ")),
        };
        let (name, text, fix) = (self.name(), self.text(), self.fix());
        format!("{name}: {text}{numbers}; fix: {fix}")
    }

    /// The code with this number.
    pub fn from_number(number: u16) -> Option<Code> {
        Code::ALL
            .iter()
            .copied()
            .find(|code| code.number() == number)
    }

    /// The code with this name.
    pub fn from_name(name: &str) -> Option<Code> {
        Code::ALL.iter().copied().find(|code| code.name() == name)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the registry of codes: numbers, names and texts that operators and clients rely on.

    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn numbers_and_names_are_unique_and_round_trip() {
        let numbers: BTreeSet<u16> = Code::ALL.iter().map(|code| code.number()).collect();
        let names: BTreeSet<&str> = Code::ALL.iter().map(|code| code.name()).collect();
        assert_eq!(numbers.len(), Code::ALL.len());
        assert_eq!(names.len(), Code::ALL.len());
        for code in Code::ALL {
            assert_eq!(Code::from_number(code.number()), Some(*code));
            assert_eq!(Code::from_name(code.name()), Some(*code));
        }
        for number in (0..=u16::MAX).filter(|number| !numbers.contains(number)) {
            assert_eq!(Code::from_number(number), None);
        }
        assert_eq!(Code::from_name(""), None);
        assert_eq!(Code::from_number(0), None, "0 is no code");
    }

    #[test]
    fn each_code_says_what_it_means_and_what_mends_it() {
        let texts: BTreeSet<&str> = Code::ALL.iter().map(|code| code.text()).collect();
        assert_eq!(texts.len(), Code::ALL.len(), "each meaning once");
        for code in Code::ALL {
            for sentence in [code.text(), code.fix()] {
                let one_line = !sentence.is_empty() && sentence.trim() == sentence;
                assert!(one_line && !sentence.contains('\n'), "{code:?}: {sentence}");
            }
        }
    }

    /// Numbers are never reused: what an older node or client knows keeps its meaning.
    #[test]
    fn published_numbers_keep_their_names() {
        let names: Vec<&str> = (1..=37)
            .map(|number| Code::from_number(number).map_or("", Code::name))
            .collect();
        let published = "Unsupported WrongDirection BadFrame WrongVersion WrongCluster WrongNode \
            WrongFingerprint WrongCore NotLeader UnknownLog UnknownLevel BadBatch BadCrc \
            EmptyBatch TooLarge NotReady Overloaded LogFailed NoSpace Unknown OutOfRange Timeout \
            StaleEpoch OutOfSync Diverged OverCredit MemoryLost WrongMembers Stopping Replaced \
            SequenceGap SequenceReused UnknownProducer ProducerFenced Truncated \
            TooManyConnections LogBehind";
        assert_eq!(names.join(" "), published);
        let names = [38, 39, 40, 41, 42].map(|number| Code::from_number(number).map(Code::name));
        assert_eq!(
            names,
            [
                "WrongSecret",
                "SecretMissing",
                "RetentionFull",
                "BlocksDamaged",
                "LacksCapability"
            ]
            .map(Some)
        );
    }

    #[test]
    fn numbers_beside_a_code_are_named() {
        let full = Code::RetentionFull.explain([9, 8]);
        assert!(
            full.contains("(bytes held: 9, bound: 8); fix: raise"),
            "{full}"
        );
        let one = Code::UnknownLevel.explain([7, 0]);
        assert!(one.contains("quorum (level: 7); fix: "), "{one}");
        let bare = Code::LogFailed.explain([0, 0]);
        assert!(!bare.contains('('), "{bare}");
        let lacks = Code::LacksCapability.explain([2, 0]);
        assert!(
            lacks.contains("(required: take_over, the refused side has: none)"),
            "{lacks}"
        );
        let prints = Code::WrongFingerprint.explain([0x00ab_cdef, 0xfe]);
        assert!(
            prints.contains("(the refusing side's: 00abcdef, the refused side's: 000000fe)"),
            "{prints}"
        );
        assert!(Code::BadFrame.explain([3, 4]).contains("(3, 4)"));
    }

    #[test]
    fn a_missing_right_names_the_caller() {
        let shown = |name| Code::NoReadRight.explain(Code::details_of_name(name));
        assert!(shown("billing-producer").contains("(name: billing-producer)"));
        assert!(shown("billing-producers").contains("(name: billing-produce~)"));
        assert!(shown("a\x1b[2J").contains("(name: a)"));
    }

    #[test]
    fn a_missing_right_names_the_shard() {
        let shown = |name, shard| Code::NoAppendRight.explain(Code::details_of_shard(name, shard));
        assert!(shown("sensor", 0).contains("(name: sensor, shard: 0)"));
        assert!(shown("billing-worker", 65).contains("(name: billing-worker, shard: 65)"));
        assert!(shown("billing-producer", 1023).contains("(name: billing-produ~, shard: 1023)"));
    }
}
