//! The addresses that a pod calls, as far as its settings and its errors tell. Pure.
//!
//! Only host and port are kept, so no password in a URL is ever shown.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use object_model::ip::join_host_port;
use object_model::{Key, Object};
use serde_json::Value;

use super::log::{Log, is_lookup_error, is_network_error};
use crate::{containers, field, items, text};

/// The most addresses of one pod that are followed.
const ADDRESSES_MAX: usize = 16;
/// The schemes whose URLs name a server, unlike `s3://bucket`.
const SCHEMES: [&str; 16] = [
    "http",
    "https",
    "ws",
    "wss",
    "grpc",
    "tcp",
    "udp",
    "postgres",
    "postgresql",
    "mysql",
    "mariadb",
    "redis",
    "mongodb",
    "amqp",
    "nats",
    "mqtt",
];
/// In the errors of common resolvers, the name follows one of these.
const BEFORE_NAME: [&str; 9] = [
    ": lookup ",
    "bad address '",
    "ENOTFOUND ",
    "EAI_AGAIN ",
    "resolve host: ",
    "resolve '",
    "UnknownHostException: ",
    "host name \"",
    "in upstream \"",
];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub host: String,
    pub port: Option<u16>,
}

/// How sure it is that a pod calls an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// A text has the form `name:80`, which an image has too.
    Shape,
    /// A ConfigMap that other workloads may share gives it as an address.
    SharedSetting,
    /// The pod's own variables or arguments do.
    OwnSetting,
    /// The log says that the call fails.
    Failure,
}

/// A way to read a host name as one of the cluster.
#[derive(Debug, PartialEq, Eq)]
pub struct ClusterName {
    pub service: Key,
    /// The first label of `POD.SERVICE`.
    pub pod: Option<String>,
    /// It cannot be a name of the internet.
    pub is_certain: bool,
}

impl std::fmt::Display for Address {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.port {
            Some(port) => out.write_str(&join_host_port(&self.host, port)),
            None => out.write_str(&self.host),
        }
    }
}

impl Address {
    /// Reads `HOST[:PORT]` at the start of a text.
    fn leading(text: &str) -> Option<Self> {
        if let Some(rest) = text.strip_prefix('[') {
            return Self::after_bracket(rest);
        }

        let is_part = |c: char| c.is_ascii_alphanumeric() || ".-_:$%{".contains(c);
        let word = text.split(|c| !is_part(c)).next()?.trim_end_matches([':', '.']);
        let (host, port) = match word.split_once(':') {
            Some((host, port)) => (host, Some(port.parse::<u16>().ok()?)),
            None => (word, None),
        };

        let is_name = host.starts_with(|c: char| c.is_ascii_alphabetic())
            && !host.contains(['$', '%', '{'])
            && !host.contains("..");
        let is_ip = host.parse::<IpAddr>().is_ok_and(|address| !address.is_unspecified());
        (is_name || is_ip).then(|| Self { host: host.trim_end_matches('.').to_lowercase(), port })
    }

    /// Reads the rest of `[IPV6]` or `[IPV6]:PORT`.
    fn after_bracket(text: &str) -> Option<Self> {
        let (host, rest) = text.split_once(']')?;
        let address: Ipv6Addr = host.parse().ok()?;
        let digits =
            rest.strip_prefix(':').and_then(|it| it.split(|c: char| !c.is_ascii_digit()).next());
        let port = digits.and_then(|digits| digits.parse().ok());
        (!address.is_unspecified()).then(|| Self { host: address.to_string(), port })
    }

    fn of_url(word: &str) -> Option<Self> {
        let (before, rest) = word.split_once("://")?;
        let scheme = before.rsplit(|c: char| !c.is_ascii_alphanumeric()).next()?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        // The slash may be part of a password.
        if !SCHEMES.contains(&scheme) || path.contains('@') {
            return None;
        }

        let address = Self::leading(authority.rsplit('@').next()?)?;
        let default = match scheme {
            "http" | "ws" => Some(80),
            "https" | "wss" => Some(443),
            _ => None,
        };
        Some(Self { port: address.port.or(default), ..address })
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|address| address.is_loopback())
    }

    /// The Services that the name may mean to a pod of `namespace`, in the order of its search list.
    pub fn cluster_names(&self, namespace: &str) -> Vec<ClusterName> {
        if self.is_loopback() || self.ip().is_some() {
            return Vec::new();
        }
        let name = |pod: Option<&str>, service: &str, namespace: &str, is_certain: bool| {
            let service = Key::namespaced(namespace, service);
            ClusterName { service, pod: pod.map(str::to_owned), is_certain }
        };
        let is_own_domain = self.host.ends_with(".svc") || self.host.ends_with(".cluster.local");

        let labels = Vec::from_iter(self.host.split('.'));
        match labels[..] {
            [service] => vec![name(None, service, namespace, true)],
            [service, namespace, "svc", ..] => vec![name(None, service, namespace, is_own_domain)],
            [pod, service, namespace, "svc", ..] => {
                vec![name(Some(pod), service, namespace, is_own_domain)]
            }
            [first, second] => {
                vec![name(Some(first), second, namespace, false), name(None, first, second, false)]
            }
            [pod, service, namespace] => vec![name(Some(pod), service, namespace, false)],
            _ => Vec::new(),
        }
    }
}

