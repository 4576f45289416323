//! Reads the objects around an Ingress, a Gateway or a route, and what the proxy has seen of them.

use std::collections::BTreeSet;

use object_model::observed::RouteFailure;
use object_model::{Key, Object};
use pod_health::why::related::{self, Related};

use super::reader::{Reader, is_not_found, namespace};
use crate::observed::{self, ROUTE_RESOURCES, Scope};

/// How a gap names what the proxy was asked for.
pub(super) const PROXY: &str = "reports of the proxy";
pub(super) const ROUTES: [&str; 6] =
    ["ingresses", "httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes"];

/// The Ingresses and routes of all namespaces, or else of `home`.
pub(super) async fn all_routes(reader: &mut Reader, home: &str) -> Vec<Object> {
    let mut all = Vec::new();
    for resource in ROUTES {
        let list = reader.list_widest(resource, home).await;
        all.extend_from_slice(&list);
    }
    all
}

pub(super) async fn read_ingress(reader: &mut Reader, ingress: &Object, related: &mut Related) {
    related.services = reader.list("services", namespace(ingress)).await.map(|it| it.to_vec());
    reader.is_incomplete |= related.services.is_none();
    related.ingress_classes = reader.list("ingressclasses", "").await.map(|it| it.to_vec());
    related.missing_secrets =
        missing_secrets(reader, ingress, related::secret_names(ingress)).await;
    if is_of_other_controller(ingress, related) {
        reader.gaps.insert("requests and certificates (another controller serves them)".to_owned());
        return;
    }
    if !reader.can_observe() {
        return;
    }

    read_certificates(reader, ingress, related).await;
    related.failures = failures(reader, "ingresses", &ingress.key()).await;
    let scope = Scope::Object { namespace: namespace(ingress), name: ingress.name() };
    let warnings = observed::ingress_warnings(&reader.client, scope).await;
    related.warnings = reader.observed(PROXY, warnings);
}

fn is_of_other_controller(ingress: &Object, related: &Related) -> bool {
    related.ingress_classes.iter().flatten().any(|class| {
        ingress.text("/spec/ingressClassName") == Some(class.name())
            && class.text("/spec/controller") != Some("orchestrator.local/ingress")
    })
}

pub(super) async fn read_gateway(reader: &mut Reader, gateway: &Object, related: &mut Related) {
    related.gateway_classes = reader.list("gatewayclasses", "").await.map(|it| it.to_vec());
    related.missing_secrets =
        missing_secrets(reader, gateway, related::listener_secrets(gateway)).await;
    if reader.can_observe() {
        read_certificates(reader, gateway, related).await;
    }
}

pub(super) async fn read_route(reader: &mut Reader, route: &Object, related: &mut Related) {
    for (kind, key) in related::route_parents(route) {
        let resource = format!("{}s", kind.to_lowercase());
        match reader.get(&resource, &key).await {
            Ok(parent) => related.parents.push(parent),
            Err(error) if is_not_found(&error) => {
                related.missing_parents.push(format!("{kind} {key}"))
            }
            Err(_) => {}
        }
    }
    let services = related.services.insert(Vec::new());
    for key in related::route_services(route) {
        let service = reader.get("services", &key).await;
        reader.is_incomplete |= service.as_ref().is_err_and(|error| !is_not_found(error));
        services.extend(service.ok());
    }

    let resource = format!("{}s", route.kind().to_lowercase());
    related.failures = failures(reader, &resource, &route.key()).await;
}

pub(super) async fn failures(
    reader: &mut Reader,
    resource: &str,
    route: &Key,
) -> Option<Vec<RouteFailure>> {
    if !ROUTE_RESOURCES.contains(&resource) || !reader.can_observe() {
        return None;
    }
    let scope = Scope::Object { namespace: route.namespace.as_deref()?, name: &route.name };
    let answer = observed::route_failures(&reader.client, scope, resource).await;
    reader.observed(PROXY, answer)
}

/// Asks the proxy for the certificates that it serves, so no Secret has to be read.
async fn read_certificates(reader: &mut Reader, object: &Object, related: &mut Related) {
    for (host, port) in related::tls_hosts(object) {
        let url = format!("https://{host}:{port}/");
        let answer = observed::routing(&reader.client, namespace(object), &url).await;
        let Some(routing) = reader.observed(PROXY, answer).unwrap_or_default().pop() else {
            continue;
        };

        let is_own = match routing.listener_owner() {
            Some((_, key)) => key == object.key(),
            None => object.kind() == "Ingress" && routing.owner.is_some(),
        };
        if is_own && let Some(certificate) = routing.certificate {
            related.certificates.push((host, certificate));
        }
    }
}

/// The names among `names` for which the namespace of `object` has no Secret.
async fn missing_secrets(
    reader: &mut Reader,
    object: &Object,
    names: BTreeSet<&str>,
) -> Vec<String> {
    let mut missing = Vec::new();
    for name in names {
        let secret = reader.get("secrets", &Key::namespaced(namespace(object), name)).await;
        if secret.as_ref().is_err_and(is_not_found) {
            missing.push(name.to_owned());
        }
    }
    missing
}
