//! The proxy's metrics, under kube-proxy's names.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;

use controller_runtime::view::TRIGGER_TIME_ANNOTATION;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::{Cache, Change};
use metrics::{Collect, CounterVec, HistogramVec, Page, exponential_buckets};

const FAMILY: [&str; 1] = ["IPv4"];
/// While the kernel refuses the table, further changes are not timed.
const TRIGGERS_MAX: usize = 10_000;

pub(super) struct Instruments {
    sync_seconds: HistogramVec<1>,
    programming_seconds: HistogramVec<1>,
    failures: CounterVec<1>,
    /// When the causes of the slices' changes happened that no sync has taken up yet.
    triggers: Mutex<Vec<Timestamp>>,
}

impl Default for Instruments {
    fn default() -> Self {
        let whole = (1..60).chain((60..120).step_by(5)).chain((120..=300).step_by(30));
        let programming = [0.25, 0.5].into_iter().chain(whole.map(f64::from));
        let this = Self {
            sync_seconds: HistogramVec::new(["ip_family"], exponential_buckets(0.001, 2.0, 15)),
            programming_seconds: HistogramVec::new(["ip_family"], programming),
            failures: CounterVec::new(["ip_family"]),
            triggers: Mutex::default(),
        };
        this.programming_seconds.with(FAMILY);
        this.failures.with(FAMILY);
        this
    }
}

impl Instruments {
    /// Notes the trigger time of each change of a slice from now on.
    pub(super) fn follow(self: &Arc<Self>, slices: &Cache<EndpointSlice>) {
        let this = Arc::clone(self);
        let started = Timestamp::now();
        slices.subscribe(move |change| {
            if let Some(time) = new_trigger(change).filter(|time| *time >= started) {
                let mut triggers = this.triggers.lock();
                if triggers.len() < TRIGGERS_MAX {
                    triggers.push(time);
                }
            }
        });
    }

    /// How many changes a sync takes up that begins now.
    pub(super) fn pending(&self) -> usize {
        self.triggers.lock().len()
    }

    /// A write to the kernel took this long.
    pub(super) fn wrote(&self, took: Duration, succeeded: bool) {
        self.sync_seconds.with(FAMILY).observe(took.as_secs_f64());
        self.failures.with(FAMILY).inc_by((!succeeded).into());
    }

    /// The kernel has the first `count` of the pending changes.
    pub(super) fn programmed(&self, count: usize) {
        let seconds = self.programming_seconds.with(FAMILY);
        for trigger in self.triggers.lock().drain(..count) {
            // The clock of another machine may be ahead.
            seconds.observe(Timestamp::now().duration_since(trigger).as_secs_f64().max(0.0));
        }
    }
}

fn new_trigger(change: &Change<'_, EndpointSlice>) -> Option<Timestamp> {
    let old = change.old.and_then(|slice| slice.meta.annotation(TRIGGER_TIME_ANNOTATION));
    let new = change.new?.meta.annotation(TRIGGER_TIME_ANNOTATION).filter(|new| Some(*new) != old);
    api::time::parse(new?)
}

impl Collect for Instruments {
    fn collect(&self, page: &mut Page) {
        page.include("kubeproxy_sync_proxy_rules_duration_seconds", self.sync_seconds.clone());
        page.include(
            "kubeproxy_network_programming_duration_seconds",
            self.programming_seconds.clone(),
        );
        page.include(
            "kubeproxy_sync_proxy_rules_nftables_sync_failures_total",
            self.failures.clone(),
        );
    }
}
