//! Reports the member's ranges and nodes to the hub, and passes those of the others on to its nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Shared, followers};
use crate::agent::{Agent, PodNetwork};
use crate::connection::other;
use crate::names::{FIELD_MANAGER, NODE};
use crate::reconcile::Reconciled;
use crate::services::{CONFIG_MAP, EXPORTED_NETWORK, network_key, spec, write_spec};
use crate::{Api, Error};
use api::{Cidr, Object};
use controller_runtime::WorkQueue;
use controller_runtime::projection::Projection;
use pod_network::{ClusterNetwork, ClusterSet};
use user_client::with_query;

/// Changes of nodes are collected for this long.
const NODE_BATCH: Duration = Duration::from_millis(200);
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// By cluster.
pub(super) type PodRanges = BTreeMap<String, Cidr>;

/// Runs until it is dropped.
pub(super) async fn run(shared: &Shared<'_>) {
    tokio::join!(keep_report(shared.agent), keep_config_map(shared));
}

/// Deletes the ConfigMap, if the agent has made it.
pub(super) async fn remove(local: &Api) -> Result<(), Error> {
    let path = CONFIG_MAP.path(&ClusterSet::config_map());
    match local.get(&path).await?.filter(is_ours) {
        Some(map) => local.delete(&path, Some(map.uid())).await,
        None => Ok(()),
    }
}

fn is_ours(map: &Object) -> bool {
    map.label(MANAGED_BY) == Some(FIELD_MANAGER)
}

async fn keep_report(agent: &Agent) {
    let nodes = &agent.local.project(NODE.list_path(None), |node| range_and_address(&node));
    let reports = &agent.hub.project(EXPORTED_NETWORK.list_path(Some(&agent.namespace)), spec);
    let queue = WorkQueue::default();
    let for_nodes = queue.clone();
    let for_reports = queue.clone();
    nodes.on_change(move |_, _, _| for_nodes.add_after((), NODE_BATCH));
    reports.on_change(move |_, _, _| for_reports.add(()));
    queue.add(());
    let reconcile =
        agent.runner.run("network-export", 1, &queue, |()| Box::pin(report(agent, nodes, reports)));
    tokio::join!(nodes.run(), reports.run(), reconcile);
}

fn range_and_address(node: &Object) -> Option<(Cidr, Ipv4Addr)> {
    let mut ranges = node.items("/spec/podCIDRs").iter().filter_map(Value::as_str);
    let mut internal =
        node.items("/status/addresses").iter().filter(|entry| entry["type"] == "InternalIP");
    let address = internal.find_map(|entry| entry["address"].as_str()?.parse().ok())?;
    Some((ranges.find_map(|range| range.parse().ok())?, address))
}

async fn report(
    agent: &Agent,
    nodes: &Projection<(Cidr, Ipv4Addr)>,
    reports: &Projection<ClusterNetwork>,
) -> Reconciled {
    tokio::join!(nodes.synced(), reports.synced());
    let key = network_key(&agent.namespace);
    let wanted = agent.network.map(|PodNetwork { cluster_cidr, service_cidr, vxlan_port }| {
        let nodes = nodes.all().into_iter().map(|(_, node)| *node).collect();
        ClusterNetwork { cluster_cidr, service_cidr, vxlan_port, nodes }
    });
    if reports.get(&key).as_deref() == wanted.as_ref() {
        return Ok(None);
    }
    match wanted {
        Some(wanted) => write_spec(&agent.hub, EXPORTED_NETWORK, &key, &json!(wanted)).await,
        None => agent.hub.delete(&EXPORTED_NETWORK.path(&key), None).await.map(|()| None),
    }
}

async fn keep_config_map(shared: &Shared<'_>) {
    let key = ClusterSet::config_map();
    let named = format!("metadata.name={}", key.name);
    let path = CONFIG_MAP.list_path(key.namespace.as_deref());
    let maps =
        &shared.agent.local.project(with_query(&path, &[("fieldSelector", &named)]), |map| {
            serde_json::from_str(map.get("/data")?[ClusterSet::DATA_KEY].as_str()?).ok()
        });
    let queue = WorkQueue::default();
    let for_maps = queue.clone();
    let for_admissions = queue.clone();
    maps.on_change(move |_, _, _| for_maps.add(()));
    shared.admissions.on_change(move |_, _, _| for_admissions.add(()));
    queue.add(());
    tokio::join!(
        maps.run(),
        shared.agent.runner.run("network-import", 1, &queue, |()| Box::pin(connect(shared, maps)))
    );
}

async fn connect(shared: &Shared<'_>, maps: &Projection<ClusterSet>) -> Reconciled {
    maps.synced().await;
    let Some(wanted) = wanted(shared) else { return Ok(None) };
    let key = ClusterSet::config_map();
    let present = maps.get(&key).unwrap_or_default();
    let before = pod_ranges(&present);
    let after = pod_ranges(&wanted);
    let mut kept = before.clone();
    kept.retain(|name, range| after.get(name) == Some(range));
    if kept != before {
        publish(shared, &kept);
        let mut leaving = Vec::from_iter(before.keys().map(String::as_str));
        leaving.retain(|name| !kept.contains_key(*name));
        followers::await_endpoints_gone(&shared.agent.local, &leaving).await?;
    }
    if *present != wanted {
        if shared.agent.local.get(&CONFIG_MAP.path(&key)).await?.is_some_and(|map| !is_ours(&map)) {
            return Err(other(format!(
                "the ConfigMap {key} was not created by the federation, which needs that name; \
                 rename it"
            )));
        }
        let fields = json!({"metadata": {"labels": {MANAGED_BY: FIELD_MANAGER}},
            "data": {ClusterSet::DATA_KEY: json!(wanted).to_string()}});
        shared.agent.local.apply(&CONFIG_MAP.path(&key), &CONFIG_MAP.object(&key, fields)).await?;
    }
    if kept != after {
        followers::await_routes(&shared.agent.local, &wanted).await;
    }
    publish(shared, &after);
    Ok(None)
}

/// `None` until the hub has judged the member's present range.
fn wanted(shared: &Shared<'_>) -> Option<ClusterSet> {
    let Some(network) = shared.agent.network else { return Some(ClusterSet::default()) };
    let mut clusters =
        shared.admissions.get(&network_key(&shared.agent.namespace))?.clusters.clone();
    let own = clusters.remove(&shared.agent.name);
    own.is_none_or(|own| own.cluster_cidr == network.cluster_cidr)
        .then_some(ClusterSet { vxlan_port: network.vxlan_port, clusters })
}

fn pod_ranges(set: &ClusterSet) -> PodRanges {
    set.clusters.iter().map(|(name, network)| (name.clone(), network.cluster_cidr)).collect()
}

fn publish(shared: &Shared<'_>, ranges: &PodRanges) {
    shared.routed.send_if_modified(|old| old.replace(ranges.clone()).as_ref() != Some(ranges));
}
