//! Queues the Services whose pods have changed. Each of the two controllers has a tracker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::json;

use super::backlog::{Backlog, Batch};
use super::plan::SLICE_MAX;
use api::{Key, LabelSelector};
use controller_runtime::selectors::Selecting;
use controller_runtime::view::{Pod, Service};
use controller_runtime::{Cache, WorkQueue};

pub(super) struct Tracker<S> {
    pub(super) services: Cache<Service>,
    pub(super) pods: Cache<Pod>,
    pub(super) work: WorkQueue<Key>,
    selectors: Selecting,
    backlog: Mutex<Backlog<S>>,
    /// Until the first run every Service is queued, so the first list of pods is ignored.
    has_run: AtomicBool,
}

impl<S: Default + Send + 'static> Tracker<S> {
    pub(super) fn new(services: Cache<Service>, pods: Cache<Pod>) -> Arc<Self> {
        let selectors = services.selecting(|service: &Service| {
            if !has_pods(service) {
                return None;
            }
            Some(LabelSelector::from_map(&json!(service.spec.selector)))
        });
        let this = Arc::new(Self {
            services,
            pods,
            work: WorkQueue::default(),
            selectors,
            backlog: Mutex::default(),
            has_run: AtomicBool::new(false),
        });

        let tracker = Arc::clone(&this);
        this.services.subscribe(move |change| {
            tracker.forget(change.key);
            tracker.work.add(change.key.clone());
        });

        let tracker = Arc::clone(&this);
        this.pods.subscribe(move |change| match change.old.zip(change.new) {
            Some((old, new)) if !endpoints_differ(old, new) => {}
            // Both sides have the same Services.
            Some((old, new)) if old.meta.labels == new.meta.labels && !new.addresses.is_empty() => {
                tracker.enqueue(new, !is_starting(old, new));
            }
            _ => change.sides().for_each(|pod| tracker.pod_changed(pod)),
        });
        this
    }

    pub(super) fn pod_changed(&self, pod: &Pod) {
        self.enqueue(pod, true);
    }

    fn enqueue(&self, pod: &Pod, is_urgent: bool) {
        if pod.addresses.is_empty() || !self.has_run.load(Ordering::SeqCst) {
            return;
        }

        for service in self.selectors.matching(&pod.meta.namespace, &pod.meta.labels) {
            if self.backlog.lock().add(&service, &pod.meta.name, is_urgent, Instant::now()) {
                self.work.add(service);
            }
        }
    }

    /// Begins a run, or returns how long it has to wait. The run reads the caches only after this.
    pub(super) fn begin(&self, service: &Key, now: Instant) -> Result<Batch<S>, Duration> {
        self.has_run.store(true, Ordering::SeqCst);
        self.backlog.lock().begin(service, now)
    }

    /// Ends the run of a Service with `size` pods. See [`Backlog::pause`].
    pub(super) fn end(&self, service: &Key, size: usize, state: S, cost: usize) {
        if size > SLICE_MAX {
            self.backlog.lock().pause(service, state, cost, Instant::now());
        } else {
            self.forget(service);
        }
    }

    /// See [`Backlog::forget`].
    pub(super) fn forget(&self, service: &Key) {
        self.backlog.lock().forget(service);
    }

    pub(super) fn pods_of(&self, service: &Service) -> Vec<Arc<Pod>> {
        self.pods.with_labels(&service.meta.namespace, &service.spec.selector)
    }
}

/// Whether the Service's endpoints are made from pods.
pub(super) fn has_pods(service: &Service) -> bool {
    !service.spec.selector.is_empty() && service.spec.kind != "ExternalName"
}

/// Whether a pod has got its addresses or become ready, which takes no traffic from any address.
fn is_starting(old: &Pod, new: &Pod) -> bool {
    let became_ready = !old.is_ready() && new.is_ready() && new.is_active();
    old.addresses.is_empty() || (became_ready && old.addresses == new.addresses)
}

/// Whether a pod's change matters to endpoints. Ports and host name are not compared: they are
/// fixed for a UID.
fn endpoints_differ(old: &Pod, new: &Pod) -> bool {
    let state = |pod: &Pod| (pod.is_ready(), pod.meta.is_deleting(), pod.is_terminal());
    state(old) != state(new)
        || old.addresses != new.addresses
        || old.node != new.node
        || old.meta.uid != new.meta.uid
        || old.meta.labels != new.meta.labels
}
