//! What the cluster's own names stand for: Kubernetes' DNS specification, version 1.1. No sockets, no
//! clock.
//!
//! | name, below the cluster's domain | stands for |
//! |---|---|
//! | `service.namespace.svc` | the Service's address; every ready endpoint of a headless one |
//! | `host.service.namespace.svc` | one endpoint, by its host name or its address with dashes |
//! | `_port._protocol.service.namespace.svc` | the same addresses, and their port as SRV |
//! | `10-244-0-7.namespace.pod` | the address that the name says |
//!
//! A name that exists without a record of the type asked for is "no data"; it must not be "no such
//! name", or resolvers would take the denial for the other types too.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_resolver::proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use serde_json::Value;

use api::Cidr;
use client::view::{EndpointSlice, Service};

/// How long a client may keep an answer, in seconds: endpoints come and go.
const TTL: u32 = 5;
/// The specification's version never changes under a name that says it.
const VERSION_TTL: u32 = 28_800;
const VERSION: &str = "1.1.0";
/// External names may lead from one to the next; a longer chain is a loop.
const ALIASES_MAX: usize = 8;

/// The objects that names are made of.
pub(super) trait Objects {
    fn has_namespace(&self, name: &str) -> bool;
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>>;
    /// Namespace and name of the Service with this address.
    fn service_at(&self, address: IpAddr) -> Option<(String, String)>;
    /// The slices with an endpoint of this address, each with namespace and name of its Service.
    fn slices_at(&self, address: IpAddr) -> Vec<(String, String, Arc<EndpointSlice>)>;
}

/// What is to be said to a question.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Answer {
    /// Records of the name, and others that save the client a question.
    Records(Vec<Record>, Vec<Record>),
    /// The name exists and has no record of this type.
    NoData,
    /// There is no such name.
    NoName,
    /// The name stands for one outside the cluster: these records, and whatever that one has.
    Alias(Vec<Record>, Name),
    /// Not a name of this cluster.
    Elsewhere,
}

/// The cluster's names.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    domain: Name,
    /// The ranges of pods and Services: nobody else can name their addresses.
    ranges: [Cidr; 2],
    /// The name server's own address.
    server: Ipv4Addr,
}

/// What a name stands for, before the type asked for is looked at.
enum Found {
    /// Nothing but names below it.
    Parent,
    Version,
    Targets(Vec<Target>),
    /// An external name.
    Alias(String),
}

/// One address behind a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    /// The name that stands for this address alone.
    host: Vec<String>,
    address: IpAddr,
    /// `None` for an endpoint without declared ports.
    port: Option<u16>,
}

/// Which targets of a Service are asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pick<'a> {
    All,
    Host(&'a str),
    Port { name: &'a str, protocol: &'a str },
}

impl Pick<'_> {
    fn has_port(self, name: Option<&str>, protocol: Option<&str>) -> bool {
        let Self::Port { name: wanted, protocol: by } = self else { return true };
        name.unwrap_or_default().eq_ignore_ascii_case(wanted)
            && protocol.unwrap_or("TCP").eq_ignore_ascii_case(by)
    }
}

impl Zone {
    /// The zone `domain`, served at `server`.
    pub(super) fn new(domain: Name, ranges: [Cidr; 2], server: Ipv4Addr) -> Self {
        Self { domain, ranges, server }
    }

    /// Answers one question.
    pub(super) fn answer(&self, name: &Name, kind: RecordType, objects: &impl Objects) -> Answer {
        if !self.domain.zone_of(name) {
            return self.reverse(name, kind, objects);
        }
        let (mut aliases, mut name) = (Vec::new(), name.clone());
        while aliases.len() < ALIASES_MAX {
            let alias = match self.find(&name, objects) {
                None if aliases.is_empty() => return Answer::NoName,
                None => break,
                Some(Found::Alias(alias)) => alias,
                Some(found) => return self.records(&name, kind, &found, aliases),
            };
            let Ok(target) = fully_qualified(&alias) else { return Answer::NoName };
            aliases.push(record(&name, TTL, RData::CNAME(CNAME(target.clone()))));
            match kind {
                RecordType::CNAME => return Answer::Records(aliases, Vec::new()),
                RecordType::A | RecordType::AAAA => {}
                _ => return Answer::NoData,
            }
            if !self.domain.zone_of(&target) {
                return Answer::Alias(aliases, target);
            }
            name = target;
        }
        // An alias that leads nowhere is an alias without an address.
        Answer::Records(aliases, Vec::new())
    }

    /// The record that says who answers for the zone; it goes with every "no".
    pub(super) fn authority(&self) -> Record {
        let (primary, mail) = (self.below(&["ns", "dns"]), self.below(&["hostmaster"]));
        let soa = SOA::new(primary, mail, 1, 7200, 1800, 86_400, TTL);
        record(&self.domain, TTL, RData::SOA(soa))
    }

