//! Removes the tracking finalizer from pods whose Job is gone, has finished, or no longer owns
//! them.

use super::{FINALIZER, release};
use crate::enqueue::{enqueue_if, keys_if};
use api::Key;
use api::kinds::JOB;
use controller_runtime::view::{Index, Job, Pod};
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};

/// Releases pods that no Job will count.
pub(crate) struct OrphanPodController {
    jobs: Cache<Job>,
    pods: Cache<Pod>,
}

impl OrphanPodController {
    pub(crate) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let this = Self { jobs: context.caches.get(), pods: context.caches.get() };
        let jobs = this.jobs.clone();
        this.pods.subscribe(enqueue_if(&work, move |pod| is_orphaned(&jobs, pod)));
        let queue = work.clone();
        let pods = this.pods.clone();
        this.jobs.subscribe(move |change| {
            if change.new.is_none_or(|job| job.end().is_some()) {
                let all = pods.by(Index::Owner, &change.latest().meta.uid);
                let held = all.iter().filter(|pod| pod.meta.has_finalizer(FINALIZER));
                held.for_each(|pod| queue.add(pod.meta.key()));
            }
        });
        (this, work)
    }
}

fn is_orphaned(jobs: &Cache<Job>, pod: &Pod) -> bool {
    let counts = |name: &str, uid: &str| {
        let job = jobs.get(&Key::namespaced(&pod.meta.namespace, name));
        job.filter(|job| job.meta.uid == uid)
            .is_some_and(|job| job.is_managed_elsewhere() || job.end().is_none())
    };
    pod.meta.has_finalizer(FINALIZER)
        && match pod.meta.controller() {
            Some(owner) if owner.kind == JOB.kind && owner.api_version == JOB.api_version() => {
                !counts(&owner.name, &owner.uid)
            }
            // The pods of other controllers are theirs to count.
            Some(_) => false,
            None => true,
        }
}

impl Controller<Api> for OrphanPodController {
    type Key = Key;
    const NAME: &'static str = "job-orphan-controller";

    fn keys(&self) -> Vec<Key> {
        keys_if(&self.pods, |pod| is_orphaned(&self.jobs, pod))
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if let Some(pod) = self.pods.get(key).filter(|pod| is_orphaned(&self.jobs, pod)) {
            release(&[pod], api).await?;
        }
        Ok(Next::Await)
    }
}
