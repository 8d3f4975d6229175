//! Capabilities: the features of a node's program, announced as bits in `Hello` and `HelloOk`.
//!
//! Every node has those of release 0.4 ([`Capabilities::RELEASED`]), and refuses a peer that lacks
//! one. Only a newer capability needs a check. A new frame type is sent only to peers that have its
//! bit. A new format that is stored on disk or relayed to other nodes is used only after `millrace
//! finalize`. From then on, nodes refuse a peer without the bit. Bits are never reused. Bit 0 is
//! reserved for `trust::HAS_SECRET`.
//!
//! A new frame, enum value or format version needs a bit. A new layout of the frame header, `Hello`
//! or `HelloOk`, or a new meaning of a field, needs a new `PROTOCOL` (`body.rs`). Nodes with
//! different protocols refuse each other, so a rolling upgrade cannot include such a change.

macro_rules! capabilities {
    ($($name:ident $text:literal bit $bit:literal since $since:literal $allows:literal;)*) => {
        /// A capability. See the list in the source for bit, first version and what it allows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Capability {
            $(#[doc = $allows] $name,)*
        }

        impl Capability {
            /// Every capability that this version has.
            pub const ALL: &'static [Capability] = &[$(Capability::$name,)*];

            /// The name by which operators and `node.toml` know it.
            pub fn name(self) -> &'static str {
                match self { $(Capability::$name => $text,)* }
            }

            /// The bit that announces this capability, 1 to 63.
            pub const fn bit(self) -> u32 {
                match self { $(Capability::$name => $bit,)* }
            }

            /// The first version that has it.
            pub fn since(self) -> &'static str {
                match self { $(Capability::$name => $since,)* }
            }

            /// What it allows.
            pub fn allows(self) -> &'static str {
                match self { $(Capability::$name => $allows,)* }
            }
        }
    };
}

capabilities! {
    TakeOver "take_over" bit 1 since "0.1.0"
        "the node understands TakeOver: a leader can hand over to it";
    SealedBytes "sealed_bytes" bit 2 since "0.1.0"
        "the node understands Sealed: its catch-up rate allows for live traffic";
    DiskNumbers "disk_numbers" bit 3 since "0.1.0"
        "the node reports its disk number: one disk is accepted for each node id";
    StoppedLinks "stopped_links" bit 4 since "0.1.0"
        "the node understands Stopped: it learns when its leader stops sending blocks";
    Star "star" bit 5 since "0.1.0"
        "the node understands topologies and mirrors: its cluster can be part of a star";
    CompactRecords "compact_records" bit 6 since "0.1.0"
        "the node's bucket reads compact batches, and producers write them";
    Resize "resize" bit 7 since "0.2.0"
        "the node understands rosters and node lists: the cluster can be resized";
    Cursors "cursors" bit 8 since "0.2.0"
        "the node keeps cursors in its logs";
    Pulses "pulses" bit 9 since "0.2.0"
        "the node understands Pulse and Rest: idle logs share one heartbeat";
    Doubts "doubts" bit 10 since "0.3.0"
        "the node understands Doubt: its elections allow for blocks that a voter may have lost";
    SharedFacts "shared_facts" bit 11 since "0.3.0"
        "the node tells its peers its retention and what it has finalized, and refuses stale plans";
    MarkedEpochs "marked_epochs" bit 12 since "0.3.0"
        "the node understands Marked: it keeps records that an election after a crash has dropped";
    PackedSegments "packed_segments" bit 13 since "0.3.0"
        "the node reads segments without padding, and nodes and backups write them";
    Recovery "recovery" bit 14 since "0.3.0"
        "the node understands former cluster numbers, and takes the orders of a recovery";
    Grants "grants" bit 15 since "0.3.0"
        "the node stores and passes on tokens";
    ShortSegments "short_segments" bit 16 since "0.4.0"
        "the node's retention counts blocks, not files: age limits end segments";
    CopyChecks "copy_checks" bit 17 since "0.4.0"
        "the node understands HasBlock: a former holder keeps a copy that its leader lacks";
    HeldCommits "held_commits" bit 18 since "0.5.0"
        "the node understands Held, and split records of Kafka's groups";
    LongNames "long_names" bit 19 since "0.5.0"
        "the node reads tags with any name of a stream: clients may create such streams";
    DenseSegments "dense_segments" bit 20 since "0.5.0"
        "the node reads the dense parts of segments, and its journal writes them";
    ManyLogs "many_logs" bit 21 since "0.5.0"
        "the node adds logs while it runs, and its cluster may have more than 1,024";
    HiddenBatches "hidden_batches" bit 22 since "0.5.0"
        "the node reads hidden batches and compacted streams: clients may create those";
}

