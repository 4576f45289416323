//! EndpointSlices and Endpoints, in little memory.
//!
//! A cluster has about one endpoint for each pod, and every node caches all of them. So the
//! endpoints of a slice are packed into one string, about 100 bytes each, from which an [`Endpoint`]
//! borrows. Of an Endpoints object only a digest is kept: its controller just compares it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::Arc;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{Index, Meta, SERVICE_NAME_LABEL, Text, View, or_default};
use crate::visits;
use api::Key;

/// Ends each field in an [`EndpointList`].
const FIELD_END: char = '\0';
/// Separates the items of [`Names`].
const SEPARATOR: char = '\u{1}';

/// An EndpointSlice.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct EndpointSlice {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// `IPv4`, `IPv6` or `FQDN`.
    #[serde(default, deserialize_with = "or_default")]
    pub address_type: String,
    /// The endpoints.
    #[serde(default, deserialize_with = "or_default")]
    pub endpoints: EndpointList,
    /// The ports all of them have.
    #[serde(default, deserialize_with = "or_default")]
    pub ports: Vec<Value>,
}

impl EndpointSlice {
    /// The Service that the slice belongs to.
    pub fn service(&self) -> Option<Key> {
        Some(Key::namespaced(&self.meta.namespace, self.meta.labels.get(SERVICE_NAME_LABEL)?))
    }
}

impl View for EndpointSlice {
    meta_field!();

    fn index(&self, add: &mut dyn FnMut(Index, &str)) {
        if let Some(service) = self.service() {
            add(Index::Service, &service.to_string());
        }
    }
}

/// One endpoint. An absent field is empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Endpoint<'a> {
    pub addresses: Names<'a>,
    pub conditions: EndpointConditions,
    pub hostname: &'a str,
    pub node_name: &'a str,
    pub zone: &'a str,
    /// The zones that the endpoint's hints name.
    pub for_zones: Names<'a>,
    /// The nodes that the endpoint's hints name.
    pub for_nodes: Names<'a>,
    pub target_ref: TargetRef<'a>,
}

impl<'a> Endpoint<'a> {
    /// The endpoint's first address, by convention the only one that gets traffic.
    pub fn address(&self) -> &'a str {
        self.addresses.iter().next().unwrap_or_default()
    }
}

/// The conditions of an endpoint, with Kubernetes' defaults for absent ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EndpointConditions {
    /// The endpoint takes new connections.
    pub ready: bool,
    /// The endpoint passes its readiness probe, even while it terminates.
    pub serving: bool,
    /// The endpoint's pod is being deleted.
    pub terminating: bool,
}

/// The object behind an endpoint. Its `resourceVersion` is left out: a new one is no change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct TargetRef<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
    pub field_path: &'a str,
}

/// A list of names or addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Names<'a>(&'a str);

impl<'a> Names<'a> {
    /// The list of one name; of none if that is empty.
    pub fn one(name: &'a str) -> Self {
        Self(name)
    }

    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(self) -> impl Iterator<Item = &'a str> {
        self.0.split_terminator(SEPARATOR)
    }
}

/// The endpoints of a slice, in their stored order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointList {
    conditions: Box<[EndpointConditions]>,
    /// All other fields, in the order of [`Endpoint`].
    fields: Box<str>,
}

impl EndpointList {
    pub fn len(&self) -> usize {
        self.conditions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = Endpoint<'_>> {
        visits::add(self.len());
        let mut fields = self.fields.split(FIELD_END);
        let mut next = move || fields.next().expect("every field was packed");
        self.conditions.iter().map(move |&conditions| Endpoint {
            addresses: Names(next()),
            conditions,
            hostname: next(),
            node_name: next(),
            zone: next(),
            for_zones: Names(next()),
            for_nodes: Names(next()),
            target_ref: TargetRef {
                api_version: next(),
                kind: next(),
                namespace: next(),
                name: next(),
                uid: next(),
                field_path: next(),
            },
        })
    }
}

