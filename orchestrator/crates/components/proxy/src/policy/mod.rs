//! NetworkPolicies, in an nf_tables table of their own.
//!
//! ```text
//! policies ── compile ──▶ rules and sets ─┬─ table ──▶ nf_tables
//! pods, namespaces ────── members ────────┘
//! ```
//!
//! A changed policy rewrites the chains of its group in one transaction, and fills only the sets
//! that are new. A pod that comes, goes or is relabelled changes one element in each set that
//! selects it. Without policies there is no table, and no pod is watched. Like that of Services,
//! the table outlives the process.

mod compile;
mod members;
mod objects;
mod pods;
mod table;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod verdict_tests;

use std::collections::BTreeSet;

use linux::nftables::{Batch, FAMILY_INET, FAMILY_IPV4, Notified, Request, Socket};

use api::kinds::POD;
use api::{IpRanges, cluster_dns};
use compile::Diff;
use controller_runtime::backend::Scope;
use controller_runtime::view::NetworkPolicy;
use controller_runtime::{Cache, Context};
use members::{Changes, Element, IndexedRules, Members};
use objects::Objects;
use pods::Pods;

use super::guard::TableMonitor;
use super::{Config, DirtySet, KernelError, RETRY, commit, view};

/// Begins the dirty-set name of a policy.
const POLICY: &str = "policy:";
/// The dirty-set name of all policies.
const POLICIES: &str = "policies";
/// The dirty-set name for a new list of all pods.
const RELISTED: &str = "relisted";
const CANNOT_WRITE: &str = "cannot write network policies";

/// The name of the policy table. With the Service table's prefix it would pass for another
/// cluster's.
pub(super) fn table_name(services: &str) -> String {
    format!("policy-{services}")
}

/// Enforces the policies until it is dropped. If they are turned off, it only removes the table of
/// an earlier run.
pub(super) async fn enforce(context: &Context, config: Config) -> Result<!, KernelError> {
    let mut kernel = Kernel { table: table_name(&config.table), socket: None };
    if !config.enforces_policies {
        kernel.remove_table_while(|| true).await;
        return std::future::pending().await;
    }

    let policies = context.caches.get::<NetworkPolicy>();
    let dirty = DirtySet::default();
    let marks = dirty.clone();
    policies.subscribe(move |change| marks.add(format!("{POLICY}{}", change.key)));
    let objects = Objects::follow(context, config.node_name, config.dns_server, &dirty).await;
    policies.synced().await;
    let enforcer = Enforcer {
        policies,
        objects,
        dirty,
        range: config.cluster_cidr,
        has_wireguard: config.has_wireguard,
        role: table::Role { is_master: config.is_master, wireguard_link: config.wireguard_link },
    };
    let Enforcer { policies, objects, dirty, .. } = &enforcer;
    loop {
        kernel.remove_table_while(|| policies.is_empty()).await;
        while policies.is_empty() {
            dirty.wait().await;
            dirty.take();
        }
        let mut pods = context.backend().reflector(&POD, Scope::Summaries);
        objects.read_pods(&mut pods, dirty).await;
        tokio::select! {
            ended = enforcer.write(&mut kernel) => ended?,
            never = objects.follow_pods(pods, dirty) => match never {},
        }
        *objects.pods.lock() = Pods::default();
    }
}

struct Enforcer {
    policies: Cache<NetworkPolicy>,
    objects: Objects,
    dirty: DirtySet,
    range: IpRanges,
    has_wireguard: bool,
    role: table::Role,
}

