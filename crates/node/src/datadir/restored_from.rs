//! `restored-from`: the addresses that the nodes had when the backup of this directory was made.
//!
//! A restore stops none of them, or a drill could stop the real cluster. So `millrace status` asks
//! there, until an operator removes the file.

use crate::atomic_file;
use crate::status_json::RestoredFrom;
use millrace_wire::membership::list::is_address;
use std::io;
use std::path::{Path, absolute};

const FILE: &str = "restored-from";

pub(crate) fn write(directory: &Path, addresses: &[String]) -> io::Result<()> {
    atomic_file::write(
        &directory.join(FILE),
        (addresses.join("\n") + "\n").as_bytes(),
    )
}

pub(crate) fn read(directory: &Path) -> Option<RestoredFrom> {
    let path = absolute(directory.join(FILE)).ok()?;
    let text = std::fs::read_to_string(&path).ok()?;
    let addresses = text.split_whitespace().filter(|it| is_address(it));
    Some(RestoredFrom {
        file: path.display().to_string(),
        addresses: addresses.map(str::to_owned).collect(),
    })
}