/// The addresses in a pod's arguments, variables and errors, the surest first.
pub fn called_by(pod: &Object, settings: &[Object], logs: &[Log]) -> Vec<(Address, Evidence)> {
    let mut found: Vec<(Address, Evidence)> = Vec::new();
    for container in containers(pod) {
        for argument in items(&container["command"]).iter().chain(items(&container["args"])) {
            found.extend(in_text(text(argument), Evidence::OwnSetting));
        }
        found.extend(in_variables(container, settings));
    }

    for line in logs.iter().flat_map(Log::errors).filter(|line| is_network_error(line)) {
        found.extend(in_text(line, Evidence::Failure));
        for (address, evidence) in &mut found {
            let is_address = *evidence > Evidence::Shape || address.is_loopback();
            if is_address && names_host(line, &address.host) {
                *evidence = Evidence::Failure;
            }
        }

        if is_lookup_error(line) {
            let name = BEFORE_NAME.iter().find_map(|it| Address::leading(line.split_once(it)?.1));
            found.extend(name.map(|address| (address, Evidence::Failure)));
        }
    }

    // These names are in the pod's /etc/hosts.
    let aliases = pod.items("/spec/hostAliases").iter().flat_map(|it| items(&it["hostnames"]));
    let local = Vec::from_iter(aliases.map(text).chain([pod.name(), field(pod, "/spec/hostname")]));
    found.retain(|(address, _)| !local.contains(&address.host.as_str()));

    found.sort_by_key(|(address, evidence)| (std::cmp::Reverse(*evidence), address.port.is_none()));
    let mut distinct: Vec<(Address, Evidence)> = Vec::new();
    for (address, evidence) in found {
        let is_known = distinct.iter().any(|(known, _)| {
            known.host == address.host && (address.port.is_none() || known.port == address.port)
        });
        if !is_known && distinct.len() < ADDRESSES_MAX {
            distinct.push((address, evidence));
        }
    }
    distinct
}

/// Whether a line has a host's name or address as a word.
pub(super) fn names_host(line: &str, host: &str) -> bool {
    if host.contains(':') {
        return line.contains(&format!("[{host}]"));
    }
    let mut words = line.split(|c: char| !c.is_alphanumeric() && !".-".contains(c));
    !host.is_empty() && words.any(|word| word == host)
}

/// Whether a flag or variable of this name holds addresses that the program does not call.
fn is_no_callee(name: &str) -> bool {
    let name = name.to_lowercase();
    ["advertise", "listen", "bind", "no_proxy", "origin", "allowed"]
        .iter()
        .any(|it| name.contains(it))
}

/// URLs and the full names of Services get `evidence`.
fn in_text(text: &str, evidence: Evidence) -> Vec<(Address, Evidence)> {
    let mut found = Vec::new();
    for word in text.split_whitespace() {
        if word.split_once('=').is_some_and(|(name, _)| is_no_callee(name)) {
            continue;
        }
        if word.contains("://") {
            found.extend(Address::of_url(word).map(|address| (address, evidence)));
            continue;
        }
        for address in word.split(['=', ',', '"', '\'', '(', '@']).filter_map(Address::leading) {
            if address.host.split('.').skip(2).any(|label| label == "svc") {
                found.push((address, evidence));
            } else if address.port.is_some() || address.ip().is_some() {
                found.push((address, Evidence::Shape));
            }
        }
    }
    found
}

fn in_variables(container: &Value, settings: &[Object]) -> Vec<(Address, Evidence)> {
    let mut variables = BTreeMap::new();
    for source in items(&container["envFrom"]) {
        for (name, value) in
            data(settings, &source["configMapRef"]).as_object().into_iter().flatten()
        {
            variables.insert(name.as_str(), (text(value), Evidence::SharedSetting));
        }
    }
    for variable in items(&container["env"]) {
        let reference = &variable["valueFrom"]["configMapKeyRef"];
        let referred = &data(settings, reference)[text(&reference["key"])];
        let value = text(variable.get("value").unwrap_or(referred));
        variables.insert(text(&variable["name"]), (value, Evidence::OwnSetting));
    }

    variables.retain(|name, _| !is_no_callee(name));

    let mut found = Vec::new();
    for (name, (value, evidence)) in &variables {
        let prefix = ["_HOST", "_ADDR", "_ADDRESS"].iter().find_map(|end| name.strip_suffix(end));
        let is_plain = !value.contains(['/', '@', ' ']) && !matches!(*value, "true" | "false");
        match prefix.zip(Address::leading(value)) {
            Some((prefix, address)) if is_plain => {
                let port =
                    variables.get(format!("{prefix}_PORT").as_str()).map(|it| it.0.parse::<u16>());
                let port = address.port.or_else(|| port?.ok());
                found.push((Address { port, ..address }, *evidence));
            }
            _ => found.extend(in_text(value, *evidence)),
        }
    }
    found
}

/// The data of the ConfigMap that a reference names.
fn data<'a>(settings: &'a [Object], reference: &Value) -> &'a Value {
    let found =
        settings.iter().find(|it| it.kind() == "ConfigMap" && reference["name"] == it.name());
    found.and_then(|config_map| config_map.get("/data")).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_addresses_are_read_in_brackets() {
        let text = "[error] [::]:80 http://user:secret@[FD00:0::1]/a dial [fd00::2]:5432: refused";
        let found = in_text(text, Evidence::Failure).into_iter().map(|it| it.0.to_string());
        assert_eq!(Vec::from_iter(found), ["[fd00::1]:80", "[fd00::2]:5432"]);
    }
}
