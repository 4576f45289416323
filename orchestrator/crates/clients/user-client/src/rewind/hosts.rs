//! The host names that the earlier objects served, and that another namespace owns now.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use object_model::hosts::{REFUSED_HOSTS, SHARE};

use crate::rewind::past::{Contents, Versions, list, resources};
use crate::rewind::scope::goes_back;
use crate::rewind::step::{Action, Step};
use crate::rewind::{items, text};
use crate::{Client, Discovery, JSON, observed};

/// The kinds that claim host names.
const CLAIMANTS: [&str; 6] =
    ["Ingress", "Gateway", "ListenerSet", "HTTPRoute", "GRPCRoute", "TLSRoute"];

#[derive(Default)]
pub(crate) struct Owners {
    /// The other namespace that owns each host.
    pub(crate) by_host: BTreeMap<String, String>,
    /// The [`CLAIMANTS`] of those namespaces, as far as the user may list them.
    pub(crate) claimants: Vec<Object>,
}

/// Fills in [`Contents::host_owners`]. No write depends on it, so a failure is only reported.
pub(crate) async fn find(client: &Client, discovery: &Discovery, contents: &mut Contents) {
    let mut owners = Owners::default();
    for host in lost(contents).into_keys() {
        match observed::routing(client, &contents.namespace, &format!("http://{host}/")).await {
            Ok(answer) => {
                let owner = answer.items.into_iter().find_map(|routing| routing.owner);
                if let Some(owner) = owner.filter(|owner| *owner != contents.namespace) {
                    owners.by_host.insert(host, owner);
                }
            }
            Err(error) if matches!(error.code(), Some(403 | 404)) => break,
            Err(error) => {
                contents.unread.unchecked.insert("the owners of host names", error.message());
                break;
            }
        }
    }

    for owner in BTreeSet::from_iter(owners.by_host.values()) {
        for resource in resources(discovery) {
            if CLAIMANTS.contains(&resource.kind.as_str()) {
                let path = resource.path(Some(owner.as_str()), None);
                let found = list(client, &path, JSON, None).await.unwrap_or_default();
                owners.claimants.extend(found.into_iter().filter_map(Object::from_value));
            }
        }
    }
    contents.host_owners = owners;
}

/// A step for each lost host whose owner is not known to admit the namespace.
pub(crate) fn steps(contents: &Contents) -> Vec<Step<'_>> {
    let namespace = contents.namespace.as_str();
    let mut steps = Vec::new();
    for (host, index) in lost(contents) {
        let versions = &contents.objects[index];
        let Some(owner) = contents.host_owners.by_host.get(&host) else { continue };
        let is_shared = contents.host_owners.claimants.iter().any(|claimant| {
            let mut admitted = claimant.annotation(SHARE).unwrap_or_default().split(',');
            claimant.namespace() == Some(owner.as_str())
                && names(claimant).contains(host.as_str())
                && admitted.any(|name| [namespace, "*"].contains(&name.trim()))
        });
        if is_shared || had_parent_in(versions, owner) {
            continue;
        }

        steps.push(Step {
            name: format!("host/{host}"),
            reason: Some(format!(
                "the namespace {owner} owns it, so {} serves it only if {owner} shares it",
                versions.name()
            )),
            remedy: Some(format!(
                "Have {owner} add {namespace} to the annotation {SHARE} of its Ingress, Gateway \
                 or route, or give the host up"
            )),
            ..Step::new(versions, Action::Leave)
        });
    }
    steps
}

/// The exact names that an object served and serves no more, each with the index of that object.
fn lost(contents: &Contents) -> BTreeMap<String, usize> {
    let mut lost = BTreeMap::new();
    for (index, versions) in contents.objects.iter().enumerate() {
        let is_own = versions.namespace == contents.namespace && goes_back(versions);
        if !is_own || !CLAIMANTS.contains(&versions.kind()) {
            continue;
        }

        let [past, live] = [&versions.past, &versions.live]
            .map(|object| object.as_ref().map(served).unwrap_or_default());
        let exact = past.difference(&live).copied().filter(|host| !host.starts_with('*'));
        lost.extend(exact.map(|host| (host.to_owned(), index)));
    }
    lost
}

fn names(claimant: &Object) -> BTreeSet<&str> {
    let rules = claimant.items("/spec/rules").iter().map(|rule| &rule["host"]);
    let tls = claimant.items("/spec/tls").iter().flat_map(|entry| items(&entry["hosts"]));
    let listeners = claimant.items("/spec/listeners").iter().map(|listener| &listener["hostname"]);
    let all = rules.chain(tls).chain(listeners).chain(claimant.items("/spec/hostnames"));
    all.map(text).filter(|host| !host.is_empty()).collect()
}

/// The [`names`] of an object, without those in the proxy's refusals.
fn served(claimant: &Object) -> BTreeSet<&str> {
    let statuses =
        claimant.items("/status/parents").iter().chain(claimant.items("/status/listeners"));
    let refusals = statuses
        .flat_map(|status| items(&status["conditions"]))
        .filter(|condition| condition["reason"] == "HostInUse")
        .map(|condition| text(&condition["message"]))
        .chain(claimant.annotation(REFUSED_HOSTS));

    let mut hosts = names(claimant);
    for refusal in refusals {
        for word in refusal.split(|c: char| !c.is_alphanumeric() && !".-*".contains(c)) {
            hosts.remove(word);
        }
    }
    hosts
}

/// A shared Gateway owns the names of its listeners, and invites the routes of other namespaces.
fn had_parent_in(route: &Versions, namespace: &str) -> bool {
    let mut parents = route.past.iter().flat_map(|past| past.items("/spec/parentRefs"));
    parents.any(|parent| parent["namespace"] == namespace)
}
