//! Bindings: which key a machine's name belongs to, and which pod range.
//!
//! A node's binding lasts until its Node is deleted: the registry removes both in one transaction.
//! A master's lasts until [`forget`]. A binding is written only if no other was written since the
//! choice, so no name and no range is given twice, however many masters admit machines.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{Role, Settings, credentials, pod_ranges};
use api::kinds::NODE;
use api::{HasFamily as _, IpRange, Key, Object, Status};
use pki::Pki;
use pki::machine::Fingerprint;
use registry::{ListOptions, Registry, codec, key};
use store_client::{Entry, Range, Store, StoreError, Txn};

/// An attempt fails only because another machine was bound meanwhile.
const ATTEMPTS_MAX: usize = 100;

/// Tells whether any Node declares a pod range that overlaps this one.
pub type IsDeclared<'a> = Box<dyn Fn(IpRange) -> bool + Send + Sync + 'a>;

/// The pod ranges that a Node declares.
pub fn declared_ranges(node: &Object) -> impl Iterator<Item = IpRange> {
    let declared = node.items("/spec/podCIDRs").iter().filter_map(|range| range.as_str());
    declared.chain(node.text("/spec/podCIDR")).filter_map(IpRange::lenient)
}

/// What a machine's name is bound to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Binding {
    /// What the machine does.
    pub role: Role,
    /// The machine's key.
    pub key: Fingerprint,
    /// The only key that authenticates as this node. A master issues its own, with another key.
    pub client_key: Fingerprint,
    /// Its subnet of the primary pod range. That of the secondary range follows from it.
    pub pod_cidr: IpRange,
}

impl Binding {
    /// Reads an entry of the store, with the name in its key.
    pub fn decode(entry: &Entry) -> Option<(String, Self)> {
        let name = key::parse_binding(&entry.key)?;
        Some((name.to_owned(), serde_json::from_slice(&entry.value).ok()?))
    }

    /// The binding of one name, and the revision at which it was written.
    #[tasks::boxed]
    pub async fn read(store: &Store, name: &str) -> Result<Option<(Self, i64)>, Status> {
        let [node, master] = Role::ALL.map(|role| Range::key(store_key(role, name)));
        let found = store.txn(Txn::new().read(&node).read(&master)).await.map_err(store_error)?;
        let entry = found.entry(0).or_else(|| found.entry(1));
        Ok(entry.and_then(|entry| Some((Self::decode(entry)?.1, entry.mod_revision))))
    }
}

/// All bindings, by name.
#[tasks::boxed]
pub async fn bindings(store: &Store) -> Result<BTreeMap<String, Binding>, Status> {
    Ok(bindings_at(store).await?.0)
}

/// All bindings, and the revision at which they were read.
#[tasks::boxed]
pub async fn bindings_at(store: &Store) -> Result<(BTreeMap<String, Binding>, i64), Status> {
    let all = store.range(&Range::prefix(key::MACHINES)).await.map_err(store_error)?;
    Ok((all.entries.iter().filter_map(Binding::decode).collect(), all.revision))
}

/// The names of the masters.
#[tasks::boxed]
pub async fn masters(store: &Store) -> Result<Vec<String>, Status> {
    let all = store.range(&Range::prefix(key::master_binding(""))).await.map_err(store_error)?;
    Ok(all.entries.iter().filter_map(Binding::decode).map(|(name, _)| name).collect())
}

/// The name of the master that a data directory's key is bound to, whatever its flags say now.
#[tasks::boxed]
pub async fn bound_name(store: &Store, data_dir: &Path) -> Result<Option<String>, Status> {
    let own = credentials::open_key(data_dir).map_err(Status::internal)?.fingerprint();
    let all = store.range(&Range::prefix(key::master_binding(""))).await.map_err(store_error)?;
    let mut masters = all.entries.iter().filter_map(Binding::decode);
    Ok(masters.find(|(_, bound)| bound.key == own).map(|(name, _)| name))
}

/// Ends the binding of a name, which frees its pod range. Returns whether there was one.
#[tasks::boxed]
pub async fn forget(registry: &Registry, name: &str) -> Result<bool, Status> {
    let txn = delete_master(Txn::new().delete(store_key(Role::Node, name)), name);
    let done = registry.store().txn(txn).await;
    Ok(done.map_err(store_error)?.deleted > 0)
}

