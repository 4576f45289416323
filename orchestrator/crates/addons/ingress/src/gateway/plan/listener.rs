//! One listener of a Gateway or a ListenerSet.

use std::sync::Arc;

use serde_json::Value;

use api::Key;
use api::validate::error::{list, text};
use reverse_proxy::Scheme;
use reverse_proxy::model::{self, ClientValidation, ListenerId, ListenerProtocol, Termination};

use super::Fault;
use super::placement::Placement;
use super::reader::Reader;
use crate::gateway::objects::{GROUP, Id, ObjectKind};

/// A port of a Gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Port {
    pub(crate) is_udp: bool,
    pub(crate) number: u16,
}

impl Port {
    pub(crate) fn protocol(self) -> &'static str {
        if self.is_udp { "UDP" } else { "TCP" }
    }

    /// Its name in Services and EndpointSlices, such as `tcp-80`.
    pub(crate) fn name(self) -> String {
        format!("{}-{}", self.protocol().to_lowercase(), self.number)
    }
}

/// What a client sends first. Listeners can share a port only if that is the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wire {
    Http,
    Tls,
    /// Anything, so there is no host name to tell listeners apart.
    Opaque,
}

impl Wire {
    fn shared_scheme(self, port: u16, [http, https]: [u16; 2]) -> Option<Scheme> {
        match self {
            Self::Http if port == http => Some(Scheme::Http),
            Self::Tls if port == https => Some(Scheme::Https),
            Self::Http | Self::Tls | Self::Opaque => None,
        }
    }
}

/// What decides whether a route attaches to a listener.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Section {
    pub(super) id: ListenerId,
    pub(super) gateway: Key,
    /// The namespace of the Gateway or ListenerSet that declares the listener.
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) port: Port,
    /// Set if port and protocol are those of the Ingresses.
    pub(super) shared_scheme: Option<Scheme>,
    pub(super) hostname: String,
    pub(super) kinds: Vec<ObjectKind>,
    /// `allowedRoutes.namespaces`
    pub(super) namespaces: Value,
}

impl Section {
    /// Whether its host name is neither a wildcard nor absent.
    pub(super) fn is_exact(&self) -> bool {
        !self.hostname.is_empty() && !self.hostname.starts_with('*')
    }
}

pub(super) struct Listener {
    pub(super) section: Arc<Section>,
    pub(super) wire: Wire,
    /// Why its spec is not accepted.
    pub(super) invalid: Option<Fault>,
    pub(super) conflict: Option<Fault>,
    pub(super) unresolved: Option<Fault>,
    /// Why its namespace may not use its host name at the machines' addresses.
    pub(super) foreign_host: Option<Fault>,
    /// `None` if a certificate is missing.
    protocol: Option<ListenerProtocol>,
    /// `None` for a listener that is invalid or in conflict.
    pub(super) placement: Option<Placement>,
}

impl Listener {
    /// `frontend` is `tls.frontend` of the Gateway.
    pub(super) fn compile(
        reader: &mut Reader<'_>,
        [gateway, owner]: [&Id; 2],
        spec: &Value,
        frontend: &Value,
    ) -> Self {
        let (wire, possible): (_, &[_]) = match text(spec, "protocol") {
            "HTTP" => (Wire::Http, &[ObjectKind::HttpRoute, ObjectKind::GrpcRoute]),
            "HTTPS" => (Wire::Tls, &[ObjectKind::HttpRoute, ObjectKind::GrpcRoute]),
            "TLS" => (Wire::Tls, &[ObjectKind::TlsRoute]),
            "TCP" => (Wire::Opaque, &[ObjectKind::TcpRoute]),
            "UDP" => (Wire::Opaque, &[ObjectKind::UdpRoute]),
            _ => (Wire::Opaque, &[]),
        };
        let (kinds, unresolved) = allowed_kinds(spec, possible);

        let name = text(spec, "name");
        let number = super::port(spec).unwrap_or_default();
        let section = Arc::new(Section {
            id: format!("{}/{}/{name}", owner.kind.name(), owner.key).into(),
            gateway: gateway.key.clone(),
            namespace: owner.namespace().to_owned(),
            name: name.to_owned(),
            port: Port { is_udp: spec["protocol"] == "UDP", number },
            shared_scheme: wire.shared_scheme(number, reader.cluster.shared_ports),
            hostname: text(spec, "hostname").to_owned(),
            kinds,
            namespaces: spec["allowedRoutes"]["namespaces"].clone(),
        });
        let mut this = Self {
            section,
            wire,
            unresolved,
            invalid: None,
            conflict: None,
            foreign_host: None,
            protocol: None,
            placement: None,
        };

        this.protocol = match text(spec, "protocol") {
            "HTTP" => Some(ListenerProtocol::Http),
            "HTTPS" => {
                let clients = this.client_validation(reader, gateway, frontend);
                this.termination(reader, owner, spec, clients).map(ListenerProtocol::Https)
            }
            "TLS" if spec["tls"]["mode"] == "Passthrough" => Some(ListenerProtocol::TlsPassthrough),
            "TLS" => {
                this.termination(reader, owner, spec, None).map(ListenerProtocol::TlsTerminate)
            }
            "TCP" => Some(ListenerProtocol::Tcp),
            "UDP" => Some(ListenerProtocol::Udp),
            other => {
                let why = format!("{other} is not supported. Use HTTP, HTTPS, TLS, TCP or UDP.");
                this.invalid = Some(Fault::new("UnsupportedProtocol", why));
                None
            }
        };

        if let Some((option, _)) = spec["tls"]["options"].as_object().into_iter().flatten().next() {
            let why = format!("The TLS option {option} is not supported. Remove tls.options.");
            this.invalid = Some(Fault::new("UnsupportedValue", why));
        }
        this
    }

