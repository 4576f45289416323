//! What Ingresses and Gateways say about certificates. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::kinds::ingress::{CLASS_ANNOTATION, DEFAULT_ANNOTATION};
use api::{Key, Object};
use serde_json::Value;

use crate::acme::digest;

/// `false` leaves the object's Secrets to someone else.
const ENABLED: &str = "orchestrator.local/acme";
/// A new value ends the back-off of the object's certificates.
pub(crate) const RETRY: &str = "orchestrator.local/acme-retry";
/// Why the object's Secrets lack a current certificate.
pub(crate) const STATUS: &str = "orchestrator.local/acme-status";

pub(crate) const GATEWAY_API: &str = "gateway.networking.k8s.io";
pub(crate) const CERT_MANAGER: &str = "cert-manager.io";
const CERT_MANAGER_ISSUERS: [&str; 2] =
    ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];
/// Charts set it for whichever controller issues certificates.
const TLS_ACME: &str = "kubernetes.io/tls-acme";
const OUR_CONTROLLERS: [&str; 2] = ["orchestrator.local/ingress", "orchestrator.local/gateway"];
/// Our gateway controller sets it on each listener that it admits.
const OUR_LISTENER_CONDITION: &str = "orchestrator.local/HostPort";

pub(crate) type Hosts = BTreeSet<String>;

/// The part that a kind plays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Ingress,
    IngressClass,
    Gateway,
    GatewayClass,
    ListenerSet,
    /// A Certificate of cert-manager.
    Certificate,
}

impl Role {
    pub(crate) fn of(group: &str, kind: &str) -> Option<Self> {
        Some(match (group, kind) {
            ("networking.k8s.io", "Ingress") => Self::Ingress,
            ("networking.k8s.io", "IngressClass") => Self::IngressClass,
            (GATEWAY_API, "Gateway") => Self::Gateway,
            (GATEWAY_API, "GatewayClass") => Self::GatewayClass,
            (GATEWAY_API, "ListenerSet") => Self::ListenerSet,
            (CERT_MANAGER, "Certificate") => Self::Certificate,
            _ => return None,
        })
    }

    /// Whether its objects can ask for certificates.
    pub(crate) fn terminates_tls(self) -> bool {
        matches!(self, Self::Ingress | Self::Gateway | Self::ListenerSet)
    }
}

/// One object, reduced to what matters here.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) role: Role,
    pub(crate) kind: String,
    pub(crate) key: Key,
    pub(crate) uid: String,
    pub(crate) revision: i64,
    /// The text of the annotation [`STATUS`].
    pub(crate) status: Option<String>,
    /// The Secrets of its own namespace that it names, each with its hosts.
    pub(crate) secrets: BTreeMap<String, Hosts>,
    class: Option<String>,
    /// It is a class of ours, or has listeners that we serve.
    has_our_controller: bool,
    is_default_class: bool,
    /// Someone else is to write its Secrets.
    is_delegated: bool,
    has_tls_acme: bool,
    retry: String,
}

/// A Secret that is to hold a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) secret: String,
    pub(crate) hosts: Hosts,
    /// The values of the annotation [`RETRY`], as a digest.
    pub(crate) retry: String,
}

impl Source {
    pub(crate) fn new(role: Role, object: &Object) -> Self {
        let annotation = |name| object.annotation(name).unwrap_or_default();
        let class = ["/spec/ingressClassName", "/spec/gatewayClassName"];
        let class = class.iter().find_map(|pointer| object.text(pointer));
        let controller = object.text("/spec/controller");
        let controller = controller.or_else(|| object.text("/spec/controllerName"));
        let listeners = object.items("/status/listeners").iter();
        let mut conditions = listeners.flat_map(|listener| items(&listener["conditions"]));
        Self {
            role,
            kind: object.kind().to_owned(),
            key: object.key(),
            uid: object.uid().to_owned(),
            revision: object.resource_version().unwrap_or_default(),
            status: object.annotation(STATUS).map(str::to_owned),
            secrets: secrets(role, object),
            class: class.or_else(|| object.annotation(CLASS_ANNOTATION)).map(str::to_owned),
            has_our_controller: controller.is_some_and(|name| OUR_CONTROLLERS.contains(&name))
                || conditions.any(|condition| condition["type"] == OUR_LISTENER_CONDITION),
            is_default_class: annotation(DEFAULT_ANNOTATION) == "true",
            is_delegated: role == Role::Certificate
                || annotation(ENABLED) == "false"
                || CERT_MANAGER_ISSUERS.iter().any(|name| object.annotation(name).is_some()),
            has_tls_acme: annotation(TLS_ACME) == "true",
            retry: annotation(RETRY).to_owned(),
        }
    }

