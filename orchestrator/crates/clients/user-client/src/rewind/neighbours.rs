//! The objects of other namespaces that the earlier objects named or had a right to read, and the
//! grants, policies and workloads on the way to them. They are only listed.

use std::collections::BTreeSet;

use object_model::{LabelSelector, Object};

use crate::rewind::past::{Contents, SHARED_KINDS, Versions, resources};
use crate::rewind::references::{self, Target};
use crate::rewind::scope::{Part, goes_back, target};
use crate::rewind::step::{Action, Remedy, Step};
use crate::rewind::{items, text};
use crate::{Client, Discovery};

const BACKENDS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];
const POD_LABELS: &str = "/spec/template/metadata/labels";

/// Fills in [`Contents::neighbours`]. No write depends on it, so a failure is only reported.
pub(crate) async fn find(client: &Client, discovery: &Discovery, contents: &mut Contents) {
    let mut found = Contents { at: contents.at, ..Contents::default() };
    for (namespace, kind) in lists(contents) {
        for resource in resources(discovery) {
            if resource.namespaced
                && resource.kind == kind
                && let Err(error) = found.add(client, resource, Some(namespace.as_str())).await
            {
                contents.unread.unchecked.insert("objects of other namespaces", error.to_string());
                return;
            }
        }
    }

    contents.unread.forbidden_outside.extend(found.unread.forbidden);
    contents.unread.failed.extend(found.unread.failed);
    contents.neighbours = found.objects;
}

/// The namespace and the kind of each list to read.
fn lists(contents: &Contents) -> BTreeSet<(String, String)> {
    let mut lists = BTreeSet::new();
    for target in used(contents) {
        lists.insert((target.namespace.clone(), "ReferenceGrant".to_owned()));
        lists.insert((target.namespace, target.kind));
    }
    for service in &contents.callees {
        for kind in BACKENDS.into_iter().chain(["NetworkPolicy", "ReferenceGrant"]) {
            lists.insert((service.namespace.clone(), kind.to_owned()));
        }
    }
    lists
}

/// The objects that the namespace named, and the settings that its Roles in other namespaces did.
fn used(contents: &Contents) -> BTreeSet<Target> {
    let mut used = BTreeSet::new();
    for versions in &contents.objects {
        let Some(past) = &versions.past else { continue };
        if versions.kind() == "Role" && versions.part != Part::Unrelated {
            used.extend(named_settings(past, &versions.namespace));
        } else if versions.namespace == contents.namespace && goes_back(versions) {
            used.extend(references::of(past));
        }
    }

    // Services and shared kinds have their own steps, and a binding does not need its subjects.
    used.retain(|Target { kind, namespace, .. }| {
        !["", contents.namespace.as_str()].contains(&namespace.as_str())
            && !["Service", "ServiceAccount"].contains(&kind.as_str())
            && !SHARED_KINDS.contains(&kind.as_str())
    });
    used
}

fn named_settings(role: &Object, namespace: &str) -> Vec<Target> {
    let mut settings = Vec::new();
    for rule in role.items("/rules") {
        for (plural, kind) in [("configmaps", "ConfigMap"), ("secrets", "Secret")] {
            if items(&rule["resources"]).iter().any(|resource| resource == plural) {
                let names = items(&rule["resourceNames"]).iter();
                settings.extend(names.map(|name| Target::new(kind, namespace, text(name))));
            }
        }
    }
    settings
}

pub(crate) fn steps(contents: &Contents) -> Vec<Step<'_>> {
    let used = used(contents);
    let mut steps = Vec::new();
    for versions in &contents.neighbours {
        let Some(change) = change(versions) else { continue };
        let Some(relation) = relation(contents, &used, versions) else { continue };
        let reason = format!("it {change} in the namespace {}, and {relation}", versions.namespace);
        let remedy = if versions.has_controller() { Remedy::Inspect } else { Remedy::RewindByName };
        steps.push(Step::leave(contents, versions, &reason, remedy));
    }
    steps
}

/// The change that another namespace may notice. Roll-outs and renewed certificates are routine.
fn change(versions: &Versions) -> Option<&'static str> {
    let Some(past) = &versions.past else {
        return (versions.kind() == "NetworkPolicy").then_some("is new");
    };
    let Some(live) = &versions.live else { return Some("was deleted") };
    if BACKENDS.contains(&versions.kind()) {
        return (has_replicas(past) && !has_replicas(live)).then_some("was scaled to zero");
    }

    let mut update = Step::new(versions, Action::Update);
    update.kept.push("/metadata");
    let is_certificate = live["type"] == "kubernetes.io/tls";
    (!is_certificate && !update.is_same(past, live)).then_some("has changed")
}

/// How the rewound namespace depends on the object; `None` if it does not.
fn relation(contents: &Contents, used: &BTreeSet<Target>, versions: &Versions) -> Option<String> {
    let namespace = contents.namespace.as_str();
    if used.contains(&target(versions)) {
        return Some(format!("{namespace} uses it"));
    }
    if versions.kind() == "ReferenceGrant" {
        let is_withdrawn = withdraws_grant(versions, namespace);
        return is_withdrawn.then(|| format!("let {namespace} refer to objects there"));
    }

    let mut services = contents.callees.iter().filter(|it| it.namespace == versions.namespace);
    let service = services.find(|service| affects(contents, versions, service))?;
    Some(format!("concerns the pods of {}, which {namespace} calls", service.name()))
}

fn withdraws_grant(grant: &Versions, namespace: &str) -> bool {
    let Some(past) = &grant.past else { return false };
    let live = |list: &str| grant.live.as_ref().map(|live| live.items(list)).unwrap_or_default();
    let has_all_targets = past.items("/spec/to").iter().all(|to| live("/spec/to").contains(to));
    let mut own = past.items("/spec/from").iter().filter(|from| from["namespace"] == namespace);
    own.any(|from| !has_all_targets || !live("/spec/from").contains(from))
}

/// Whether the object is a NetworkPolicy for calls to the Service's pods, or its last workload.
fn affects(contents: &Contents, versions: &Versions, service: &Versions) -> bool {
    let Some(labels) = service.past.as_ref().and_then(|past| past.get("/spec/selector")) else {
        return false;
    };
    let selector = LabelSelector::from_map(labels);
    let is_backend = |workload: &Object| {
        has_replicas(workload) && selector.matches_labels(workload.get(POD_LABELS))
    };
    let beside = contents.neighbours.iter().filter(|other| other.namespace == service.namespace);
    let live = beside.filter_map(|other| other.live.as_ref());
    let backends = Vec::from_iter(live.filter(|workload| is_backend(workload)));
    if versions.kind() != "NetworkPolicy" {
        return backends.is_empty() && versions.past.as_ref().is_some_and(is_backend);
    }

    versions.both().any(|policy| {
        let Some(pods) = LabelSelector::from_json(&policy["spec"]["podSelector"]) else {
            return false;
        };
        let mut known = backends.iter().map(|it| it.get(POD_LABELS)).chain([Some(labels)]);
        policy.items("/spec/policyTypes").iter().any(|direction| direction == "Ingress")
            && known.any(|labels| pods.matches_labels(labels))
    })
}

fn has_replicas(workload: &Object) -> bool {
    workload.int("/spec/replicas") != Some(0)
}
