//! The `apiserver_flowcontrol_*` metrics. Gauges are read from the levels for each scrape.

use std::collections::BTreeMap;

use super::FlowControl;
use super::level::State;
use super::queue_set::Rejection;
use metrics::{Counter, Histogram, Page};

const SECONDS: [f64; 13] = [0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];
const SEATS: [f64; 8] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 100.0];
/// The values of the label `reason`, in the order of [`Rejection`].
const REASONS: [&str; 4] = ["concurrency-limit", "queue-full", "time-out", "cancelled"];
const LEVEL_GAUGES: [&str; 6] = [
    "apiserver_flowcontrol_nominal_limit_seats",
    "apiserver_flowcontrol_lower_limit_seats",
    "apiserver_flowcontrol_upper_limit_seats",
    "apiserver_flowcontrol_current_limit_seats",
    "apiserver_flowcontrol_demand_seats_high_watermark",
    "apiserver_flowcontrol_demand_seats_smoothed",
];
const SCHEMA_GAUGES: [&str; 4] = [
    "apiserver_flowcontrol_current_inqueue_requests",
    "apiserver_flowcontrol_current_inqueue_seats",
    "apiserver_flowcontrol_current_executing_requests",
    "apiserver_flowcontrol_current_executing_seats",
];

/// What is counted for the requests of one schema.
pub(super) struct SchemaMetrics {
    pub(super) dispatched: Counter,
    /// The rejected requests, indexed by [`Rejection`].
    pub(super) rejected: [Counter; 4],
    pub(super) seats: Histogram,
    dispatched_wait: Histogram,
    rejected_wait: Histogram,
    regular_execution: Histogram,
    watch_execution: Histogram,
}

impl Default for SchemaMetrics {
    fn default() -> Self {
        Self {
            dispatched: Counter::default(),
            rejected: Default::default(),
            seats: Histogram::new(SEATS),
            dispatched_wait: Histogram::new(SECONDS),
            rejected_wait: Histogram::new(SECONDS),
            regular_execution: Histogram::new(SECONDS),
            watch_execution: Histogram::new(SECONDS),
        }
    }
}

impl SchemaMetrics {
    pub(super) fn dispatch(&self, waited: f64) {
        self.dispatched.inc();
        self.dispatched_wait.observe(waited);
    }

    pub(super) fn reject(&self, why: Rejection, waited: f64) {
        self.rejected[why as usize].inc();
        self.rejected_wait.observe(waited);
    }

    pub(super) fn finish(&self, verb: &str, seconds: f64) {
        match verb {
            "watch" => self.watch_execution.observe(seconds),
            _ => self.regular_execution.observe(seconds),
        }
    }

    pub(super) fn all_rejected(&self) -> u64 {
        self.rejected.iter().map(Counter::get).sum()
    }

    fn report(&self, page: &mut Page, labels @ [schema, level]: [(&'static str, &str); 2]) {
        let with = |name, value| [schema, level, (name, value)];
        let name = "apiserver_flowcontrol_dispatched_requests_total";
        page.sample(name, &labels, self.dispatched.get() as f64);

        let name = "apiserver_flowcontrol_rejected_requests_total";
        for (reason, count) in REASONS.into_iter().zip(&self.rejected) {
            page.sample(name, &with("reason", reason), count.get() as f64);
        }

        let name = "apiserver_flowcontrol_request_wait_duration_seconds";
        for (execute, times) in [("true", &self.dispatched_wait), ("false", &self.rejected_wait)] {
            page.histogram(name, &with("execute", execute), times);
        }

        let name = "apiserver_flowcontrol_request_execution_seconds";
        let types = [("regular", &self.regular_execution), ("watch", &self.watch_execution)];
        for (kind, times) in types {
            page.histogram(name, &with("type", kind), times);
        }

        let name = "apiserver_flowcontrol_work_estimated_seats";
        page.histogram(name, &labels, &self.seats);
    }
}

impl FlowControl {
    /// Adds the metrics of all levels, and of the schemas that have had a request.
    pub(crate) fn report(&self, page: &mut Page) {
        let config = self.config.read();
        for (name, level) in &config.levels {
            let labels = |schema| [("flow_schema", schema), ("priority_level", name.as_str())];
            let mut used = Vec::new();
            for schema in config.schemas.iter().filter(|schema| schema.spec.level() == name) {
                if schema.metrics.dispatched.get() + schema.metrics.all_rejected() > 0 {
                    schema.metrics.report(page, labels(schema.name.as_str()));
                    used.push(schema.name.as_str());
                }
            }
            report_gauges(page, name, &level.state(), &used);
        }
    }
}

/// Adds the gauges of a level and of its schemas. Those in `schemas` are reported even when idle.
fn report_gauges(page: &mut Page, level: &str, state: &State, schemas: &[&str]) {
    let level = ("priority_level", level);
    let claim = state.claim;
    let bounds = state.claim.bounds;
    let seats = [bounds.nominal, bounds.lower, bounds.upper, state.queue_set.limit, claim.peak];
    let values = seats.into_iter().map(|seats| seats as f64).chain([claim.smoothed]);
    for (name, value) in LEVEL_GAUGES.into_iter().zip(values) {
        page.sample(name, &[level], value);
    }

    // Each schema has four counts, in the order of `SCHEMA_GAUGES`.
    let mut counts = BTreeMap::from_iter(schemas.iter().map(|name| (*name, [[0; 2]; 2])));
    for request in state.queue_set.requests().values() {
        let [waiting, executing] = counts.entry(&request.payload.schema.name).or_default();
        let [requests, seats] = if request.started.is_some() { executing } else { waiting };
        *requests += 1;
        *seats += request.seats;
    }
    for (schema, counts) in counts {
        for (name, count) in SCHEMA_GAUGES.into_iter().zip(counts.as_flattened()) {
            page.sample(name, &[("flow_schema", schema), level], *count as f64);
        }
    }
}