    fn find(&self, name: &Name, objects: &impl Objects) -> Option<Found> {
        let own = name.iter().count() - self.domain.iter().count();
        let labels: Vec<String> = name
            .iter()
            .take(own)
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase())
            .collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        match labels[..] {
            [] | ["dns" | "svc" | "pod"] => Some(Found::Parent),
            ["dns-version"] => Some(Found::Version),
            ["ns", "dns"] => {
                let host = vec!["ns".to_owned(), "dns".to_owned()];
                Some(Found::Targets(vec![Target { host, address: self.server.into(), port: None }]))
            }
            [namespace, "svc" | "pod"] => objects.has_namespace(namespace).then_some(Found::Parent),
            [address, namespace, "pod"] => pod(address, namespace, objects),
            [name, namespace, "svc"] => service(name, namespace, Pick::All, objects),
            [host, name, namespace, "svc"] => service(name, namespace, Pick::Host(host), objects),
            [port, protocol, name, namespace, "svc"] => {
                let (name_of_port, protocol) =
                    (port.strip_prefix('_')?, protocol.strip_prefix('_')?);
                let pick = Pick::Port { name: name_of_port, protocol };
                service(name, namespace, pick, objects)
            }
            _ => None,
        }
    }

    fn records(
        &self,
        name: &Name,
        kind: RecordType,
        found: &Found,
        mut before: Vec<Record>,
    ) -> Answer {
        let mut extra = Vec::new();
        let aliased = !before.is_empty();
        match (found, kind) {
            (Found::Targets(targets), RecordType::A | RecordType::AAAA) => {
                let addresses: BTreeSet<IpAddr> = targets.iter().map(|one| one.address).collect();
                let data =
                    addresses.into_iter().map(address).filter(|data| data.record_type() == kind);
                before.extend(data.map(|data| record(name, TTL, data)));
            }
            (Found::Targets(targets), RecordType::SRV) => {
                (before, extra) = self.services(name, targets);
            }
            (Found::Version, RecordType::TXT) => {
                let text = TXT::try_from(VERSION.to_owned()).expect("a short text");
                before.push(record(name, VERSION_TTL, RData::TXT(text)));
            }
            (Found::Parent, RecordType::SOA) if *name == self.domain => {
                before.push(self.authority());
            }
            (Found::Parent, RecordType::NS) if *name == self.domain => {
                let server = self.below(&["ns", "dns"]);
                extra.push(record(&server, TTL, address(self.server.into())));
                before.push(record(name, TTL, RData::NS(NS(server))));
            }
            _ => {}
        }
        if before.is_empty() && !aliased { Answer::NoData } else { Answer::Records(before, extra) }
    }

    /// SRV records of equal weight, and the addresses of the names in them.
    fn services(&self, name: &Name, targets: &[Target]) -> (Vec<Record>, Vec<Record>) {
        let with_port: BTreeSet<(&Target, u16)> =
            targets.iter().filter_map(|target| Some((target, target.port?))).collect();
        let weight = 100 / u16::try_from(with_port.len().clamp(1, 100)).unwrap_or(100);
        let (mut records, mut addresses) = (Vec::new(), BTreeSet::new());
        for (target, port) in with_port {
            let host = self.below(&target.host.iter().map(String::as_str).collect::<Vec<_>>());
            let data = RData::SRV(SRV::new(0, weight, port, host.clone()));
            records.push(record(name, TTL, data));
            addresses.insert((host, target.address));
        }
        let extra = addresses.into_iter().map(|(host, ip)| record(&host, TTL, address(ip)));
        (records, extra.collect())
    }

    /// Names of addresses. Those that the cluster cannot name are asked for elsewhere, unless they are
    /// in its own ranges.
    fn reverse(&self, name: &Name, kind: RecordType, objects: &impl Objects) -> Answer {
        let Some(address) = reversed(name) else { return Answer::Elsewhere };
        let names = match objects.service_at(address) {
            Some((namespace, service)) => vec![self.below(&[&service, &namespace, "svc"])],
            None => self.hosts_at(address, objects),
        };
        let own = |range: &Cidr| matches!(address, IpAddr::V4(address) if range.contains(address));
        match (names.is_empty(), kind) {
            (true, _) if self.ranges.iter().any(own) => Answer::NoName,
            (true, _) => Answer::Elsewhere,
            (false, RecordType::PTR) => {
                let data = names.into_iter().map(|host| RData::PTR(PTR(host)));
                Answer::Records(data.map(|data| record(name, TTL, data)).collect(), Vec::new())
            }
            (false, _) => Answer::NoData,
        }
    }

    fn hosts_at(&self, address: IpAddr, objects: &impl Objects) -> Vec<Name> {
        let mut names = BTreeSet::new();
        for (namespace, service, slice) in objects.slices_at(address) {
            let held = ready(&slice).filter(|(_, at)| *at == address);
            names.extend(held.map(|(host, _)| self.below(&[&host, &service, &namespace, "svc"])));
        }
        names.into_iter().collect()
    }

    fn below(&self, labels: &[&str]) -> Name {
        let name = Name::from_labels(labels.iter().map(|label| label.as_bytes()));
        let name = name.and_then(|name| name.append_domain(&self.domain));
        // Names of objects are DNS labels, and a chain of them that is too long has no name.
        name.unwrap_or_else(|_| self.domain.clone())
    }
}

