//! Bindings: which key a machine's name belongs to, and which pod range.
//!
//! A node's binding lasts until its Node is deleted: the registry removes both in one transaction.
//! A master's lasts until [`forget`]. A binding is written only if no other was written since all
//! were read, so no name and no range is given twice, however many masters admit machines.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{Role, Settings, credentials, pod_ranges};
use api::kinds::NODE;
use api::{Cidr, Status};
use etcd::{Entry, Range, Store, StoreError, Txn};
use pki::Pki;
use pki::machine::Fingerprint;
use registry::{ListOptions, Registry, codec, key};

/// An attempt fails only because another machine was bound meanwhile.
const ATTEMPTS_MAX: usize = 100;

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
    /// Its part of the pod range.
    pub pod_cidr: Cidr,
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

/// Ends the binding of a name, which frees its pod range. Returns whether there was one.
#[tasks::boxed]
pub async fn forget(registry: &Registry, name: &str) -> Result<bool, Status> {
    let [node, master] = Role::ALL.map(|role| store_key(role, name));
    let txn = Txn::new().delete(node).delete(master).delete(key::master_version(name));
    let done = registry.store().txn(txn).await;
    Ok(done.map_err(store_error)?.deleted > 0)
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
    preferred: Cidr,
) -> Result<Cidr, Status> {
    let key = credentials::open_key(data_dir).map_err(Status::internal)?.fingerprint();
    let certificate = pki.identity(pki::Role::Kubelet).map_err(Status::internal)?.cert_pem;
    let client_key = Fingerprint::of_pem(&certificate).unwrap_or_else(|| key.clone());
    let settings = Settings::read(registry.store()).await.map_err(store_error)?;
    let cluster = settings.map_or(preferred, |settings| settings.cluster_cidr);
    let with_range = |pod_cidr| Binding {
        role: Role::Master,
        key: key.clone(),
        client_key: client_key.clone(),
        pod_cidr,
    };
    if let Some((bound, _)) = Binding::read(registry.store(), name).await?
        && bound == with_range(bound.pod_cidr)
        && pod_ranges::is_part_of(bound.pod_cidr, cluster)
    {
        return Ok(bound.pod_cidr);
    }
    let decide = |state: &State| state.master_range(name, &key, cluster, preferred).map(with_range);
    Ok(bind(registry, name, None, &decide).await?.0.pod_cidr)
}

/// Writes the binding that `decide` chooses for `name`. A master's binding under another name ends.
///
/// The first attempt uses the `known` state, if there is one. Returns the state after the write.
pub(crate) async fn bind(
    registry: &Registry,
    name: &str,
    mut known: Option<State>,
    decide: &(dyn Fn(&State) -> Result<Binding, Status> + Sync),
) -> Result<(Binding, State), Status> {
    for _ in 0..ATTEMPTS_MAX {
        let mut state = match known.take() {
            Some(state) => state,
            None => State::read(registry).await?,
        };
        let binding = decide(&state)?;
        if state.bindings.get(name) == Some(&binding) {
            return Ok((binding, state));
        }
        let value = serde_json::to_vec(&binding).map_err(Status::internal)?;
        let mut txn = Txn::new()
            .when_none_after(key::MACHINES, state.revision)
            .put(store_key(binding.role, name), value);
        if state.bindings.values().all(|other| other.pod_cidr != binding.pod_cidr) {
            txn = txn.put(key::LAST_POD_RANGE, binding.pod_cidr.to_string());
            state.last_range = Some(binding.pod_cidr);
        }
        if let Some((former, _)) = state.master_with(&binding.key).filter(|it| it.0 != name) {
            txn = txn.delete(key::master_binding(former)).delete(key::master_version(former));
            let former = former.clone();
            state.bindings.remove(&former);
        }
        match registry.store().txn(txn).await {
            Ok(done) if done.succeeded => {
                state.bindings.insert(name.to_owned(), binding.clone());
                state.revision = done.revision;
                return Ok((binding, state));
            }
            // The next attempt reads whether a write without an answer was made.
            Ok(_) | Err(StoreError::Unknown(_)) => {}
            Err(error) => return Err(store_error(error)),
        }
    }
    Err(Status::too_many_requests("too many machines are joining at once", 1))
}

/// The names and pod ranges in use.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) bindings: BTreeMap<String, Binding>,
    /// All Nodes, with the IPv4 range that each declares.
    pub(crate) nodes: BTreeMap<String, Option<Cidr>>,
    last_range: Option<Cidr>,
    /// `bindings` has all that were written up to this revision.
    revision: i64,
}

