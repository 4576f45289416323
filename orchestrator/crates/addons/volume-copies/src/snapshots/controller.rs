//! Carries out the plans: writes objects, and has the nodes copy directories.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use api::{Kind, Object, Status};
use controller_runtime::api::uid_precondition;
use controller_runtime::view::ObjectRef;
use controller_runtime::{AnyCache, Controller, Error, Next, WorkQueue, controller};
use master_runtime::{Api, Context};
use registry::builtin_crds::VOLUME_SNAPSHOTS;
use volume_files::Time;
use volume_files::limits::PAUSE_DEFAULT;

use crate::client::{Nodes, Target};
use crate::snapshots::plan::{Action, Caches, Cluster, Edit, Item, Job, Outcome};

/// The most copies that run at the same time, in the cluster and for one namespace.
const COPIES_MAX: usize = 6;
const COPIES_OF_NAMESPACE_MAX: usize = 2;
/// How often a running copy checks that it is still wanted.
const STILL_WANTED_PERIOD: Duration = Duration::from_secs(1);
const RECHECK: Duration = Duration::from_secs(10);
/// A failed copy may have paused pods. The next waits for a multiple of its time, within these bounds.
const RETRY_FACTOR: u32 = 4;
const RETRY_MIN: Duration = Duration::from_secs(3);
const RETRY_MAX: Duration = Duration::from_secs(600);

pub(crate) struct SnapshotController {
    cluster: Arc<Cluster>,
    nodes: Nodes,
    work: WorkQueue<Item>,
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Copies {
    /// The namespace of each running copy.
    running: Vec<String>,
    /// The items that wait for one of them to end, the oldest first.
    waiting: Vec<Item>,
    /// The copies that have failed, each with the time of its next attempt.
    failed: Vec<(Job, Instant)>,
}

/// The right to run a copy.
struct Permit<'a> {
    controller: &'a SnapshotController,
    namespace: &'a str,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut copies = self.controller.copies.lock();
        if let Some(at) = copies.running.iter().position(|namespace| namespace == self.namespace) {
            copies.running.swap_remove(at);
        }
        copies.waiting.drain(..).for_each(|item| self.controller.work.add(item));
    }
}

impl SnapshotController {
    /// Runs for one term of leadership.
    pub(crate) async fn run(context: &Context, term: CancellationToken) {
        let caches = &context.caches;
        let cluster = Arc::new(Cluster::new(Caches {
            snapshots: caches.get(),
            contents: caches.get(),
            classes: caches.get(),
            claims: caches.get(),
            volumes: caches.get(),
            storage_classes: caches.get(),
            nodes: caches.get(),
        }));

        let work = WorkQueue::default();
        let queue = work.clone();
        cluster.subscribe(&(Arc::new(move |item| queue.add(item)) as _));

        let nodes = Nodes::new(context.registry.clone());
        let this = Self { cluster, nodes, work, copies: Mutex::default() };
        caches.synced().await;
        controller::run(&this, &this.work, &context.api(Self::NAME), term).await;
    }

    /// Plans once all caches have caught up with the newest of them. Otherwise an object that is
    /// merely late would look deleted.
    async fn plan(&self, item: &Item, copied: Option<&Outcome>, api: &Api) -> Vec<Action> {
        let Caches { snapshots, contents, classes, claims, volumes, storage_classes, nodes } =
            &self.cluster.caches;
        let all: [&dyn AnyCache; 7] =
            [snapshots, contents, classes, claims, volumes, storage_classes, nodes];
        let newest = all.iter().map(|cache| *cache.revisions().borrow()).max().unwrap_or(0);
        for cache in all {
            cache.wait_for(newest).await;
        }
        self.cluster.plan(item, copied, api.now())
    }

    /// A permit, or when to ask again.
    fn admit<'a>(&'a self, item: &Item, job: &'a Job) -> Result<Permit<'a>, Next> {
        let mut copies = self.copies.lock();
        let now = Instant::now();
        copies.failed.retain(|(_, retry)| *retry > now);
        if let Some((_, retry)) = copies.failed.iter().find(|(failed, _)| failed == job) {
            return Err(Next::After(*retry - now));
        }

        let of_namespace = copies.running.iter().filter(|it| **it == job.namespace).count();
        if copies.running.len() >= COPIES_MAX || of_namespace >= COPIES_OF_NAMESPACE_MAX {
            if !copies.waiting.contains(item) {
                copies.waiting.push(item.clone());
            }
            return Err(Next::Await);
        }

        copies.running.push(job.namespace.clone());
        Ok(Permit { controller: self, namespace: &job.namespace })
    }

