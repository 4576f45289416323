//! Reads the objects around a Gateway, a ListenerSet or a route.

use object_model::{Key, Object};
use pod_health::why::related::{self, Related};

use super::reader::Reader;
use crate::{Error, escape};

const GATEWAY_API: &str = "apis/gateway.networking.k8s.io/v1";

pub(super) async fn read_gateway(reader: &mut Reader<'_>, gateway: &Object, related: &mut Related) {
    let path = format!("/{GATEWAY_API}/gatewayclasses");
    related.gateway_classes = reader.list("GatewayClasses", &path).await;
    related.missing_secrets = reader.missing_secrets(related::listener_secrets(gateway)).await;
}

pub(super) async fn read_route(reader: &mut Reader<'_>, route: &Object, related: &mut Related) {
    for (kind, key) in related::route_parents(route) {
        match get(reader, GATEWAY_API, kind, &key).await {
            Ok(parent) => related.parents.extend(parent),
            Err(error) if error.code() == Some(404) => {
                related.missing_parents.push(format!("{kind} {key}"));
            }
            Err(_) => {}
        }
    }
    let services = related.services.insert(Vec::new());
    for key in related::route_services(route) {
        services.extend(get(reader, "api/v1", "Service", &key).await.ok().flatten());
    }
}

async fn get(
    reader: &mut Reader<'_>,
    root: &str,
    kind: &str,
    key: &Key,
) -> Result<Option<Object>, Error> {
    let namespace = escape(key.namespace.as_deref().unwrap_or_default());
    let name = escape(&key.name);
    let path = format!("/{root}/namespaces/{namespace}/{}s/{name}", kind.to_lowercase());
    reader.get(&format!("{kind} {key}"), &path).await.map(Object::from_value)
}