impl Enforcer {
    /// The sync loop. Returns when the last policy is gone.
    async fn write(&self, kernel: &mut Kernel) -> Result<(), KernelError> {
        let Self { policies, objects, dirty, range, has_wireguard, role } = self;
        let mut monitor = TableMonitor::open(&kernel.table)?;
        let mut state = State::new(*has_wireguard);
        let mut stale = true;
        loop {
            let mut marks = dirty.take();
            stale |= marks.remove(RELISTED);
            if stale {
                state = State::new(*has_wireguard);
                marks = objects.all();
                marks.insert(POLICIES.to_owned());
            }
            if policies.is_empty() {
                return Ok(());
            }
            let (diff, changes) = state.update(marks, policies, objects);
            if stale || !diff.is_empty() || !changes.is_empty() {
                let fill = |batch: &mut Batch<'_>| {
                    if stale {
                        table::reset(batch, range.families());
                    }
                    table::update(batch, &state.indexed.rules, &diff, &changes, *range, role);
                };
                stale = !kernel.write(fill).await;
            }
            tokio::select! {
                () = dirty.wait(), if !stale => {}
                () = tokio::time::sleep(RETRY), if stale => {}
                removed = monitor.removed(kernel.socket.as_ref()) => {
                    stale |= removed? == Notified::Seen || !kernel.has_table(FAMILY_INET).await;
                    if stale {
                        monitor.settle().await;
                    }
                }
            }
        }
    }
}

/// The rules and elements that the table should have.
#[derive(Default)]
struct State {
    indexed: IndexedRules,
    members: Members,
}

impl State {
    fn new(has_wireguard: bool) -> Self {
        let mut state = Self::default();
        state.indexed.rules.has_wireguard = has_wireguard;
        state
    }

    /// Takes in the marked objects. Returns the changes of the rules and of the elements.
    fn update(
        &mut self,
        mut marks: BTreeSet<String>,
        policies: &Cache<NetworkPolicy>,
        objects: &Objects,
    ) -> (Diff, Changes) {
        let Self { indexed, members } = self;
        objects.expand(&mut marks, indexed);
        let mut keys = if marks.remove(POLICIES) { policies.keys() } else { Vec::new() };
        let marked = marks.extract_if(.., |mark| mark.starts_with(POLICY));
        keys.extend(marked.map(|mark| view::key(&mark[POLICY.len()..])));
        let changed = keys.iter().map(|key| (key.clone(), policies.get(key))).collect();
        let diff = indexed.update(&changed, &objects.labels(cluster_dns::NAMESPACE));
        let added = diff.added_sets.clone().map(|number| &indexed.rules.sets[&number]);
        let sets = added.chain(diff.removed_sets.iter().map(|(_, set)| set));
        marks.extend(sets.flat_map(|set| objects.members_of(set)));
        let mut changes = members.update(marks.into_iter().map(|name| {
            let elements = objects.elements(&name, indexed);
            (name, elements)
        }));
        // The elements of a deleted set go with it.
        changes.retain(|element, _| match element {
            Element::Address(set, _) | Element::Port(set, _) => {
                indexed.rules.sets.contains_key(set)
            }
            _ => true,
        });
        (diff, changes)
    }
}

struct Kernel {
    table: String,
    socket: Option<Socket>,
}

impl Kernel {
    /// Commits one transaction; false if it failed.
    async fn write(&mut self, fill: impl FnOnce(&mut Batch<'_>)) -> bool {
        let mut batch = Batch::new(FAMILY_INET, &self.table);
        fill(&mut batch);
        let sent = commit(&mut self.socket, batch.finish()).await;
        match &sent {
            Ok(()) => tasks::health::succeeded(CANNOT_WRITE),
            Err(error) => tasks::retrying!(CANNOT_WRITE, error, RETRY),
        }
        sent.is_ok()
    }

    /// Tries to remove the table until it is gone or needed again.
    async fn remove_table_while(&mut self, is_unused: impl Fn() -> bool) {
        // Release 0.2.0 may have left its `ip` table.
        while is_unused()
            && (self.has_table(FAMILY_INET).await || self.has_table(FAMILY_IPV4).await)
        {
            if !self.write(|batch| batch.delete_table()).await {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn has_table(&mut self, family: u8) -> bool {
        commit(&mut self.socket, Request::get_table(family, &self.table)).await.is_ok()
    }
}
