//! A Gateway with its class and its ListenerSets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;

use api::validate::error::{list, text};
use api::{Ips, Key};
use reverse_proxy::{Right, model};

use super::Fault;
use super::listener::{self, Listener, Port, Section, Wire};
use super::placement::Placement;
use super::reader::Reader;
use crate::gateway::objects::{Id, ObjectKind, Stored, Version};
use crate::gateway::{CLASS, CONTROLLER};
use crate::host_owners::{Claim, Claimant, Usage};

/// The most ListenerSets of a Gateway. A change of one compiles them all.
const LISTENER_SETS_MAX: usize = 1000;

/// A Gateway of this controller.
pub(crate) struct Gateway {
    /// The Gateway itself, and then its ListenerSets in the order of their precedence.
    pub(super) owners: Vec<Owner>,
    /// The Secret that it shows to backends, or why that cannot be used.
    pub(super) client_certificate: Result<Option<Key>, Fault>,
    /// It admits clients whose certificates are not valid.
    pub(super) is_insecure: bool,
    /// The values of `spec.addresses`.
    pub(super) requested: Vec<IpAddr>,
    /// The first of those in a range of Services, for each family.
    pub(super) cluster_ips: Vec<IpAddr>,
    /// Its Services are to have both families.
    pub(super) is_dual_stack: bool,
    /// The labels and annotations for its Services.
    pub(super) infrastructure: Value,
}

/// An object that has listeners.
pub(super) struct Owner {
    pub(super) id: Id,
    pub(super) version: Version,
    claimant: Arc<Claimant>,
    /// Why it is not accepted. It has no listeners then.
    pub(super) fault: Option<Fault>,
    pub(super) listeners: Vec<Listener>,
}

/// What routes need to know of an [`Owner`]. They are compiled again only if this changes.
#[derive(PartialEq, Eq)]
pub(super) struct Parent {
    pub(super) gateway: Key,
    pub(super) is_accepted: bool,
    pub(super) is_internal: bool,
    pub(super) sections: Vec<Arc<Section>>,
    pub(super) client_certificate: ClientCertificate,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClientCertificate {
    None,
    Secret(Key),
    Invalid,
}

/// `None` for the class of another controller, and otherwise why it is not accepted, if so.
pub(super) fn check_class(spec: &Value) -> Option<Option<Fault>> {
    (spec["controllerName"] == CONTROLLER).then(|| refuse_parameters(spec, "the GatewayClass"))
}

fn refuse_parameters(spec: &Value, of: &str) -> Option<Fault> {
    spec.get("parametersRef")?;
    let why = format!("This controller takes no parameters. Remove parametersRef from {of}.");
    Some(Fault::new("InvalidParameters", why))
}

impl Gateway {
    /// `None` if it does not exist, or is of another controller.
    pub(super) fn compile(reader: &mut Reader<'_>, id: &Id, stored: &Stored) -> Option<Self> {
        let spec = stored.spec();
        let class = Id::new(ObjectKind::Class, Key::cluster(text(&spec, "gatewayClassName")));
        let class_fault = match reader.object(&class) {
            Some(class) => check_class(&class.spec())?,
            // The default class comes back at once.
            None if class.key.name == CLASS => None,
            None => return None,
        };
        let (requested, address_fault) = requested_addresses(&spec);
        let fault =
            class_fault.or_else(|| refuse_parameters(&spec["infrastructure"], "the Gateway"));

        let frontend = &spec["tls"]["frontend"];
        let owner = |reader: &mut Reader<'_>, own: &Id, stored: &Stored, fault: Option<Fault>| {
            let spec = if fault.is_none() { stored.spec() } else { Value::Null };
            let compile = |spec| Listener::compile(reader, [id, own], spec, frontend);
            let listeners = list(&spec["listeners"]).iter().map(compile).collect();
            Owner {
                id: own.clone(),
                version: stored.version.clone(),
                claimant: stored.claimant(own),
                fault,
                listeners,
            }
        };

        let mut owners = vec![owner(reader, id, stored, fault.or(address_fault))];
        let mut allowed = 0;
        for (set, stored) in reader.listener_sets(&id.key) {
            let fault = refuse_set(reader, &owners[0], &spec, set, allowed);
            allowed += usize::from(fault.is_none());
            owners.push(owner(reader, set, stored, fault));
        }

