//! What a restore has left to do: the old cluster may still answer, and retention is on hold.

use crate::cli::nodes::{all_at_once, ask};
use millrace::status::cluster::Cluster;
use millrace::status::problems::{Problem, ShellWord, holds};
use millrace::transport::connect;
use std::time::Duration;

/// The old machines are usually gone, and must not delay every `status` for long.
const CONNECT: Duration = Duration::from_millis(500);

pub(super) fn problems(cluster: &Cluster) -> Vec<Problem> {
    let mut found = holds::warnings(cluster);
    for (member, status) in cluster.answering() {
        let Some(old) = status
            .resize
            .as_ref()
            .and_then(|it| it.restored_from.as_ref())
        else {
            continue;
        };
        let answers = |address: &String| {
            if status.members.iter().any(|it| it.address == *address)
                || connect(address, CONNECT).is_err()
            {
                return false;
            }
            // With other secrets, a refusal is all that the old cluster says.
            ask(address).map_or_else(
                |it| it.is_refusal,
                |it| ![0, status.number()].contains(&it.number()),
            )
        };
        let all = old
            .addresses
            .iter()
            .zip(all_at_once(&old.addresses, answers));
        found.extend(all.filter(|(_, answers)| *answers).map(|(address, _)| {
            Problem::OldClusterAnswers {
                address: address.clone(),
                node: member.id,
                file: ShellWord(old.file.clone()),
            }
        }));
    }
    found
}