/// Bit 0 belongs to `trust::HAS_SECRET`.
const RESERVED: u64 = 1;

/// A set of capabilities. It may hold bits that this version has no name for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities(u64);

impl Capabilities {
    /// The empty set.
    pub const NONE: Capabilities = Capabilities(0);

    /// The capabilities of this program.
    pub const HERE: Capabilities = {
        let (mut bits, mut at) = (0, 0);
        while at < Capability::ALL.len() {
            bits |= 1 << Capability::ALL[at].bit();
            at += 1;
        }
        Capabilities(bits)
    };

    /// The 17 capabilities of release 0.4. They are always on: a start finalizes them, and nodes
    /// and commands refuse a node that lacks one.
    pub const RELEASED: Capabilities = Capabilities(0b11_1111_1111_1111_1110);

    /// The capabilities that nodes announce to clients once they are finalized. A client uses such
    /// a format only after that announcement.
    pub const OPT_IN: Capabilities = Capabilities(
        1 << Capability::CompactRecords.bit()
            | 1 << Capability::LongNames.bit()
            | 1 << Capability::HiddenBatches.bit(),
    );

    /// Reads the payload of a `MetadataOk`. Ignores bytes that a later version may add.
    pub fn from_payload(payload: &[u8]) -> Capabilities {
        let bits = payload.first_chunk().copied();
        Capabilities::from_bits(bits.map_or(0, u64::from_le_bytes))
    }

    /// The payload of a `MetadataOk` from a node that has finalized this set: its opt-in
    /// capabilities as a u64, or nothing if there are none.
    ///
    /// It is no field of the body, because clients skip a payload but refuse a longer body.
    pub fn to_payload(self) -> Vec<u8> {
        match self.0 & Capabilities::OPT_IN.0 {
            0 => Vec::new(),
            bits => bits.to_le_bytes().into(),
        }
    }

    /// Decodes the `capabilities` field of a Hello.
    pub fn from_bits(bits: u64) -> Capabilities {
        Capabilities(bits & !RESERVED)
    }

    /// The bits for a Hello.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Whether the set contains `one`.
    pub fn has(self, one: Capability) -> bool {
        self.0 & 1 << one.bit() != 0
    }

    /// Whether it holds nothing.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The capabilities of both sets.
    pub fn with(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 | other.0)
    }

    /// The capabilities in `self` that are not in `other`.
    pub fn without(self, other: Capabilities) -> Capabilities {
        Capabilities(self.0 & !other.0)
    }

    /// Names, lowest bit first; `bit 7` for one that this version has no name for.
    pub fn names(self) -> Vec<String> {
        let set = (0..u64::BITS).filter(|bit| self.0 & 1 << bit != 0);
        set.map(|bit| {
            let known = Capability::ALL.iter().find(|one| one.bit() == bit);
            known.map_or_else(|| format!("bit {bit}"), |one| one.name().to_owned())
        })
        .collect()
    }

    /// The set with these names. Fails with the first unknown name.
    pub fn from_names<'a>(
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<Capabilities, &'a str> {
        let mut bits = 0;
        for name in names {
            let known = Capability::ALL.iter().find(|one| one.name() == name);
            bits |= 1 << known.ok_or(name)?.bit();
        }
        Ok(Capabilities(bits))
    }
}

