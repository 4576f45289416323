//! The member's side of placement: it carries out its Works, mends drift, and reports.
//!
//! Applying, reporting and the checks of unready copies have a queue each, so a hub that does not
//! answer holds up no repair. A Work that disappears ends the care for its copy and nothing else:
//! only `spec.delete` deletes.

pub(crate) mod data;
pub(crate) mod model;
pub(crate) mod pod_security;
pub(crate) mod resource;

mod cause;
mod checks;
mod copies;
mod decide;
mod namespaces;
mod owners;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Deserialize as _;
use serde_json::json;

use self::checks::Checks;
pub(crate) use self::copies::delete_all;
use self::copies::{Copies, KindWatch};
use self::decide::{Step, configuration, decide, fingerprint};
use self::model::{JsonText, Phase, Report, Work, report_message};
use self::namespaces::{Demand, Namespaces};
use self::owners::DataOwners;
use self::resource::{NAMESPACES, ObjectId};
use self::write::Written;
use crate::Error;
use crate::agent::Agent;
use crate::connection::found;
use crate::names::{Kind, WORK};
use crate::reconcile::Reconciled;
use api::{Key, Object};
use controller_runtime::WorkQueue;
use controller_runtime::projection::Projection;

const AUTOSCALER: Kind =
    Kind::new("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers");
const WORKERS: usize = 8;
/// How long a manifest waits for the ConfigMaps and Secrets that it names, and how often it checks.
const DEPENDENCY_WAIT: Duration = Duration::from_secs(5);
const DEPENDENCY_POLL: Duration = Duration::from_millis(10);
/// The least time between two repairs of a copy, in case a local controller undoes each.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// The member's own objects are not watched, so a conflict with one is checked this often.
const CONFLICT_POLL: Duration = Duration::from_secs(5);

/// A Work with the parts that only the agent reads.
#[derive(PartialEq)]
struct Order {
    work: Work,
    manifest: JsonText,
    after: Vec<String>,
}

/// What the agent remembers of an order. Losing it costs one apply that changes nothing.
#[derive(Clone)]
struct Progress {
    order: Arc<Order>,
    received: Instant,
    /// The copy's fingerprint after the last apply, and whether it had an autoscaler.
    applied: Option<(u64, bool)>,
    /// The fields that the last apply has left out.
    omitted: Vec<String>,
    repaired: Option<Instant>,
    /// Until `is_attempted`, it is that on the previous order.
    report: Report,
    is_attempted: bool,
    watch: Option<Arc<KindWatch>>,
}

/// Queues and `progress` are keyed by the name of the Work.
struct Applier<'a> {
    agent: &'a Agent,
    orders: Projection<Order>,
    /// The target of each autoscaler of the member.
    autoscalers: Projection<ObjectId>,
    copies: Copies,
    namespaces: Arc<Namespaces>,
    data_owners: DataOwners,
    checks: Checks,
    progress: Mutex<BTreeMap<String, Progress>>,
    reports: WorkQueue<String>,
}

/// Runs until it is dropped.
pub(crate) async fn run(agent: &Agent) {
    let applies = WorkQueue::default();
    let reports = WorkQueue::default();
    let applier = Applier {
        agent,
        orders: agent.hub.project(WORK.list_path(Some(&agent.namespace)), Order::of),
        autoscalers: agent
            .local
            .project(AUTOSCALER.list_path(None), |autoscaler| ObjectId::scaled_by(&autoscaler)),
        copies: Copies::new(&agent.local, applies.clone()),
        namespaces: Arc::new(Namespaces::new(&agent.local)),
        data_owners: DataOwners::default(),
        checks: Checks::new(&agent.local, reports.clone()),
        progress: Mutex::default(),
        reports,
    };
    let namespaces = Arc::clone(&applier.namespaces);
    applier.orders.on_change(move |_, old, new| {
        namespaces.replace(old.and_then(Order::demand), new.and_then(Order::demand));
    });
    let queue = applies.clone();
    let reports = applier.reports.clone();
    applier.orders.on_change(move |key, old, new| match old.zip(new) {
        Some((old, new)) if old.is_same(new) => reports.add(key.name.clone()),
        _ => queue.add(key.name.clone()),
    });
    let queue = applies.clone();
    applier.autoscalers.on_change(move |_, old, new| {
        old.into_iter().chain(new).for_each(|target| queue.add(target.work_name()));
    });
    let apply = async {
        tokio::join!(applier.autoscalers.synced(), applier.orders.synced());
        let works =
            agent.runner.run("work", WORKERS, &applies, |name| Box::pin(applier.reconcile(name)));
        tokio::join!(works, applier.namespaces.run(&agent.runner));
    };
    tokio::join!(
        applier.orders.run(),
        applier.autoscalers.run(),
        applier.copies.run(),
        applier.checks.run(&agent.runner),
        apply,
        agent
            .runner
            .run("work-status", WORKERS, &applier.reports, |name| Box::pin(applier.report(name))),
    );
}

