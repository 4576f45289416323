//! The cluster's DNS zone, per the Kubernetes DNS specification 1.1. No sockets, no clock. Pure.
//!
//! | name, below the cluster's domain | stands for |
//! |---|---|
//! | `service.namespace.svc` | the Service's addresses; every ready endpoint of a headless one |
//! | `host.service.namespace.svc` | one endpoint, by its host name or its address with dashes |
//! | `_port._protocol.service.namespace.svc` | the same addresses, and their port as SRV |
//! | `10-244-0-7.namespace.pod`, `fd00--7.namespace.pod` | the address that the name says |
//!
//! Below `clusterset.local`, the same names of Services stand for ServiceImports (KEP-1645). There
//! only a headless one has names for its endpoints: `host.cluster.service.namespace.svc`.
//!
//! Outside these domains, it answers for the [`Custom`] names and for the names of nodes.
//!
//! A name that exists without a record of the queried type gives NODATA. With NXDOMAIN, resolvers
//! would assume that the other types are absent too.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_resolver::proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use serde_json::Value;

use super::custom::{self, Custom};
use api::{IpRanges, Ips};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Service, cluster_ips};

/// How long a client may keep an answer, in seconds: endpoints come and go.
const TTL: u32 = 5;
/// The TTL of the `dns-version` record, which never changes.
const VERSION_TTL: u32 = 28_800;
const VERSION: &str = "1.1.0";
const CLUSTER_SET_DOMAIN: &str = "clusterset.local.";
/// A cluster gets this namespace when it joins a federation.
const FEDERATION_NAMESPACE: &str = "federation-system";
const CLUSTER_SET_VERSION: &str = "1.0.0";
/// The label of an imported slice that names the cluster of its endpoints.
const SOURCE_CLUSTER_LABEL: &str = "multicluster.kubernetes.io/source-cluster";
/// The longest chain of ExternalName Services; a longer chain counts as a loop.
const ALIASES_MAX: usize = 8;

/// The objects that DNS records are derived from.
pub(super) trait Objects {
    fn has_namespace(&self, name: &str) -> bool;
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    /// The Service that has the address and the slices of a ServiceImport.
    fn imported_service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>>;
    /// Those slices of a Service that may have an endpoint with this host name.
    fn slices_with_host(
        &self,
        namespace: &str,
        service: &str,
        host: &str,
    ) -> Vec<Arc<EndpointSlice>>;
    /// Namespace and name of the Service with this address.
    fn service_at(&self, address: IpAddr) -> Option<(String, String)>;
    /// The slices with an endpoint of this address, each with namespace and name of its Service.
    fn slices_at(&self, address: IpAddr) -> Vec<(String, String, Arc<EndpointSlice>)>;
    /// Whether a ServiceCIDR has this address.
    fn is_in_service_cidr(&self, address: IpAddr) -> bool;
    /// The internal addresses of the node of this name.
    fn node_addresses(&self, name: &str) -> Vec<IpAddr>;
}

/// The result of a lookup in the zone.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Lookup {
    /// The answer records, and the additional records.
    Records(Vec<Record>, Vec<Record>),
    /// The name exists and has no record of this type.
    NoData,
    /// The name does not exist (NXDOMAIN).
    NoName,
    /// CNAME records that lead to this name outside the cluster, which is resolved upstream.
    Alias(Vec<Record>, Name),
    /// Not a name of this cluster.
    Elsewhere,
}

/// The zone of the cluster's domain, and the reverse names of its addresses.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    domain: Name,
    cluster_set: Name,
    /// The pod and Service ranges, whose reverse lookups are never forwarded.
    ranges: [IpRanges; 2],
    /// The DNS server's own address.
    server: IpAddr,
}

/// The data at a name, for all record types.
enum Entry {
    /// The name only has names below it.
    Parent,
    Version(&'static str),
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

/// Selects the targets of a Service that a query names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetFilter<'a> {
    All,
    /// A host name, and for an import its cluster.
    Host(&'a str, Option<&'a str>),
    Port {
        name: &'a str,
        protocol: &'a str,
    },
}

impl<'a> TargetFilter<'a> {
    /// The filter for the labels `_name._protocol`; `None` if one lacks its underscore.
    fn port(name: &'a str, protocol: &'a str) -> Option<Self> {
        Some(Self::Port { name: name.strip_prefix('_')?, protocol: protocol.strip_prefix('_')? })
    }

