//! `members.toml`: the number of this disk, and the disks of all members
//! (`wire/src/membership/list.rs`).
//!
//! It is not part of `node.toml`, so that release 0.4 can still read that file. A file without a
//! checksum gets one only after a peer has confirmed its list. Until then it overrules no other
//! list: one wrong digit on one node must not shut out a sound node. A damaged file stays as it is
//! until the peers have supplied the list again. `identity.rs` keeps a copy of the disk's number
//! for that.

use super::files::create_directory;
use crate::atomic_file;
use crate::config::Config;
use millrace_wire::membership::layout::{Layout, Place};
use millrace_wire::membership::list::{ListedDisk, MemberList, Membership, Proof};
use millrace_wire::membership::recoveries::Recoveries;
use millrace_wire::sealed::{self, Contents};
use millrace_wire::types::NodeId;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::{fs, io};

/// Version of the file.
const FORMAT: u32 = 1;
/// The version of a list with a layout. Releases that cannot resize refuse it.
const LAYOUT_FORMAT: u32 = 2;

/// How releases without checksums began this file and `node.toml`.
pub(super) const OLD_START: &str = "format = ";

/// Numbers are hexadecimal, as `millrace status` shows them.
#[derive(Debug, Deserialize, Serialize)]
struct Members {
    format: u32,
    disk: String,
    /// The disk is blank.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    new: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cluster: String,
    /// See `wire/src/membership/recoveries.rs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former_clusters: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    recovered_disks: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shut_out: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    members: Vec<Row>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resized: Option<StoredLayout>,
}

/// See `wire/src/membership/layout.rs`.
#[derive(Debug, Deserialize, Serialize)]
struct StoredLayout {
    version: (u32, u32),
    copies: u8,
    removed: Vec<u32>,
    /// Node, address and rack.
    places: Vec<(u32, String, String)>,
}

impl From<StoredLayout> for Layout {
    fn from(found: StoredLayout) -> Layout {
        let place = |(node, address, rack)| (NodeId(node), Place { address, rack });
        Layout {
            version: (found.version.0, NodeId(found.version.1)),
            copies: found.copies,
            places: found.places.into_iter().map(place).collect(),
            removed: found.removed.into_iter().map(NodeId).collect(),
        }
    }
}

impl From<Layout> for StoredLayout {
    fn from(layout: Layout) -> StoredLayout {
        let place = |(node, it): (NodeId, Place)| (node.0, it.address, it.rack);
        StoredLayout {
            version: (layout.version.0, layout.version.1.0),
            copies: layout.copies,
            removed: layout.removed.iter().map(|node| node.0).collect(),
            places: layout.places.into_iter().map(place).collect(),
        }
    }
}

fn format_of(has_layout: bool) -> u32 {
    if has_layout { LAYOUT_FORMAT } else { FORMAT }
}

#[derive(Debug, Deserialize, Serialize)]
struct Row {
    node: u32,
    disk: String,
    generation: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    address: String,
}

/// What a data directory has in place of the file.
#[derive(Debug)]
pub(super) enum Found {
    Sound(Membership),
    /// With the disk's number, if its line is still legible. The peers will check that number.
    Damaged(Option<u64>),
    Missing,
}

pub(super) fn path(config: &Config) -> PathBuf {
    config.node.data_dir.join("members.toml")
}

pub(super) fn read(config: &Config) -> io::Result<Found> {
    let bytes = match fs::read(path(config)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Missing),
        read => read?,
    };
    let node = config.node.id;
    let sound = match sealed::read(&bytes, OLD_START) {
        Contents::Checked(text) => {
            let newer = || io::Error::new(io::ErrorKind::Unsupported, "a newer version wrote it");
            Some(parse(node, text, Proof::Checked).ok_or_else(newer)?)
        }
        // A damaged key would read as a missing one, so compare with what was written.
        Contents::Unchecked(text) => {
            parse(node, text, Proof::Unchecked).filter(|found| text_of(found) == text)
        }
        Contents::Damaged => None,
    };
    Ok(sound.map_or_else(|| Found::Damaged(legible_disk(&bytes)), Found::Sound))
}

fn legible_disk(bytes: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(bytes);
    let (_, rest) = text.split("members").next()?.split_once("disk = \"")?;
    number(rest.get(..16)?)
}

fn number(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

fn parse(node: NodeId, text: &str, proof: Proof) -> Option<Membership> {
    let found: Members = toml::from_str(text).ok()?;
    let member = |row: Row| {
        Some(ListedDisk {
            node: NodeId(row.node),
            generation: row.generation,
            disk: number(&row.disk)?,
            address: row.address,
        })
    };
    let members: Option<Vec<ListedDisk>> = found.members.into_iter().map(member).collect();
    let cluster = match found.cluster.as_str() {
        "" => 0,
        text => number(text)?,
    };
    let numbers =
        |texts: &[String]| -> Option<Vec<u64>> { texts.iter().map(|it| number(it)).collect() };
    (found.format == format_of(found.resized.is_some())).then_some(Membership {
        node,
        disk: number(&found.disk)?,
        is_new: found.new,
        recoveries: Recoveries {
            formers: numbers(&found.former_clusters)?,
            disks: numbers(&found.recovered_disks)?,
        },
        is_shut_out: found.shut_out,
        list: MemberList {
            cluster,
            members: members?,
            layout: found.resized.map(Layout::from),
        },
        proof,
    })
}

fn text_of(membership: &Membership) -> String {
    let list = &membership.list;
    let row = |member: &ListedDisk| Row {
        node: member.node.0,
        disk: format!("{:016x}", member.disk),
        generation: member.generation,
        address: member.address.clone(),
    };
    let texts = |numbers: &[u64]| numbers.iter().map(|it| format!("{it:016x}")).collect();
    let members = Members {
        format: format_of(list.has_layout()),
        disk: format!("{:016x}", membership.disk),
        new: membership.is_new,
        former_clusters: texts(&membership.recoveries.formers),
        recovered_disks: texts(&membership.recoveries.disks),
        shut_out: membership.is_shut_out,
        cluster: match list.cluster {
            0 => String::new(),
            cluster => format!("{cluster:016x}"),
        },
        members: list.members.iter().map(row).collect(),
        resized: list.layout.clone().map(StoredLayout::from),
    };
    toml::to_string(&members).expect("numbers and strings are valid TOML")
}

/// Writes the file, durably. Does nothing while the list is lost.
pub(crate) fn write(config: &Config, membership: &Membership) -> io::Result<()> {
    let file = match membership.proof {
        Proof::Checked => sealed::write(&text_of(membership)),
        Proof::Unchecked => text_of(membership),
        Proof::Lost(_) => return Ok(()),
    };
    create_directory(&config.node.data_dir)?;
    atomic_file::write(&path(config), file.as_bytes())
}
