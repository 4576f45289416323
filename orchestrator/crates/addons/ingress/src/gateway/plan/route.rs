//! A route of any kind: the listeners that it attaches to, and its host names on each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use api::Key;
use api::validate::error::{list, text};
use reverse_proxy::model::{self, ListenerId};
use reverse_proxy::{Allowance, Right, is_challenge_path};

use super::Fault;
use super::gateway::{ClientCertificate, Parent};
use super::listener::Section;
use super::reader::Reader;
use super::rules::Rules;
use crate::gateway::objects::{Id, ObjectKind, Stored};
use crate::host_owners::{Claim, Claimant, Usage};

/// The most host names of one route, counting each on each of its listeners.
const HOSTNAMES_MAX: usize = 4096;

/// What is kept of a route that has a parent of this controller.
#[derive(Default)]
pub(super) struct Route {
    pub(super) parents: Vec<Attachment>,
    /// Why no parent accepts it.
    pub(super) invalid: Option<Fault>,
    pub(super) unresolved: Option<Fault>,
    /// The listeners that have accepted it.
    pub(super) sections: Vec<Arc<Section>>,
    /// Each BackendTLSPolicy of its backends, with each of its Gateways.
    pub(super) ancestors: Vec<(Key, Key)>,
    /// How many routes the proxy has for it: one for each client certificate of its Gateways.
    pub(super) variants: usize,
    /// Its claims to host names, until the plan hands them over.
    pub(super) claims: Vec<Claim>,
}

/// The outcome of one `parentRef`.
pub(super) struct Attachment {
    /// Its place in the list.
    pub(super) index: usize,
    pub(super) refusal: Option<Fault>,
    /// One of the host names belongs to another namespace.
    pub(super) foreign_host: Option<Fault>,
    /// An Ingress has one of the host names.
    pub(super) shared_host: Option<Fault>,
}

type Hosts = BTreeSet<(ListenerId, String)>;

impl Route {
    /// Also returns what the proxy is to serve. `None` if no parent is of this controller.
    pub(super) fn compile(
        reader: &mut Reader<'_>,
        id: &Id,
        stored: &Stored,
        allowance: &mut Allowance,
    ) -> Option<(Self, Vec<model::Route>)> {
        let spec = stored.spec();
        let mut this = Self::default();
        let (variants, gateways) = this.attach(reader, id, &spec, &stored.claimant(id));
        if this.parents.is_empty() {
            return None;
        }

        let mut served = Vec::new();
        for (client_certificate, hosts) in variants {
            let mut rules = Rules::new(reader, id, allowance, client_certificate);
            let compiled = rules.compile(&spec);
            this.unresolved = this.unresolved.take().or(rules.unresolved);
            for policy in rules.policies {
                this.ancestors
                    .extend(gateways.iter().map(|gateway| (policy.clone(), gateway.clone())));
            }
            if !hosts.is_empty() {
                let hosts = hosts.into_iter().collect();
                served.push(model::Route {
                    created: stored.version.created,
                    hosts,
                    rules: compiled,
                });
            }
        }

        // Its matches stay, without backends, so that no wider route takes their requests.
        if this.invalid.is_some() {
            for rule in served.iter_mut().flat_map(|route| &mut route.rules) {
                rule.action = model::Action::default();
            }
        }
        Some((this, served))
    }

    /// Has all parents refuse it. Its claims stay, so that a mistake in a rule gives no host away.
    pub(super) fn refuse(&mut self, why: String) {
        self.invalid = Some(Fault::new("UnsupportedValue", why));
        self.sections.clear();
    }

    /// Returns its hosts by the client certificate of their Gateways, and those Gateways. There is
    /// at least one entry, since the references are checked also if no parent accepts it.
    fn attach(
        &mut self,
        reader: &mut Reader<'_>,
        id: &Id,
        spec: &Value,
        claimant: &Arc<Claimant>,
    ) -> (BTreeMap<ClientCertificate, Hosts>, BTreeSet<Key>) {
        let hostnames = Vec::from_iter(list(&spec["hostnames"]).iter().filter_map(Value::as_str));
        let mut variants = BTreeMap::<_, Hosts>::new();
        let mut gateways = BTreeSet::new();
        let usage = usage(id.kind, spec);
        for (index, reference) in list(&spec["parentRefs"]).iter().enumerate() {
            let Some(name) = id.parent(reference) else { continue };
            let Some(parent) = reader.parent(&name) else { continue };
            let found = listeners(reader, id, (&name, parent), reference, &hostnames);
            let mut attachment = Attachment {
                index,
                refusal: found.clone().err(),
                foreign_host: None,
                shared_host: None,
            };

            for section in found.unwrap_or_default() {
                if variants.values().map(Hosts::len).sum::<usize>() > HOSTNAMES_MAX {
                    break;
                }
                let hosts = variants.entry(parent.client_certificate.clone()).or_default();
                for host in intersection(&section.hostname, &hostnames) {
                    hosts.insert((Arc::clone(&section.id), host.to_owned()));
                    if !parent.is_internal {
                        self.claims.extend(usage.map(|it| claim(host, claimant, section, it)));
                        attachment.check_host(reader, id, section, host);
                    }
                }
                if !self.sections.iter().any(|known| known.id == section.id) {
                    self.sections.push(Arc::clone(section));
                }
                gateways.insert(parent.gateway.clone());
            }
            self.parents.push(attachment);
        }
        if variants.values().map(Hosts::len).sum::<usize>() > HOSTNAMES_MAX {
            self.refuse(format!(
                "It has more than {HOSTNAMES_MAX} host names on all listeners. Split it."
            ));
        }

        if variants.is_empty() {
            variants.insert(ClientCertificate::None, Hosts::new());
        }
        (variants, gateways)
    }
}

