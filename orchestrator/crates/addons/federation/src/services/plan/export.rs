//! What a member exports of a Service, and the conditions of its ServiceExport.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::Deserialize as _;
use serde_json::Value;

use super::model::{
    Backends, Cause, EXPORTED_ENDPOINTS_MAX, Endpoint, Export, Import, PORTS_MAX, Port, Properties,
    SUBSETS_MAX, Subset,
};
use api::validate::names;
use api::{Cidr, Object};

/// Half of what an object may have, which leaves room for the agent's own.
const METADATA_BYTES_MAX: usize = 128 << 10;
const AFFINITY_SECONDS_MAX: u64 = 86_400;

/// What can be exported of a Service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Service {
    properties: Properties,
    ports: Vec<Port>,
    /// Why it cannot be exported.
    unsupported: Option<&'static str>,
}

/// The type and the truth of a condition, and why.
pub(crate) type Condition = (&'static str, bool, Cause);

impl Service {
    pub(crate) fn of(service: &Object) -> Self {
        let text = |pointer| service.text(pointer).map(str::to_owned);
        let timeout = service.get("/spec/sessionAffinityConfig/clientIP/timeoutSeconds");
        let properties = Properties {
            headless: is_headless(service),
            affinity_seconds: timeout.and_then(Value::as_u64),
            internal_traffic_policy: text("/spec/internalTrafficPolicy"),
            traffic_distribution: text("/spec/trafficDistribution"),
            ..Properties::default()
        };
        let unsupported = if service.text("/spec/type") == Some("ExternalName") {
            Some("a Service of the type ExternalName cannot be exported")
        } else {
            (service.items("/spec/ipFamilies") == ["IPv6"])
                .then_some("only IPv4 is routed between clusters")
        };
        Self { properties, ports: ports(service.items("/spec/ports")), unsupported }
    }

    /// The result does not depend on how the endpoints are spread over the `slices`.
    pub(crate) fn backends(&self, slices: &[Arc<Subset>]) -> Backends {
        let mut by_ports = BTreeMap::<&[Port], BTreeMap<Ipv4Addr, &Endpoint>>::new();
        for slice in slices {
            let endpoints = slice.endpoints.iter().map(|endpoint| (endpoint.address, endpoint));
            by_ports.entry(&slice.ports).or_default().extend(endpoints);
        }
        let subsets = by_ports.into_iter().map(|(ports, endpoints)| Subset {
            ports: ports.to_vec(),
            endpoints: endpoints.into_values().cloned().collect(),
        });
        Backends { ports: self.ports.clone(), subsets: subsets.collect() }
    }
}

pub(crate) fn is_headless(service: &Object) -> bool {
    service.text("/spec/clusterIP") == Some("None")
}

/// The IPv4 endpoints of an EndpointSlice that serve.
pub(crate) fn subset(slice: &Object) -> Subset {
    let endpoints = slice.items("/endpoints").iter().filter_map(|endpoint| {
        let is = &endpoint["conditions"];
        let text = |field: &str| endpoint[field].as_str().map(Box::from);
        let terminating = is["ready"] == false;
        if terminating && (is["serving"] != true || is["terminating"] != true) {
            return None;
        }
        Some(Endpoint {
            address: endpoint["addresses"][0].as_str()?.parse().ok()?,
            terminating,
            hostname: text("hostname"),
            zone: text("zone"),
            node: text("nodeName"),
        })
    });
    let mut ports = ports(slice.items("/ports"));
    ports.sort_unstable();
    Subset { ports, endpoints: endpoints.collect() }
}

fn ports(items: &[Value]) -> Vec<Port> {
    items.iter().flat_map(Port::deserialize).collect()
}

/// The export that a ServiceExport asks for, or why it is not valid.
pub(crate) fn export(
    request: &Object,
    service: Option<&Service>,
    slices: &[Arc<Subset>],
) -> Result<Export, Cause> {
    let missing = || Cause::new("NoService", format!("there is no Service {}", request.key()));
    let service = service.ok_or_else(missing)?;
    if let Some(why) = service.unsupported {
        return Err(Cause::new("InvalidServiceType", why));
    }
    let map = |pointer| request.get(pointer).and_then(|field| BTreeMap::deserialize(field).ok());
    let export = Export {
        created: String::new(),
        properties: Properties {
            labels: map("/spec/exportedLabels").unwrap_or_default(),
            annotations: map("/spec/exportedAnnotations").unwrap_or_default(),
            ..service.properties.clone()
        },
        backends: service.backends(slices),
    };
    problem(&export).map_or(Ok(export), |problem| Err(Cause::new("Invalid", problem)))
}

/// What an API server would refuse in an import, which would hold up the other clusters' exports.
pub(crate) fn problem(Export { properties, backends, .. }: &Export) -> Option<String> {
    let first = |text: &str, found: Vec<String>| Some(format!("{text:?}: {}", found.first()?));
    let of_port = |port: &Port| {
        let is_valid = port.port > 0
            && matches!(port.protocol.as_str(), "TCP" | "UDP" | "SCTP")
            && (port.name.is_empty() || names::dns_label(&port.name).is_empty());
        (!is_valid).then(|| format!("the port {} is not valid", port.port))
    };
    let protocols = backends.ports.iter().flat_map(|port| &port.app_protocol);
    let mut keys = properties.labels.keys().chain(properties.annotations.keys()).chain(protocols);
    keys.find_map(|key| first(key, names::qualified_name(key)))
        .or_else(|| {
            properties.labels.values().find_map(|value| first(value, names::label_value(value)))
        })
        .or_else(|| backends.ports.iter().find_map(of_port))
        .or_else(|| out_of_bounds(properties, backends).map(str::to_owned))
}

fn out_of_bounds(
    properties: &Properties,
    Backends { ports, subsets }: &Backends,
) -> Option<&'static str> {
    let metadata = properties.labels.iter().chain(&properties.annotations);
    let bytes: usize = metadata.map(|(key, value)| key.len() + value.len()).sum();
    let seconds = properties.affinity_seconds.unwrap_or(1);
    let policy = properties.internal_traffic_policy.as_deref().unwrap_or("Cluster");
    let distribution = properties.traffic_distribution.as_deref().unwrap_or("PreferClose");
    let rules = [
        (properties.headless || !ports.is_empty(), "the Service has no port"),
        (ports.len() <= PORTS_MAX, "the Service has too many ports"),
        (subsets.len() <= SUBSETS_MAX, "the endpoints have too many different target ports"),
        (bytes <= METADATA_BYTES_MAX, "the exported labels and annotations are too large"),
        ((1..=AFFINITY_SECONDS_MAX).contains(&seconds), "the session affinity is out of range"),
        (matches!(policy, "Cluster" | "Local"), "the internalTrafficPolicy is unknown"),
        (
            matches!(distribution, "PreferClose" | "PreferSameZone" | "PreferSameNode"),
            "the trafficDistribution is unknown",
        ),
    ];
    rules.into_iter().find(|(holds, _)| !holds).map(|(_, problem)| problem)
}