/// Adds the deletion of a master's binding, and of what it has reported under that name.
fn delete_master(txn: Txn, name: &str) -> Txn {
    txn.delete(key::master_binding(name))
        .delete(key::master_version(name))
        .delete(format!("{}{name}", key::FAILING_TASKS))
        .delete(format!("{}{name}", key::ADOPTED_ENCRYPTION_KEYS))
        .delete(format!("{}{name}", key::BACKUP_REPORTS))
        .delete(format!("{}{name}", key::CONTINUOUS_BACKUP_REPORTS))
}

/// Refuses a name that [`register_master`] would refuse, and writes nothing to the store.
#[tasks::boxed]
pub async fn check_master_name(store: &Store, name: &str, data_dir: &Path) -> Result<(), Status> {
    let key = credentials::open_key(data_dir).map_err(Status::internal)?.fingerprint();
    State::read(store, name).await?.master_binding(name, &key).map(drop)
}

/// Binds the name of a starting master, and returns its pod range: the one that it had, also under
/// another name, else `preferred` if that is free, else another. Call it after the settings are
/// stored. Whoever can write to the store is a master, so a new key replaces the bound one.
#[tasks::boxed]
pub async fn register_master(
    registry: &Registry,
    name: &str,
    data_dir: &Path,
    pki: &Pki,
    preferred: IpRange,
) -> Result<IpRange, Status> {
    let key = credentials::open_key(data_dir).map_err(Status::internal)?.fingerprint();
    let certificate = pki.identity(pki::Role::Kubelet).map_err(Status::internal)?.cert_pem;
    let client_key = Fingerprint::of_pem(&certificate).unwrap_or_else(|| key.clone());
    let settings = Settings::read(registry.store()).await.map_err(store_error)?;
    let cluster = settings.map_or(preferred, |settings| settings.cluster_cidr.primary());
    if let Some((bound, _)) = Binding::read(registry.store(), name).await?
        && (bound.role, &bound.key, &bound.client_key) == (Role::Master, &key, &client_key)
        && pod_ranges::is_subnet_of(bound.pod_cidr, cluster)
    {
        return Ok(bound.pod_cidr);
    }
    // It has no cache of the Nodes yet.
    let mut nodes = registry.listing(&NODE, None, &ListOptions::default()).await?;
    let mut declared = Vec::new();
    while let Some(node) = nodes.next().await? {
        declared.extend(declared_ranges(&node).filter(|_| node.name() != name));
    }
    let machine = Machine {
        name,
        role: Role::Master,
        key: key.clone(),
        client_key,
        cluster,
        preferred: Some(preferred),
        is_declared: Box::new(|range| declared.iter().any(|other| other.overlaps(range))),
    };
    let decide = |state: &State| state.master_range(name, &key, cluster, preferred);
    Ok(machine.bind(registry.store(), &decide).await?.pod_cidr)
}

/// Reserves a pod range for a Node that has registered without joining. `None` for one that has
/// joined, and in a cluster without settings.
#[tasks::boxed]
pub async fn reserve_range(
    store: &Store,
    name: &str,
    declared: &[IpRange],
) -> Result<Option<IpRange>, Status> {
    let Some(settings) = Settings::read(store).await.map_err(store_error)? else { return Ok(None) };
    let state = State::read(store, name).await?;
    if state.bindings.contains_key(name) {
        return Ok(None);
    }
    let is_declared: IsDeclared<'_> =
        Box::new(|range| declared.iter().any(|other| other.overlaps(range)));
    let range =
        free_range(store, &state, settings.cluster_cidr.primary(), None, &is_declared).await?;
    let txn = Txn::new()
        .when_none_after(&key::master_binding(""), state.revision)
        .when_none_after(key::LAST_POD_RANGE, state.revision)
        .put(key::pod_range_owner(range), name.to_owned())
        .put(key::LAST_POD_RANGE, range.to_string());
    if store.txn(txn).await.map_err(store_error)?.succeeded {
        Ok(Some(range))
    } else {
        Err(Status::too_many_requests("another machine took a pod range meanwhile", 1))
    }
}

/// A machine that is to be bound.
pub(crate) struct Machine<'a> {
    pub(crate) name: &'a str,
    pub(crate) role: Role,
    pub(crate) key: Fingerprint,
    pub(crate) client_key: Fingerprint,
    pub(crate) cluster: IpRange,
    pub(crate) preferred: Option<IpRange>,
    pub(crate) is_declared: IsDeclared<'a>,
}

