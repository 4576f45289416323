//! The kubelet's metrics about itself, under upstream's names, labels and buckets: `/metrics`,
//! `/metrics/probes` and `/metrics/slis`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use jiff::Timestamp;

use crate::Shared;
use crate::eviction::Signal;
use api::x509;
use metrics::{
    Checks, Counter, CounterVec, DEFAULT_BUCKETS, GaugeVec, Histogram, HistogramVec, Page,
    exponential_buckets,
};
use pod_spec::storage::LIMIT_SIGNALS;
use pod_stats::PodView;
use shim::ContainerPhase;

const POD_START_BUCKETS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0,
    300.0, 360.0, 480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];

/// The credentials of a node that has joined, for the metrics. The kubelet does not renew them.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CredentialStatus {
    /// The certificate that the node shows to masters, PEM.
    pub client_certificate: Option<String>,
    /// How often a renewal that was due has failed.
    pub renew_errors: Arc<AtomicU64>,
}

/// What the kubelet counts and times between scrapes.
pub(crate) struct Metrics {
    pub(crate) pod_start: Histogram,
    pub(crate) pod_worker: HistogramVec<1>,
    runtime_operations: CounterVec<1>,
    runtime_errors: CounterVec<1>,
    runtime_durations: HistogramVec<1>,
    cgroup_manager: HistogramVec<1>,
    user_namespaced_pods: Counter,
    user_namespaced_errors: Counter,
    /// Evictions by signal. They are gauges only because a counter's name would get `_total`.
    pub(crate) evictions: GaugeVec<1>,
    pub(crate) checks: Checks,
}

impl Default for Metrics {
    fn default() -> Self {
        const OPERATION: [&str; 1] = ["operation_type"];
        let evictions = GaugeVec::new(["eviction_signal"]);
        let checks = Checks::default();
        // A rate sees the first eviction only in a series that was there before it.
        for signal in Signal::ALL.map(Signal::name).into_iter().chain(LIMIT_SIGNALS) {
            evictions.with([signal]);
        }
        checks.record("ping", "healthz", true);

        Self {
            pod_start: Histogram::new(POD_START_BUCKETS),
            pod_worker: HistogramVec::new(OPERATION, DEFAULT_BUCKETS),
            runtime_operations: CounterVec::new(OPERATION),
            runtime_errors: CounterVec::new(OPERATION),
            runtime_durations: HistogramVec::new(OPERATION, exponential_buckets(0.005, 2.5, 14)),
            cgroup_manager: HistogramVec::new(OPERATION, DEFAULT_BUCKETS),
            user_namespaced_pods: Counter::default(),
            user_namespaced_errors: Counter::default(),
            evictions,
            checks,
        }
    }
}

impl Metrics {
    /// Records a call of the runtime or the image store, under the name that the CRI has for it.
    pub(crate) fn runtime_operation(&self, name: &'static str, began: Instant, succeeded: bool) {
        self.runtime_operations.with([name]).inc();
        self.runtime_errors.with([name]).inc_by((!succeeded).into());
        self.runtime_durations.with([name]).observe(began.elapsed().as_secs_f64());
    }

    /// Records that a container of a pod with `hostUsers: false` has failed to start.
    pub(crate) fn user_namespaced_error(&self) {
        self.user_namespaced_errors.inc();
    }

    /// Records the start of a sandbox with `hostUsers: false`.
    pub(crate) fn user_namespaced_pod(&self, succeeded: bool) {
        self.user_namespaced_pods.inc();
        self.user_namespaced_errors.inc_by((!succeeded).into());
    }

    /// Times the `create`, `update` or `destroy` of a pod's cgroup.
    pub(crate) fn cgroup_operation<T>(&self, name: &'static str, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let outcome = work();
        self.cgroup_manager.with([name]).observe(began.elapsed().as_secs_f64());
        outcome
    }