/// Leaves the endpoints that other clusters can use. Returns the message of the condition `Ready`.
pub(crate) fn restrict(backends: &mut Backends, pods: Cidr) -> String {
    let mut message = "the hub offers the Service to all members".to_owned();
    if !backends.endpoints().all(|endpoint| pods.contains(endpoint.address)) {
        message += &format!("; endpoints outside the pod range {pods} serve only this cluster");
    }
    backends.retain(|endpoint| pods.contains(endpoint.address));
    if backends.endpoints().count() > EXPORTED_ENDPOINTS_MAX {
        message += &format!("; only {EXPORTED_ENDPOINTS_MAX} endpoints are exported");
    }
    backends.truncate(EXPORTED_ENDPOINTS_MAX);
    message
}

/// How far an export has come.
pub(crate) enum Progress {
    Invalid(Cause),
    /// The member takes no part in Services.
    Refused(String),
    /// With the result of [`restrict`].
    Sent(String),
}

/// The conditions of a ServiceExport. `import` is the hub's, if it has this member's export in it.
pub(crate) fn conditions(progress: Progress, import: Option<&Import>) -> [Condition; 3] {
    let valid = match &progress {
        Progress::Invalid(cause) => (false, cause.clone()),
        _ => (true, Cause::new("Valid", "the Service can be exported")),
    };
    let ready = match progress {
        Progress::Invalid(Cause { message, .. }) | Progress::Refused(message) => {
            (false, Cause::new("Failed", message))
        }
        Progress::Sent(message) if import.is_some() => (true, Cause::new("Exported", message)),
        Progress::Sent(_) => (false, Cause::new("Pending", "waiting for the hub")),
    };
    let conflict = match import.and_then(|import| import.conflict.clone()) {
        Some(cause) => (true, cause),
        None => (false, Cause::new("NoConflicts", "no other export differs from this one")),
    };
    [("Valid", valid), ("Ready", ready), ("Conflict", conflict)]
        .map(|(kind, (holds, cause))| (kind, holds, cause))
}