    fn has_port(self, name: Option<&str>, protocol: Option<&str>) -> bool {
        let Self::Port { name: wanted, protocol: by } = self else { return true };
        name.unwrap_or_default().eq_ignore_ascii_case(wanted)
            && protocol.unwrap_or("TCP").eq_ignore_ascii_case(by)
    }
}

impl Zone {
    /// The zone `domain`, served at `server`.
    pub(super) fn new(domain: Name, ranges: [IpRanges; 2], server: IpAddr) -> Self {
        let cluster_set = Name::from_ascii(CLUSTER_SET_DOMAIN).expect("a valid name");
        Self { domain, cluster_set, ranges, server }
    }

    /// The cluster's domain or the cluster set's, if the name lies in one.
    fn domain_of(&self, name: &Name) -> Option<&Name> {
        [&self.domain, &self.cluster_set].into_iter().find(|domain| domain.zone_of(name))
    }

    /// [`Self::domain_of`], if that is served here. Another implementation of multi-cluster Services
    /// may have the cluster set's: outside a federation, or if the administrator says so.
    fn served_domain(&self, name: &Name, objects: &impl Objects, custom: &Custom) -> Option<&Name> {
        self.domain_of(name).filter(|domain| {
            **domain == self.domain
                || (objects.has_namespace(FEDERATION_NAMESPACE) && !custom.overrides(name, domain))
        })
    }

    /// Answers one question.
    pub(super) fn answer(
        &self,
        name: &Name,
        kind: RecordType,
        objects: &impl Objects,
        custom: &Custom,
    ) -> Lookup {
        if !self.is_own(name, objects, custom) {
            return self.reverse(name, kind, objects, custom);
        }

        // Follow CNAMEs for as long as they lead to names that are answered here.
        let mut aliases = Vec::new();
        let mut name = name.clone();
        while aliases.len() < ALIASES_MAX {
            let alias = match self.find(&name, objects, custom) {
                None if aliases.is_empty() => return Lookup::NoName,
                None => break,
                Some(Entry::Alias(alias)) => alias,
                Some(found) => return self.records(&name, kind, &found, aliases),
            };

            let Ok(target) = fully_qualified(&alias) else { return Lookup::NoName };
            aliases.push(record(&name, TTL, RData::CNAME(CNAME(target.clone()))));
            // A query of any other type goes on at the target (RFC 1034, 3.6.2).
            if matches!(kind, RecordType::CNAME | RecordType::ANY) {
                return Lookup::Records(aliases, Vec::new());
            }

            if !self.is_own(&target, objects, custom) {
                return Lookup::Alias(aliases, target);
            }
            name = target;
        }

        // A dangling CNAME is returned without an address.
        Lookup::Records(aliases, Vec::new())
    }

    /// The SOA record of the name's domain, which accompanies every negative response.
    pub(super) fn authority(&self, name: &Name) -> Option<Record> {
        let primary = self.name_in_zone(&["ns", "dns"]);
        let mail = self.name_in_zone(&["hostmaster"]);
        let soa = SOA::new(primary, mail, 1, 7200, 1800, 86_400, TTL);
        Some(record(self.domain_of(name)?, TTL, RData::SOA(soa)))
    }

    /// Whether the name is answered here.
    fn is_own(&self, name: &Name, objects: &impl Objects, custom: &Custom) -> bool {
        self.served_domain(name, objects, custom).is_some()
            || outside(name, objects, custom).is_some()
    }

    /// The data at a name; `None` if the name does not exist.
    fn find(&self, name: &Name, objects: &impl Objects, custom: &Custom) -> Option<Entry> {
        let Some(domain) = self.served_domain(name, objects, custom) else {
            return outside(name, objects, custom);
        };

        let own = name.iter().count() - domain.iter().count();
        let labels: Vec<String> = name
            .iter()
            .take(own)
            .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase())
            .collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();