    /// Reads the listener's certificates. One valid certificate is enough.
    fn termination(
        &mut self,
        reader: &mut Reader<'_>,
        owner: &Id,
        spec: &Value,
        clients: Option<ClientValidation>,
    ) -> Option<Termination> {
        const INVALID: &str = "InvalidCertificateRef";
        let mut certificates = Vec::new();
        for reference in list(&spec["tls"]["certificateRefs"]) {
            let secret = reader.follow(owner, reference, "Secret", INVALID);
            match secret.and_then(|secret| reader.certificate(&secret, INVALID)) {
                Ok(certificate) => certificates.push(certificate),
                Err(fault) => self.unresolved = Some(fault),
            }
        }

        if certificates.is_empty() {
            let why = "It has no certificate. Name a Secret in tls.certificateRefs.";
            self.unresolved.get_or_insert_with(|| Fault::new(INVALID, why));
            return None;
        }
        Some(Termination { certificates, clients })
    }

    fn client_validation(
        &mut self,
        reader: &mut Reader<'_>,
        gateway: &Id,
        frontend: &Value,
    ) -> Option<ClientValidation> {
        let port = self.section.port.number;
        let of_port = list(&frontend["perPort"]).iter().find(|entry| entry["port"] == port);
        let validation =
            of_port.map_or(&frontend["default"], |entry| &entry["tls"]).get("validation")?;
        let (authorities, fault) =
            reader.authorities(gateway, validation, "InvalidCACertificateKind");
        if authorities.is_empty() {
            let why = fault.as_ref().map_or("", |fault| &fault.message);
            let why = format!("Clients cannot be verified. {why}");
            self.invalid = Some(Fault::new("NoValidCACertificate", why));
        }
        self.unresolved = fault.or_else(|| self.unresolved.take());
        Some(ClientValidation { authorities, is_optional: is_insecure(validation) })
    }

    /// Why it is not accepted.
    pub(super) fn refusal(&self) -> Option<&Fault> {
        let beyond_limit = match &self.placement {
            Some(Placement::Nowhere(fault)) => Some(fault),
            _ => None,
        };
        self.invalid.as_ref().or(self.conflict.as_ref()).or(beyond_limit)
    }

    /// Why it gets no connections.
    pub(super) fn fault(&self) -> Option<&Fault> {
        let is_unusable = self.protocol.is_none() || self.section.kinds.is_empty();
        match self.refusal() {
            None if is_unusable => self.unresolved.as_ref(),
            refusal => refusal,
        }
    }

    /// What the proxy is to do, unless it has a fault.
    pub(super) fn served(&self) -> Option<model::Listener> {
        if self.fault().is_some() {
            return None;
        }

        let protocol = self.protocol.clone()?;
        let Section { id, port, hostname, .. } = &*self.section;
        let id = Arc::clone(id);
        let port = port.number;
        let hostname = hostname.clone();
        Some(model::Listener { id, port, hostname, protocol })
    }
}

pub(super) fn is_insecure(validation: &Value) -> bool {
    validation["mode"] == "AllowInsecureFallback"
}

/// The `possible` kinds that the listener allows, and a fault if it names another.
fn allowed_kinds(spec: &Value, possible: &[ObjectKind]) -> (Vec<ObjectKind>, Option<Fault>) {
    let named = list(&spec["allowedRoutes"]["kinds"]);
    let is =
        |entry: &Value, kind: &ObjectKind| entry["group"] == GROUP && entry["kind"] == kind.name();
    let is_allowed =
        |kind: &ObjectKind| named.is_empty() || named.iter().any(|entry| is(entry, kind));

    let other = named.iter().find(|entry| !possible.iter().any(|kind| is(entry, kind)));
    let fault = other.map(|entry| {
        let protocol = text(spec, "protocol");
        let kind = text(entry, "kind");
        let why = format!("{protocol} carries no {kind}. Remove it from allowedRoutes.kinds.");
        Fault::new("InvalidRouteKinds", why)
    });
    (possible.iter().copied().filter(is_allowed).collect(), fault)
}
