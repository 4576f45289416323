//! The Service `kube-dns`, by which pods find the name server, and the slice that leads to it.
//!
//! A `kube-dns` Service with a selector belongs to a user's own name server, such as CoreDNS: its
//! pods answer instead of this process.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;

use super::objects::Caches;
use api::cluster_dns::{NAME, NAMESPACE};
use api::{Key, kinds};
use client::api::{Api, Error};
use client::view::{SERVICE_NAME_LABEL, View as _};
use registry::{DeleteOptions, Part};

/// Pause after a write that failed.
const RETRY: Duration = Duration::from_secs(5);

/// Makes both objects, and makes them again when somebody removes or changes them. Never returns.
pub(super) async fn run(api: &Api, objects: &Caches, address: Ipv4Addr, server: SocketAddrV4) {
    let changed = Arc::new(Notify::new());
    let (service, slice) = (Arc::clone(&changed), Arc::clone(&changed));
    let ours = |name: &str, namespace: &str| name == NAME && namespace == NAMESPACE;
    objects.services.subscribe(move |change| {
        if ours(&change.key.name, &change.latest().meta().namespace) {
            service.notify_one();
        }
    });
    objects.slices.subscribe(move |change| {
        if ours(&change.key.name, &change.latest().meta().namespace) {
            slice.notify_one();
        }
    });
    loop {
        match publish(api, address, server).await {
            Ok(()) => changed.notified().await,
            Err(error) => {
                logging::warn!(%error, "cannot publish the cluster's name server");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

async fn publish(api: &Api, address: Ipv4Addr, server: SocketAddrV4) -> Result<(), Error> {
    let key = Key::namespaced(NAMESPACE, NAME);
    let service = match api.get(&kinds::SERVICE, &key).await? {
        Some(service) => service,
        None => api.create(&kinds::SERVICE, service(address)).await?,
    };
    let selector = service.get("/spec/selector").and_then(Value::as_object);
    if selector.is_some_and(|selector| !selector.is_empty()) {
        return api.delete(&kinds::ENDPOINT_SLICE, &key, &DeleteOptions::default()).await;
    }
    let desired = slice(server);
    if api.get(&kinds::ENDPOINT_SLICE, &key).await?.is_none() {
        api.create(&kinds::ENDPOINT_SLICE, desired).await?;
        return Ok(());
    }
    let change = |object: &mut api::Object| {
        object.set_label(SERVICE_NAME_LABEL, NAME);
        for field in ["addressType", "endpoints", "ports"] {
            object.set(&format!("/{field}"), desired[field].clone());
        }
        Ok(())
    };
    api.modify(&kinds::ENDPOINT_SLICE, &key, Part::Main, change).await.map(drop)
}

fn service(address: Ipv4Addr) -> Value {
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

fn slice(server: SocketAddrV4) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "namespace": NAMESPACE,
            "name": NAME,
            "labels": {SERVICE_NAME_LABEL: NAME},
        },
        "addressType": "IPv4",
        "endpoints": [{"addresses": [server.ip().to_string()], "conditions": {"ready": true}}],
        "ports": [
            {"name": "dns", "protocol": "UDP", "port": server.port()},
            {"name": "dns-tcp", "protocol": "TCP", "port": server.port()},
        ],
    })
}