        let tls_of_ports = list(&frontend["perPort"]).iter().map(|entry| &entry["tls"]);
        let in_range = requested.iter().copied().filter(|it| reader.is_in_service_range(*it));
        let cluster_ips = Ips::first_of_each(in_range).into_iter().flat_map(Ips::iter).collect();
        let mut this = Self {
            owners,
            cluster_ips,
            is_dual_stack: reader.cluster.is_dual_stack,
            requested,
            is_insecure: tls_of_ports
                .chain([&frontend["default"]])
                .any(|tls| listener::is_insecure(&tls["validation"])),
            client_certificate: client_certificate(reader, id, &spec),
            infrastructure: spec["infrastructure"].clone(),
        };

        if !this.is_internal() {
            mark_foreign_hosts(reader, &mut this.owners);
        }
        mark_conflicts(&mut this.owners, reader.cluster.shared_ports);
        Some(this)
    }

    /// The claims of the listeners of the Gateway or one of its ListenerSets. Listeners in conflict
    /// claim too, because the owner of their name decides the conflict.
    pub(super) fn claims(&self, owner: &Owner) -> Vec<Claim> {
        let claiming = owner.listeners.iter().filter(|listener| {
            // An internal Gateway needs a name only for its certificate.
            let may_get_certificate = listener.wire == Wire::Tls && listener.section.is_exact();
            listener.wire != Wire::Opaque && (!self.is_internal() || may_get_certificate)
        });
        let claims = claiming.map(|listener| {
            let mut claim = Claim::new(&listener.section.hostname, &owner.claimant);
            claim.parents.push(self.own().id.namespace().to_owned());
            claim.listener = Some(Arc::clone(&listener.section.id));
            claim.with_usage(Usage::Named)
        });
        claims.collect()
    }

    pub(super) fn own(&self) -> &Owner {
        &self.owners[0]
    }

    pub(crate) fn key(&self) -> &Key {
        &self.own().id.key
    }

    pub(crate) fn version(&self) -> &Version {
        &self.own().version
    }

    pub(super) fn listeners(&self) -> impl Iterator<Item = &Listener> {
        self.owners.iter().flat_map(|owner| &owner.listeners)
    }

    /// It asks for ClusterIPs and no other address.
    pub(super) fn is_internal(&self) -> bool {
        !self.cluster_ips.is_empty() && self.requested == self.cluster_ips
    }

    pub(super) fn parent(&self, owner: &Owner) -> Parent {
        Parent {
            gateway: self.key().clone(),
            is_accepted: owner.fault.is_none(),
            is_internal: self.is_internal(),
            sections: owner
                .listeners
                .iter()
                .map(|listener| Arc::clone(&listener.section))
                .collect(),
            client_certificate: match &self.client_certificate {
                Ok(None) => ClientCertificate::None,
                Ok(Some(secret)) => ClientCertificate::Secret(secret.clone()),
                Err(_) => ClientCertificate::Invalid,
            },
        }
    }

    /// The listeners that get connections, by port.
    pub(crate) fn sockets(&self) -> BTreeMap<Port, Vec<model::Listener>> {
        let mut sockets = BTreeMap::<_, Vec<_>>::new();
        for listener in self.listeners() {
            if let Some(served) = listener.served() {
                sockets.entry(listener.section.port).or_default().push(served);
            }
        }
        sockets
    }

    /// The ports of the accepted listeners with such a placement.
    pub(super) fn ports(&self, filter: fn(&Placement) -> bool) -> BTreeSet<Port> {
        let accepted = self.listeners().filter(|listener| listener.refusal().is_none());
        let placed = accepted.filter(|listener| listener.placement.as_ref().is_some_and(filter));
        placed.map(|listener| listener.section.port).collect()
    }
}

fn requested_addresses(spec: &Value) -> (Vec<IpAddr>, Option<Fault>) {
    let mut requested = Vec::new();
    for address in list(&spec["addresses"]) {
        let kind = text(address, "type");
        let value = text(address, "value");
        match value.parse() {
            Ok(parsed) if kind == "IPAddress" => requested.push(parsed),
            _ if kind == "IPAddress" && value.is_empty() => {}
            _ => {
                let why =
                    format!("The address {value:?} of type {kind} is not an IPAddress. Remove it.");
                return (Vec::new(), Some(Fault::new("UnsupportedAddress", why)));
            }
        }
    }
    (requested, None)
}