        if *domain != self.domain {
            return in_cluster_set(&labels, objects);
        }
        match labels[..] {
            [] | ["dns" | "svc" | "pod"] => Some(Entry::Parent),
            ["dns-version"] => Some(Entry::Version(VERSION)),
            ["ns", "dns"] => {
                let host = vec!["ns".to_owned(), "dns".to_owned()];
                Some(Entry::Targets(vec![Target { host, address: self.server, port: None }]))
            }
            [namespace, "svc" | "pod"] if objects.has_namespace(namespace) => Some(Entry::Parent),
            [address, namespace, "pod"] => pod(address, namespace, objects),
            [name, namespace, "svc"] => service(name, namespace, TargetFilter::All, objects),
            [host, name, namespace, "svc"] => {
                service(name, namespace, TargetFilter::Host(host, None), objects)
            }
            [port, protocol, name, namespace, "svc"] => {
                service(name, namespace, TargetFilter::port(port, protocol)?, objects)
            }
            _ => None,
        }
    }

    /// An entry's records of the queried type. `answers` has the CNAMEs that have led to `name`.
    fn records(
        &self,
        name: &Name,
        kind: RecordType,
        found: &Entry,
        mut answers: Vec<Record>,
    ) -> Lookup {
        let mut extra = Vec::new();
        let aliased = !answers.is_empty();
        match (found, kind) {
            (Entry::Targets(targets), RecordType::A | RecordType::AAAA) => {
                let addresses: BTreeSet<IpAddr> =
                    targets.iter().map(|target| target.address).collect();
                let data =
                    addresses.into_iter().map(address).filter(|data| data.record_type() == kind);
                answers.extend(data.map(|data| record(name, TTL, data)));
            }
            (Entry::Targets(targets), RecordType::SRV) => {
                let (records, addresses) = self.srv_records(name, targets);
                answers.extend(records);
                extra = addresses;
            }
            (Entry::Version(version), RecordType::TXT) => {
                let text = TXT::try_from((*version).to_owned()).expect("a short text");
                answers.push(record(name, VERSION_TTL, RData::TXT(text)));
            }
            (Entry::Parent, RecordType::SOA) if self.domain_of(name) == Some(name) => {
                answers.extend(self.authority(name));
            }
            (Entry::Parent, RecordType::NS) if self.domain_of(name) == Some(name) => {
                let server = self.name_in_zone(&["ns", "dns"]);
                extra.push(record(&server, TTL, address(self.server)));
                answers.push(record(name, TTL, RData::NS(NS(server))));
            }
            _ => {}
        }

        if answers.is_empty() && !aliased {
            Lookup::NoData
        } else {
            Lookup::Records(answers, extra)
        }
    }

    /// SRV records of equal weight, and the addresses of the names in them.
    fn srv_records(&self, name: &Name, targets: &[Target]) -> (Vec<Record>, Vec<Record>) {
        let domain = self.domain_of(name).unwrap_or(&self.domain);
        let host_name =
            |labels: &[String]| name_in(domain, &Vec::from_iter(labels.iter().map(String::as_str)));
        let with_port = targets.iter().filter_map(|target| Some((target, target.port?)));

        // A host with an address of each family has one record for each port.
        let hosts =
            BTreeSet::from_iter(with_port.clone().map(|(target, port)| (&target.host, port)));
        let weight = 100 / u16::try_from(hosts.len().clamp(1, 100)).unwrap_or(100);
        let data = hosts.into_iter().map(|(host, port)| SRV::new(0, weight, port, host_name(host)));
        let records = data.map(|data| record(name, TTL, RData::SRV(data))).collect();

        let addresses = BTreeSet::from_iter(
            with_port.map(|(target, _)| (host_name(&target.host), target.address)),
        );
        let extra = addresses.into_iter().map(|(host, ip)| record(&host, TTL, address(ip)));
        (records, extra.collect())
    }

    /// A reverse lookup. An unknown address is forwarded, unless it is in the cluster's ranges.
    fn reverse(
        &self,
        name: &Name,
        kind: RecordType,
        objects: &impl Objects,
        custom: &Custom,
    ) -> Lookup {
        let Some(address) = reversed(name) else { return Lookup::Elsewhere };
        let names = match objects.service_at(address) {
            Some((namespace, service)) => vec![self.name_in_zone(&[&service, &namespace, "svc"])],
            None => self.hosts_at(address, objects),
        };
        let names = if names.is_empty() { custom.names_at(address) } else { names };

        let is_configured = self.ranges.iter().any(|ranges| ranges.contains(address));
        match (names.is_empty(), kind) {
            (true, _) if is_configured || objects.is_in_service_cidr(address) => Lookup::NoName,
            (true, _) => Lookup::Elsewhere,
            (false, RecordType::PTR) => {
                let data = names.into_iter().map(|host| RData::PTR(PTR(host)));
                Lookup::Records(data.map(|data| record(name, TTL, data)).collect(), Vec::new())
            }
            (false, _) => Lookup::NoData,
        }
    }

