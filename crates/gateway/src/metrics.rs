//! The gateway's metrics, for `GET /metrics`.

use super::Shared;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;

pub(super) struct Metrics {
    registry: Registry,
    requests: Family<[(&'static str, String); 2], Counter>,
    pub(super) appended: Counter,
    pub(super) read: Counter,
    reads_open: Gauge,
    body_bytes: Gauge,
    clients: Gauge,
}

impl Metrics {
    pub(super) fn new() -> Metrics {
        let mut all = Metrics {
            registry: Registry::with_prefix("millrace_gateway"),
            requests: Family::default(),
            appended: Counter::default(),
            read: Counter::default(),
            reads_open: Gauge::default(),
            body_bytes: Gauge::default(),
            clients: Gauge::default(),
        };
        let page = &mut all.registry;
        page.register("requests", "Answered requests", all.requests.clone());
        page.register(
            "appended_records",
            "Acknowledged records",
            all.appended.clone(),
        );
        page.register("read_records", "Records sent to readers", all.read.clone());
        page.register("reads_open", "Reads that run now", all.reads_open.clone());
        page.register(
            "body_bytes",
            "Memory reserved for bodies now",
            all.body_bytes.clone(),
        );
        page.register(
            "clients",
            "Pairs of a caller and a stream whose connections are kept",
            all.clients.clone(),
        );
        all
    }

    pub(super) fn count(&self, operation: &str, status: u16) {
        let labels = [
            ("operation", operation.to_owned()),
            ("status", status.to_string()),
        ];
        self.requests.get_or_create(&labels).inc();
    }
}

/// The metrics in OpenMetrics text.
pub(super) fn page(gateway: &Shared) -> String {
    let (metrics, mut page) = (&gateway.metrics, String::new());
    metrics.reads_open.set(gateway.readers.lent() as i64);
    metrics.body_bytes.set(gateway.bodies.used_bytes() as i64);
    metrics.clients.set(gateway.callers.len() as i64);
    encode(&mut page, &metrics.registry).expect("a string takes any text");
    page
}
