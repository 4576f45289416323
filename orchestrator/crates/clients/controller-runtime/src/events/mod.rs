//! The event recorder: stores components' reports as Event objects.
//!
//! Reporting never waits and never fails: a report goes into a bounded queue, and when the queue is
//! full it is dropped and counted. One task writes the queue out; the correlator decides which
//! reports become one event. In a burst the task collects reports for a moment, so that their writes
//! share the store's log syncs and the wake-ups of watchers.

mod correlator;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::backend::Backend;
use super::view::ObjectRef;
use api::kinds::EVENT;
use api::user::Actor;
use api::{Object, Status, time};
use correlator::{AggregateKey, CorrelatedEvent, Correlator};
use tasks::Tasks;

/// Reports that wait to be written. A burst of a thousand pods makes about two per pod.
const WAITING_MAX: usize = 4096;
/// Reports written at the same time.
const WRITES_MAX: usize = 32;
/// How long a batch that is not full waits in a burst. A gap of this length ends the burst.
const LINGER: Duration = Duration::from_millis(100);
/// The first reports of a burst, which never wait.
const BURST_FREE: usize = 32;
/// How long writes may hold up a stop. Without a quorum they would wait much longer.
const LAST_WRITES: Duration = Duration::from_secs(1);
/// Namespace of events about cluster-wide objects.
const CLUSTER_NAMESPACE: &str = "default";

/// The `type` of an Event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// News.
    Normal,
    /// A problem.
    Warning,
}

impl Severity {
    fn text(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// The source of an Event, and the part of the object that it is about.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// The component.
    pub component: &'static str,
    /// The node that the component runs on, where that matters.
    pub host: &'a str,
    /// `spec.containers{name}`, or nothing for the whole object.
    pub field: &'a str,
}

struct Report {
    group: AggregateKey,
    field: String,
    message: String,
    about: ObjectRef,
    at: Timestamp,
}

/// The handle through which components record Events. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    queue: mpsc::Sender<Report>,
    dropped: Arc<AtomicU64>,
}

impl Recorder {
    pub(super) fn start(backend: Backend, tasks: &Tasks, root: &Tasks) -> Self {
        let (queue, reports) = mpsc::channel(WAITING_MAX);
        tasks.spawn("events", root, write_out(backend, reports, tasks.token()));
        Self { queue, dropped: Arc::default() }
    }

    /// Reports something that happened to an object.
    pub fn report(
        &self,
        component: &'static str,
        about: &ObjectRef,
        severity: Severity,
        reason: &str,
        message: String,
    ) {
        let source = Source { component, host: "", field: "" };
        self.report_from(source, about, severity, reason, message);
    }