impl Attachment {
    /// Notes the first host that the route does not get at the machines' addresses.
    fn check_host(&mut self, reader: &mut Reader<'_>, route: &Id, section: &Section, host: &str) {
        if host.is_empty() || section.shared_scheme.is_none() {
            return;
        }
        if let Some(refusal) = reader.host_refusal(Right::Attach, host, route.namespace()) {
            self.foreign_host.get_or_insert(refusal);
        } else if self.shared_host.is_none() {
            self.shared_host = shared_host(reader, section, host);
        }
    }
}

/// What a route does with its hosts on a shared port. Routes for TCP and UDP have none.
fn usage(kind: ObjectKind, spec: &Value) -> Option<Usage> {
    let is_solver = |rule: &Value| {
        let matches = list(&rule["matches"]);
        !matches.is_empty()
            && matches.iter().all(|it| is_challenge_path(text(&it["path"], "value")))
    };
    match kind {
        ObjectKind::TcpRoute | ObjectKind::UdpRoute => None,
        _ if list(&spec["rules"]).iter().all(is_solver) => Some(Usage::Named),
        _ => Some(Usage::Routed),
    }
}

fn claim(host: &str, claimant: &Arc<Claimant>, section: &Section, usage: Usage) -> Claim {
    let usage = if section.shared_scheme.is_some() { usage } else { Usage::Named };
    let mut claim = Claim::new(host, claimant).with_usage(usage);
    claim.listener = Some(Arc::clone(&section.id));
    claim.invited_by = (host == section.hostname).then(|| section.namespace.clone());
    let parents = section.gateway.namespace.iter().chain([&section.namespace]);
    claim.parents.extend(parents.filter(|parent| **parent != claimant.namespace).cloned());
    claim
}

/// The listeners of a parent that accept a route, or why none does.
fn listeners<'a>(
    reader: &mut Reader<'_>,
    route: &Id,
    (name, parent): (&Id, &'a Parent),
    reference: &Value,
    hostnames: &[&str],
) -> Result<Vec<&'a Arc<Section>>, Fault> {
    let mut left = Vec::from_iter(&parent.sections);
    let mut keep = |reason, filter: &mut dyn FnMut(&Section) -> bool, why: &dyn Fn() -> String| {
        left.retain(|section| filter(section));
        if left.is_empty() { Err(Fault::new(reason, why())) } else { Ok(()) }
    };
    keep("NoMatchingParent", &mut |_| parent.is_accepted, &|| {
        format!("{name} is not accepted. Its status says why.")
    })?;

    let wanted = reference["sectionName"].as_str();
    let port = super::port(reference);
    let mut is_named = |section: &Section| {
        wanted.is_none_or(|name| name == section.name)
            && port.is_none_or(|port| port == section.port.number)
    };
    keep("NoMatchingParent", &mut is_named, &|| {
        let all = parent.sections.iter().map(|one| format!("{} ({})", one.name, one.port.number));
        let all = Vec::from_iter(all).join(", ");
        format!("{name} has no listener of that sectionName and port. Choose from: {all}.")
    })?;

    let kind = route.kind.name();
    let namespace = route.namespace();
    keep("NotAllowedByListeners", &mut |section| section.kinds.contains(&route.kind), &|| {
        format!(
            "No such listener of {name} takes a {kind}. Check its protocol and allowedRoutes.kinds."
        )
    })?;

    let mut is_allowed =
        |section: &Section| reader.includes(&section.namespaces, name.namespace(), namespace);
    keep("NotAllowedByListeners", &mut is_allowed, &|| {
        format!("{name} takes no routes of namespace {namespace}. Set its allowedRoutes.")
    })?;

    let mut intersects = |section: &Section| !intersection(&section.hostname, hostnames).is_empty();
    keep("NoMatchingListenerHostname", &mut intersects, &|| {
        format!("No such listener of {name} has one of the route's host names. Change either.")
    })?;
    Ok(left)
}

/// The names that both a listener and a route accept. The empty name stands for all.
fn intersection<'a>(listener: &'a str, route: &[&'a str]) -> Vec<&'a str> {
    let covers = |wide: &str, name: &str| {
        wide.is_empty()
            || wide == name
            || wide.strip_prefix('*').is_some_and(|end| name.ends_with(end))
    };
    let narrower = |name: &&'a str| {
        if covers(listener, name) {
            Some(*name)
        } else if covers(name, listener) {
            Some(listener)
        } else {
            None
        }
    };
    if route.is_empty() { vec![listener] } else { route.iter().filter_map(narrower).collect() }
}

fn shared_host(reader: &mut Reader<'_>, section: &Section, host: &str) -> Option<Fault> {
    let port = section.port.number;
    let ingress = reader.ingress_with_host(host)?;
    let why = format!(
        "Ingress {ingress} has the host {host} too, and gets its requests on port {port} of the \
         machines. Delete that Ingress, or use another name."
    );
    Some(Fault::new("Ingress", why))
}
