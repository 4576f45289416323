//! The controllers: each brings one part of the cluster to what its objects ask for.
//!
//! One file (or folder) per controller, all of one shape: a struct with the caches it reads, `new`
//! which connects changes in those caches to keys in its queue, `reconcile` which reads, plans and
//! acts, and a pure `plan` that holds the policy. The loop they run in is `client/controller.rs`.
//!
//! | controller | keeps |
//! |---|---|
//! | [`deployment`] | ReplicaSets of a Deployment, rolling from one template to the next |
//! | [`replicaset`] | pods of a ReplicaSet or ReplicationController |
//! | [`statefulset`] | pods of a StatefulSet, each with its own name |
//! | [`volume`] | claims bound to volumes, volumes attached to nodes |
//! | [`daemonset`] | pods of a DaemonSet, one on each node |
//! | [`job`] | pods of a Job, until enough have succeeded |
//! | [`cronjob`] | Jobs of a CronJob, at their times |
//! | [`autoscaler`] | the replicas of a workload, by its metrics |
//! | [`endpointslice`] | the addresses behind each Service |
//! | [`ip_address`] | an IPAddress for each Service |
//! | [`namespace`] | an ending namespace's content going, and what every namespace has |
//! | [`custom`] | objects of a custom resource going with its definition |
//! | [`tokens`] | the tokens in Secrets of service accounts; expired bootstrap tokens going |
//! | [`aggregation`] | the rules of ClusterRoles that are made of others |
//! | [`certificates`] | signing requests approved, signed and deleted |
//! | [`disruption`] | how many pods each PodDisruptionBudget lets go |
//! | [`quota`] | what is used of each ResourceQuota |
//! | [`garbage`] | objects going with their owners |
//! | [`node`] | taints and conditions of nodes, by their heartbeat |
//! | [`eviction`] | pods off nodes that they do not tolerate |
//! | [`pod_gc`] | pods going that no kubelet will remove |
//! | [`pod_certificates`] | old PodCertificateRequests going |
//! | [`policy_status`] | type errors in the status of admission policies |
//! | [`migration`] | objects stored in today's version, when a StorageVersionMigration asks |

mod aggregation;
mod apiserver;
mod autoscaler;
mod certificates;
mod claim;
mod cronjob;
mod custom;
mod daemonset;
mod defaults;
mod deployment;
#[cfg(test)]
mod dice;
mod disruption;
mod endpointslice;
mod eviction;
mod garbage;
mod history;
mod ip_address;
mod job;
mod migration;
mod namespace;
mod node;
mod pod_certificates;
mod pod_gc;
mod pods;
mod policy_status;
mod quota;
mod replicaset;
mod statefulset;
mod template;
mod volume;
mod tokens;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use api::{Key, Kind, Object};
use client::view::{ReplicaSet, ReplicationController, View};
use client::{AnyCache, Change, Context, Controller, Error, Work, controller};
use pki::Signer;
use pki::jwt::SigningKeys;

/// What the controllers must be told.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster's authority, as PEM text, for the ConfigMap `kube-root-ca.crt` of each namespace.
    pub root_ca: String,
    /// What signs the tokens of service accounts.
    pub token_keys: SigningKeys,
    /// What signs certificates; none where the authority's key is elsewhere.
    pub signer: Option<Signer>,
}

/// How long silence is borne before it has consequences.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// A node whose Lease is not renewed for so long counts as unreachable.
    pub silent_node: Duration,
    /// Pods of a node that does not exist are forgotten after so long.
    pub missing_node: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self { silent_node: Duration::from_secs(50), missing_node: Duration::from_secs(40) }
    }
}

/// Runs all controllers until the context's token ends.
pub async fn run(context: Context, config: Config) -> Result<(), Error> {
    run_with(context, config, Patience::default()).await
}

