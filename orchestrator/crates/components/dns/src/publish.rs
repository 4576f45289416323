//! The Service `kube-dns`, by which pods find the DNS server, with its Endpoints and the slices
//! that [`endpoints`](super::endpoints) asks for.
//!
//! One elected master writes them, and names its own server. A slice does not grow with the
//! cluster: the built-in proxy of each node leads it to that node's server instead.
//!
//! The Service is only ever created, so whoever installs CoreDNS may change it. Once it has a
//! selector, its Endpoints are the endpoints controller's.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;

use super::endpoints::{desired_slices, is_managed_by};
use super::objects::on_change;
use api::cluster_dns::{LABEL, MANAGER, METRICS_SUFFIX, NAME, NAMESPACE};
use api::kinds::endpoints::SKIP_MIRROR;
use api::lifecycle::Subresource;
use api::managed::MANAGED_FIELDS;
use api::validate::error::text;
use api::{Key, Kind, Object, kinds};
use controller_runtime::Cache;
use controller_runtime::api::{Api, Error, uid_precondition};
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Index, Service};

/// Pause after a write that failed.
const RETRY: Duration = Duration::from_secs(5);

/// Makes the objects, and makes them again when somebody removes or changes them. Never returns.
pub(super) async fn run(api: &Api, address: IpAddr, server: Option<SocketAddr>) {
    let services: Cache<Service> = api.context().caches.get();
    let slices: Cache<EndpointSlice> = api.context().caches.get();
    let changed = Arc::new(Notify::new());
    let of_service = Arc::clone(&changed);
    services.subscribe(move |change| {
        if change.latest().meta.namespace == NAMESPACE {
            of_service.notify_one();
        }
    });
    let of_slice = Arc::clone(&changed);
    slices.subscribe(move |change| {
        if change.latest().meta.namespace == NAMESPACE {
            of_slice.notify_one();
        }
    });
    tokio::join!(services.synced(), slices.synced());

    let publish = async || {
        // Other Services get their slices even if another one holds the address of `kube-dns`.
        let own = publish_service(api, address, server).await;
        let Some(server) = server else { return own };
        own.and(publish_slices(api, &services, &slices, server).await)
    };
    let key = Key::namespaced(NAMESPACE, NAME);
    let endpoints = on_change(api, &kinds::ENDPOINTS, &key, |_| changed.notify_one());
    let publishing = async {
        loop {
            match publish().await {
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

/// Deletes what [`run`] has made, and tries again until that succeeds.
pub(super) async fn withdraw(api: &Api) {
    while let Err(error) = delete_all(api).await {
        tasks::retrying!("cannot remove the Service of the built-in DNS server", error, RETRY);
        tokio::time::sleep(RETRY).await;
    }
}

async fn delete_all(api: &Api) -> Result<(), Error> {
    let key = Key::namespaced(NAMESPACE, NAME);
    let mut kinds = vec![&*kinds::ENDPOINT_SLICE];
    if !api.get(&kinds::SERVICE, &key).await?.is_some_and(|service| has_selector(&service)) {
        kinds.extend([&*kinds::ENDPOINTS, &*kinds::SERVICE]);
    }
    for kind in kinds {
        if let Some(object) = api.get(kind, &key).await?.filter(is_ours) {
            api.delete(kind, &key, &uid_precondition(object.uid())).await?;
        }
    }
    delete_slices_but(api, &[]).await
}

/// Tells our objects from a user's own of the same name. Release 0.3.0 gave them no label for that.
fn is_ours(object: &Object) -> bool {
    let managers = object.items(MANAGED_FIELDS);
    managers.is_empty() || managers.iter().any(|it| text(it, "manager").ends_with(super::COMPONENT))
}

fn has_selector(service: &Object) -> bool {
    let selector = service.get("/spec/selector").and_then(Value::as_object);
    selector.is_some_and(|selector| !selector.is_empty())
}

async fn publish_service(
    api: &Api,
    address: IpAddr,
    server: Option<SocketAddr>,
) -> Result<(), Error> {
    let service = match api.get(&kinds::SERVICE, &Key::namespaced(NAMESPACE, NAME)).await? {
        Some(service) => service,
        None => api.create(&kinds::SERVICE, service(address)).await?,
    };
    match server {
        Some(server) if !has_selector(&service) => {
            ensure(api, &kinds::ENDPOINTS, endpoints(server), &["subsets"]).await
        }
        _ => Ok(()),
    }
}

async fn publish_slices(
    api: &Api,
    services: &Cache<Service>,
    slices: &Cache<EndpointSlice>,
    server: SocketAddr,
) -> Result<(), Error> {
    let metrics = slices.get(&Key::namespaced(NAMESPACE, format!("{NAME}{METRICS_SUFFIX}")));
    let mut desired = Vec::new();
    for service in services.in_namespace(NAMESPACE) {
        let present = slices.by(Index::Service, &service.meta.key().to_string());
        desired.extend(desired_slices(&service, &present, server, metrics.as_deref()));
    }
    delete_slices_but(api, &desired).await?;

    for slice in desired {
        // The address type of a slice is immutable.
        let key = key_of(&slice);
        if let Some(stale) = slices.get(&key).filter(|old| slice["addressType"] != old.address_type)
        {
            api.delete(&kinds::ENDPOINT_SLICE, &key, &uid_precondition(&stale.meta.uid)).await?;
        }
        ensure(api, &kinds::ENDPOINT_SLICE, slice, &["addressType", "endpoints", "ports"]).await?;
    }
    Ok(())
}

/// Deletes our slices, except for those that are still `desired`.
async fn delete_slices_but(api: &Api, desired: &[Value]) -> Result<(), Error> {
    let slices: Cache<EndpointSlice> = api.context().caches.get();
    slices.synced().await;
    for slice in slices.in_namespace(NAMESPACE) {
        let key = slice.meta.key();
        if is_managed_by(&slice, MANAGER) && desired.iter().all(|wanted| key_of(wanted) != key) {
            api.delete(&kinds::ENDPOINT_SLICE, &key, &uid_precondition(&slice.meta.uid)).await?;
        }
    }
    Ok(())
}

fn key_of(object: &Value) -> Key {
    Key::namespaced(NAMESPACE, text(&object["metadata"], "name"))
}

/// Creates the object, or restores its labels and these fields.
async fn ensure(api: &Api, kind: &Kind, desired: Value, fields: &[&str]) -> Result<(), Error> {
    let key = key_of(&desired);
    if api.get(kind, &key).await?.is_none() {
        return api.create(kind, desired).await.map(drop);
    }
    let change = |object: &mut Object| {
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
            "labels": {LABEL: NAME, "kubernetes.io/cluster-service": "true"},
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

/// For clients that read no slices. It is not mirrored, since the slice is there already.
fn endpoints(server: SocketAddr) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {
            "namespace": NAMESPACE,
            "name": NAME,
            "labels": {LABEL: NAME, SKIP_MIRROR: "true"},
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
