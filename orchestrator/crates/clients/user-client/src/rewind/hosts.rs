//! The names and wildcards that the earlier objects served, and that the proxy refuses them now.
//!
//! The proxy is asked for its verdict on the namespace. That lacks one admission, which only a route
//! brings about by attaching: the invitation of another namespace's Gateway.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use object_model::hosts::{REFUSED_HOSTS, SHARE};
use object_model::observed::Routing;
use serde_json::Value;

use crate::rewind::past::{Contents, Versions, list, resources};
use crate::rewind::scope::goes_back;
use crate::rewind::step::{Action, Step};
use crate::rewind::{items, text};
use crate::{Client, Discovery, JSON, observed};

/// The kinds that claim host names.
const CLAIMANTS: [&str; 6] =
    ["Ingress", "Gateway", "ListenerSet", "HTTPRoute", "GRPCRoute", "TLSRoute"];
const SUBJECT: &str = "the owners of host names";

#[derive(Default)]
pub(crate) struct Owners {
    pub(crate) refusals: BTreeMap<String, Refusal>,
    /// The [`CLAIMANTS`] of the namespaces that decide on the invitation of a refused route.
    pub(crate) claimants: Vec<Object>,
    /// The deciding namespaces whose claimants could not all be listed.
    pub(crate) unlisted: BTreeSet<String>,
}

pub(crate) struct Refusal {
    /// The proxy's sentence, with the namespace that can share the host.
    pub(crate) message: String,
    /// `None` for a free name below a reserved wildcard.
    pub(crate) owner: Option<String>,
    /// The namespaces whose Gateways give such a free name to their routes.
    pub(crate) inviters: Vec<String>,
}

/// Fills in [`Contents::host_owners`]. No write depends on it, so a failure is only reported.
pub(crate) async fn find(client: &Client, discovery: &Discovery, contents: &mut Contents) {
    let mut owners = Owners::default();
    let mut deciding = BTreeSet::new();
    for (host, index) in lost(contents) {
        match refusal(client, &contents.namespace, &host).await {
            Ok(None) => {}
            Ok(Some(refusal)) => {
                if let Some(owner) = &refusal.owner {
                    for parent in foreign_parents(&contents.objects[index]) {
                        deciding.extend([text(&parent["namespace"]).to_owned(), owner.clone()]);
                    }
                }
                owners.refusals.insert(host, refusal);
            }
            Err(message) => {
                contents.unread.unchecked.insert(SUBJECT, message);
                break;
            }
        }
    }

    for namespace in deciding {
        for resource in resources(discovery) {
            if !CLAIMANTS.contains(&resource.kind.as_str()) {
                continue;
            }
            let path = resource.path(Some(namespace.as_str()), None);
            if let Ok(found) = list(client, &path, JSON, None).await {
                owners.claimants.extend(found.into_iter().filter_map(Object::from_value));
            } else {
                owners.unlisted.insert(namespace.clone());
            }
        }
    }
    contents.host_owners = owners;
}

/// Asks the proxies. Fails with a message if none answers.
async fn refusal(client: &Client, namespace: &str, host: &str) -> Result<Option<Refusal>, String> {
    // A proxy answers only for an open port, and a Gateway may listen for HTTPS alone.
    for scheme in ["http", "https"] {
        let answer = observed::routing(client, namespace, &format!("{scheme}://{host}/")).await;
        let answer = answer.map_err(|error| error.message())?;
        if !answer.items.is_empty() {
            return Ok(answer.items.into_iter().find_map(Refusal::of));
        }
        if let Some(proxy) = answer.unreachable.first() {
            return Err(format!("{}: {}", proxy.node, proxy.error));
        }
    }
    Ok(None)
}

/// A step for each host that stays refused after the rewind.
pub(crate) fn steps(contents: &Contents) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for (host, index) in lost(contents) {
        let versions = &contents.objects[index];
        if let Some(refusal) = contents.host_owners.refusals.get(&host)
            && contents.host_owners.admits(versions, &host) == Some(false)
        {
            steps.push(Step {
                name: format!("host/{host}"),
                reason: Some(format!("the built-in proxy now refuses it to {}", versions.name())),
                remedy: Some(refusal.message.clone()),
                ..Step::new(versions, Action::Leave)
            });
        }
    }
    steps
}

/// The hosts whose admission depends on objects that could not be listed.
pub(crate) fn undecided(contents: &Contents) -> BTreeSet<String> {
    let mut hosts = lost(contents);
    hosts.retain(|(host, index)| {
        contents.host_owners.admits(&contents.objects[*index], host).is_none()
    });
    hosts.into_iter().map(|(host, _)| host).collect()
}

impl Owners {
    /// Whether the earlier version of an object would get a host; `None` if that is unknown.
    fn admits(&self, versions: &Versions, host: &str) -> Option<bool> {
        let Some(refusal) = self.refusals.get(host) else { return Some(true) };
        if let Some((past, live)) = versions.past.as_ref().zip(versions.live.as_ref())
            && past.same_at(live, "/spec")
        {
            // The proxy has judged this very object.
            return Some(false);
        }

        for parent in foreign_parents(versions) {
            let namespace = text(&parent["namespace"]);
            let is_invited = match &refusal.owner {
                Some(owner) if owner == namespace && self.unlisted.contains(owner) => return None,
                Some(owner) => self.listener_invites(parent, host, owner),
                None => refusal.inviters.iter().any(|inviter| inviter == namespace),
            };
            if is_invited {
                return Some(true);
            }
        }
        Some(false)
    }