/// Which pod range a machine gets.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Nothing is written.
    AlreadyBound(Binding),
    Range(IpRange),
    FreeRange,
}

impl Machine<'_> {
    /// Writes the binding, unless `decide` refuses. A master's binding under another name ends.
    pub(crate) async fn bind(
        &self,
        store: &Store,
        decide: &(dyn Fn(&State) -> Result<Decision, Status> + Sync),
    ) -> Result<Binding, Status> {
        for _ in 0..ATTEMPTS_MAX {
            let state = State::read(store, self.name).await?;
            let pod_cidr = match decide(&state)? {
                Decision::AlreadyBound(binding) => return Ok(binding),
                Decision::Range(range) => range,
                Decision::FreeRange => {
                    free_range(store, &state, self.cluster, self.preferred, &self.is_declared)
                        .await?
                }
            };
            let key = self.key.clone();
            let client_key = self.client_key.clone();
            let binding = Binding { role: self.role, key, client_key, pod_cidr };
            match store.txn(state.transaction(self.name, &binding)?).await {
                Ok(done) if done.succeeded => return Ok(binding),
                // The next attempt reads whether a write without an answer was made.
                Ok(_) | Err(StoreError::Unknown(_)) => {}
                Err(error) => return Err(store_error(error)),
            }
        }
        Err(Status::too_many_requests("too many machines are joining at once", 1))
    }
}

/// A range that no name is bound to and no Node declares.
async fn free_range(
    store: &Store,
    state: &State,
    cluster: IpRange,
    preferred: Option<IpRange>,
    is_declared: &IsDeclared<'_>,
) -> Result<IpRange, Status> {
    for range in pod_ranges::candidates(cluster, preferred, state.last_range) {
        if !(state.has_range(range) || is_declared(range) || is_bound(store, range).await?) {
            return Ok(range);
        }
    }
    Err(Status::forbidden_path(format!(
        "every /{} of the pod range {cluster} is given to a machine; retire one with `{}` on a \
         master",
        api::ip::node_prefix_length(cluster.family()),
        advice::for_client!("node remove {}", "NAME")
    )))
}

/// Whether the name that was last given the range still has it. Its Node may not be made yet.
async fn is_bound(store: &Store, range: IpRange) -> Result<bool, Status> {
    let owner = store.get(key::pod_range_owner(range)).await.map_err(store_error)?;
    let Some(owner) = owner else { return Ok(false) };
    let name = String::from_utf8_lossy(&owner.value).into_owned();
    if let Some((bound, _)) = Binding::read(store, &name).await? {
        return Ok(bound.pod_cidr == range);
    }
    // It may be reserved for a Node that is about to declare it.
    let node = store.get(key::object(&NODE, &Key::cluster(&name))).await.map_err(store_error)?;
    let node = node.and_then(|entry| codec::decode(&entry).ok());
    let agrees = |declared: IpRange| declared == range || declared.family() != range.family();
    Ok(node.is_some_and(|node| declared_ranges(&node).all(agrees)))
}

/// What the binding of one name depends on, at one revision.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// The bindings of the masters, and the binding of the name.
    pub(crate) bindings: BTreeMap<String, Binding>,
    /// Whether a Node has the name.
    pub(crate) has_node: bool,
    /// Whether no machine at all is bound.
    pub(crate) is_first: bool,
    last_range: Option<IpRange>,
    revision: i64,
}

impl State {
    async fn read(store: &Store, name: &str) -> Result<Self, Status> {
        let txn = Txn::new()
            .read(&Range::prefix(key::master_binding("")))
            .read(&Range::key(key::node_binding(name)))
            .read(&Range::key(key::LAST_POD_RANGE))
            .read(&Range::key(key::object(&NODE, &Key::cluster(name))));
        let read = store.txn(txn).await.map_err(store_error)?;
        let bound = read.reads.iter().take(2).flatten().filter_map(Binding::decode);
        let bound = BTreeMap::from_iter(bound);
        let last = read.entry(2).and_then(|last| std::str::from_utf8(&last.value).ok());
        Ok(Self {
            // Nodes can outlast the bindings of all masters.
            is_first: bound.is_empty() && bindings(store).await?.is_empty(),
            bindings: bound,
            has_node: read.entry(3).is_some(),
            last_range: last.and_then(|last| last.parse().ok()),
            revision: read.revision,
        })
    }

