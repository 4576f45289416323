//! What a compilation reads. Each read is recorded, so that a change of an input finds the objects
//! that have to be compiled again, and no others.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;
use serde_json::Value;

use api::validate::error::{list, text};
use api::{HasFamily as _, IpRanges, Key, Object};
use controller_runtime::Cache;
use controller_runtime::key_index::KeyIndex;
use controller_runtime::view::{Namespace, Service, ServiceCidr};
use reverse_proxy::tls::certificate;
use reverse_proxy::{Right, host_key};

use super::Fault;
use super::gateway::Parent;
use super::policy::Policies;
use crate::classes::Classified;
use crate::gateway::objects::{GROUP, Id, ObjectKind, Stored};
use crate::host_owners::Owners;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Input {
    Object(Id),
    /// Which ListenerSets name this Gateway, and their specs.
    ListenerSets(Key),
    /// What decides whether a route attaches to this Gateway or ListenerSet.
    Parent(Id),
    /// The ReferenceGrants of this namespace.
    Grants(String),
    /// The BackendTLSPolicies of this Service.
    Policies(Key),
    Service(Key),
    /// The ServiceCIDRs.
    ServiceRanges,
    Namespace(String),
    Secret(Key),
    ConfigMap(Key),
    /// Which Ingresses have this host.
    IngressHost(String),
    /// Which namespaces may use the host with this key.
    HostOwner(String),
}

impl Input {
    /// Stands for the input in an index. A collision would only cause a needless compilation.
    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// The inputs of each compiled object.
#[derive(Default)]
pub(super) struct Dependencies {
    readers: BTreeSet<(u64, Option<Arc<Id>>)>,
    inputs: BTreeMap<Arc<Id>, Box<[u64]>>,
}

impl Dependencies {
    pub(super) fn replace(&mut self, id: &Id, inputs: BTreeSet<u64>) {
        let id = Arc::new(id.clone());
        for input in self.inputs.remove(&id).unwrap_or_default() {
            self.readers.remove(&(input, Some(Arc::clone(&id))));
        }
        self.readers.extend(inputs.iter().map(|input| (*input, Some(Arc::clone(&id)))));
        if !inputs.is_empty() {
            self.inputs.insert(id, inputs.into_iter().collect());
        }
    }

    pub(super) fn readers_of(&self, input: &Input) -> impl Iterator<Item = &Id> + use<'_> {
        let digest = input.digest();
        let found = self.readers.range((digest, None)..).take_while(move |(of, _)| *of == digest);
        found.filter_map(|(_, id)| id.as_deref())
    }
}

/// The settings of the cluster, and its objects of the built-in kinds.
#[derive(Clone)]
pub(crate) struct Cluster {
    /// The ports for HTTP and HTTPS that Gateways share with Ingresses.
    pub(crate) shared_ports: [u16; 2],
    pub(crate) service_cidr: IpRanges,
    /// The cluster has a secondary family, and this master has an address in it.
    pub(crate) is_dual_stack: bool,
    pub(crate) added_ranges: Cache<ServiceCidr>,
    pub(crate) services: Cache<Service>,
    pub(crate) namespaces: Cache<Namespace>,
    pub(crate) ingresses: Classified,
    pub(crate) ingresses_by_host: KeyIndex<String>,
    pub(crate) owners: Owners,
}

/// All that a compilation can read.
pub(super) struct Sources {
    pub(super) cluster: Cluster,
    pub(super) objects: BTreeMap<Id, Stored>,
    /// The ListenerSets, by their Gateways.
    pub(super) listener_sets: KeyIndex<Key>,
    pub(super) parents: BTreeMap<Id, Parent>,
    pub(super) policies: Policies,
    /// The certificates of the Secrets that are in use.
    pub(super) certificates: BTreeMap<Key, Result<Arc<CertifiedKey>, String>>,
    /// The CA certificates of the ConfigMaps that are in use, in PEM.
    pub(super) authorities: BTreeMap<Key, Result<String, String>>,
}

impl Sources {
    /// The objects of a kind from `first` on, by name.
    pub(super) fn objects_from(&self, first: Id) -> impl Iterator<Item = (&Id, &Stored)> {
        let kind = first.kind;
        self.objects.range(first..).take_while(move |(id, _)| id.kind == kind)
    }

    /// Keeps what is needed of a Secret or a ConfigMap.
    pub(super) fn load(&mut self, input: Input, object: Option<&Object>) {
        let object = object.ok_or_else(|| "it does not exist".to_owned());
        if let Input::Secret(key) = input {
            self.certificates.insert(key, object.and_then(certificate_in));
        } else if let Input::ConfigMap(key) = input {
            self.authorities.insert(key, object.and_then(authorities_in));
        }
    }
}