    /// Whether the parent has a listener with this very name, and the owner has or uses that parent.
    fn listener_invites(&self, parent: &Value, host: &str, owner: &str) -> bool {
        let namespace = text(&parent["namespace"]);
        let has_listener =
            self.claiming(namespace, host).into_iter().any(|object| is_parent(parent, object));
        let mut used = self.claiming(owner, host).into_iter().flat_map(parents);
        has_listener
            && (owner == namespace || used.any(|other| other["namespace"] == namespace))
            && !self.has_list(owner, host)
    }

    /// An owner's list of namespaces ends all invitations.
    fn has_list(&self, namespace: &str, host: &str) -> bool {
        self.claiming(namespace, host).iter().any(|object| object.annotation(SHARE).is_some())
    }

    fn claiming(&self, namespace: &str, host: &str) -> Vec<&Object> {
        let within = self.claimants.iter().filter(|object| object.namespace() == Some(namespace));
        within.filter(|object| names(object).contains(host)).collect()
    }
}

impl Refusal {
    fn of(routing: Routing) -> Option<Self> {
        Some(Self { message: routing.refusal?, owner: routing.owner, inviters: routing.inviters })
    }
}

/// The hosts that an object served and serves no more, each with the index of that object.
fn lost(contents: &Contents) -> BTreeSet<(String, usize)> {
    let claimants = || contents.objects.iter().filter(|it| CLAIMANTS.contains(&it.kind()));
    let earlier = Vec::from_iter(claimants().filter_map(|versions| versions.past.as_ref()));

    let mut lost = BTreeSet::new();
    for (index, versions) in contents.objects.iter().enumerate() {
        let is_own = versions.namespace == contents.namespace && goes_back(versions);
        if !is_own || !CLAIMANTS.contains(&versions.kind()) {
            continue;
        }

        let [past, live] = [&versions.past, &versions.live].map(|object| {
            object.as_ref().map(|object| served(object, &earlier)).unwrap_or_default()
        });
        lost.extend(past.difference(&live).copied().map(|host| (host.to_owned(), index)));
    }
    lost
}

fn names(claimant: &Object) -> BTreeSet<&str> {
    let rules = claimant.items("/spec/rules").iter().map(|rule| &rule["host"]);
    let tls = claimant.items("/spec/tls").iter().flat_map(|entry| items(&entry["hosts"]));
    // A wildcard in `tls` offers a certificate, and claims nothing.
    let tls = tls.filter(|host| !text(host).starts_with('*'));
    let listeners = claimant.items("/spec/listeners").iter().map(|listener| &listener["hostname"]);
    let all = rules.chain(tls).chain(listeners).chain(claimant.items("/spec/hostnames"));
    all.map(text).filter(|host| !host.is_empty()).collect()
}

/// The hosts that an object needs, without those in the proxy's refusals.
fn served<'a>(claimant: &'a Object, gateways: &[&'a Object]) -> BTreeSet<&'a str> {
    let statuses =
        claimant.items("/status/parents").iter().chain(claimant.items("/status/listeners"));
    let refusals = statuses
        .flat_map(|status| items(&status["conditions"]))
        .filter(|condition| condition["reason"] == "HostInUse")
        .map(|condition| text(&condition["message"]))
        .chain(claimant.annotation(REFUSED_HOSTS));

    let mut hosts = names(claimant);
    if claimant.get("/spec/listeners").is_some() {
        // A listener's wildcard is never refused; only a route for it is.
        hosts.retain(|host| !host.starts_with('*'));
    } else if hosts.is_empty() {
        hosts = listener_names(claimant, gateways);
    }

    for word in refusals.flat_map(words) {
        hosts.remove(word);
    }
    hosts
}

/// A route without host names serves those of its listeners.
fn listener_names<'a>(route: &Object, gateways: &[&'a Object]) -> BTreeSet<&'a str> {
    let mut hosts = BTreeSet::new();
    for parent in parents(route) {
        let namespace = parent["namespace"].as_str().or_else(|| route.namespace());
        let mut all = gateways.iter().copied();
        let gateway = all.find(|it| it.namespace() == namespace && is_parent(parent, it));
        for listener in gateway.into_iter().flat_map(|gateway| gateway.items("/spec/listeners")) {
            if parent.get("sectionName").is_none_or(|name| *name == listener["name"]) {
                hosts.extend(listener["hostname"].as_str());
            }
        }
    }
    hosts
}

fn words(message: &str) -> impl Iterator<Item = &str> {
    message.split(|c: char| !c.is_alphanumeric() && !".-*".contains(c))
}

/// The references of a route or a ListenerSet to the objects that it attaches to.
fn parents(object: &Object) -> impl Iterator<Item = &Value> {
    object.items("/spec/parentRefs").iter().chain(object.get("/spec/parentRef"))
}

fn foreign_parents(versions: &Versions) -> Vec<&Value> {
    let all = versions.past.iter().flat_map(parents);
    all.filter(|it| it["namespace"].as_str().is_some_and(|home| home != versions.namespace))
        .collect()
}

fn is_parent(reference: &Value, object: &Object) -> bool {
    reference["name"] == object.name() && object.get("/spec/listeners").is_some()
}
