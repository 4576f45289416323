//! Keeps machines of earlier releases apart from the modes of the network that they do not know.
//!
//! Such a machine cannot read the setting of WireGuard, and would go on sending clear text. With
//! IPv6, a master would misread Services and a node would not serve them. So a mode is turned on
//! only when all machines know it, and from then on the others are not admitted.
//!
//! A machine on which IPv6 is off lacks that mode too. Its `up` would end when dual stack is turned
//! on, which could cost the store its quorum.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::version::{self, Version};
use crate::{Binding, Role, Settings, Transport, bindings};
use api::{IpFamily, Status};
use pki::machine::Fingerprint;
use registry::codec::store_error;
use store_client::{Range, Store, StoreError, Txn};

/// The remedy for a machine on which IPv6 is off.
pub const ENABLE_IPV6: &str =
    "set the sysctl net.ipv6.conf.all.disable_ipv6 to 0, and boot without ipv6.disable=1";
/// The features in a [`Version`].
pub(crate) const IPV6: &str = "IPv6";
const WIREGUARD: &str = "WireGuard";
/// Going from the built-in network to a CNI plugin or back. An earlier release ends `up` instead.
const CHANGE_OVER: &str = "Switching the pod network";
/// The prefix of a [`NodeRecord`]. A pod range follows, which later nodes use again, so the records
/// of deleted nodes do not pile up.
const NODE_RECORDS: &str = "/orchestrator/node-features/";
/// The most machines that a refusal names.
const NAMES_MAX: usize = 10;

/// The features with which a node has last asked for certificates, as it does at each start.
#[derive(Serialize, Deserialize)]
struct NodeRecord {
    key: Fingerprint,
    features: BTreeSet<String>,
}

/// Whether this machine's kernel has IPv6, and it is not switched off.
pub fn is_ipv6_enabled() -> bool {
    let setting = std::fs::read_to_string("/proc/sys/net/ipv6/conf/lo/disable_ipv6");
    setting.is_ok_and(|text| text.trim() == "0")
}

/// The features that this machine announces.
pub(crate) fn of_this_machine() -> &'static [&'static str] {
    if is_ipv6_enabled() { &[IPV6, WIREGUARD, CHANGE_OVER] } else { &[WIREGUARD, CHANGE_OVER] }
}

/// Refuses to turn a mode on while a machine does not know it.
#[tasks::boxed]
pub async fn check_cluster(
    store: &Store,
    before: &Settings,
    after: &Settings,
) -> Result<(), Status> {
    let in_use = required(before);
    let is_switch = (before.transport == Transport::Cni) != (after.transport == Transport::Cni);
    for feature in required(after).into_iter().chain(is_switch.then_some(CHANGE_OVER)) {
        if in_use.contains(&feature) {
            continue;
        }
        let mut names = machines_without(store, feature).await?;
        names.truncate(NAMES_MAX);
        if !names.is_empty() {
            let verb = if feature == CHANGE_OVER { "is refused" } else { "cannot be turned on" };
            return Err(Status::forbidden_path(format!(
                "{feature} {verb} while machines lack it: {}. Start this master as \
                 before. On each of them, {}. Then restart its `up`, or else retire it with `{}`",
                names.join(", "),
                remedy(feature),
                advice::for_client!("node remove {}", "NAME")
            )));
        }
    }
    Ok(())
}

/// Refuses a machine that does not know a mode of the cluster.
pub(crate) fn check_machine(settings: &Settings, version: &Version) -> Result<(), Status> {
    match required(settings).into_iter().find(|feature| !version.features.contains(*feature)) {
        None => Ok(()),
        Some(feature) => Err(Status::forbidden_path(format!(
            "the cluster uses {feature}, which this machine lacks. It has the version {version}; {}",
            remedy(feature)
        ))),
    }
}

/// Records a node's features. A failure is only logged: a full store must not stop a renewal.
#[tasks::boxed]
pub(crate) async fn record_node(store: &Store, node: &Binding, version: &Version) {
    let known = [IPV6, WIREGUARD, CHANGE_OVER]
        .into_iter()
        .filter_map(|feature| version.features.get(feature));
    let record = NodeRecord { key: node.key.clone(), features: known.cloned().collect() };
    let value = serde_json::json!(record).to_string();

    let write = async {
        if store.get(record_key(node)).await?.is_none_or(|stored| stored.value != value) {
            store.txn(Txn::new().put(record_key(node), value)).await?;
        }
        Ok::<(), StoreError>(())
    };
    if let Err(error) = write.await {
        logging::warn!(%error, "cannot record the features of a node");
    }
}

fn remedy(feature: &str) -> String {
    let upgrade = "install the masters' release if the machine has an earlier one";
    if feature == IPV6 { format!("{upgrade}, {ENABLE_IPV6}") } else { upgrade.to_owned() }
}

fn required(settings: &Settings) -> Vec<&'static str> {
    let mut features = Vec::new();
    if settings.cluster_cidr.get(IpFamily::V6).is_some() {
        features.push(IPV6);
    }
    if matches!(settings.transport, Transport::Wireguard { .. }) {
        features.push(WIREGUARD);
    }
    features
}

async fn machines_without(store: &Store, feature: &str) -> Result<Vec<String>, Status> {
    let mut masters = version::of_masters(store).await.map_err(|error| store_error(&error))?;
    masters.retain(|_, version| !version.features.contains(feature));

    let mut nodes = bindings(store).await?;
    let stored = store.range(&Range::prefix(NODE_RECORDS)).await;
    let stored = stored.map_err(|error| store_error(&error))?.entries;
    let stored = BTreeMap::from_iter(stored.iter().map(|entry| (&entry.key[..], &entry.value)));
    let has_feature = |node: &Binding| {
        let value = stored.get(record_key(node).as_bytes()).copied();
        let record = value.and_then(|value| serde_json::from_slice::<NodeRecord>(value).ok());
        record.is_some_and(|record| record.key == node.key && record.features.contains(feature))
    };
    nodes.retain(|_, bound| bound.role == Role::Node && !has_feature(bound));
    Ok(masters.into_keys().chain(nodes.into_keys()).collect())
}

fn record_key(node: &Binding) -> String {
    format!("{NODE_RECORDS}{}", node.pod_cidr)
}
