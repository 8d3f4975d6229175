//! What `tune` prints: a row for each trial, and the best settings as lines for each client.

use super::Settings;
use crate::load::limit::Limit;
use crate::load::report::Report;
use crate::output::grouped;

pub const HEAD: &str =
    "shards  batch bytes  linger ms  in flight    records/s    p50 ms    p99 ms\n";

/// Kafka's producers reserve a whole batch for each partition, so theirs must stay below ours.
const KAFKA_BATCH_BYTES: usize = 256 << 10;
/// The most requests in flight that an idempotent producer of Kafka allows.
const KAFKA_IN_FLIGHT: usize = 5;

fn columns(settings: Settings) -> String {
    let or_default = |it: Option<usize>| it.map_or("default".to_owned(), |it| it.to_string());
    format!(
        "{:>6}  {:>11}  {:>9}  {:>9}",
        settings.shards,
        or_default(settings.max_batch_bytes),
        or_default(settings.linger_ms.map(|it| it as usize)),
        or_default(settings.max_in_flight),
    )
}

pub fn row(settings: Settings, report: &Report) -> String {
    let remark = match report.failed + report.unknown {
        0 if report.rate != "max" && report.fell_behind() => "  fell behind".to_owned(),
        0 => String::new(),
        lost => format!("  {} records got no ack", grouped(lost)),
    };
    format!(
        "{}  {:>11}  {:>8.2}  {:>8.2}{remark}\n",
        columns(settings),
        grouped(report.rates()[0].round() as u64),
        report.latency_ms(|it| it.p50),
        report.latency_ms(|it| it.p99),
    )
}

pub fn skipped(settings: Settings, why: &str) -> String {
    format!("{}  not tried: {why}\n", columns(settings))
}

/// The best row, what to type for it, and what limits it.
pub fn best(settings: Settings, report: &Report) -> String {
    let limit = report.limit.as_ref().map_or(String::new(), Limit::line);
    let (row, lines) = (row(settings, report), lines(settings));
    format!(
        "\nbest:\n{row}\n{lines}{limit}cores       {}\n",
        Limit::cores(report)
    )
}

fn lines(settings: Settings) -> String {
    let (mut rust, mut python) = (String::new(), String::new());
    let mut set = |name: &str, in_rust: String, in_python: String| {
        rust += &format!(".{name}({in_rust})");
        python += &format!(", {name}={in_python}");
    };
    if let Some(bytes) = settings.max_batch_bytes {
        set("max_batch_bytes", bytes.to_string(), bytes.to_string());
    }
    if let Some(ms) = settings.linger_ms {
        let seconds = f64::from(ms) / 1000.0;
        set(
            "linger",
            format!("Duration::from_millis({ms})"),
            seconds.to_string(),
        );
    }
    if let Some(batches) = settings.max_in_flight {
        set("max_in_flight", batches.to_string(), batches.to_string());
    }
    let in_flight = settings.max_in_flight.unwrap_or(KAFKA_IN_FLIGHT);
    format!(
        "stream      millrace stream create NAME --shards {}\n\
         Rust        ProducerConfig::new(){rust}\n\
         Python      millrace.Producer(nodes{python})\n\
         Kafka       batch.size={} linger.ms={} max.in.flight.requests.per.connection={}\n",
        settings.shards,
        settings.max_batch_bytes.unwrap_or(KAFKA_BATCH_BYTES),
        settings.linger_ms.unwrap_or(0),
        in_flight.min(KAFKA_IN_FLIGHT),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_gets_the_settings_in_its_own_units() {
        let settings = Settings {
            shards: 12,
            max_batch_bytes: None,
            linger_ms: Some(5),
            max_in_flight: Some(128),
        };
        let expected = "\
stream      millrace stream create NAME --shards 12
Rust        ProducerConfig::new().linger(Duration::from_millis(5)).max_in_flight(128)
Python      millrace.Producer(nodes, linger=0.005, max_in_flight=128)
Kafka       batch.size=262144 linger.ms=5 max.in.flight.requests.per.connection=5
";
        assert_eq!(lines(settings), expected);
    }
}
