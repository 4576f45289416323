//! Host ports of this node's pods, as Services of one endpoint each: what the CNI plugin `portmap` does.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::DirtySet;
use super::desired::PORTS;
use super::ingress_ports::ServedPorts;
use super::local_pods::LocalPods;
use super::plan::{Endpoint, Protocol, Service, ServicePort, Slice};
use api::kinds::POD;
use api::{HasFamily as _, Ips, Key, Object};
use controller_runtime::view::{ObjectRef, Pod};
use controller_runtime::{Context, node_pods};

/// The capacity of the channel of pod changes.
const CHANGES: usize = 64;
/// Distinguishes pods in the dirty set: no Service name has this prefix.
pub(super) const PREFIX: &str = "pod:";

/// This node's pods that have host ports, by their names in the dirty set.
#[derive(Debug, Clone, Default)]
pub(super) struct HostPorts {
    ports: Arc<Mutex<BTreeMap<String, PodPorts>>>,
    synced: watch::Sender<bool>,
}

#[derive(Debug, Clone, PartialEq)]
struct PodPorts {
    key: Key,
    uid: String,
    planned: (Service, Slice),
}

impl HostPorts {
    /// A pod's host ports as a Service and a slice. The outer `None` means that `name` is a
    /// Service.
    pub(super) fn get(&self, name: &str) -> Option<Option<(Service, Slice)>> {
        name.starts_with(PREFIX).then(|| self.ports.lock().get(name).map(|pod| pod.planned.clone()))
    }

    /// The pod of this name in the dirty set, for an event.
    pub(super) fn reference(&self, name: &str) -> Option<ObjectRef> {
        let PodPorts { key, uid, .. } = self.ports.lock().get(name)?.clone();
        Some(ObjectRef { kind: POD.clone(), key, uid, revision: 0 })
    }

    /// Marks all pods that have host ports.
    pub(super) fn mark_all(&self, dirty: &DirtySet) {
        self.ports.lock().keys().for_each(|name| dirty.add(name.clone()));
    }

    /// Whether a pod has this TCP port on all the node's addresses of a family.
    pub(super) fn has(&self, port: u16, served: &ServedPorts) -> bool {
        self.ports.lock().iter().any(|(name, pod)| {
            pod.planned.0.ports.iter().flat_map(ServicePort::node_frontends).any(|frontend| {
                (frontend.protocol, frontend.port) == (Protocol::Tcp, port)
                    && frontend.is_node_port()
                    && !served.withholds(frontend, name)
            })
        })
    }

    /// Returns once the initial list of pods has been processed.
    pub(super) async fn synced(&self) {
        // This fails only if the sender is dropped, and `self` holds it.
        let _ = self.synced.subscribe().wait_for(|synced| *synced).await;
    }

    /// Follows the node's pods until `stop`, and marks those whose host ports change. The same
    /// watch feeds `local_pods`.
    pub(super) async fn follow(
        &self,
        context: &Context,
        node: &str,
        local_pods: &LocalPods,
        dirty: &DirtySet,
        stop: CancellationToken,
    ) {
        let (sender, mut changes) = mpsc::channel(CHANGES);
        let read = async {
            while let Some(change) = changes.recv().await {
                match change {
                    node_pods::Change::Now(pod) => {
                        let with_pod = |planned| PodPorts {
                            key: pod.key(),
                            uid: pod.uid().to_owned(),
                            planned,
                        };
                        let networked = with_addresses(&pod);
                        local_pods.set(&pod.key(), networked.as_ref().map(|(_, ips)| *ips), dirty);
                        let planned = networked.and_then(|(pod, ips)| ports(&pod, ips));
                        self.set(&pod.key(), planned.map(with_pod), dirty);
                    }
                    node_pods::Change::Gone(key) => {
                        local_pods.set(&key, None, dirty);
                        self.set(&key, None, dirty);
                    }
                    node_pods::Change::Synced => {
                        self.synced.send_replace(true);
                    }
                }
            }
        };
        tokio::join!(node_pods::follow(context, node.to_owned(), sender, stop), read);
    }

