//! API discovery, in the aggregated and the legacy form.
//!
//! Aggregated discovery (`apidiscovery.k8s.io/v2`) lists everything in two responses; older clients
//! get the legacy lists, one response per group and version. Both are built from the table of kinds
//! and from the list of virtual resources, so that discovery cannot list a resource that routing
//! does not know. The documents are rebuilt when a kind is added or removed, and carry an `ETag` of
//! their content.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::aggregator::Remotes;
use super::{Compatibility, resource_metrics, review};
use api::kinds::{COMPONENT_STATUS, Kind, Kinds, group_version, version_priority};

/// A document with its `ETag`.
#[derive(Debug, Clone)]
pub(crate) struct Document {
    pub(crate) body: Bytes,
    pub(crate) etag: String,
}

impl Document {
    pub(crate) fn new(value: &Value) -> Self {
        let body = serde_json::to_vec(value).expect("a JSON value serialises");
        let etag = format!("\"{}\"", hex::encode_upper(Sha256::digest(&body)));
        Self { body: body.into(), etag }
    }
}

/// The media type that aggregated discovery is answered with; clients check it.
pub(crate) const AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// All documents, by path; aggregated ones under `/api` and `/apis` of their own map.
pub(crate) struct Discovery {
    legacy: BTreeMap<String, Document>,
    aggregated: BTreeMap<&'static str, Document>,
}

impl Discovery {
    /// The legacy list at a path.
    pub(crate) fn legacy(&self, path: &str) -> Option<&Document> {
        self.legacy.get(path)
    }

    /// The aggregated list at `/api` or `/apis`.
    pub(crate) fn aggregated(&self, path: &str) -> Option<&Document> {
        self.aggregated.get(path)
    }

    /// The paths of all legacy lists.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.legacy.keys().map(String::as_str)
    }

    pub(crate) fn build(
        kinds: &Kinds,
        remotes: &Remotes,
        address: SocketAddr,
        compatibility: Compatibility,
    ) -> Self {
        let metrics = resource_metrics::groups(remotes, compatibility);
        let groups = by_priority([groups(kinds), metrics].concat(), remotes);
        let mut legacy = BTreeMap::new();
        legacy.insert("/api".to_owned(), core_versions(address));
        legacy.insert("/apis".to_owned(), group_list(&groups));
        for (group, version) in &groups {
            let mut list = resource_list(kinds, group, version);
            if group.is_empty() {
                // As upstream, for clients older than API groups.
                list.as_object_mut().expect("made as an object").remove("apiVersion");
                legacy.insert(format!("/api/{version}"), Document::new(&list));
            } else {
                let mut document = group_entry(group, &groups);
                document["kind"] = json!("APIGroup");
                document["apiVersion"] = json!("v1");
                legacy.insert(format!("/apis/{group}"), Document::new(&document));
                legacy.insert(format!("/apis/{group}/{version}"), Document::new(&list));
            }
        }
        let (core, rest): (Vec<_>, Vec<_>) =
            groups.into_iter().partition(|(group, _)| group.is_empty());
        let aggregated = [("/api", core), ("/apis", rest)]
            .map(|(path, groups)| (path, aggregated_list(kinds, remotes, &groups)))
            .into();
        Self { legacy, aggregated }
    }
}

/// A group and one of its versions.
type Group = (String, String);

/// Groups with their versions, stored kinds first, in the order clients should try them.
pub(crate) fn groups(kinds: &Kinds) -> Vec<Group> {
    let mut groups = kinds.groups();
    for one in review::kinds() {
        let group = (one.group.clone(), one.version.clone());
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    groups
}

/// The priorities of a group and of its version that is served here, as its `APIService` has them.
pub(crate) fn priorities(group: &str) -> (u64, u64) {
    static BUILT_IN: std::sync::LazyLock<Vec<Group>> =
        std::sync::LazyLock::new(|| groups(&Kinds::default()));
    let nth = BUILT_IN.iter().position(|entry| entry.0 == group);
    nth.map_or((1000, 100), |nth| (18_000 - 50 * nth as u64, 15))
}

/// Own and remote groups in the order in which clients should try them, and so their versions.
fn by_priority(mut groups: Vec<Group>, remotes: &Remotes) -> Vec<Group> {
    groups.retain(|group| !remotes.contains_key(group));
    groups.extend(remotes.keys().cloned());
    let priorities = |group: &Group| {
        remotes.get(group).map_or_else(
            || priorities(&group.0),
            |remote| {
                ["groupPriorityMinimum", "versionPriority"]
                    .map(|field| remote.spec[field].as_u64().unwrap_or(0))
                    .into()
            },
        )
    };
    let mut highest = BTreeMap::<String, u64>::new();
    for one in &groups {
        let so_far = highest.entry(one.0.clone()).or_default();
        *so_far = priorities(one).0.max(*so_far);
    }
    groups.sort_by_cached_key(|group| {
        (
            Reverse(highest[&group.0]),
            group.0.clone(),
            Reverse((priorities(group).1, version_priority(&group.1))),
            group.1.clone(),
        )
    });
    groups
}

fn core_versions(address: SocketAddr) -> Document {
    Document::new(&json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    }))
}

