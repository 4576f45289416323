//! Decides which namespace owns each host name. Routing, TLS, statuses and ACME read the decision.
//!
//! ```text
//! Ingresses, listeners, accepted routes ── claims ──▶ plan ──▶ records ──▶ table, gateway, acme
//!                                                       ▲         │ elected master
//!                                                       └─ store ◀┘
//! ```
//!
//! The age of objects cannot tell who was first, because an old object can be edited. So the owner
//! is recorded in the store. Every master runs the same `plan`, and serves a new host without
//! waiting for that write. Where masters differ, the stored record wins.

mod claim;
mod plan;
mod record;
mod store;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use reverse_proxy::{HostOwners, RecordSource, Records, Right};
use tokio::sync::watch;

pub(crate) use self::claim::{Claim, Claimant, Sharing, Usage};
use self::plan::Plan;
#[cfg(test)]
pub(crate) use self::plan::RELEASE_SECONDS;
pub(crate) use self::plan::Source;
pub(crate) use self::store::run;

type Subscriber = Box<dyn Fn(&str) + Send + Sync>;

/// The claims and the owners as this process knows them. Clones share everything.
#[derive(Clone, Default)]
pub(crate) struct Owners(Arc<Inner>);

#[derive(Default)]
struct Inner {
    plan: RwLock<Plan>,
    subscribers: Mutex<Vec<Subscriber>>,
    settled: watch::Sender<()>,
}

impl RecordSource for Inner {
    fn records(&self) -> MappedRwLockReadGuard<'_, Records> {
        RwLockReadGuard::map(self.plan.read(), |plan| &plan.records)
    }
}

impl Owners {
    /// The decisions, as the proxy reads them for each request.
    pub(crate) fn for_proxy(&self) -> HostOwners {
        HostOwners(self.0.clone())
    }

    /// Why a namespace may not serve a name or a wildcard, with the remedy.
    pub(crate) fn refusal(&self, host: &str, namespace: &str) -> Option<String> {
        self.refusal_of(Right::Serve, host, namespace)
    }

    /// Why a namespace lacks a right to a name or a wildcard, with the remedy.
    pub(crate) fn refusal_of(&self, right: Right, host: &str, namespace: &str) -> Option<String> {
        self.0.records().refusal(right, host, namespace)
    }

    /// The namespace that owns this very name or wildcard.
    pub(crate) fn owner(&self, host: &str) -> Option<String> {
        self.0.records().owner(host).map(str::to_owned)
    }

    /// The namespaces whose Gateways give a reserved name to a route of `namespace`.
    #[cfg(test)]
    pub(crate) fn inviters(&self, host: &str, namespace: &str) -> Vec<String> {
        self.0.records().inviters(reverse_proxy::host_key(host), namespace).unwrap_or_default()
    }

    /// Replaces the claims of an object. They take effect with [`Self::settle`].
    pub(crate) fn set_claims(
        &self,
        kind: &str,
        object: &impl std::fmt::Display,
        claims: Vec<Claim>,
    ) {
        self.0.plan.write().set_claims(format!("{kind} {object}"), claims);
    }

    /// Names the listeners that overlap one of an older Gateway. A release without records did not
    /// serve them, so their claims and those of their routes count as new after an upgrade.
    pub(crate) fn set_overlapping_listeners(&self, listeners: BTreeSet<Arc<str>>) {
        self.0.plan.write().overlapping_listeners = listeners;
    }

    /// Decides the hosts whose claims or records have changed. Returns whether it has called the
    /// subscribers.
    pub(crate) fn settle(&self) -> bool {
        let Some(changed) = self.0.plan.write().settle() else { return false };
        for subscriber in self.0.subscribers.lock().iter() {
            changed.iter().for_each(|key| subscriber(key));
        }
        self.0.settled.send_replace(());
        !changed.is_empty()
    }

    /// Calls `subscriber` with the [`reverse_proxy::host_key`] of each host for which a claimant's
    /// [`Self::refusal`] may have changed.
    pub(crate) fn subscribe(&self, subscriber: impl Fn(&str) + Send + Sync + 'static) {
        self.0.subscribers.lock().push(Box::new(subscriber));
    }

    /// Declares that this process serves Gateways, so that decisions wait for their claims.
    pub(crate) fn expect_gateways(&self) {
        self.0.plan.write().sees_gateways = true;
    }

    /// Notes that a source has delivered its initial list. Nothing is decided before all have.
    pub(crate) fn mark_listed(&self, source: Source) {
        if self.0.plan.write().listed.insert(source) {
            self.0.settled.send_replace(());
        }
    }

    /// Returns once the stored records are in force.
    #[tasks::boxed]
    pub(crate) async fn loaded(&self) {
        self.wait_for(&|plan| plan.listed.contains(&Source::Store)).await;
    }

    /// Returns once the hosts of all existing objects are decided.
    #[tasks::boxed]
    pub(crate) async fn decided(&self) {
        self.wait_for(&Plan::has_started).await;
    }

    /// Counts one second for the hosts that their owners no longer name.
    pub(crate) fn tick(&self) {
        self.0.plan.write().tick();
        self.settle();
    }

    /// For simulations: the state of a new process that has loaded this one's records.
    #[cfg(test)]
    pub(crate) fn restarted(&self) -> Self {
        let stored = self.0.plan.read().encoded().collect();
        let restarted = Self::default();
        restarted.0.plan.write().replace_stored(stored);
        restarted.mark_listed(Source::Store);
        restarted
    }

    async fn wait_for(&self, condition: &(dyn Fn(&Plan) -> bool + Sync)) {
        let mut settled = self.0.settled.subscribe();
        while !condition(&self.0.plan.read()) {
            settled.changed().await.expect("the sender is in `self`");
        }
    }
}
