//! `kcat`, the command of librdkafka, as a client of the Kafka port.

use std::process::Command;

use loadgen::Failure;

use crate::local::process::die_with_us;

/// How far above a node's base port `init --kafka` puts that port.
pub const PORT_ABOVE: u16 = 1_992;

/// Refuses a machine without the program.
pub fn check() -> Result<(), Failure> {
    let found = Command::new("kcat").arg("-V").output().map(drop);
    let fix = "install it (Debian: kcat), or run scripts/setup";
    found.map_err(|error| Failure::BadInput(format!("kcat: {error}; fix: {fix}")))
}

/// The program with these words. It goes on when all brokers are away.
pub fn command(brokers: &str, words: &str) -> Command {
    let mut command = Command::new("kcat");
    command.args(["-E", "-b", brokers]).args(words.split(' '));
    // It would otherwise read the user's settings.
    die_with_us(command.env("KCAT_CONFIG", "/dev/null"));
    command
}

/// A member of a group, which starts at the first record. It prints what [`records`] reads.
pub fn member(brokers: &str, group: &str, flags_and_topic: &str) -> Command {
    let words = format!("-G {group} -u -q -X auto.offset.reset=earliest -f %p|%o|%k|%s\\n");
    command(brokers, &format!("{words} {flags_and_topic}"))
}

/// Partition, offset, key and value of each whole line.
pub fn records(printed: &str) -> impl Iterator<Item = (u16, u64, &str, &str)> {
    printed.split_inclusive('\n').filter_map(|line| {
        let mut fields = line.strip_suffix('\n')?.splitn(4, '|');
        let place = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some((place.0, place.1, fields.next()?, fields.next()?))
    })
}