impl From<Capability> for Capabilities {
    fn from(one: Capability) -> Capabilities {
        Capabilities(1 << one.bit())
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the published capability bits, and of sets of capabilities.

    use super::*;

    /// The registry as published: a row may be added, never changed.
    #[test]
    fn published_bits_keep_their_names() {
        let rows: Vec<_> = Capability::ALL
            .iter()
            .map(|one| (one.bit(), one.name(), one.since()))
            .collect();
        let published = [
            (1, "take_over", "0.1.0"),
            (2, "sealed_bytes", "0.1.0"),
            (3, "disk_numbers", "0.1.0"),
            (4, "stopped_links", "0.1.0"),
            (5, "star", "0.1.0"),
            (6, "compact_records", "0.1.0"),
            (7, "resize", "0.2.0"),
            (8, "cursors", "0.2.0"),
            (9, "pulses", "0.2.0"),
            (10, "doubts", "0.3.0"),
            (11, "shared_facts", "0.3.0"),
            (12, "marked_epochs", "0.3.0"),
            (13, "packed_segments", "0.3.0"),
            (14, "recovery", "0.3.0"),
            (15, "grants", "0.3.0"),
            (16, "short_segments", "0.4.0"),
            (17, "copy_checks", "0.4.0"),
            (18, "held_commits", "0.5.0"),
            (19, "long_names", "0.5.0"),
            (20, "dense_segments", "0.5.0"),
            (21, "many_logs", "0.5.0"),
            (22, "hidden_batches", "0.5.0"),
        ];
        assert_eq!(rows, published);
        assert_eq!(Capabilities::HERE.bits(), 0b111_1111_1111_1111_1111_1110);
        let released = published[..17].iter().map(|(_, name, _)| *name);
        assert_eq!(
            Capabilities::from_names(released),
            Ok(Capabilities::RELEASED)
        );
    }

    #[test]
    fn bits_and_names_are_each_one_capabilitys() {
        for (at, one) in Capability::ALL.iter().enumerate() {
            assert!((1..64).contains(&one.bit()), "bit 0 is reserved: {one:?}");
            assert!(!one.allows().is_empty());
            for other in &Capability::ALL[at + 1..] {
                assert_ne!(one.bit(), other.bit());
                assert_ne!(one.name(), other.name());
            }
        }
    }

    #[test]
    fn the_bit_of_the_secret_is_no_capability() {
        assert!(Capabilities::from_bits(1).is_empty());
        assert_eq!(Capabilities::from_bits(3), Capabilities::from_bits(2));
    }

    #[test]
    fn a_set_holds_what_it_was_given() {
        let set = Capabilities::from_bits(0b10 | 1 << 40);
        assert!(set.has(Capability::TakeOver));
        assert!(!Capabilities::NONE.has(Capability::TakeOver));
        assert_eq!(set.names(), ["take_over", "bit 40"]);
        assert_eq!(set.without(Capabilities::HERE).names(), ["bit 40"]);
        assert_eq!(
            Capabilities::from_names([
                "take_over",
                "sealed_bytes",
                "disk_numbers",
                "stopped_links",
                "pulses",
                "doubts",
                "shared_facts",
                "marked_epochs",
                "packed_segments",
                "recovery",
                "grants",
                "short_segments",
                "copy_checks",
                "held_commits",
                "long_names",
                "dense_segments",
                "many_logs",
                "hidden_batches",
                "resize",
                "cursors",
                "star",
                "compact_records"
            ]),
            Ok(Capabilities::HERE)
        );
        assert_eq!(Capabilities::from_names(["take_over", "warp"]), Err("warp"));
    }

    #[test]
    fn clients_are_told_only_of_opt_in_capabilities() {
        let usual = Capabilities::HERE.without(Capabilities::OPT_IN);
        assert!(usual.to_payload().is_empty());
        let payload = usual.with(Capabilities::OPT_IN).to_payload();
        assert_eq!(payload, [0x40, 0, 0x48, 0, 0, 0, 0, 0]);
        assert_eq!(Capabilities::from_payload(&payload), Capabilities::OPT_IN);
        let longer = [&payload[..], b"more"].concat();
        assert_eq!(Capabilities::from_payload(&longer), Capabilities::OPT_IN);
        for len in 0..payload.len() {
            assert!(Capabilities::from_payload(&payload[..len]).is_empty());
        }
    }
}