    /// Whether our proxy terminates its TLS.
    pub(crate) fn is_ours(&self, classes: &[Arc<Self>]) -> bool {
        let role = match self.role {
            Role::Ingress => Role::IngressClass,
            Role::Gateway => Role::GatewayClass,
            Role::ListenerSet => return self.has_our_controller,
            _ => return false,
        };
        let mut ours =
            classes.iter().filter(|class| class.role == role && class.has_our_controller);
        ours.any(|class| match &self.class {
            Some(name) => *name == class.key.name,
            None => class.is_default_class,
        })
    }
}

/// The Secrets that our objects among the `sources` of one namespace name, and that none of the
/// sources leaves to someone else.
pub(crate) fn requests(
    sources: &[Arc<Source>],
    classes: &[Arc<Source>],
    has_cert_manager: bool,
) -> Vec<Request> {
    let delegating = sources.iter();
    let delegating = delegating.filter(|it| it.is_delegated || it.has_tls_acme && has_cert_manager);
    let delegated = BTreeSet::from_iter(delegating.flat_map(|source| source.secrets.keys()));

    let mut requests = BTreeMap::<&String, Request>::new();
    for source in sources.iter().filter(|source| source.is_ours(classes)) {
        for (secret, hosts) in source.secrets.iter().filter(|(name, _)| !delegated.contains(name)) {
            let request = requests.entry(secret).or_default();
            request.secret.clone_from(secret);
            request.hosts.extend(hosts.iter().cloned());
            if !source.retry.is_empty() {
                request.retry = digest(&format!("{}{}", request.retry, source.retry));
            }
        }
    }
    requests.into_values().collect()
}

fn secrets(role: Role, object: &Object) -> BTreeMap<String, Hosts> {
    let mut secrets = BTreeMap::<String, Hosts>::new();
    let mut add = |name: &Value, hosts: Hosts| {
        if let Some(name) = name.as_str().filter(|name| !name.is_empty()) {
            secrets.entry(name.to_owned()).or_default().extend(hosts);
        }
    };

    match role {
        Role::Ingress => {
            for tls in object.items("/spec/tls") {
                let listed = names(items(&tls["hosts"]));
                add(
                    &tls["secretName"],
                    if listed.is_empty() { rule_hosts(object) } else { listed },
                );
            }
        }
        Role::Gateway | Role::ListenerSet => {
            let listeners = object.items("/spec/listeners").iter();
            for listener in listeners.filter(|listener| listener["tls"]["mode"] != "Passthrough") {
                let references = items(&listener["tls"]["certificateRefs"]).iter();
                for reference in references.filter(|it| is_own_secret(it, object)) {
                    add(&reference["name"], names([&listener["hostname"]]));
                }
            }
        }
        Role::Certificate => add(object.get("/spec/secretName").unwrap_or_default(), Hosts::new()),
        Role::IngressClass | Role::GatewayClass => {}
    }
    secrets
}

/// A ReferenceGrant lets a Gateway read a Secret of another namespace, but not have it written.
fn is_own_secret(reference: &Value, gateway: &Object) -> bool {
    let is = |field: &str, default: Option<&str>| {
        reference[field].as_str().is_none_or(|value| Some(value) == default)
    };
    is("group", Some("")) && is("kind", Some("Secret")) && is("namespace", gateway.namespace())
}

fn rule_hosts(ingress: &Object) -> Hosts {
    names(ingress.items("/spec/rules").iter().map(|rule| &rule["host"]))
}

