//! The Node object and its heartbeat.
//!
//! The Node object reports the machine's capacity and that the kubelet is ready. The Lease in
//! `kube-node-lease` is renewed every 10 s, and the node controller judges liveness by it. The Node
//! itself is written only when something changed, and every 5 min.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::host;
use api::kinds::{LEASE, NODE};
use api::{Cidr, Key, Object, Status, time};
use client::Cache;
use client::view::Node;
use registry::{Actor, Part, Registry, WriteOptions};

const HEARTBEAT: Duration = Duration::from_secs(10);
const STATUS_EVERY: Duration = Duration::from_secs(300);
const RETRY: Duration = Duration::from_millis(200);
const LEASE_SECONDS: i64 = 40;
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// Pods a node takes, as upstream's default.
const PODS_MAX: i64 = 110;
/// The upstream kubelet version that this node reports.
const KUBELET_VERSION: &str = "v1.37.0";

/// The values that the Node object is built from.
#[derive(Debug, Clone)]
pub(super) struct NodeConfig {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) pod_cidr: Cidr,
    pub(super) port: u16,
    pub(super) data_dir: std::path::PathBuf,
    pub(super) shutting_down: CancellationToken,
}

/// Registers the node, then keeps it alive until `stop`.
pub(super) async fn run(
    registry: Registry,
    actor: Actor,
    node_config: NodeConfig,
    nodes: &Cache<Node>,
    stop: CancellationToken,
) {
    let work = async {
        while let Err(error) = register(&registry, &actor, &node_config).await {
            logging::warn!(%error, "the node cannot be registered yet");
            tokio::time::sleep(RETRY).await;
        }
        logging::info!(node = node_config.name, "the node is ready");
        let mut since_status = Duration::ZERO;
        loop {
            let renewed = renew(&registry, &actor, &node_config).await;
            if let Err(error) = &renewed {
                logging::warn!(%error, "the node's lease cannot be renewed");
            }
            let wait = if renewed.is_ok() { HEARTBEAT } else { RETRY };
            tokio::time::sleep(wait).await;
            since_status += wait;
            if since_status >= STATUS_EVERY {
                since_status = Duration::ZERO;
                if let Err(error) = register(&registry, &actor, &node_config).await {
                    logging::warn!(%error, "the node's status cannot be written");
                }
            }
        }
    };
    // Rewrite the status when an extended resource was added to the capacity (the kubelet makes it
    // allocatable), or when the node controller has set Ready to Unknown after missed heartbeats.
    let corrections = async {
        let (key, mut changes) = (Key::cluster(&node_config.name), nodes.revisions());
        let stale = || {
            nodes.get(&key).is_some_and(|node| {
                node.status.capacity != node.status.allocatable
                    || node.condition("Ready").is_some_and(|ready| ready.status == "Unknown")
            })
        };
        while changes.changed().await.is_ok() {
            while stale() {
                if let Err(error) = Box::pin(register(&registry, &actor, &node_config)).await {
                    logging::warn!(%error, "the node's status cannot be written");
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    let shutdown = async {
        node_config.shutting_down.cancelled().await;
        if let Err(error) = Box::pin(register(&registry, &actor, &node_config)).await {
            logging::warn!(%error, "the node's status cannot be written");
        }
    };
    stop.run_until_cancelled(futures_util::future::join3(work, corrections, shutdown)).await;
}

/// Creates the Node object where it is missing, and brings its status up to date.
async fn register(
    registry: &Registry,
    actor: &Actor,
    node_config: &NodeConfig,
) -> Result<(), Status> {
    let key = Key::cluster(node_config.name.as_str());
    let labels = labels(&node_config.name);
    match registry.get(&NODE, &key).await {
        Ok(_) => {
            let relabel = |node: &mut Object| {
                for (name, value) in &labels {
                    node.set_label(name, value);
                }
                if node.text("/spec/podCIDR").is_none() {
                    node.set("/spec/podCIDR", node_config.pod_cidr.to_string());
                    node.set("/spec/podCIDRs", vec![node_config.pod_cidr.to_string()]);
                }
                Ok(())
            };
            registry.modify(actor, &NODE, &key, Part::Main, relabel).await?;
        }
        Err(error) if error.is_not_found() => {
            let mut node = Object::new(&NODE, &key);
            for (name, value) in &labels {
                node.set_label(name, value);
            }
            node.set("/spec/podCIDR", node_config.pod_cidr.to_string());
            node.set("/spec/podCIDRs", vec![node_config.pod_cidr.to_string()]);
            match registry.create(actor, &NODE, node, &WriteOptions::default()).await {
                Err(error) if !error.is_already_exists() => return Err(error),
                _ => {}
            }
        }
        Err(error) => return Err(error),
    }
    let now = Timestamp::now();
    let update = |node: &mut Object| {
        let last = node.get("/status").cloned().unwrap_or(Value::Null);
        let Value::Object(fields) = status(node_config, &last, now) else { return Ok(()) };
        for (name, value) in fields {
            node.set(&format!("/status/{name}"), value);
        }
        Ok(())
    };
    registry.modify(actor, &NODE, &key, Part::Status, update).await.map(drop)
}

fn labels(name: &str) -> [(&'static str, String); 5] {
    let arch = architecture();
    [
        ("kubernetes.io/hostname", name.to_owned()),
        ("kubernetes.io/os", "linux".to_owned()),
        ("kubernetes.io/arch", arch.to_owned()),
        ("beta.kubernetes.io/os", "linux".to_owned()),
        ("beta.kubernetes.io/arch", arch.to_owned()),
    ]
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// This machine's capacity for pods.
pub(super) fn capacity(data_dir: &Path) -> Value {
    json!({
        "cpu": host::processors().to_string(),
        "memory": format!("{}Ki", host::memory() / 1024),
        "ephemeral-storage": format!("{}Ki", host::storage(data_dir) / 1024),
        "pods": PODS_MAX.to_string(),
    })
}

fn status(node_config: &NodeConfig, last: &Value, now: Timestamp) -> Value {
    let mut resources = last["capacity"].clone();
    json_patch::merge(&mut resources, &capacity(&node_config.data_dir));
    let wanted = [
        (
            "MemoryPressure",
            "False",
            "KubeletHasSufficientMemory",
            "kubelet has sufficient memory available",
        ),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        if node_config.shutting_down.is_cancelled() {
            ("Ready", "False", "KubeletNotReady", "node is shutting down")
        } else {
            ("Ready", "True", "KubeletReady", "kubelet is posting ready status")
        },
    ];
    let old = last.get("conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    let seconds = time::seconds(now);
    let conditions: Vec<Value> = wanted
        .into_iter()
        .map(|(kind, status, reason, message)| {
            let since = old
                .iter()
                .find(|one| one["type"] == kind && one["status"] == status)
                .and_then(|one| one["lastTransitionTime"].as_str())
                .unwrap_or(&seconds)
                .to_owned();
            json!({
                "type": kind, "status": status, "reason": reason, "message": message,
                "lastHeartbeatTime": seconds, "lastTransitionTime": since,
            })
        })
        .chain(old.iter().filter(|one| wanted.iter().all(|own| one["type"] != own.0)).cloned())
        .collect();
    json!({
        "capacity": resources,
        "allocatable": resources,
        "conditions": conditions,
        "addresses": [
            {"type": "InternalIP", "address": node_config.address.to_string()},
            {"type": "Hostname", "address": node_config.name},
        ],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": node_config.port}},
        "nodeInfo": node_info(),
    })
}

fn node_info() -> Value {
    let read = |path: &str| {
        std::fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default()
    };
    let os = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let image = os
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .map_or("Linux", |name| name.trim_matches('"'));
    json!({
        "machineID": read("/etc/machine-id"),
        "systemUUID": read("/sys/class/dmi/id/product_uuid"),
        "bootID": read("/proc/sys/kernel/random/boot_id"),
        "kernelVersion": read("/proc/sys/kernel/osrelease"),
        "osImage": image,
        "containerRuntimeVersion": concat!("orchestrator://", env!("CARGO_PKG_VERSION")),
        "kubeletVersion": KUBELET_VERSION,
        "kubeProxyVersion": "",
        "operatingSystem": "linux",
        "architecture": architecture(),
    })
}

async fn renew(registry: &Registry, actor: &Actor, node_config: &NodeConfig) -> Result<(), Status> {
    let key = Key::namespaced(LEASE_NAMESPACE, node_config.name.as_str());
    // A fail-closed webhook that is down would make the node NotReady, and get its own pod evicted.
    let registry = registry.admitted();
    let now = time::micros(Timestamp::now());
    let refresh = |lease: &mut Object| {
        lease.set("/spec/holderIdentity", node_config.name.as_str());
        lease.set("/spec/leaseDurationSeconds", LEASE_SECONDS);
        lease.set("/spec/renewTime", now.as_str());
        Ok(())
    };
    match registry.modify(actor, &LEASE, &key, Part::Main, refresh).await {
        Err(error) if error.is_not_found() => {
            let mut lease = Object::new(&LEASE, &key);
            refresh(&mut lease)?;
            registry.create(actor, &LEASE, lease, &WriteOptions::default()).await.map(drop)
        }
        outcome => outcome.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_says_what_it_has_and_keeps_its_times() {
        let node_config = NodeConfig {
            name: "n".into(),
            address: "192.0.2.1".parse().expect("an address"),
            pod_cidr: "10.244.0.0/24".parse().expect("a range"),
            port: 10250,
            data_dir: "/".into(),
            shutting_down: CancellationToken::new(),
        };
        let first =
            status(&node_config, &Value::Null, "2026-01-01T00:00:00Z".parse().expect("a time"));
        let second = status(&node_config, &first, "2026-01-01T00:05:00Z".parse().expect("a time"));
        let ready = |status: &Value| status["conditions"][3].clone();
        assert_eq!(ready(&second)["lastTransitionTime"], "2026-01-01T00:00:00Z");
        assert_eq!(ready(&second)["lastHeartbeatTime"], "2026-01-01T00:05:00Z");
        assert_eq!(first["addresses"][0]["address"], "192.0.2.1");
        assert_ne!(first["capacity"]["cpu"], "0");
    }
}
