//! The Service `kube-dns`, by which pods find the DNS server, with the slice and the Endpoints
//! that lead to it.
//!
//! One elected master writes them, and names its own server. The slice does not grow with the
//! cluster: the proxy of each node leads the Service to that node's server without it.
//!
//! A `kube-dns` Service with a selector belongs to a user's own DNS server, such as CoreDNS: its
//! pods answer instead of this process.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;

use super::objects::on_change;
use api::cluster_dns::{NAME, NAMESPACE};
use api::kinds::endpoints::SKIP_MIRROR;
use api::lifecycle::{DeleteOptions, Subresource};
use api::{HasFamily as _, Key, Kind, kinds};
use controller_runtime::api::{Api, Error, uid_precondition};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{SERVICE_NAME_LABEL, Service, View as _};

/// Pause after a write that failed.
const RETRY: Duration = Duration::from_secs(5);

/// Makes the three objects, and makes them again when somebody removes or changes them. Never returns.
pub(super) async fn run(api: &Api, address: IpAddr, server: Option<SocketAddr>) {
    let caches = &api.context().caches;
    let changed = Arc::new(Notify::new());
    let service = Arc::clone(&changed);
    let slice = Arc::clone(&changed);
    let ours = |name: &str, namespace: &str| name == NAME && namespace == NAMESPACE;
    caches.get::<Service>().subscribe(move |change| {
        if ours(&change.key.name, &change.latest().meta().namespace) {
            service.notify_one();
        }
    });
    caches.get::<EndpointSlice>().subscribe(move |change| {
        if ours(&change.key.name, &change.latest().meta().namespace) {
            slice.notify_one();
        }
    });
    let key = Key::namespaced(NAMESPACE, NAME);
    let endpoints = on_change(api, &kinds::ENDPOINTS, &key, |_| changed.notify_one());
    let publishing = async {
        loop {
            match publish(api, address, server).await {
                Ok(()) => changed.notified().await,
                Err(error) => {
                    tasks::retrying!("cannot publish the cluster's DNS server", error, RETRY);
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    };
    tokio::join!(endpoints, publishing);
}

async fn publish(api: &Api, address: IpAddr, server: Option<SocketAddr>) -> Result<(), Error> {
    let key = Key::namespaced(NAMESPACE, NAME);
    let service = match api.get(&kinds::SERVICE, &key).await? {
        Some(service) => service,
        None => api.create(&kinds::SERVICE, service(address)).await?,
    };
    let selector = service.get("/spec/selector").and_then(Value::as_object);
    if selector.is_some_and(|selector| !selector.is_empty()) {
        // The Endpoints are the endpoints controller's from now on.
        return api.delete(&kinds::ENDPOINT_SLICE, &key, &DeleteOptions::default()).await;
    }
    let Some(server) = server else { return Ok(()) };

    // The address type of a slice is immutable.
    let cached = api.context().caches.get::<EndpointSlice>().get(&key);
    if let Some(stale) = cached.filter(|slice| slice.address_type != server.ip().family().name()) {
        api.delete(&kinds::ENDPOINT_SLICE, &key, &uid_precondition(&stale.meta.uid)).await?;
    }
    ensure(api, &kinds::ENDPOINT_SLICE, slice(server), &["addressType", "endpoints", "ports"])
        .await?;
    ensure(api, &kinds::ENDPOINTS, endpoints(server), &["subsets"]).await
}

/// Creates the object, or restores its labels and these fields.
async fn ensure(api: &Api, kind: &Kind, desired: Value, fields: &[&str]) -> Result<(), Error> {
    let key = Key::namespaced(NAMESPACE, NAME);
    if api.get(kind, &key).await?.is_none() {
        return api.create(kind, desired).await.map(drop);
    }
    let change = |object: &mut api::Object| {
        for (label, value) in desired["metadata"]["labels"].as_object().into_iter().flatten() {
            object.set_label(label, value.as_str().unwrap_or_default());
        }
        for field in fields {
            let pointer = format!("/{field}");
            let mut value = desired[field].clone();
            // With `--expose-metrics`, `up` keeps a subset of its own in the Endpoints.
            if let Some(items) = value.as_array_mut() {
                let of_metrics = |subset: &&Value| subset["ports"][0]["name"] == "metrics";
                items.extend(object.items(&pointer).iter().filter(of_metrics).cloned());
            }
            object.set(&pointer, value);
        }
        Ok(())
    };
    api.modify(kind, &key, Subresource::Main, change).await.map(drop)
}

fn service(address: IpAddr) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "namespace": NAMESPACE,
            "name": NAME,
            "labels": {"k8s-app": NAME, "kubernetes.io/cluster-service": "true"},
        },
        "spec": {
            "clusterIP": address.to_string(),
            "ports": [
                {"name": "dns", "protocol": "UDP", "port": 53, "targetPort": 53},
                {"name": "dns-tcp", "protocol": "TCP", "port": 53, "targetPort": 53},
            ],
        },
    })
}

fn slice(server: SocketAddr) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "namespace": NAMESPACE,
            "name": NAME,
            "labels": {SERVICE_NAME_LABEL: NAME},
        },
        "addressType": server.ip().family(),
        "endpoints": [{"addresses": [server.ip().to_string()], "conditions": {"ready": true}}],
        "ports": ports(server),
    })
}

/// For clients that read no slices. It is not mirrored, since the slice is there already.
fn endpoints(server: SocketAddr) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {
            "namespace": NAMESPACE,
            "name": NAME,
            "labels": {"k8s-app": NAME, SKIP_MIRROR: "true"},
        },
        "subsets": [{"addresses": [{"ip": server.ip().to_string()}], "ports": ports(server)}],
    })
}

fn ports(server: SocketAddr) -> Value {
    json!([
        {"name": "dns", "protocol": "UDP", "port": server.port()},
        {"name": "dns-tcp", "protocol": "TCP", "port": server.port()},
    ])
}