impl Order {
    fn of(mut work: Object) -> Option<Self> {
        let manifest = work.remove("/spec/manifest").unwrap_or_default().into();
        let after = Vec::deserialize(&work.as_value()["spec"]["after"]).unwrap_or_default();
        Some(Self { work: Work::of(&work)?, manifest, after })
    }

    /// Whether both ask for the same. A restored hub uses a revision again, hence the digest.
    fn is_same(&self, other: &Self) -> bool {
        let [one, other] = [&self.work, &other.work].map(|work| {
            (&work.uid, work.spec.revision, &work.spec.digest, work.spec.delete, work.spec.kept)
        });
        one == other
    }

    /// The pod security that it asks for.
    fn demand(&self) -> Option<Demand> {
        let spec = &self.work.spec;
        let id = &self.work.spec.object;
        if id.resource == NAMESPACES && !spec.delete {
            return Some((id.name.clone(), pod_security::labels(&self.manifest.parse())));
        }
        (!id.namespace.is_empty()).then(|| (id.namespace.clone(), spec.pod_security.clone()))
    }
}

impl Progress {
    fn resume(earlier: Option<&Self>, order: Arc<Order>) -> Self {
        match earlier.filter(|earlier| earlier.order.work.uid == order.work.uid) {
            Some(same) if same.order.is_same(&order) => Self { order, ..same.clone() },
            earlier => Self {
                received: Instant::now(),
                applied: None,
                omitted: Vec::new(),
                repaired: None,
                report: earlier.map_or(&order.work.report, |earlier| &earlier.report).clone(),
                is_attempted: false,
                watch: earlier.and_then(|earlier| earlier.watch.clone()),
                order,
            },
        }
    }

    /// Whether the report is all that keeps a Job or Pod from running again.
    fn has_finished(&self) -> bool {
        let spec = &self.order.work.spec;
        spec.object.runs_once() && !spec.delete && self.report.phase.is_finished()
    }

    fn record(&mut self, report: Report) {
        (self.report, self.is_attempted) = (report, true);
    }

    fn record_copy(&mut self, copy: &Object) {
        let report = Report::of_copy(&self.order.work.spec, copy);
        self.record(Report { omitted: self.omitted.clone(), ..report });
    }
}

