//! A running pod, as one end of a test's connections.

use std::io;
use std::net::IpAddr;

use serde_json::{Value, json};

use crate::kubectl::Kubectl;
use crate::machines::Machine;
use crate::process::{eventually, in_cgroup};
use crate::sockets::{Connection, Namespace};

/// The text that pods send each other, by which a capture recognises their traffic.
pub const PAYLOAD: &str = "a pod's payload ";

/// A running pod of the image `testbox`, which serves HTTP on port 8080.
#[derive(Debug)]
pub struct Pod {
    /// Its network namespace.
    pub network: Namespace,
    /// Its `podIPs`.
    pub addresses: Vec<IpAddr>,
}

impl Pod {
    /// The manifest of a pod on this node, with its name as the label `app`.
    pub fn manifest(name: &str, node: &Machine) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
            "spec": {"nodeName": node.name(), "terminationGracePeriodSeconds": 0,
                "containers": [{"name": "main", "image": "testbox:v1"}]},
        })
    }

    /// Creates a pod on this node, and waits until it runs.
    pub fn start(cluster: &Kubectl, name: &str, node: &Machine) -> Self {
        cluster.apply(&Self::manifest(name, node).to_string());
        Self::running(cluster, name)
    }

    /// Waits until the pod of this name runs.
    pub fn running(cluster: &Kubectl, name: &str) -> Self {
        let runs = |pod: &Value| pod["status"]["phase"] == "Running";
        let pod = cluster.eventually_json(&format!("pod {name}"), "the pod runs", runs);

        let pids = in_cgroup(pod["metadata"]["uid"].as_str().expect("a uid"));
        let entries = pod["status"]["podIPs"].as_array().expect("a running pod has addresses");
        let addresses = entries.iter().map(|entry| entry["ip"].as_str()?.parse().ok());
        Self {
            network: Namespace::of_process(*pids.last().expect("a process")),
            addresses: Option::from_iter(addresses).expect("they are addresses"),
        }
    }

    /// Connects to `other` in each family that both pods have, exchanges packets of full size, and
    /// checks that the source address is kept.
    pub fn connect(&self, other: &Self) -> io::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for (source, target) in self.addresses.iter().zip(&other.addresses) {
            let listener = other.network.listen(*target, 0);
            let connection = Connection::open(&self.network, listener.local_addr()?, &listener)?;
            assert_eq!(connection.source, *source, "towards {target}");
            connection.exchange(PAYLOAD.repeat(1000).as_bytes())?;
            connections.push(connection);
        }
        Ok(connections)
    }

    /// Waits until [`Self::connect`] succeeds.
    pub fn reaches(&self, other: &Self, when: &str) {
        let what = format!("{:?} reaches {:?} {when}", self.addresses, other.addresses);
        eventually(&what, || self.connect(other).ok());
    }
}
