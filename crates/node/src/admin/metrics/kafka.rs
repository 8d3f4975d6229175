//! The metrics of the Kafka port. A node without one exports none of them.

use super::{Page, Sample};
use crate::status::Snapshot;
use crate::status_json::KafkaGroup;
use std::fmt;

pub(super) fn kafka(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let Some(port) = &snapshot.status.kafka else {
        return Ok(());
    };
    let one = |value| vec![(Vec::new(), Sample::Whole(value))];
    let help = "1 if the Kafka port is open; it closes while the node knows no leader";
    page.gauge("kafka_listening", None, help, one(port.listening.into()))?;
    let help = "Connections of Kafka's clients";
    page.gauge("kafka_connections", None, help, one(port.connections))?;
    let each = |value: fn(&KafkaGroup) -> Option<u64>| {
        let row = |it: &KafkaGroup| {
            let labels = vec![("stream", it.stream.clone()), ("group", it.name.clone())];
            Some((labels, Sample::Whole(value(it)?)))
        };
        port.groups.iter().filter_map(row).collect()
    };
    let help = "Records after the offsets of a Kafka group, at its coordinator";
    page.gauge("kafka_group_lag_records", None, help, each(|it| it.lag))?;
    let help = "Records after the offsets of a Kafka group that retention has removed";
    let missed = each(|it| Some(it.missed));
    page.gauge("kafka_group_missed_records", None, help, missed)?;
    let help = "Members of a Kafka group, at its coordinator";
    page.gauge(
        "kafka_group_members",
        None,
        help,
        each(|it| Some(it.members)),
    )
}
