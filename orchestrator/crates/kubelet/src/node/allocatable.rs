//! The node's capacity, and the part of it that is allocatable to pods.
//!
//! ```text
//! ├────────────────────────────── capacity ───────────────────────────────┤
//! ├── allocatable ──┼── hard eviction threshold ──┼── system, kube reserved ┤
//! ├───────── limit of the pods' cgroup ───────────┤
//! ```
//!
//! The scheduler and admission hand out what is allocatable. Pods that use more are evicted before
//! they reach the limit, at which the kernel would kill.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::NodeOptions;
use crate::eviction::{Signal, signals};
use crate::stats::counters;
use crate::{Shared, cgroup, host};
use api::quantity::Format;
use api::resources::{self, ResourceList};
use api::{Object, Quantity};

const ENFORCE_RETRY: Duration = Duration::from_secs(10);

/// This machine's capacity for pods.
pub(crate) fn capacity(options: &NodeOptions, data_dir: &Path) -> Value {
    json!({
        "cpu": host::processors().to_string(),
        "memory": format!("{}Ki", signals::memory().capacity / 1024),
        "ephemeral-storage": format!("{}Ki", host::storage(data_dir) / 1024),
        "pods": options.max_pods.to_string(),
    })
}

/// A capacity less the reservations and the hard eviction thresholds.
pub(crate) fn allocatable(options: &NodeOptions, mut capacity: ResourceList) -> ResourceList {
    for (name, amount) in &mut capacity {
        let threshold = match name.as_str() {
            "memory" => options.eviction.hard.get(&Signal::Memory),
            "ephemeral-storage" => options.eviction.hard.get(&Signal::NodeFs),
            _ => None,
        };
        let threshold =
            Quantity::from_units(threshold.map_or(0, |threshold| threshold.of(amount.units())));
        *amount = amount.minus(options.reserved(name)).minus(threshold).max(Quantity::ZERO);
    }
    capacity
}

/// Sets both in the Node's status. Extended resources, which others declare, are kept.
pub(super) fn report(node: &mut Object, options: &NodeOptions, data_dir: &Path) {
    let mut all = node.get("/status/capacity").cloned().unwrap_or_default();
    json_patch::merge(&mut all, &capacity(options, data_dir));
    node.set("/status/capacity", all.clone());
    let whole = resources::read(&all);
    for (name, amount) in allocatable(options, whole.clone()) {
        if whole[&name] != amount {
            let format = if name == "cpu" { Format::Decimal } else { Format::Binary };
            all[name] = amount.to_text(format).into();
        }
    }
    node.set("/status/allocatable", all);
}

/// Limits the pods' cgroup to the capacity less the reservations, and tries until that is done.
pub(super) async fn enforce(shared: &Shared) {
    let (options, root) = (&shared.config.node, &shared.config.cgroup_root);
    let limit = |name, capacity: i64| {
        let reserved = options.reserved(name).units();
        (reserved > 0).then_some(capacity - reserved)
    };
    let cpu = host::processors() * 1000 - options.reserved("cpu").milli();
    let memory = limit("memory", signals::memory().capacity);
    let pids = limit("pid", signals::pids().capacity);
    let mut reported = false;
    loop {
        // Adopted pods may exceed a new limit. Eviction chooses among them better than the kernel.
        let used = counters::unreclaimable_memory(root).unwrap_or(0);
        let fitting = memory.filter(|limit| used < *limit);
        match cgroup::limit_node(root, cpu, fitting, pids) {
            Ok(()) if fitting == memory => return,
            Err(error) if !std::mem::replace(&mut reported, true) => {
                let text = format!("Failed to update Node Allocatable Limits {root:?}: {error}");
                super::warn(shared, "FailedNodeAllocatableEnforcement", text);
            }
            _ => {}
        }
        tokio::time::sleep(ENFORCE_RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_and_hard_thresholds_are_not_allocatable() {
        let options = NodeOptions {
            system_reserved: resources::read(&json!({"cpu": "500m", "memory": "512Mi"})),
            kube_reserved: resources::read(&json!({"cpu": "250m", "ephemeral-storage": "1Gi"})),
            ..NodeOptions::default()
        };
        let capacity = json!({"cpu": 2, "memory": "1Gi", "ephemeral-storage": "20Gi", "a.b/c": 1});
        let left =
            json!({"cpu": "1250m", "memory": "412Mi", "ephemeral-storage": "18Gi", "a.b/c": 1});
        assert_eq!(allocatable(&options, resources::read(&capacity)), resources::read(&left));
        let small = allocatable(&options, resources::read(&json!({"memory": "600Mi"})));
        assert_eq!(small["memory"], Quantity::ZERO);
    }
}