fn certificate_in(secret: &Object) -> Result<Arc<CertifiedKey>, String> {
    let entry = |name: &str| {
        let decoded = secret["data"][name].as_str().and_then(|text| api::bytes::decode(text).ok());
        let text = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        text.ok_or_else(|| format!("it has no {name}"))
    };
    certificate(&entry("tls.crt")?, &entry("tls.key")?)
}

fn authorities_in(config_map: &Object) -> Result<String, String> {
    let pem = text(&config_map["data"], "ca.crt");
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match RootCertStore::empty().add_parsable_certificates(all.unwrap_or_default()) {
        (1.., 0) => Ok(format!("{pem}\n")),
        _ => Err("its ca.crt is not a list of certificates in PEM".to_owned()),
    }
}

/// Reads the sources for one object.
pub(super) struct Reader<'a> {
    sources: &'a Sources,
    pub(super) cluster: &'a Cluster,
    pub(super) inputs: BTreeSet<u64>,
    /// Secrets and ConfigMaps that are not loaded. Unless it is empty, the result is void.
    pub(super) unloaded: Vec<Input>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(sources: &'a Sources) -> Self {
        Self { sources, cluster: &sources.cluster, inputs: BTreeSet::new(), unloaded: Vec::new() }
    }

    fn record(&mut self, input: &Input) {
        self.inputs.insert(input.digest());
    }

    pub(super) fn object(&mut self, id: &Id) -> Option<&'a Stored> {
        self.record(&Input::Object(id.clone()));
        self.sources.objects.get(id)
    }

    /// A Gateway's ListenerSets, in the order of their precedence.
    pub(super) fn listener_sets(&mut self, gateway: &Key) -> Vec<(&'a Id, &'a Stored)> {
        self.record(&Input::ListenerSets(gateway.clone()));
        let find = |key| self.sources.objects.get_key_value(&Id::new(ObjectKind::ListenerSet, key));
        let keys = self.sources.listener_sets.get(gateway);
        let mut sets = Vec::from_iter(keys.into_iter().filter_map(find));
        sets.sort_by_key(|(_, set)| set.version.created);
        sets
    }

    pub(super) fn parent(&mut self, id: &Id) -> Option<&'a Parent> {
        self.record(&Input::Parent(id.clone()));
        self.sources.parents.get(id)
    }

    pub(super) fn policies(&mut self, service: &Key) -> &'a Policies {
        self.record(&Input::Policies(service.clone()));
        &self.sources.policies
    }

    pub(super) fn service(&mut self, key: &Key) -> Option<Arc<Service>> {
        self.record(&Input::Service(key.clone()));
        self.cluster.services.get(key)
    }

    /// Whether a Service could have this ClusterIP.
    pub(super) fn is_in_service_range(&mut self, address: IpAddr) -> bool {
        self.record(&Input::ServiceRanges);
        let Some(configured) = self.cluster.service_cidr.get(address.family()) else {
            return false;
        };
        let added = self.cluster.added_ranges.list();
        configured.contains(address)
            || added.iter().flat_map(|it| it.ranges()).any(|range| range.contains(address))
    }

    pub(super) fn ingress_with_host(&mut self, host: &str) -> Option<Key> {
        self.record(&Input::IngressHost(host.to_owned()));
        let mut all = self.cluster.ingresses_by_host.get(&host.to_owned()).into_iter();
        all.find(|key| {
            let namespace = key.namespace.as_deref().unwrap_or_default();
            self.cluster.ingresses.ours(key).is_some()
                && self.host_refusal(Right::Serve, host, namespace).is_none()
        })
    }

    /// Why a namespace may not use a host name on the ports that all Gateways share.
    pub(super) fn host_refusal(
        &mut self,
        right: Right,
        host: &str,
        namespace: &str,
    ) -> Option<Fault> {
        self.record(&Input::HostOwner(host_key(host).to_owned()));
        self.cluster
            .owners
            .refusal_of(right, host, namespace)
            .map(|why| Fault::new("HostInUse", why))
    }

    /// Whether `namespaces`, of `allowedRoutes` or `allowedListeners` in the namespace `own`,
    /// includes the namespace `other`.
    pub(super) fn includes(&mut self, namespaces: &Value, own: &str, other: &str) -> bool {
        match text(namespaces, "from") {
            "All" => true,
            "Same" => own == other,
            "Selector" if namespaces["selector"].is_object() => {
                self.record(&Input::Namespace(other.to_owned()));
                let namespace = self.cluster.namespaces.get(&Key::cluster(other));
                let both = api::LabelSelector::from_json(&namespaces["selector"]).zip(namespace);
                both.is_some_and(|(selector, other)| selector.matches_map(&other.meta.labels))
            }
            _ => false,
        }
    }

    /// The key in a reference to a `kind` of the core group. `invalid_kind` is the reason if it
    /// names another kind. One into another namespace needs a ReferenceGrant.
    pub(super) fn follow(
        &mut self,
        from: &Id,
        reference: &Value,
        kind: &str,
        invalid_kind: &'static str,
    ) -> Result<Key, Fault> {
        let key = from.resolve(reference);
        let group = text(reference, "group");
        let named = text(reference, "kind");
        if !group.is_empty() || named != kind {
            let named = [named, group].join(".");
            let named = named.trim_end_matches('.');
            let why = format!("{named} {key} is of a kind that is not supported. Name a {kind}.");
            return Err(Fault::new(invalid_kind, why));
        }
        if key.namespace == from.key.namespace || self.is_granted(from, kind, &key) {
            return Ok(key);
        }
        let why = format!(
            "{kind} {key} is in another namespace. Create a ReferenceGrant there, from the kind {} \
             in namespace {} to the kind {kind}.",
            from.kind.name(),
            from.namespace(),
        );
        Err(Fault::new("RefNotPermitted", why))
    }

    fn is_granted(&mut self, from: &Id, kind: &str, to: &Key) -> bool {
        let namespace = to.namespace.clone().unwrap_or_default();
        let first = Id::new(ObjectKind::Grant, Key::namespaced(&namespace, ""));
        self.record(&Input::Grants(namespace));

        let is_from = |entry: &Value| {
            entry["group"] == GROUP
                && entry["kind"] == from.kind.name()
                && entry["namespace"] == from.namespace()
        };
        let is_to = |entry: &Value| {
            text(entry, "group").is_empty()
                && entry["kind"] == kind
                && entry["name"].as_str().is_none_or(|name| name == to.name)
        };

        let grants = self.sources.objects_from(first);
        grants.take_while(|(id, _)| id.key.namespace == to.namespace).any(|(_, grant)| {
            let spec = grant.spec();
            list(&spec["from"]).iter().any(is_from) && list(&spec["to"]).iter().any(is_to)
        })
    }

    /// The certificate in a Secret. `invalid` is the reason if there is none.
    pub(super) fn certificate(
        &mut self,
        secret: &Key,
        invalid: &'static str,
    ) -> Result<Arc<CertifiedKey>, Fault> {
        let found =
            self.content(Input::Secret(secret.clone()), self.sources.certificates.get(secret));
        found.cloned().map_err(|why| {
            let create = advice::for_client!(
                "create secret tls {} -n {} --cert FILE --key FILE",
                secret.name,
                secret.namespace.as_deref().unwrap_or_default()
            );
            let remedy = format!("Create it with `{create}`, or have it issued.");
            Fault::new(invalid, format!("Secret {secret} cannot be used: {why}. {remedy}"))
        })
    }

    /// The certificates of all valid `caCertificateRefs`, and the fault of the first other one.
    pub(super) fn authorities(
        &mut self,
        from: &Id,
        validation: &Value,
        invalid_kind: &'static str,
    ) -> (String, Option<Fault>) {
        let mut all = String::new();
        let mut first = None;
        for reference in list(&validation["caCertificateRefs"]) {
            let found = self.follow(from, reference, "ConfigMap", invalid_kind).and_then(|key| {
                let loaded = self.sources.authorities.get(&key);
                self.content(Input::ConfigMap(key.clone()), loaded).map_err(|why| {
                    let remedy = "Create it with the authority's certificate as ca.crt.";
                    let why = format!("ConfigMap {key} cannot be used: {why}. {remedy}");
                    Fault::new("InvalidCACertificateRef", why)
                })
            });
            match found {
                Ok(pem) => all.push_str(pem),
                Err(fault) => _ = first.get_or_insert(fault),
            }
        }
        (all, first)
    }

    fn content<T>(
        &mut self,
        input: Input,
        loaded: Option<&'a Result<T, String>>,
    ) -> Result<&'a T, &'a str> {
        self.record(&input);
        if loaded.is_none() {
            self.unloaded.push(input);
        }
        loaded.ok_or("it is not loaded")?.as_ref().map_err(String::as_str)
    }
}