    fn report(&self, page: &mut Page) {
        page.include("kubelet_pod_start_duration_seconds", self.pod_start.clone());
        page.include("kubelet_evictions", self.evictions.clone());
        let name = "kubelet_started_user_namespaced_pods_total";
        page.include(name, self.user_namespaced_pods.clone());
        let name = "kubelet_started_user_namespaced_pods_errors_total";
        page.include(name, self.user_namespaced_errors.clone());

        for (name, counters) in [
            ("kubelet_runtime_operations_total", &self.runtime_operations),
            ("kubelet_runtime_operations_errors_total", &self.runtime_errors),
        ] {
            page.include(name, counters.clone());
        }

        for (name, histograms) in [
            ("kubelet_pod_worker_duration_seconds", &self.pod_worker),
            ("kubelet_runtime_operations_duration_seconds", &self.runtime_durations),
            ("kubelet_cgroup_manager_duration_seconds", &self.cgroup_manager),
        ] {
            page.include(name, histograms.clone());
        }
    }
}

/// The text of `/metrics`.
pub(crate) async fn page(shared: &Shared) -> String {
    let mut page = Page::of_component();
    let node = [("node", shared.config.node_name.as_str())];
    page.sample("kubelet_node_name", &node, 1.0);
    running(&mut page, shared);
    certificates(&mut page, shared);
    shared.metrics.report(&mut page);
    shared.logs.shipped.report(&mut page);
    shared.volumes.metrics.report(&mut page, &shared.volumes.csi).await;
    page.into_text()
}

/// Adds the numbers of running pods and of containers.
fn running(page: &mut Page, shared: &Shared) {
    let mut pods = 0;
    let mut created = 0;
    let mut running = 0;
    let mut exited = 0;
    for PodView { state, .. } in shared.node.running.states() {
        let phases = || state.containers.values().map(|container| &container.phase);
        pods += i32::from(phases().any(|phase| *phase == ContainerPhase::Running));
        for phase in phases() {
            match phase {
                ContainerPhase::Starting => created += 1,
                ContainerPhase::Running => running += 1,
                _ => exited += 1,
            }
        }
    }

    page.sample("kubelet_running_pods", &[], pods.into());
    for (state, count) in [("created", created), ("running", running), ("exited", exited)] {
        let labels = [("container_state", state)];
        page.sample("kubelet_running_containers", &labels, count.into());
    }
}

/// Adds the certificates' remaining lifetimes and failed renewals. The kubelet of a master has no
/// client certificate.
fn certificates(page: &mut Page, shared: &Shared) {
    let CredentialStatus { client_certificate, renew_errors } = &shared.config.credentials;
    for (name, pem) in [
        ("kubelet_certificate_manager_client_ttl_seconds", client_certificate.as_ref()),
        (
            "kubelet_certificate_manager_server_ttl_seconds",
            Some(&shared.config.current_tls().certificate),
        ),
    ] {
        let left = pem.and_then(|pem| not_after(pem)).map(|end| end - Timestamp::now().as_second());
        page.sample(name, &[], left.map_or(f64::INFINITY, |seconds| seconds as f64));
    }

    // A node renews both certificates in one request, so both series have the same count.
    for name in [
        "kubelet_certificate_manager_client_expiration_renew_errors",
        "kubelet_server_expiration_renew_errors",
    ] {
        page.sample(name, &[], renew_errors.load(Ordering::Relaxed) as f64);
    }
}

/// When the first certificate in `pem` expires, in Unix seconds.
fn not_after(pem: &str) -> Option<i64> {
    let blocks = x509::blocks(pem.as_bytes()).ok()?;
    Some(x509::certificate(&blocks.first()?.contents)?.validity().not_after.timestamp())
}

/// The text of `/metrics/probes`.
pub(crate) fn probes(shared: &Shared) -> String {
    let mut page = Page::with_start_time();
    for (pod, counts) in shared.node.running.probe_counts() {
        for ((container, probe_type, result), count) in counts {
            let labels = [
                ("container", container.as_str()),
                ("namespace", pod.namespace().unwrap_or_default()),
                ("pod", pod.name()),
                ("pod_uid", pod.uid()),
                ("probe_type", probe_type.text()),
                ("result", result),
            ];
            page.sample("prober_probe_total", &labels, count as f64);
        }
    }
    page.into_text()
}