    fn set(&self, pod: &Key, ports: Option<PodPorts>, dirty: &DirtySet) {
        let name = format!("{PREFIX}{pod}");
        let mut all = self.ports.lock();
        let before = match ports.clone() {
            Some(ports) => all.insert(name.clone(), ports),
            None => all.remove(&name),
        };
        if before != ports {
            dirty.add(name);
            dirty.add(PORTS.to_owned());
        }
    }
}

/// A pod that runs in a network of its own, and its addresses there.
fn with_addresses(object: &Object) -> Option<(Pod, Ips)> {
    if object.get("/spec/hostNetwork").is_some_and(|host| host == true) {
        return None;
    }
    let pod: Pod = object.typed().ok()?;
    if pod.is_terminal() {
        return None;
    }
    let addresses = Ips::first_of_each(pod.addresses.iter().filter_map(|text| text.parse().ok()))?;
    Some((pod, addresses))
}

/// A pod's host ports, if it has any.
fn ports(pod: &Pod, addresses: Ips) -> Option<(Service, Slice)> {
    let mut service = Service::default();
    let mut slice = Slice::default();
    for (nth, port) in pod.spec.host_ports.iter().enumerate() {
        let (Ok(outside), Ok(inside), Some(protocol)) = (
            u16::try_from(port.host_port),
            u16::try_from(port.container_port),
            Protocol::parse(Some(&port.protocol)),
        ) else {
            continue;
        };
        // As with `portmap`, the `hostIP` 0.0.0.0 or `::` stands for its own family only.
        let node_addresses = match port.host_ip.parse() {
            Ok(address) => vec![address],
            Err(_) => addresses.iter().map(|address| address.family().unspecified()).collect(),
        };
        let target =
            ServicePort { name: nth.to_string(), protocol, port: inside, ..ServicePort::default() };
        service.ports.push(ServicePort {
            node_port: Some(outside),
            node_addresses,
            ..target.clone()
        });
        slice.ports.push(target);
    }
    slice.endpoints.extend(addresses.iter().map(Endpoint::local));
    (!service.ports.is_empty()).then_some((service, slice))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value, status: Value) -> Object {
        let metadata = json!({"name": "web", "namespace": "default", "uid": "u"});
        let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status});
        Object::from_value(object).expect("an object")
    }

    #[test]
    fn a_running_pod_has_its_host_ports_and_no_other() {
        let ports_of = |extra: Value, status: Value| {
            let mut spec = json!({"containers": [{"name": "a", "ports": [
                {"containerPort": 8080, "hostPort": 80, "protocol": "TCP"},
                {"containerPort": 53, "hostPort": 53, "hostIP": "127.0.0.1", "protocol": "UDP"},
                {"containerPort": 9090, "protocol": "TCP"},
            ]}]});
            spec["hostNetwork"] = extra;
            with_addresses(&pod(spec, status)).and_then(|(pod, addresses)| ports(&pod, addresses))
        };
        let addresses = json!([{"ip": "10.244.0.5"}, {"ip": "fd00::5"}]);
        let running = json!({"phase": "Running", "podIP": "10.244.0.5", "podIPs": addresses});
        let (service, slice) = ports_of(json!(false), running.clone()).expect("it has some");
        let frontends = service.ports.iter().flat_map(ServicePort::node_frontends);
        let node_ports = Vec::from_iter(frontends.map(|at| format!("{} {}", at.address, at.port)));
        assert_eq!(node_ports, ["0.0.0.0 80", ":: 80", "127.0.0.1 53"]);
        assert_eq!(slice.ports[0].port, 8080);
        assert_eq!(slice.endpoints.len(), 2);
        assert_eq!(ports_of(json!(true), running), None, "its ports are the host's");
        assert_eq!(ports_of(json!(false), json!({"phase": "Pending"})), None, "no address yet");
        let over = json!({"phase": "Succeeded", "podIP": "10.244.0.5"});
        assert_eq!(ports_of(json!(false), over), None);
    }
}