    /// The names of the ready endpoints that have this address.
    fn hosts_at(&self, address: IpAddr, objects: &impl Objects) -> Vec<Name> {
        let mut names = BTreeSet::new();
        for (namespace, service, slice) in objects.slices_at(address) {
            let held = ready(&slice).filter(|(_, at)| *at == address);
            names.extend(
                held.map(|(host, _)| self.name_in_zone(&[&host, &service, &namespace, "svc"])),
            );
        }
        names.into_iter().collect()
    }

    fn name_in_zone(&self, labels: &[&str]) -> Name {
        name_in(&self.domain, labels)
    }
}

fn name_in(domain: &Name, labels: &[&str]) -> Name {
    let name = Name::from_labels(labels.iter().map(|label| label.as_bytes()));
    let name = name.and_then(|name| name.append_domain(domain));
    // Object names are valid DNS labels, so this fails only if the whole name is too long.
    name.unwrap_or_else(|_| domain.clone())
}

/// The entry with these labels below `clusterset.local`.
fn in_cluster_set(labels: &[&str], objects: &impl Objects) -> Option<Entry> {
    let (name, namespace, target_filter) = match *labels {
        [] | ["svc"] => return Some(Entry::Parent),
        ["dns-version"] => return Some(Entry::Version(CLUSTER_SET_VERSION)),
        [namespace, "svc"] if objects.has_namespace(namespace) => return Some(Entry::Parent),
        [name, namespace, "svc"] => (name, namespace, TargetFilter::All),
        [first, second, name, namespace, "svc"] => {
            let host = TargetFilter::Host(first, Some(second));
            (name, namespace, TargetFilter::port(first, second).unwrap_or(host))
        }
        _ => return None,
    };

    let service = objects.imported_service(namespace, name)?;
    if matches!(target_filter, TargetFilter::Host(..)) && service.spec.cluster_ip != "None" {
        return None;
    }
    targets(&service, Some(name), target_filter, objects)
}

/// A custom name, or else the name of a node.
fn outside(name: &Name, objects: &impl Objects, custom: &Custom) -> Option<Entry> {
    let addresses = match custom.entry(name) {
        Some(custom::Entry::Alias(target)) => return Some(Entry::Alias(target.to_ascii())),
        Some(custom::Entry::Addresses(addresses)) => addresses.iter().copied().collect(),
        None => objects.node_addresses(name.to_lowercase().to_ascii().trim_end_matches('.')),
    };
    if addresses.is_empty() {
        return None;
    }

    let target = |address| Target { host: Vec::new(), address, port: None };
    Some(Entry::Targets(addresses.into_iter().map(target).collect()))
}

/// The address encoded in a pod's DNS name. Does not check that a pod has it.
fn pod(text: &str, namespace: &str, objects: &impl Objects) -> Option<Entry> {
    let address = parse_dashed(text)?;
    if !objects.has_namespace(namespace) {
        return None;
    }

    let host = vec![text.to_owned(), namespace.to_owned(), "pod".to_owned()];
    Some(Entry::Targets(vec![Target { host, address, port: None }]))
}

