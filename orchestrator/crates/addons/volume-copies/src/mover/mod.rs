//! Moves the volumes of the default class between nodes, and restores them from backups.
//!
//! Users ask by [annotations](api::volume_requests). For each volume with one, the elected master
//! gathers `facts`, takes the step of the pure `plan`, and `write`s the result. A step that needs
//! more than a write is a task: `prepare` begins an attempt and finds its `backups` and its
//! `place`, `copy` fills its directories from a node or a `patient` reader, and `evict` stops its
//! pods. After a restore of the cluster, `restored` makes the requests.

mod plan;
mod facts;
mod write;
mod prepare;
mod backups;
mod choose;
mod place;
mod copy;
mod patient;
mod evict;
mod restored;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use api::Key;
use api::kinds::storage::HELD;
use api::kinds::{NODE, PERSISTENT_VOLUME};
use api::volume_requests::{OLD_COPIES, REQUEST, STATUS};
use controller_runtime::api::uid_precondition;
use controller_runtime::key_index::KeyIndex;
use controller_runtime::local_path::trash;
use controller_runtime::view::{
    Index, Node, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass,
};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue, controller};
use master_runtime::budgets::Budgets;
use master_runtime::{Api, Context};
use registry::Subresource;
use scheduler::relocate::Relocator;

use self::facts::{Watched, parse};
use self::plan::{Facts, Outcome, Step, Task};
use self::write::Pause;
use crate::backup::Sources;
use crate::client::Nodes;

const COMPONENT: &str = "volume-mover";
/// The most requests that copy at the same time.
const ACTIVE_MAX: usize = 4;
/// The requeue delay of a request that waits for its turn or for its pods.
const POLL: Duration = Duration::from_secs(1);
/// The requeue delay after a task that could not be done yet.
const RECHECK: Duration = Duration::from_secs(3);

/// Runs until the context's token ends. It stands for election only once there is work.
#[tasks::boxed]
pub async fn run(context: Context, backups: watch::Receiver<Option<Sources>>) -> Result<(), !> {
    let context = context.separate();
    if context.token().run_until_cancelled(first_work(&context)).await.is_none() {
        return Ok(());
    }

    let lead = |term: CancellationToken| {
        let (mover, work) = Mover::new(&context, backups.clone());
        Box::pin(async move {
            let api = mover.context.api(COMPONENT);
            let started = async {
                mover.context.caches.synced().await;
                mover.request_restored_volumes(&api).await;
            };
            if term.run_until_cancelled(started).await.is_some() {
                controller::run(&mover, &work, &api, term).await;
            }
            Ok(())
        })
    };
    context.lead(COMPONENT, lead).await
}

/// Returns once a volume has had a request, or the cluster has been restored.
async fn first_work(context: &Context) {
    if restored::record(context).await.is_some() {
        return;
    }

    let found = Arc::new(Notify::new());
    let notify = Arc::clone(&found);
    context.caches.get::<PersistentVolume>().subscribe(move |change| {
        if change.new.is_some_and(|volume| is_concerned(volume)) {
            notify.notify_one();
        }
    });
    found.notified().await;
}

/// Whether a volume has any of the mover's annotations.
fn is_concerned(volume: &PersistentVolume) -> bool {
    [REQUEST, STATUS, HELD, OLD_COPIES].iter().any(|key| volume.meta.annotation(key).is_some())
}

/// The controller's state for one term of leadership.
struct Mover {
    context: Context,
    backups: watch::Receiver<Option<Sources>>,
    volumes: Cache<PersistentVolume>,
    claims: Cache<PersistentVolumeClaim>,
    classes: Cache<StorageClass>,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
    index: KeyIndex<Watched>,
    budgets: Budgets,
    relocator: Relocator,
    directories: Nodes,
    /// By volume, the generation of the attempt that this term has begun.
    attempts: Mutex<BTreeMap<String, u64>>,
    /// By volume, the pause before its next attempt.
    pauses: Mutex<BTreeMap<String, Pause>>,
    /// Held from the choice of a node until the cache shows the attempt.
    choosing: tokio::sync::Mutex<()>,
    /// Limits the copies that run beside pods. The plan's own limit is not enough, since a request
    /// that was blocked resumes without being admitted again.
    copying: Semaphore,
}