fn names<'a>(hosts: impl IntoIterator<Item = &'a Value>) -> Hosts {
    let hosts = hosts.into_iter().filter_map(Value::as_str).filter(|host| !host.is_empty());
    hosts.map(str::to_ascii_lowercase).collect()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn source(kind: &str, namespace: &str, annotations: Value, spec: Value) -> Arc<Source> {
        let groups = ["networking.k8s.io", GATEWAY_API, CERT_MANAGER];
        let role = groups.iter().find_map(|group| Role::of(group, kind)).expect("a known kind");
        let meta = json!({"name": "one", "namespace": namespace, "annotations": annotations});
        let object = Object::from_value(json!({"kind": kind, "metadata": meta, "spec": spec}));
        Arc::new(Source::new(role, &object.expect("an object")))
    }

    fn ingress(annotations: Value) -> Arc<Source> {
        let tls = json!([{"secretName": "listed", "hosts": ["a.test"]}, {"secretName": "rules"}]);
        let rules = json!([{"host": "a.test"}, {"host": "b.test"}, {}]);
        source("Ingress", "shop", annotations, json!({"tls": tls, "rules": rules}))
    }

    fn requested(sources: &[Arc<Source>], has_cert_manager: bool) -> Vec<String> {
        let default = json!({DEFAULT_ANNOTATION: "true"});
        let classes = [
            source("IngressClass", "", default, json!({"controller": OUR_CONTROLLERS[0]})),
            source("GatewayClass", "", json!({}), json!({"controllerName": OUR_CONTROLLERS[1]})),
        ];
        let requests = requests(sources, &classes, has_cert_manager).into_iter();
        requests.map(|it| format!("{}={}", it.secret, Vec::from_iter(it.hosts).join("+"))).collect()
    }

    #[test]
    fn a_secret_gets_the_hosts_of_all_our_objects_that_name_it() {
        let listener = |host: &str, reference: Value| json!({"hostname": host, "tls": {"certificateRefs": [reference]}});
        let listeners = json!([
            listener("c.test", json!({"name": "listed", "group": "", "kind": "Secret"})),
            listener("d.test", json!({"name": "theirs", "namespace": "other"})),
            listener("e.test", json!({"name": "map", "kind": "ConfigMap"})),
        ]);
        let gateway = |class| {
            let spec = json!({"gatewayClassName": class, "listeners": listeners});
            source("Gateway", "shop", json!({}), spec)
        };
        let ours = [ingress(json!({})), gateway("one")];
        assert_eq!(requested(&ours, false), ["listed=a.test+c.test", "rules=a.test+b.test"]);
        let theirs = [ingress(json!({CLASS_ANNOTATION: "nginx"})), gateway("istio")];
        assert_eq!(requested(&theirs, false), [""; 0]);
    }

    #[test]
    fn a_listener_set_is_ours_once_our_controller_has_admitted_it() {
        let listeners =
            json!([{"hostname": "a.test", "tls": {"certificateRefs": [{"name": "a"}]}}]);
        let requested = |condition: &str| {
            let status = json!({"listeners": [{"conditions": [{"type": condition}]}]});
            let set =
                Object::from_value(json!({"spec": {"listeners": listeners}, "status": status}));
            requested(&[Source::new(Role::ListenerSet, &set.expect("an object")).into()], false)
        };
        assert_eq!(requested(OUR_LISTENER_CONDITION), ["a=a.test"]);
        assert_eq!(requested("Accepted"), [""; 0]);
    }

    #[test]
    fn a_secret_that_someone_else_is_about_to_write_is_not_requested() {
        for annotations in [json!({ENABLED: "false"}), json!({CERT_MANAGER_ISSUERS[1]: "prod"})] {
            assert_eq!(requested(&[ingress(json!({})), ingress(annotations)], false), [""; 0]);
        }
        let any_issuer = [ingress(json!({TLS_ACME: "true"}))];
        assert_eq!([true, false].map(|has| requested(&any_issuer, has).len()), [0, 2]);
        let certificate = source("Certificate", "shop", json!({}), json!({"secretName": "rules"}));
        assert_eq!(requested(&[ingress(json!({})), certificate], true), ["listed=a.test"]);
    }
}