/// Parses an address that has dashes for its dots or colons, as `10-244-0-7`.
pub(super) fn parse_dashed(text: &str) -> Option<IpAddr> {
    let v4 = text.replace('-', ".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    v4.or_else(|| text.replace('-', ":").parse().ok())
}

fn service(
    name: &str,
    namespace: &str,
    target_filter: TargetFilter<'_>,
    objects: &impl Objects,
) -> Option<Entry> {
    let service = objects.service(namespace, name)?;
    let spec = &service.spec;
    if spec.kind == "ExternalName" {
        let is_name =
            target_filter == TargetFilter::All && spec.external_name.parse::<IpAddr>().is_err();
        return if is_name { Some(Entry::Alias(spec.external_name.clone())) } else { None };
    }
    targets(&service, None, target_filter, objects)
}

/// The addresses of a Service: under its own name, or under that of the `import` that it stands for.
fn targets(
    service: &Service,
    import: Option<&str>,
    target_filter: TargetFilter<'_>,
    objects: &impl Objects,
) -> Option<Entry> {
    let spec = &service.spec;
    let namespace = &*service.meta.namespace;
    let name = &*service.meta.name;
    let host = [import.unwrap_or(name), namespace, "svc"].map(str::to_owned).to_vec();

    let targets: Vec<Target> = match Ips::first_of_each(cluster_ips(service)) {
        Some(addresses) if !matches!(target_filter, TargetFilter::Host(..)) => {
            let picked = spec.ports.iter().filter(|port| {
                let protocol = Some(port.protocol.as_str()).filter(|text| !text.is_empty());
                target_filter.has_port(Some(&port.name), protocol)
            });
            let target = |address, port| Target { host: host.clone(), address, port: number(port) };
            picked.flat_map(|port| addresses.iter().map(move |ip| target(ip, port.port))).collect()
        }
        _ => {
            // The Service is headless, or the query names one endpoint.
            let slices = match target_filter {
                TargetFilter::Host(host, _) => objects.slices_with_host(namespace, name, host),
                TargetFilter::All | TargetFilter::Port { .. } => objects.slices(namespace, name),
            };
            let of_slice = |slice: &Arc<EndpointSlice>| {
                let cluster = if import.is_some() {
                    slice.meta.labels.get(SOURCE_CLUSTER_LABEL)
                } else {
                    None
                };
                endpoints(slice, target_filter, cluster.map(String::as_str), &host)
            };
            slices.iter().flat_map(of_slice).collect()
        }
    };

    if targets.is_empty() { None } else { Some(Entry::Targets(targets)) }
}

fn number(port: i64) -> Option<u16> {
    u16::try_from(port).ok()
}

/// The endpoints of a slice that are picked, once for each of their ports.
fn endpoints(
    slice: &EndpointSlice,
    target_filter: TargetFilter<'_>,
    cluster: Option<&str>,
    service: &[String],
) -> Vec<Target> {
    let text = |port: &Value, field: &str| port[field].as_str().map(str::to_owned);
    let ports: Vec<Option<u16>> = slice
        .ports
        .iter()
        .filter(|port| {
            let name = text(port, "name");
            let protocol = text(port, "protocol");
            target_filter.has_port(name.as_deref(), protocol.as_deref())
        })
        .map(|port| port["port"].as_i64().and_then(number))
        .collect();
    // A headless Service may have no ports at all; its endpoints have addresses all the same.
    let portless = slice.ports.is_empty() && !matches!(target_filter, TargetFilter::Port { .. });
    let ports = if portless { vec![None] } else { ports };

    let picked = ready(slice).filter(|(host, _)| match target_filter {
        TargetFilter::Host(wanted, of) => host == wanted && of == cluster,
        TargetFilter::All | TargetFilter::Port { .. } => true,
    });
    picked
        .flat_map(|(host, address)| {
            let own = std::iter::once(host).chain(cluster.map(str::to_owned));
            let host: Vec<String> = own.chain(service.iter().cloned()).collect();
            ports.iter().map(move |port| Target { host: host.clone(), address, port: *port })
        })
        .collect()
}

/// The host name and address of each endpoint whose `ready` condition is true or absent.
fn ready(slice: &EndpointSlice) -> impl Iterator<Item = (String, IpAddr)> {
    let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready);
    ready.flat_map(|endpoint| {
        endpoint.addresses.iter().filter_map(move |address| {
            let address: IpAddr = address.parse().ok()?;
            let host = Some(endpoint.hostname).filter(|host| !host.is_empty());
            let dashed = || address.to_string().replace(['.', ':'], "-");
            Some((host.map_or_else(dashed, str::to_ascii_lowercase), address))
        })
    })
}

/// The address in a reverse lookup's name.
fn reversed(name: &Name) -> Option<IpAddr> {
    let range = name.parse_arpa_name().ok()?;
    let is_one_address = range.prefix_len() == range.max_prefix_len();
    if is_one_address { Some(range.addr()) } else { None }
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