/// The address that a pod's name says; whether a pod has it is not looked at.
fn pod(text: &str, namespace: &str, objects: &impl Objects) -> Option<Found> {
    let address = parse_dashed(text).filter(|_| objects.has_namespace(namespace))?;
    let host = vec![text.to_owned(), namespace.to_owned(), "pod".to_owned()];
    Some(Found::Targets(vec![Target { host, address, port: None }]))
}

fn parse_dashed(text: &str) -> Option<IpAddr> {
    let v4 = text.replace('-', ".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    v4.or_else(|| text.replace('-', ":").parse().ok())
}

fn service(name: &str, namespace: &str, pick: Pick<'_>, objects: &impl Objects) -> Option<Found> {
    let service = objects.service(namespace, name)?;
    let spec = &service.spec;
    if spec.kind == "ExternalName" {
        let is_name = pick == Pick::All && spec.external_name.parse::<IpAddr>().is_err();
        return is_name.then(|| Found::Alias(spec.external_name.clone()));
    }
    let host = [name, namespace, "svc"].map(str::to_owned).to_vec();
    let targets: Vec<Target> = match spec.cluster_ip.parse::<IpAddr>() {
        Ok(address) if !matches!(pick, Pick::Host(_)) => {
            let picked = spec.ports.iter().filter(|port| {
                let protocol = Some(port.protocol.as_str()).filter(|text| !text.is_empty());
                pick.has_port(Some(&port.name), protocol)
            });
            let target = |port: i64| Target { host: host.clone(), address, port: number(port) };
            picked.map(|port| target(port.port)).collect()
        }
        _ => {
            let slices = objects.slices(namespace, name);
            slices.iter().flat_map(|slice| endpoints(slice, pick, &host)).collect()
        }
    };
    (!targets.is_empty()).then_some(Found::Targets(targets))
}

fn number(port: i64) -> Option<u16> {
    u16::try_from(port).ok()
}

/// The endpoints of a slice that are picked, once for each of their ports.
fn endpoints(slice: &EndpointSlice, pick: Pick<'_>, service: &[String]) -> Vec<Target> {
    let text = |port: &Value, field: &str| port[field].as_str().map(str::to_owned);
    let ports: Vec<Option<u16>> = slice
        .ports
        .iter()
        .filter(|port| {
            let (name, protocol) = (text(port, "name"), text(port, "protocol"));
            pick.has_port(name.as_deref(), protocol.as_deref())
        })
        .map(|port| port["port"].as_i64().and_then(number))
        .collect();
    // A headless Service may have no ports at all; its endpoints have addresses all the same.
    let portless = slice.ports.is_empty() && !matches!(pick, Pick::Port { .. });
    let ports = if portless { vec![None] } else { ports };
    let picked = ready(slice).filter(|(host, _)| match pick {
        Pick::Host(wanted) => host == wanted,
        Pick::All | Pick::Port { .. } => true,
    });
    picked
        .flat_map(|(host, address)| {
            let host: Vec<String> = std::iter::once(host).chain(service.iter().cloned()).collect();
            ports.iter().map(move |port| Target { host: host.clone(), address, port: *port })
        })
        .collect()
}

/// Host name and address of each endpoint that is ready, or does not say.
fn ready(slice: &EndpointSlice) -> impl Iterator<Item = (String, IpAddr)> {
    let ready = slice.endpoints.iter().filter(|one| one["conditions"]["ready"] != false);
    ready.flat_map(|endpoint| {
        let addresses = endpoint["addresses"].as_array().into_iter().flatten();
        addresses.filter_map(|address| {
            let address: IpAddr = address.as_str()?.parse().ok()?;
            let host = endpoint["hostname"].as_str().filter(|host| !host.is_empty());
            let dashed = || address.to_string().replace(['.', ':'], "-");
            Some((host.map_or_else(dashed, str::to_ascii_lowercase), address))
        })
    })
}

/// The address whose name a reverse question asks for.
fn reversed(name: &Name) -> Option<IpAddr> {
    let range = name.parse_arpa_name().ok()?;
    (range.prefix_len() == range.max_prefix_len()).then(|| range.addr())
}

fn fully_qualified(text: &str) -> Result<Name, hickory_resolver::proto::ProtoError> {
    let mut name = Name::from_ascii(text)?;
    name.set_fqdn(true);
    Ok(name)
}

fn address(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    }
}

fn record(name: &Name, ttl: u32, data: RData) -> Record {
    Record::from_rdata(name.clone(), ttl, data)
}