impl<'de> Deserialize<'de> for EndpointList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = Vec::<RawEndpoint<'_>>::deserialize(deserializer)?;
        let mut fields = String::new();
        all.iter().for_each(|endpoint| endpoint.pack(&mut fields));
        let conditions = all.iter().map(RawEndpoint::conditions).collect();
        Ok(Self { conditions, fields: fields.as_str().into() })
    }
}

/// Finds slices by *terms* of their endpoints, such as addresses. It keeps 16 bytes for each, since
/// it knows a term only by its [`hash`]; so a found slice may, very rarely, lack the term.
#[derive(Debug, Default)]
pub struct SliceIndex(BTreeSet<(u64, Arc<Key>)>);

impl SliceIndex {
    /// Takes in the change of one slice. `terms` gives the hashes that a slice is found by.
    pub fn update(
        &mut self,
        old: Option<&Arc<EndpointSlice>>,
        new: Option<&Arc<EndpointSlice>>,
        terms: fn(&EndpointSlice) -> BTreeSet<u64>,
    ) {
        let Some(key) = new.or(old).map(|slice| Arc::new(slice.meta.key())) else { return };
        let [old, new] = [old, new].map(|side| side.map(|slice| terms(slice)).unwrap_or_default());
        // All terms of a slice share one copy of its key.
        let known = old.first().and_then(|term| self.find(*term).find(|known| **known == key));
        let key = known.cloned().unwrap_or(key);
        for term in old.difference(&new) {
            self.0.remove(&(*term, Arc::clone(&key)));
        }
        self.0.extend(new.difference(&old).map(|term| (*term, Arc::clone(&key))));
    }

    /// The keys of the slices with a term of this hash.
    pub fn find(&self, term: u64) -> impl Iterator<Item = &Arc<Key>> {
        let from = self.0.range((term, Arc::new(Key::cluster("")))..);
        from.take_while(move |(found, _)| *found == term).map(|(_, key)| key)
    }
}

/// A hash for use within this process.
pub fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// An Endpoints object.
#[derive(Debug, Clone, Default, Deserialize)]
#[non_exhaustive]
pub struct Endpoints {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// A digest of the addresses and ports.
    #[serde(default, deserialize_with = "or_default")]
    pub subsets: SubsetsDigest,
}

/// A hash of the subsets of an Endpoints object, whatever their order and that of their addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SubsetsDigest(u64);

impl SubsetsDigest {
    /// Adds addresses that have these ports.
    pub fn add<'a>(&mut self, ports: &[Value], addresses: impl Iterator<Item = Endpoint<'a>>) {
        let ports = hash(ports);
        for endpoint in addresses {
            let address =
                (endpoint.address(), endpoint.hostname, endpoint.node_name, endpoint.target_ref);
            self.0 = self.0.wrapping_add(hash((ports, endpoint.conditions.ready, address)));
        }
    }
}

impl<'de> Deserialize<'de> for SubsetsDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut digest = Self::default();
        for subset in Vec::<RawSubset<'_>>::deserialize(deserializer)? {
            let ports = subset.ports.unwrap_or_default();
            for (all, ready) in [(subset.addresses, true), (subset.not_ready_addresses, false)] {
                digest.add(&ports, all.iter().flatten().map(|raw| raw.as_address(ready)));
            }
        }
        Ok(digest)
    }
}

fn text<'a>(field: &'a Option<Text<'_>>) -> &'a str {
    field.as_ref().map_or("", |text| &text.0)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawSubset<'a> {
    #[serde(borrow)]
    addresses: Option<Vec<RawEndpoint<'a>>>,
    not_ready_addresses: Option<Vec<RawEndpoint<'a>>>,
    ports: Option<Vec<Value>>,
}

/// The stored shape of an endpoint of a slice, or of an address of a subset.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawEndpoint<'a> {
    #[serde(borrow)]
    ip: Option<Text<'a>>,
    addresses: Option<Vec<Option<Text<'a>>>>,
    conditions: Option<RawConditions>,
    hostname: Option<Text<'a>>,
    node_name: Option<Text<'a>>,
    zone: Option<Text<'a>>,
    hints: Option<RawHints<'a>>,
    target_ref: Option<RawReference<'a>>,
}