    /// Runs a copy for as long as the plan wants it, then carries out the plan for its outcome.
    async fn fill(&self, item: &Item, job: &Job, api: &Api) -> Result<Next, Error> {
        let permit = match self.admit(item, job) {
            Ok(permit) => permit,
            Err(next) => return Ok(next),
        };

        let is_wanted = || {
            let plan = self.cluster.plan(item, None, api.now());
            matches!(&plan[..], [Action::Copy(wanted)] if wanted == job)
        };
        let unwanted = async {
            while is_wanted() {
                sleep(STILL_WANTED_PERIOD).await;
            }
        };
        let began = Instant::now();
        let result = tokio::select! {
            result = Box::pin(self.copy(job)) => result.map_err(|error| error.to_string()),
            () = unwanted => return Ok(Next::After(Duration::ZERO)),
        };
        drop(permit);

        let mut next = Next::Await;
        if result.is_err() {
            let pause = (began.elapsed() * RETRY_FACTOR).clamp(RETRY_MIN, RETRY_MAX);
            self.copies.lock().failed.push((job.clone(), Instant::now() + pause));
            next = Next::After(pause);
        }

        let outcome = Outcome { job: job.clone(), result };
        let actions = self.plan(item, Some(&outcome), api).await;
        Ok(execute(actions, &self.nodes, api).await?.sooner(next))
    }

    /// Copies the job's directory, and returns the time at which the copied state existed.
    async fn copy(&self, job: &Job) -> volume_files::Result<Timestamp> {
        let Job { source, target, size, .. } = job;
        let directory = Target { directory: target.name.clone(), size: *size };
        let from = (&*source.node, &*source.name);
        let to = (&*target.node, &directory);
        let summary = self.nodes.copy(from, to, PAUSE_DEFAULT, &drop).await?;

        let from = source.handle();
        let to = target.handle();
        let bytes = summary.bytes;
        logging::info!(from, to, bytes, pause = ?summary.state.pause, "copied a volume's files");

        let Time { seconds, nanoseconds } = summary.state.time;
        Timestamp::new(seconds, nanoseconds.cast_signed()).map_err(volume_files::Error::invalid)
    }
}

impl Controller<Api> for SnapshotController {
    type Key = Item;
    const NAME: &'static str = super::NAME;

    fn keys(&self) -> Vec<Item> {
        self.cluster.items()
    }

    async fn reconcile(&self, item: &Item, api: &Api) -> Result<Next, Error> {
        // Most items need nothing, which is not worth a wait for the caches.
        if self.cluster.plan(item, None, api.now()).is_empty() {
            return Ok(Next::Await);
        }

        let actions = self.plan(item, None, api).await;
        if let [Action::Copy(job)] = &actions[..] {
            return Box::pin(self.fill(item, job, api)).await;
        }
        Box::pin(execute(actions, &self.nodes, api)).await
    }
}

async fn execute(actions: Vec<Action>, nodes: &Nodes, api: &Api) -> Result<Next, Error> {
    let mut next = Next::Await;
    for action in actions {
        match action {
            Action::Create(kind, object) => drop(api.create(&served(kind, api)?, object).await?),
            Action::Update(object, edits) => update(&object, &edits, api).await?,
            Action::Delete(object) => {
                let mut unchanged = uid_precondition(&object.uid);
                unchanged.preconditions.resource_version = Some(object.revision.to_string());
                api.delete(&served(&object.kind, api)?, &object.key, &unchanged).await?;
            }
            Action::Event(object, severity, reason, message) => {
                api.report(&object, severity, reason, message);
            }
            Action::Recheck => next = next.sooner(Next::After(RECHECK)),
            Action::Require(directory) => {
                if !matches!(nodes.exists(&directory.node, &directory.name).await, Ok(true)) {
                    return Ok(next.sooner(Next::After(RECHECK)));
                }
            }
            Action::Copy(_) => next = Next::After(Duration::ZERO),
        }
    }
    Ok(next)
}

/// Applies `edits` to an object. Fails with a conflict if it has changed since it was `seen`.
async fn update(seen: &ObjectRef, edits: &[Edit], api: &Api) -> Result<(), Error> {
    let kind = served(&seen.kind, api)?;
    let change = |stored: &mut Object| {
        if stored.resource_version() != Some(seen.revision) {
            return Err(Status::modified(&kind, &seen.key.name));
        }
        edits.iter().for_each(|edit| edit.apply(stored));
        Ok(())
    };
    api.modify(&kind, &seen.key, Edit::subresource(edits), change).await.map(drop)
}

/// The kind as the API serves it now. For the snapshot kinds, that depends on their CRDs.
pub(crate) fn served(kind: &Kind, api: &Api) -> Result<Kind, Status> {
    if kind.group != VOLUME_SNAPSHOTS.group {
        return Ok(kind.clone());
    }
    let served = VOLUME_SNAPSHOTS.served(&kind.plural, &api.context().registry.catalog().now());
    served.ok_or_else(|| Status::internal(format!("{} has no definition", kind.resource())))
}