fn client_certificate(
    reader: &mut Reader<'_>,
    id: &Id,
    spec: &Value,
) -> Result<Option<Key>, Fault> {
    const INVALID: &str = "InvalidClientCertificateRef";
    let Some(reference) = spec["tls"]["backend"].get("clientCertificateRef") else {
        return Ok(None);
    };
    let secret = reader.follow(id, reference, "Secret", INVALID)?;
    reader.certificate(&secret, INVALID)?;
    Ok(Some(secret))
}

/// Why a ListenerSet cannot join a Gateway that has allowed so many `earlier` ones.
fn refuse_set(
    reader: &mut Reader<'_>,
    gateway: &Owner,
    spec: &Value,
    set: &Id,
    earlier: usize,
) -> Option<Fault> {
    let id = &gateway.id;
    let namespace = set.namespace();
    if !reader.includes(&spec["allowedListeners"]["namespaces"], id.namespace(), namespace) {
        let why = format!(
            "{id} takes no ListenerSets of namespace {namespace}. Set its allowedListeners."
        );
        Some(Fault::new("NotAllowed", why))
    } else if gateway.fault.is_some() {
        Some(Fault::new("ParentNotAccepted", format!("{id} is not accepted. Its status says why.")))
    } else if earlier >= LISTENER_SETS_MAX {
        let why = format!("{id} has {LISTENER_SETS_MAX} older ListenerSets. Use another Gateway.");
        Some(Fault::new("NotAllowed", why))
    } else {
        None
    }
}

/// What the listeners of earlier owners have taken.
#[derive(Default)]
struct Taken {
    wires: BTreeMap<Port, Wire>,
    hostnames: BTreeSet<(Port, String)>,
}

impl Taken {
    /// Of two listeners that a client could not tell apart, that of the earlier owner wins. Within
    /// one owner neither does.
    fn conflict(&self, listener: &Listener, all: &[Listener]) -> Option<Fault> {
        let Section { name, port, hostname, .. } = &*listener.section;
        let mut siblings = all.iter().filter(|other| {
            other.invalid.is_none() && other.section.port == *port && other.section.name != *name
        });
        let clashes = |other: Wire| other != listener.wire || other == Wire::Opaque;
        let is_port_taken = match self.wires.get(port) {
            Some(earlier) => clashes(*earlier),
            None => siblings.clone().any(|other| clashes(other.wire)),
        };
        let number = port.number;
        if is_port_taken {
            let why = format!("Another listener has port {number}. Choose another port.");
            return Some(Fault::new("ProtocolConflict", why));
        }

        let is_name_taken = self.hostnames.contains(&(*port, hostname.clone()))
            || siblings.any(|other| !clashes(other.wire) && other.section.hostname == *hostname);
        let why = format!("Another listener has {hostname:?} on port {number}. Use another name.");
        is_name_taken.then(|| Fault::new("HostnameConflict", why))
    }
}

fn mark_foreign_hosts(reader: &mut Reader<'_>, owners: &mut [Owner]) {
    for listener in owners.iter_mut().flat_map(|owner| &mut owner.listeners) {
        if let Section { shared_scheme: Some(_), hostname, namespace, .. } = &*listener.section {
            listener.foreign_host = reader.host_refusal(Right::Serve, hostname, namespace);
        }
    }
}

/// Age alone would let a team edit its older ListenerSet to displace another team's listener. So a
/// listener comes last if it names another's host, or brings another protocol to a shared port of
/// another's Gateway.
fn mark_conflicts(owners: &mut [Owner], shared_ports: [u16; 2]) {
    let comes_last = |listener: &Listener| {
        let Section { gateway, namespace, port, shared_scheme, .. } = &*listener.section;
        let blocks_port = shared_scheme.is_none() && shared_ports.contains(&port.number);
        listener.foreign_host.is_some()
            || blocks_port && gateway.namespace.as_ref() != Some(namespace)
    };

    let mut taken = Taken::default();
    for is_last_pass in [false, true] {
        for Owner { listeners, .. } in owners.iter_mut() {
            let of_pass = (0..).zip(&*listeners).filter(|(_, it)| comes_last(it) == is_last_pass);
            let conflicts: Vec<(usize, _)> =
                of_pass.map(|(nth, it)| (nth, taken.conflict(it, listeners))).collect();
            for (nth, conflict) in conflicts {
                let listener = &mut listeners[nth];
                if listener.invalid.is_none() {
                    listener.conflict = conflict;
                }
                if listener.refusal().is_none() {
                    let Section { port, hostname, .. } = &*listener.section;
                    taken.wires.insert(*port, listener.wire);
                    taken.hostnames.insert((*port, hostname.clone()));
                }
            }
        }
    }
}
