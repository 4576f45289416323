//! NetworkPolicies, in an nf_tables table of their own.
//!
//! ```text
//! policies ── compile ──▶ rules and sets ─┬─ table ──▶ nf_tables
//! pods, namespaces ────── members ────────┘
//! ```
//!
//! A changed policy replaces the table in one transaction. A pod that comes, goes or is relabelled
//! changes one element in each set that selects it. Without policies there is no table, and pods are
//! watched only from the first policy on. Like that of Services, the table outlives the process.

mod compile;
mod members;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::convert::Infallible;

use super::guard::{Removal, TableMonitor};
use super::message::{self, Batch, EncodedBatch, GET_TABLE};
use super::socket::Socket;
use super::{DirtySet, KernelError, RETRY, commit, ruleset, view};
use api::cluster_dns;
use api::{Cidr, Key};
use client::view::{EndpointSlice, Namespace, NetworkPolicy, Pod};
use client::{Cache, Context};
use compile::{Labels, Rules};
use members::{Element, Members};

/// The dirty-set name for any policy change. A pod's name there is `namespace/name`.
const POLICIES: &str = "policies";
/// The dirty-set name of the built-in name server.
const NAME_SERVER: &str = "dns";

/// The name of the policy table. With the Service table's prefix it would pass for another
/// cluster's.
pub(super) fn table_name(services: &str) -> String {
    format!("policy-{services}")
}

/// Enforces the policies on the pods of `range`, until it is dropped.
pub(super) async fn enforce(
    context: &Context,
    table: String,
    range: Cidr,
) -> Result<Infallible, KernelError> {
    let (policies, dirty) = (context.caches.get::<NetworkPolicy>(), DirtySet::default());
    let marks = dirty.clone();
    policies.subscribe(move |_| marks.add(POLICIES.to_owned()));
    policies.synced().await;
    let mut kernel = Kernel { table, socket: None, sequence: 1 };
    if policies.is_empty() && kernel.table_exists().await {
        kernel.write(ruleset::drop_table).await;
    }
    while policies.is_empty() {
        dirty.wait().await;
    }
    let mut monitor = TableMonitor::open(&kernel.table)?;
    let objects = Objects::follow(context, &dirty).await;
    let (mut rules, mut members, mut stale) = (Rules::default(), Members::default(), true);
    loop {
        let mut marks = dirty.take();
        if marks.remove(POLICIES) || stale {
            let now = Rules::compile(&policies.list(), &objects.labels(cluster_dns::NAMESPACE));
            stale |= now != rules;
            rules = now;
        }
        if stale {
            (members, marks) = (Members::default(), objects.all());
        }
        let changes = members.update(marks.into_iter().map(|name| {
            let elements = objects.elements(&name, &rules);
            (name, elements)
        }));
        if stale {
            stale = !kernel.write(|batch| table::replace(batch, &rules, &changes, range)).await;
        } else if !changes.is_empty() {
            stale = !kernel.write(|batch| table::change(batch, &changes)).await;
        }
        tokio::select! {
            () = dirty.wait(), if !stale => {}
            () = tokio::time::sleep(RETRY), if stale => {}
            removed = monitor.removed(kernel.socket.as_ref()) => {
                stale |= removed? == Removal::Seen
                    || (!rules.is_empty() && !kernel.table_exists().await);
                if stale {
                    monitor.settle().await;
                }
            }
        }
    }
}

/// The caches that the sets are filled from.
struct Objects {
    pods: Cache<Pod>,
    namespaces: Cache<Namespace>,
    slices: Cache<EndpointSlice>,
}

impl Objects {
    async fn follow(context: &Context, dirty: &DirtySet) -> Self {
        let caches = &context.caches;
        let this = Self { pods: caches.get(), namespaces: caches.get(), slices: caches.get() };
        let marks = dirty.clone();
        this.pods.subscribe(move |change| marks.add(change.key.to_string()));
        let (marks, pods) = (dirty.clone(), this.pods.clone());
        this.namespaces.subscribe(move |change| {
            let pods = pods.in_namespace(&change.key.name);
            pods.iter().for_each(|pod| marks.add(pod.meta.key().to_string()));
            if change.key.name == cluster_dns::NAMESPACE {
                marks.add(POLICIES.to_owned());
            }
        });
        let marks = dirty.clone();
        this.slices.subscribe(move |change| {
            if change.key.name == cluster_dns::NAME {
                marks.add(NAME_SERVER.to_owned());
            }
        });
        tokio::join!(this.pods.synced(), this.namespaces.synced(), this.slices.synced());
        this
    }

    fn all(&self) -> BTreeSet<String> {
        self.pods.keys().iter().map(Key::to_string).chain([NAME_SERVER.to_owned()]).collect()
    }

    fn labels(&self, namespace: &str) -> Labels {
        let namespace = self.namespaces.get(&Key::cluster(namespace));
        namespace.map(|namespace| namespace.meta.labels.clone()).unwrap_or_default()
    }

    fn elements(&self, name: &str, rules: &Rules) -> Vec<Element> {
        let found = if rules.is_empty() {
            None
        } else if name == NAME_SERVER {
            let slice =
                self.slices.get(&Key::namespaced(cluster_dns::NAMESPACE, cluster_dns::NAME));
            slice.and_then(|slice| view::slice(&slice, "")).map(|it| members::of_name_server(&it))
        } else {
            self.pods.get(&view::key(name)).and_then(|pod| {
                let namespace = self.namespaces.get(&Key::cluster(&pod.meta.namespace))?;
                Some(members::of_pod(&pod, &namespace.meta.labels, rules))
            })
        };
        found.unwrap_or_default()
    }
}

struct Kernel {
    table: String,
    socket: Option<Socket>,
    sequence: u32,
}

impl Kernel {
    /// Commits one transaction; false if it failed.
    async fn write(&mut self, fill: impl FnOnce(&mut Batch<'_>)) -> bool {
        let mut batch = Batch::new(&self.table, self.sequence);
        fill(&mut batch);
        let batch = batch.finish();
        let sent = self.send(batch).await;
        sent.inspect_err(|error| logging::error!(%error, "cannot write network policies")).is_ok()
    }

    async fn table_exists(&mut self) -> bool {
        self.send(message::query(&self.table, GET_TABLE, self.sequence, |_| {})).await.is_ok()
    }

    async fn send(&mut self, batch: EncodedBatch) -> Result<(), KernelError> {
        self.sequence = batch.next;
        commit(&mut self.socket, batch).await
    }
}