    /// Reports something that happened on a node, or to a part of an object.
    pub fn report_from(
        &self,
        source: Source<'_>,
        about: &ObjectRef,
        severity: Severity,
        reason: &str,
        message: String,
    ) {
        let group = AggregateKey {
            component: source.component,
            host: source.host.to_owned(),
            kind: about.kind.kind.clone(),
            about: about.key.clone(),
            uid: about.uid.clone(),
            severity: severity.text(),
            reason: reason.to_owned(),
        };
        let field = source.field.to_owned();
        let about = about.clone();
        let report = Report { group, field, message, about, at: Timestamp::now() };
        if self.queue.try_send(report).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reports that found the queue full.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// Writes reports out until `stop`. A report that cannot be written is dropped: events are only
/// informational.
async fn write_out(
    backend: Backend,
    mut reports: mpsc::Receiver<Report>,
    stop: CancellationToken,
) -> Result<(), Status> {
    let mut correlator = Correlator::default();
    let mut batch = Vec::with_capacity(WRITES_MAX);
    let mut burst = 0;
    loop {
        burst = fill_batch(&mut reports, &mut batch, burst, &stop).await;
        if batch.is_empty() {
            return Ok(());
        }

        // Of several reports that became one event only the last is written.
        let mut events = BTreeMap::new();
        for report in batch.drain(..) {
            let Report { group, field, message, at, .. } = &report;
            if let Some(entry) = correlator.correlate(group, field, message, *at) {
                events.insert(entry.name.clone(), (report, entry));
            }
        }

        let writes = events.values().map(|(report, entry)| write(&backend, report, entry));
        let overdue = async {
            stop.cancelled().await;
            tokio::time::sleep(LAST_WRITES).await;
        };
        tokio::select! {
            _ = futures_util::future::join_all(writes) => {}
            () = overdue => {}
        }
    }
}

/// Waits for the next reports; at the end `batch` stays empty. Takes and returns the number of
/// reports in the current burst.
async fn fill_batch<T>(
    reports: &mut mpsc::Receiver<T>,
    batch: &mut Vec<T>,
    burst: usize,
    stop: &CancellationToken,
) -> usize {
    let idle_since = Instant::now();
    let got = tokio::select! {
        () = stop.cancelled() => 0,
        got = reports.recv_many(batch, WRITES_MAX) => got,
    };
    if idle_since.elapsed() >= LINGER {
        return got;
    }
    if burst >= BURST_FREE && (1..WRITES_MAX).contains(&got) {
        _ = tokio::time::timeout(LINGER, stop.cancelled()).await;
        batch.extend(std::iter::from_fn(|| reports.try_recv().ok()).take(WRITES_MAX - got));
    }
    burst.saturating_add(batch.len())
}

async fn write(backend: &Backend, report: &Report, entry: &CorrelatedEvent) {
    let actor = Actor::system("system:event-recorder");
    let event = event(report, entry);
    if entry.count > 1 {
        let key = event.key();
        let fields = ["count", "lastTimestamp", "message"]
            .map(|field| (field.to_owned(), event.as_value()[field].clone()));
        match backend.0.set_fields(&actor, &EVENT, &key, fields.into_iter().collect()).await {
            // The event has expired, or was never written: create it.
            Err(status) if status.is_not_found() => {}
            Err(error) => return logging::debug!(%key, %error, "event dropped"),
            Ok(_) => return,
        }
    }

    let name = event.name().to_owned();
    if let Err(error) = backend.create(&actor, &EVENT, event).await {
        logging::debug!(name, %error, "event dropped");
    }
}

fn event(report: &Report, entry: &CorrelatedEvent) -> Object {
    let Report { group, field, about, at, .. } = report;
    let namespace = about.key.namespace.as_deref().unwrap_or(CLUSTER_NAMESPACE);
    let mut involved = json!({
        "apiVersion": about.kind.api_version(),
        "kind": about.kind.kind,
        "name": about.key.name,
        "uid": about.uid,
    });
    if let Some(namespace) = &about.key.namespace {
        involved["namespace"] = namespace.as_str().into();
    }
    if !field.is_empty() {
        involved["fieldPath"] = field.as_str().into();
    }
    if about.revision > 0 {
        involved["resourceVersion"] = about.revision.to_string().into();
    }

    let mut source = json!({"component": group.component});
    if !group.host.is_empty() {
        source["host"] = group.host.as_str().into();
    }

    let mut value = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": entry.name, "namespace": namespace},
        "reason": group.reason,
        "message": entry.message,
        "type": group.severity,
        "reportingComponent": group.component,
        "reportingInstance": group.host,
        "firstTimestamp": time::seconds(entry.first),
        "lastTimestamp": time::seconds(*at),
        "count": entry.count,
    });
    value["involvedObject"] = involved;
    value["source"] = source;
    Object::from_value(value).expect("an event is a JSON object")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_partial_batch_of_a_burst_waits_and_a_stop_keeps_it() {
        for (burst, queued, written) in
            [(0, 1, 1), (BURST_FREE, 1, 2), (BURST_FREE, WRITES_MAX, WRITES_MAX)]
        {
            let (queue, mut reports) = mpsc::channel(WAITING_MAX);
            let (mut batch, stop) = (Vec::new(), CancellationToken::new());
            (0..queued).for_each(|nth| queue.try_send(nth).expect("there is room"));
            let mut filling = Box::pin(fill_batch(&mut reports, &mut batch, burst, &stop));
            let waits = filling.as_mut().now_or_never().is_none();
            if waits {
                queue.try_send(queued).expect("there is room");
                stop.cancel();
                filling.as_mut().await;
            }
            drop(filling);
            assert_eq!((waits, batch.len()), (written > queued, written));
        }
    }
}