impl State {
    async fn read(registry: &Registry) -> Result<Self, Status> {
        let (bindings, revision) = bindings_at(registry.store()).await?;
        let last = registry.store().get(key::LAST_POD_RANGE).await.map_err(store_error)?;
        let last_range = last.and_then(|last| std::str::from_utf8(&last.value).ok()?.parse().ok());
        let mut listing = registry.listing(&NODE, None, &ListOptions::default()).await?;
        let mut nodes = BTreeMap::new();
        while let Some(node) = listing.next().await? {
            let declared = node.items("/spec/podCIDRs").iter().filter_map(|one| one.as_str());
            let range = declared.chain(node.text("/spec/podCIDR")).find_map(Cidr::lenient);
            nodes.insert(node.name().to_owned(), range);
        }
        Ok(Self { bindings, nodes, last_range, revision })
    }

    /// Whether a binding or a Node has this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.bindings.contains_key(name) || self.nodes.contains_key(name)
    }

    fn master_with(&self, key: &Fingerprint) -> Option<(&String, &Binding)> {
        self.bindings.iter().find(|(_, bound)| bound.role == Role::Master && bound.key == *key)
    }

    /// A range for `name` that no other name is bound to and no other Node declares.
    pub(crate) fn free_range(
        &self,
        name: &str,
        cluster: Cidr,
        preferred: Option<Cidr>,
    ) -> Result<Cidr, Status> {
        let bound = self.bindings.iter().map(|(name, bound)| (name, bound.pod_cidr));
        let declared = self.nodes.iter().filter_map(|(name, range)| Some((name, (*range)?)));
        let taken = bound.chain(declared).filter(|(other, _)| *other != name);
        let taken = Vec::from_iter(taken.map(|(_, range)| range));
        pod_ranges::choose(cluster, &taken, preferred, self.last_range).ok_or_else(|| {
            Status::forbidden_path(format!(
                "every /24 of the pod range {cluster} is given to a machine; retire one with \
                 `orchestrator node remove`"
            ))
        })
    }

    fn master_range(
        &self,
        name: &str,
        key: &Fingerprint,
        cluster: Cidr,
        preferred: Cidr,
    ) -> Result<Cidr, Status> {
        let own = self.bindings.get(name).or_else(|| Some(self.master_with(key)?.1));
        match own {
            Some(Binding { role: Role::Node, .. }) => Err(Status::forbidden_path(format!(
                "a node has joined under the name {name}; choose another with --node-name"
            ))),
            Some(own) if pod_ranges::is_part_of(own.pod_cidr, cluster) => Ok(own.pod_cidr),
            // Under an earlier release the Nodes of this machine's earlier names declare its range.
            _ if self.bindings.is_empty() && pod_ranges::is_part_of(preferred, cluster) => {
                Ok(preferred)
            }
            _ => self.free_range(name, cluster, Some(preferred)),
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

    fn range(text: &str) -> Cidr {
        text.parse().expect("a range")
    }

    fn key(digit: &str) -> Fingerprint {
        digit.repeat(64).try_into().expect("a fingerprint")
    }

    #[test]
    fn a_master_keeps_its_range_while_that_is_part_of_the_cluster() {
        let (cluster, first) = (range("10.244.0.0/16"), range("10.244.0.0/24"));
        let mut state = State::default();
        state.nodes.insert("earlier-name".into(), Some(first));
        assert_eq!(state.master_range("a", &key("a"), cluster, first), Ok(first));

        let bound =
            |role, pod_cidr| Binding { role, key: key("a"), client_key: key("c"), pod_cidr };
        state.bindings.insert("a".into(), bound(Role::Master, first));
        state.bindings.insert("n".into(), bound(Role::Node, range("10.244.1.0/24")));
        state.nodes.insert("fake".into(), Some(range("10.244.2.0/23")));
        assert_eq!(state.master_range("renamed", &key("a"), cluster, first), Ok(first));
        assert_eq!(state.master_range("b", &key("b"), cluster, first), Ok(range("10.244.4.0/24")));
        assert!(state.master_range("n", &key("b"), cluster, first).is_err());
        let moved = range("10.9.0.0/16");
        assert_eq!(state.master_range("a", &key("a"), moved, first), Ok(range("10.9.0.0/24")));
    }
}
