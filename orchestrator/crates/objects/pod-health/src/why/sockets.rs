//! Compares the ports that Services and probes lead to with the sockets of a pod. Pure.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use object_model::observed::ListeningSocket;
use object_model::{IpFamily, Object};
use serde_json::Value;

use super::remedy::only;
use crate::network_policy::protocol_of;
use crate::{containers, items, list, pod_ips};

/// Charts list ports that are switched off.
pub(super) const UNPROVEN_PORT: &str = "a client needs this port. It may as well be unused.";

/// The complete list of a pod's sockets.
#[derive(Clone, Copy)]
pub(super) struct Listening<'a> {
    pub(super) pod: &'a Object,
    pub(super) sockets: &'a [ListeningSocket],
    /// The family in which clients connect.
    pub(super) family: IpFamily,
}

impl Listening<'_> {
    /// Whether a client outside the pod reaches this port.
    pub(super) fn accepts(self, protocol: &str, port: u16) -> bool {
        let address = pod_ips(self.pod).and_then(|addresses| addresses.get(self.family));
        let address = SocketAddr::new(address.unwrap_or_else(|| self.family.unspecified()), port);
        self.sockets.iter().any(|socket| socket.accepts(protocol, address))
    }

    /// The one port that a client outside the pod reaches.
    pub(super) fn only_port(self, protocol: &str) -> Option<u16> {
        let ports = BTreeSet::from_iter(self.sockets.iter().map(|socket| socket.port));
        only(ports.into_iter().filter(|port| self.accepts(protocol, *port)))
    }

    /// The remedy, if the program has this port only at an address that is not the pod's.
    pub(super) fn wrong_address(self, protocol: &str, port: u16) -> Option<String> {
        let socket = self.sockets.iter().find(|it| it.port == port && it.protocol == protocol)?;
        let clients = if socket.address.is_loopback() {
            "only the pod itself reaches it".to_owned()
        } else {
            format!("it gets no traffic for the pod's {} address", self.family)
        };
        let wanted = SocketAddr::new(self.family.unspecified(), port);
        Some(format!("Make the program listen on {wanted}. On {} {clients}", socket.address))
    }

    /// `Pod web listens on 127.0.0.1:80 (TCP).`
    pub(super) fn sentence(self) -> String {
        let all = self.sockets.iter().map(|socket| {
            format!("{} ({})", SocketAddr::new(socket.address, socket.port), socket.protocol)
        });
        let all = if self.sockets.is_empty() { "no port".to_owned() } else { list(all) };
        format!("Pod {} listens on {all}.", self.pod.name())
    }
}

/// The number of a port that is given by its number, or by its name in the pod.
pub(super) fn port_number(pod: &Object, port: &Value, protocol: &str) -> Option<u16> {
    let mut declared = containers(pod).flat_map(|container| items(&container["ports"]));
    let number = match port.as_str() {
        Some(name) => {
            &declared.find(|it| it["name"] == name && protocol_of(it) == protocol)?["containerPort"]
        }
        None => port,
    };
    u16::try_from(number.as_u64()?).ok()
}

/// The name or number to which a port of a Service leads.
pub(super) fn target_of(port: &Value) -> &Value {
    port.get("targetPort").unwrap_or_else(|| &port["port"])
}

/// The port of this pod to which a port of a Service leads.
pub(super) fn target_number(pod: &Object, port: &Value) -> Option<u16> {
    port_number(pod, target_of(port), protocol_of(port))
}