fn group_list(groups: &[Group]) -> Document {
    let mut names: Vec<&str> = Vec::new();
    for (group, _) in groups {
        if !group.is_empty() && !names.contains(&group.as_str()) {
            names.push(group);
        }
    }
    let entries: Vec<_> = names.iter().map(|name| group_entry(name, groups)).collect();
    Document::new(&json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": entries}))
}

fn group_entry(name: &str, groups: &[Group]) -> Value {
    let versions: Vec<_> = groups
        .iter()
        .filter(|(group, _)| *group == name)
        .map(|(group, version)| {
            json!({"groupVersion": group_version(group, version), "version": version})
        })
        .collect();
    json!({"name": name, "preferredVersion": versions[0], "versions": versions})
}

/// The kinds that are served in a version of a group, stored or not.
pub(crate) fn in_group<'a>(
    kinds: &'a Kinds,
    group: &'a str,
    version: &'a str,
) -> impl Iterator<Item = &'a Kind> {
    kinds
        .in_group(group, version)
        .filter(|kind| kind.served)
        .chain(review::in_group(group, version))
        .chain(resource_metrics::in_group(group, version))
        .chain(((group, version) == ("", "v1")).then(|| &*COMPONENT_STATUS))
}

/// The legacy list of one group and version.
fn resource_list(kinds: &Kinds, group: &str, version: &str) -> Value {
    let mut resources = Vec::new();
    // `kubectl get all` shows them in this order.
    let mut served: Vec<_> = in_group(kinds, group, version).collect();
    served.sort_by(|a, b| a.plural.cmp(&b.plural));
    for kind in served {
        resources.push(resource_entry(kind));

        let mut subresources: Vec<_> = kind.subresources.iter().collect();
        if kind.scheme().custom_resource().is_some() {
            // As upstream, `status` comes before `scale` only for a custom resource.
            subresources.sort_by_key(|sub| sub.name != "status");
        }
        for sub in subresources {
            let mut entry = json!({
                "name": format!("{}/{}", kind.plural, sub.name),
                "singularName": "",
                "namespaced": kind.namespaced,
                "kind": sub.kind,
                "verbs": sub.verbs,
            });
            if (&*sub.group, &*sub.version) != (group, version) {
                entry["group"] = json!(sub.group);
                entry["version"] = json!(sub.version);
            }
            resources.push(entry);
        }
    }

    json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": group_version(group, version),
        "resources": resources,
    })
}

fn resource_entry(kind: &Kind) -> Value {
    let mut entry = json!({
        "name": kind.plural,
        "singularName": kind.singular,
        "namespaced": kind.namespaced,
        "kind": kind.kind,
        "verbs": kind.verbs,
    });
    // Only stored kinds can be watched.
    if kind.verbs.contains(&"watch") {
        let stored = kind.stored();
        let hash = Sha256::digest(format!("{}/{}/{}", stored.group, stored.version, stored.kind));
        entry["storageVersionHash"] = BASE64_STANDARD.encode(&hash[..8]).into();
    }
    if !kind.short_names.is_empty() {
        entry["shortNames"] = json!(kind.short_names);
    }
    if !kind.categories.is_empty() {
        entry["categories"] = json!(kind.categories);
    }
    entry
}

fn aggregated_list(kinds: &Kinds, remotes: &Remotes, groups: &[Group]) -> Document {
    let mut items: Vec<Value> = Vec::new();
    for one @ (group, version) in groups {
        let list = match remotes.get(one) {
            Some(remote) => remote.served.as_ref().map(|served| served.resources.clone()),
            None => Some(resource_list(kinds, group, version)),
        };
        // Upstream leaves group and version empty where a built-in kind is of the list's own.
        let is_built_in = !remotes.contains_key(one)
            && kinds.in_group(group, version).all(|kind| kind.scheme().custom_resource().is_none());
        let own = if is_built_in { ("", "") } else { (group.as_str(), version.as_str()) };
        let entry = json!({
            "version": version,
            "freshness": if list.is_some() { "Current" } else { "Stale" },
            "resources": aggregated_resources(&list.unwrap_or_default(), own.0, own.1),
        });
        let metadata = if group.is_empty() { json!({}) } else { json!({"name": group}) };
        match items.iter_mut().find(|item| item["metadata"] == metadata) {
            Some(item) => {
                item["versions"].as_array_mut().expect("written below").push(entry);
            }
            None => items.push(json!({"metadata": metadata, "versions": [entry]})),
        }
    }
    Document::new(&json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {},
        "items": items,
    }))
}