#[derive(Clone, Copy, Default, Deserialize)]
struct RawConditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawHints<'a> {
    #[serde(borrow)]
    for_zones: Option<Vec<RawReference<'a>>>,
    for_nodes: Option<Vec<RawReference<'a>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawReference<'a> {
    #[serde(borrow)]
    api_version: Option<Text<'a>>,
    kind: Option<Text<'a>>,
    namespace: Option<Text<'a>>,
    name: Option<Text<'a>>,
    uid: Option<Text<'a>>,
    field_path: Option<Text<'a>>,
}

impl RawEndpoint<'_> {
    fn conditions(&self) -> EndpointConditions {
        let RawConditions { ready, serving, terminating } = self.conditions.unwrap_or_default();
        let ready = ready.unwrap_or(true);
        let terminating = terminating.unwrap_or(false);
        EndpointConditions { ready, serving: serving.unwrap_or(ready), terminating }
    }

    fn target_ref(&self) -> TargetRef<'_> {
        self.target_ref.as_ref().map_or_else(TargetRef::default, |raw| TargetRef {
            api_version: text(&raw.api_version),
            kind: text(&raw.kind),
            namespace: text(&raw.namespace),
            name: text(&raw.name),
            uid: text(&raw.uid),
            field_path: text(&raw.field_path),
        })
    }

    fn as_address(&self, ready: bool) -> Endpoint<'_> {
        Endpoint {
            addresses: Names(text(&self.ip)),
            conditions: EndpointConditions { ready, ..EndpointConditions::default() },
            hostname: text(&self.hostname),
            node_name: text(&self.node_name),
            target_ref: self.target_ref(),
            ..Endpoint::default()
        }
    }

    fn pack(&self, out: &mut String) {
        pack_field(out, self.addresses.iter().flatten().map(text));
        for field in [&self.hostname, &self.node_name, &self.zone] {
            pack_field(out, [text(field)]);
        }
        for hint in
            self.hints.as_ref().map_or([&None; 2], |hints| [&hints.for_zones, &hints.for_nodes])
        {
            pack_field(out, hint.iter().flatten().map(|target| text(&target.name)));
        }
        let TargetRef { api_version, kind, namespace, name, uid, field_path } = self.target_ref();
        for field in [api_version, kind, namespace, name, uid, field_path] {
            pack_field(out, [field]);
        }
    }
}

fn pack_field<'a>(out: &mut String, items: impl IntoIterator<Item = &'a str>) {
    for (nth, item) in items.into_iter().enumerate() {
        out.extend((nth > 0).then_some(SEPARATOR));
        // A zone or a reference is not validated, and must not forge the fields after it.
        out.extend(item.split([FIELD_END, SEPARATOR]));
    }
    out.push(FIELD_END);
}

view!(Endpoints);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_unpacked_as_they_were_stored() {
        let stored = json!([
            {"addresses": ["a", "b"], "zone": "z\u{0}\u{1}z", "conditions": {"ready": false},
             "hints": {"forNodes": [{"name": "n"}]}, "targetRef": {"name": "p", "uid": null}},
            {"addresses": ["c"], "hostname": "h", "nodeName": "n", "conditions": null},
        ]);
        let list: EndpointList = serde_json::from_str(&stored.to_string()).expect("endpoints");
        let first = Endpoint {
            addresses: Names("a\u{1}b"),
            zone: "zz",
            for_nodes: Names::one("n"),
            target_ref: TargetRef { name: "p", ..TargetRef::default() },
            ..Endpoint::default()
        };
        let second = Endpoint {
            addresses: Names::one("c"),
            conditions: EndpointConditions { ready: true, serving: true, terminating: false },
            hostname: "h",
            node_name: "n",
            ..Endpoint::default()
        };
        assert_eq!(Vec::from_iter(list.iter()), [first, second]);
        assert_eq!(Vec::from_iter(first.addresses.iter()), ["a", "b"]);
    }
}