    /// Writes a binding unless another was written since. Every binding is a master's or takes a
    /// new range, so the bindings of the nodes need not be compared.
    fn transaction(&self, name: &str, binding: &Binding) -> Result<Txn, Status> {
        let value = serde_json::to_vec(binding).map_err(Status::internal)?;
        let mut txn = Txn::new()
            .when_none_after(&key::master_binding(""), self.revision)
            .when_none_after(key::LAST_POD_RANGE, self.revision)
            .put(store_key(binding.role, name), value)
            .put(key::pod_range_owner(binding.pod_cidr), name.to_owned());
        if !self.has_range(binding.pod_cidr) {
            txn = txn.put(key::LAST_POD_RANGE, binding.pod_cidr.to_string());
        }
        if let Some((former, _)) =
            self.master_with(&binding.key).filter(|(former, _)| *former != name)
        {
            txn = delete_master(txn, former);
        }
        Ok(txn)
    }

    fn has_range(&self, range: IpRange) -> bool {
        self.bindings.values().any(|bound| bound.pod_cidr.overlaps(range))
    }

    fn master_with(&self, key: &Fingerprint) -> Option<(&String, &Binding)> {
        self.bindings.iter().find(|(_, bound)| bound.role == Role::Master && bound.key == *key)
    }

    /// The binding that a starting master takes over. Refuses the name of another machine.
    fn master_binding(&self, name: &str, key: &Fingerprint) -> Result<Option<&Binding>, Status> {
        let own = self.bindings.get(name).or_else(|| Some(self.master_with(key)?.1));
        match own {
            Some(Binding { role: Role::Node, .. }) => Err(Status::forbidden_path(format!(
                "a node has joined under the name {name}; choose another with --node-name"
            ))),
            Some(other) if other.key != *key && self.master_with(key).is_some() => {
                Err(Status::forbidden_path(format!(
                    "the name {name} belongs to another master; choose one with --node-name, or, \
                     if that machine is gone, run `{}` on a running master",
                    advice::for_client!("node remove {}", name)
                )))
            }
            _ => Ok(own),
        }
    }

    fn master_range(
        &self,
        name: &str,
        key: &Fingerprint,
        cluster: IpRange,
        preferred: IpRange,
    ) -> Result<Decision, Status> {
        match self.master_binding(name, key)? {
            Some(own) if pod_ranges::is_subnet_of(own.pod_cidr, cluster) => {
                Ok(Decision::Range(own.pod_cidr))
            }
            // Under an earlier release the Nodes of this machine's earlier names declare its range.
            _ if self.is_first && pod_ranges::is_subnet_of(preferred, cluster) => {
                Ok(Decision::Range(preferred))
            }
            _ => Ok(Decision::FreeRange),
        }
    }
}

fn store_key(role: Role, name: &str) -> String {
    match role {
        Role::Node => key::node_binding(name),
        Role::Master => key::master_binding(name),
    }
}

fn store_error(error: StoreError) -> Status {
    codec::store_error(&error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> IpRange {
        text.parse().expect("a range")
    }

    fn key(digit: &str) -> Fingerprint {
        digit.repeat(64).try_into().expect("a fingerprint")
    }

    #[test]
    fn a_master_keeps_its_range_while_that_is_subnet_of_the_cluster() {
        let cluster = range("10.244.0.0/16");
        let first = range("10.244.0.0/24");
        let mut state = State { is_first: true, ..State::default() };
        assert_eq!(state.master_range("a", &key("a"), cluster, first), Ok(Decision::Range(first)));

        let bound =
            |role, pod_cidr| Binding { role, key: key("a"), client_key: key("c"), pod_cidr };
        state.bindings.insert("a".into(), bound(Role::Master, first));
        state.bindings.insert("n".into(), bound(Role::Node, range("10.244.1.0/24")));
        state.is_first = false;
        assert_eq!(
            state.master_range("renamed", &key("a"), cluster, first),
            Ok(Decision::Range(first))
        );
        assert_eq!(state.master_range("b", &key("b"), cluster, first), Ok(Decision::FreeRange));
        assert!(state.master_range("n", &key("b"), cluster, first).is_err());
        let second = bound(Role::Master, range("10.244.2.0/24"));
        state.bindings.insert("b".into(), Binding { key: key("b"), ..second });
        assert!(state.master_range("a", &key("b"), cluster, first).is_err(), "b is renamed to a");
        let moved = range("10.9.0.0/16");
        assert_eq!(state.master_range("a", &key("a"), moved, first), Ok(Decision::FreeRange));
    }
}