/// The aggregated form of a legacy list.
fn aggregated_resources(list: &Value, group: &str, version: &str) -> Vec<Value> {
    let mut resources: Vec<Value> = Vec::new();
    for one in list["resources"].as_array().into_iter().flatten() {
        let text = |field: &str| one[field].as_str().unwrap_or("");
        let (group, version) = if text("version").is_empty() {
            (group, version)
        } else {
            (text("group"), text("version"))
        };
        let kind = json!({"group": group, "version": version, "kind": text("kind")});
        let (name, subresource) =
            text("name").split_once('/').unwrap_or_else(|| (text("name"), ""));
        let nth =
            resources.iter().position(|entry| entry["resource"] == name).unwrap_or_else(|| {
                let scope = if one["namespaced"] == true { "Namespaced" } else { "Cluster" };
                resources.push(json!({"resource": name, "scope": scope, "responseKind": {}}));
                resources.len() - 1
            });
        let more = if subresource.is_empty() {
            json!({
                "responseKind": kind, "singularResource": text("singularName"), "verbs": one["verbs"],
                "shortNames": one["shortNames"], "categories": one["categories"],
            })
        } else {
            let mut all = resources[nth]["subresources"].as_array().cloned().unwrap_or_default();
            all.push(
                json!({"subresource": subresource, "responseKind": kind, "verbs": one["verbs"]}),
            );
            json!({"subresources": all})
        };
        json_patch::merge(&mut resources[nth], &more);
    }
    resources
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::built_in;

    fn built() -> Discovery {
        Discovery::build(
            &Kinds::default(),
            &Remotes::new(),
            ([127, 0, 0, 1], 6443).into(),
            Compatibility::default(),
        )
    }

    fn parse(document: Option<&Document>) -> Value {
        serde_json::from_slice(&document.expect("served").body).expect("JSON")
    }

    #[test]
    fn every_kind_is_told_in_both_forms() {
        let discovery = built();
        for kind in built_in() {
            let (path, root) = if kind.group.is_empty() {
                (format!("/api/{}", kind.version), "/api")
            } else {
                (format!("/apis/{}/{}", kind.group, kind.version), "/apis")
            };
            let legacy = parse(discovery.legacy(&path));
            let names = legacy["resources"].as_array().expect("a list").iter();
            assert!(
                names.map(|resource| resource["name"].as_str()?.split('/').next()).is_sorted(),
                "{path}"
            );
            let entry = |list: &Value, name: &str| {
                let list = list.as_array().expect("a list");
                list.iter()
                    .find(|entry| entry["name"] == name || entry["resource"] == name)
                    .cloned()
            };
            let listed =
                entry(&legacy["resources"], &kind.plural).expect("told in the legacy list");
            assert_eq!(listed["kind"], kind.kind);
            for sub in &kind.subresources {
                let name = format!("{}/{}", kind.plural, sub.name);
                assert!(entry(&legacy["resources"], &name).is_some(), "{name}");
            }
            let aggregated = parse(discovery.aggregated(root));
            let groups = aggregated["items"].as_array().expect("a list");
            let group = groups
                .iter()
                .find(|group| group["metadata"]["name"].as_str().unwrap_or("") == kind.group)
                .expect("the group is told");
            let listed = entry(&group["versions"][0]["resources"], &kind.plural).expect("told");
            assert_eq!(listed["responseKind"]["kind"], kind.kind);
        }
    }

    #[test]
    fn groups_are_told_once() {
        let discovery = built();
        let list = parse(discovery.legacy("/apis"));
        let names: Vec<_> =
            list["groups"].as_array().expect("a list").iter().map(|group| &group["name"]).collect();
        for (nth, name) in names.iter().enumerate() {
            assert!(!names[..nth].contains(name));
        }
        assert!(discovery.legacy("/apis/apps").is_some());
        assert!(discovery.legacy("/apis/nope").is_none());
    }
}