impl Applier<'_> {
    async fn reconcile(&self, name: String) -> Reconciled {
        let Some(order) = self.orders.get(&self.key(&name)) else {
            self.progress.lock().remove(&name);
            self.checks.forget(&name);
            return Ok(None);
        };
        let mut progress = Progress::resume(self.progress.lock().get(&name), Arc::clone(&order));
        let waits = !progress.is_attempted
            && progress.received.elapsed() < DEPENDENCY_WAIT
            && order.after.iter().any(|dependency| self.attempted(dependency).is_none());
        let result =
            if waits { Ok(Some(DEPENDENCY_POLL)) } else { self.carry_out(&mut progress).await };
        if let Some(error) = result.as_ref().err().filter(|error| is_rejection(error))
            && !progress.has_finished()
        {
            // The pods of the previous manifest may still run, and still count.
            progress.record(Report {
                observed_revision: order.work.spec.revision,
                phase: Phase::Rejected,
                message: report_message(&error.message()),
                ..progress.report.clone()
            });
        }
        if progress.is_attempted {
            self.checks.follow(&name, &order, progress.report.phase);
        }
        self.progress.lock().insert(name.clone(), progress);
        self.reports.add(name);
        result
    }

    async fn carry_out(&self, progress: &mut Progress) -> Reconciled {
        let order = Arc::clone(&progress.order);
        let spec = &order.work.spec;
        let local = &self.agent.local;
        let was_watched = progress.watch.as_ref().is_some_and(|watch| watch.is_synced());
        let path = spec.object.path(&spec.version);
        let live = local.get(&path).await?;
        let again = match decide(&self.agent.cluster_set, spec, &progress.report, live.as_ref()) {
            Step::Apply => self.apply(progress, live).await?,
            Step::Delete => self.delete(&path, live.as_ref(), spec.orphan).await?,
            Step::Withdraw => match self.data_at_risk(progress, live.as_ref()).await? {
                Some(message) => {
                    progress.record(Report { message, ..Report::new(spec, Phase::Kept) });
                    None
                }
                None => self.delete(&path, live.as_ref(), false).await?,
            },
            Step::Replace => {
                let orphan = self.data_at_risk(progress, live.as_ref()).await?.is_some();
                self.delete(&path, live.as_ref(), orphan).await?
            }
            Step::Report(report) => {
                let again = (report.phase == Phase::Conflict).then_some(CONFLICT_POLL);
                progress.record(report);
                again
            }
        };
        if progress.report.phase == Phase::Deleted {
            return Ok(again);
        }
        progress.watch = Some(self.copies.watch(spec));
        // A watch misses a deletion that precedes its first list.
        Ok(again.or_else(|| (!was_watched).then_some(REPAIR_INTERVAL)))
    }

    async fn delete(&self, path: &str, live: Option<&Object>, orphan: bool) -> Reconciled {
        let uid = live.map(Object::uid);
        if orphan {
            self.agent.local.delete_orphaning(path, uid).await?;
        } else {
            self.agent.local.delete(path, uid).await?;
        }
        Ok(Some(Duration::ZERO))
    }

    /// Why the deletion of a copy could destroy data, if it could.
    async fn data_at_risk(
        &self,
        progress: &Progress,
        live: Option<&Object>,
    ) -> Result<Option<String>, Error> {
        let Some(live) = live else { return Ok(None) };
        if let Some(why) = data::risk(live) {
            return Ok(Some(why));
        }
        let owned =
            self.data_owners.owned_by(&self.agent.local, live.uid(), progress.received).await?;
        Ok(owned.map(|data| format!("it owns the {data}")))
    }

    /// Applies the manifest if it is new, or if the copy has changed since the last apply.
    async fn apply(&self, progress: &mut Progress, live: Option<Object>) -> Reconciled {
        let order = Arc::clone(&progress.order);
        let spec = &order.work.spec;
        let id = &order.work.spec.object;
        let is_autoscaled = id.has_replicas()
            && self
                .autoscalers
                .in_namespace(&id.namespace)
                .iter()
                .any(|(_, target)| **target == *id);
        let state = |copy: &Object| Some((fingerprint(copy), is_autoscaled));
        if let Some(copy) = live.as_ref().filter(|copy| state(copy) == progress.applied) {
            progress.record_copy(copy);
            return Ok(None);
        }
        let pause = progress.repaired.and_then(|at| REPAIR_INTERVAL.checked_sub(at.elapsed()));
        if pause.is_some() {
            return Ok(pause);
        }
        let config = configuration(
            &self.agent.cluster_set,
            spec,
            &order.manifest,
            live.as_ref(),
            is_autoscaled,
        );
        let Written { copy, omitted } = self.namespaces.apply(spec, &config, live.as_ref()).await?;
        if progress.applied.is_some() && live.as_ref().and_then(state) != state(&copy) {
            progress.repaired = Some(Instant::now());
        }
        (progress.applied, progress.omitted) = (state(&copy), omitted);
        progress.record_copy(&copy);
        Ok(None)
    }

    async fn report(&self, name: String) -> Reconciled {
        if let Some((order, report)) = self.attempted(&name)
            && report != order.work.report
        {
            let patch = json!([
                {"op": "replace", "path": "/metadata/uid", "value": order.work.uid},
                {"op": "add", "path": "/status", "value": report},
            ]);
            let path = format!("{}/status", WORK.path(&self.key(&name)));
            found(self.agent.hub.json_patch(&path, &patch).await)?;
        }
        Ok(None)
    }

    /// A Work's present order, with the outcome of the latest attempt at it.
    fn attempted(&self, name: &str) -> Option<(Arc<Order>, Report)> {
        let order = self.orders.get(&self.key(name))?;
        let progress = self.progress.lock();
        let progress =
            progress.get(name).filter(|known| known.is_attempted && known.order.is_same(&order))?;
        let mut report = progress.report.clone();
        report.message = self.checks.cause(name).unwrap_or(report.message);
        Some((order, report))
    }

    fn key(&self, name: &str) -> Key {
        Key::namespaced(&self.agent.namespace, name)
    }
}

/// Whether the member's API server has refused, as opposed to a lost race or an outage.
fn is_rejection(error: &Error) -> bool {
    error.code().is_some_and(|code| code <= 500 && !matches!(code, 409 | 429))
}