/// [`run`] with other deadlines than the usual.
#[tasks::boxed]
pub async fn run_with(context: Context, config: Config, patience: Patience) -> Result<(), Error> {
    let root_ca = config.root_ca.clone();
    let Patience { silent_node, missing_node } = patience;
    // Followed from now on, so that a process that does not lead yet is warm when it does.
    let all: [Arc<dyn Drive>; _] = [
        ready(&context, deployment::Deployments::new),
        ready(&context, replicaset::Replicas::<ReplicaSet>::new),
        ready(&context, replicaset::Replicas::<ReplicationController>::new),
        ready(&context, statefulset::StatefulSets::new),
        ready(&context, volume::claims::Claims::new),
        ready(&context, volume::volumes::Volumes::new),
        ready(&context, volume::attach::Attachments::new),
        ready(&context, volume::ephemeral::Ephemeral::new),
        ready(&context, daemonset::DaemonSets::new),
        ready(&context, cronjob::CronJobs::new),
        ready(&context, job::Jobs::new),
        ready(&context, |context| autoscaler::Autoscalers::new(context, config.clone())),
        ready(&context, job::orphans::Orphans::new),
        ready(&context, endpointslice::EndpointSlices::new),
        ready(&context, ip_address::IpAddresses::new),
        ready(&context, |context| namespace::Namespaces::new(context, config.clone())),
        ready(&context, |context| defaults::Defaults::new(context, root_ca)),
        ready(&context, |context| tokens::Tokens::new(context, config.clone())),
        ready(&context, aggregation::Aggregation::new),
        ready(&context, |context| certificates::Certificates::new(context, config.signer.clone())),
        ready(&context, disruption::Disruptions::new),
        ready(&context, disruption::StaleTargets::new),
        ready(&context, endpointslice::legacy::Endpoints::new),
        ready(&context, quota::Quotas::new),
        ready(&context, garbage::Garbage::new),
        ready(&context, custom::Customs::new),
        ready(&context, |context| node::Nodes::new(context, silent_node)),
        ready(&context, eviction::Evictions::new),
        ready(&context, |context| pod_gc::PodGc::new(context, missing_node)),
        ready(&context, pod_certificates::Cleaner::new),
        ready(&context, policy_status::PolicyStatus::new),
        ready(&context, migration::Migrations::new),
    ];
    let work = |term: CancellationToken| {
        let mut running = JoinSet::new();
        for one in &all {
            running.spawn(Arc::clone(one).drive(term.clone()));
        }
        async move {
            running.join_all().await;
            Ok(())
        }
    };
    context.lead("controllers", work).await
}

/// A controller that is ready to run, its queue, and the surroundings that are its own.
struct Ready<C: Controller> {
    context: Context,
    controller: C,
    work: Work<C::Key>,
}

/// What the list of controllers knows of each.
trait Drive: Send + Sync {
    /// Runs until `term` ends.
    fn drive(self: Arc<Self>, term: CancellationToken) -> BoxFuture<'static, ()>;
}

fn ready<C: Controller>(
    context: &Context,
    new: impl FnOnce(&Context) -> (C, Work<C::Key>),
) -> Arc<dyn Drive> {
    let context = context.separate();
    let (controller, work) = new(&context);
    Arc::new(Ready { context, controller, work })
}

impl<C: Controller> Drive for Ready<C> {
    fn drive(self: Arc<Self>, term: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // A picture that is not complete would show owners and pods as missing. Only the kinds
            // that this controller reads matter to it.
            if term.run_until_cancelled(self.context.caches.synced()).await.is_some() {
                let api = self.context.api(C::NAME);
                controller::run(&self.controller, &self.work, &api, term).await;
            }
        })
    }
}

/// A subscriber that puts each changed object's own key into the queue.
fn work_of<T: View>(work: &Work<Key>) -> impl Fn(&Change<'_, T>) + Send + Sync + 'static {
    let work = work.clone();
    move |change| work.add(change.key.clone())
}

/// Puts the key of each object that changes into the queue.
fn follow(cache: &dyn AnyCache, work: &Work<Key>) {
    let work = work.clone();
    cache.subscribe_meta(Box::new(move |old, new| {
        new.or(old).into_iter().for_each(|meta| work.add(meta.key()));
    }));
}

/// A subscriber that puts the managing owner of each changed object into the queue, if it is of this
/// kind. Of an object that nobody manages, `selected_by` tells who may want it.
fn managed_by<T: View>(
    work: &Work<Key>,
    kind: &'static Kind,
    selected_by: impl Fn(&T) -> Vec<Key> + Send + Sync + 'static,
) -> impl Fn(&Change<'_, T>) + Send + Sync + 'static {
    let work = work.clone();
    move |change| {
        for object in change.sides() {
            let meta = object.meta();
            match meta.controller() {
                Some(owner) if owner.kind == kind.kind => {
                    work.add(Key::namespaced(&meta.namespace, &owner.name));
                }
                Some(_) => {}
                None => selected_by(object).into_iter().for_each(|key| work.add(key)),
            }
        }
    }
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Sets counters of a status. Kubernetes leaves zeros out.
fn set_counts(object: &mut Object, counts: &[(&str, i64)]) {
    for (field, number) in counts {
        let pointer = format!("/status/{field}");
        if *number == 0 {
            object.remove(&pointer);
        } else {
            object.set(&pointer, *number);
        }
    }
}