impl Mover {
    fn new(context: &Context, backups: watch::Receiver<Option<Sources>>) -> (Self, WorkQueue<Key>) {
        let caches = &context.caches;
        let this = Self {
            context: context.clone(),
            backups,
            volumes: caches.get(),
            claims: caches.get(),
            classes: caches.get(),
            pods: caches.get(),
            nodes: caches.get(),
            index: KeyIndex::of(&caches.get(), Watched::by),
            budgets: Budgets::new(context),
            relocator: Relocator::new(context),
            directories: Nodes::new(context.registry.clone()),
            attempts: Mutex::default(),
            pauses: Mutex::default(),
            choosing: tokio::sync::Mutex::default(),
            copying: Semaphore::new(ACTIVE_MAX),
        };

        // A change of a volume wakes it, and the volumes that move with it.
        let work = WorkQueue::default();
        let queue = work.clone();
        this.volumes.subscribe(move |change| {
            for volume in change.sides().filter(|volume| is_concerned(volume)) {
                queue.add(change.key.clone());
                let status = parse(volume).and_then(|volume| volume.status);
                let members = status.into_iter().flat_map(|status| status.transfers);
                members.for_each(|member| queue.add(Key::cluster(member.volume)));
            }
        });

        // A change of a pod wakes the requests that hold its volumes.
        let queue = work.clone();
        let volumes = this.volumes.clone();
        this.pods.subscribe(move |change| {
            let pod = change.latest();
            for used in &pod.claims {
                let claim = Key::namespaced(&pod.meta.namespace, &used.name).to_string();
                let held = volumes.by(Index::Claim, &claim);
                let holds = held.iter().filter_map(|volume| volume.meta.annotation(HELD));
                holds.for_each(|hold| queue.add(Key::cluster(plan::holder(hold))));
            }
        });

        // A change of a node wakes the volumes that have an old copy there.
        let queue = work.clone();
        let index = this.index.clone();
        this.nodes.subscribe(move |change| {
            let waiting = index.get(&Watched::OldCopyOn(change.key.name.clone()));
            waiting.into_iter().for_each(|key| queue.add(key));
        });
        (this, work)
    }

    async fn run_task(&self, facts: &Facts, task: &Task, api: &Api) -> Result<Next, Error> {
        let outcome = match task {
            Task::Prepare => return self.prepare(facts, api).await,
            Task::Retire(index) => {
                let directory = &facts.volume.old_copies[*index].directory;
                let order = |node: &mut api::Object| {
                    trash::retire(node, directory.path.as_ref());
                    Ok(())
                };
                api.modify(&NODE, &Key::cluster(&directory.node), Subresource::Main, order).await?;
                Outcome::Done
            }
            Task::Copy | Task::CopyLast => self.copy(facts, task, api).await,
            Task::CheckBudgets => self.check_budgets(facts).await,
            Task::Evict(uids) => self.evict(facts, uids, api).await?,
            Task::RemovePods(uids) => self.remove_pods(uids, api).await?,
        };
        self.conclude(facts, task, outcome, api).await
    }

    /// Writes the outcome of a task to the volume, and returns when to reconcile it again.
    async fn conclude(
        &self,
        facts: &Facts,
        task: &Task,
        outcome: Outcome,
        api: &Api,
    ) -> Result<Next, Error> {
        // An attempt that has not begun leaves no change by which `write` would notice its end.
        match (task, &outcome) {
            (Task::Prepare, Outcome::Unplaced { .. }) => self.await_room(&facts.volume.name),
            (
                Task::Prepare,
                Outcome::Interrupted(_) | Outcome::Errored(_) | Outcome::Damaged(_),
            ) => {
                self.back_off(&facts.volume.name);
            }
            _ => {}
        }

        let after = plan::conclude(facts, task, outcome);
        if after == facts.volume {
            return Ok(Next::After(if *task == Task::CopyLast { POLL } else { RECHECK }));
        }
        self.write(&facts.volume, &after, api).await?;
        Ok(Next::After(Duration::ZERO))
    }
}

impl Controller<Api> for Mover {
    type Key = Key;
    const NAME: &'static str = COMPONENT;

    fn keys(&self) -> Vec<Key> {
        let volumes = self.volumes.list().into_iter().filter(|volume| is_concerned(volume));
        volumes.map(|volume| volume.meta.key()).collect()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(facts) = self.facts(key).await else {
            self.attempts.lock().remove(&key.name);
            self.pauses.lock().remove(&key.name);
            return Ok(Next::Await);
        };

        match plan::plan(&facts) {
            Step::Idle => {
                self.report_malformed(key, api);
                Ok(Next::Await)
            }
            Step::Wait => Ok(Next::After(POLL)),
            Step::Write(change) => {
                self.write(&change.0, &change.1, api).await?;
                Ok(Next::After(Duration::ZERO))
            }
            Step::Delete => {
                if let Some(volume) = self.volumes.get(key) {
                    api.delete(&PERSISTENT_VOLUME, key, &uid_precondition(&volume.meta.uid))
                        .await?;
                }
                Ok(Next::Await)
            }
            Step::Run(task) => Box::pin(self.run_task(&facts, &task, api)).await,
        }
    }
}
