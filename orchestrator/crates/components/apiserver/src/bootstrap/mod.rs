//! Objects that every cluster has: four namespaces, two classes of priority, and the `kubernetes`
//! service with its range, and the slice and Endpoints that lead to the servers ([`endpoints`]).
//! Roles and their bindings are in [`policy`].
//!
//! They are created when missing and corrected when changed: at start, and again whenever a watch
//! reports a change to one of them. Every server does this without leader election, because each
//! step is idempotent.

mod endpoints;
mod legacy_tokens;
mod policy;

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use self::endpoints::Endpoint;
use api::kinds::{priority_class, service_cidr};
use api::{FieldSelector, Key, Kind, Object, Selector, Status, kinds};
use registry::{Actor, Event, Registry, Subresource, WatchOptions, WriteOptions};

/// The namespaces that components count on.
const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
/// Name of the service, of its slice, and of the name space they are in.
const SERVICE: &str = "kubernetes";
const NAMESPACE: &str = "default";
/// Pause after the store refused.
const RETRY: Duration = Duration::from_secs(1);

/// Reconciles the objects until `stop`, then leaves the endpoints. `bootstrapped` is set once all
/// objects have been written. A server that `is_bare` leaves out those that upstream lacks.
pub(crate) async fn run(
    registry: &Registry,
    endpoint: &Endpoint,
    is_bare: bool,
    bootstrapped: watch::Sender<bool>,
    stop: &CancellationToken,
) {
    let actor = Actor::system("system:apiserver");
    let rounds = async {
        loop {
            let round = round(registry, &actor, endpoint, is_bare, &bootstrapped);
            if let Err(status) = Box::pin(round).await {
                tasks::retrying!("cannot reconcile the cluster's built-in objects", status, RETRY);
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = endpoint.register() => {}
        () = rounds => {}
    }
    Box::pin(endpoint.leave(&actor)).await;
}

/// Writes the objects, and waits until they may need it again.
async fn round(
    registry: &Registry,
    actor: &Actor,
    endpoint: &Endpoint,
    is_bare: bool,
    bootstrapped: &watch::Sender<bool>,
) -> Result<(), Status> {
    // The watches start at a revision from before the reads, so that no change is missed.
    let revision = registry.newest_revision().await?;
    ensure(registry, actor, endpoint).await?;
    legacy_tokens::track(registry, actor).await;
    if !*bootstrapped.borrow() {
        policy::reconcile(registry, actor, is_bare).await?;
        if !is_bare {
            Box::pin(add_nvidia_class(registry, actor)).await;
        }
        bootstrapped.send_replace(true);
    }
    tokio::select! {
        changed = changed(registry, revision) => changed,
        changed = endpoint.changed(revision) => changed,
    }
}

/// Creates the missing objects and corrects the changed ones.
async fn ensure(registry: &Registry, actor: &Actor, endpoint: &Endpoint) -> Result<(), Status> {
    for name in NAMESPACES {
        create_if_missing(registry, actor, &kinds::NAMESPACE, &Key::cluster(name), |_| {}).await?;
    }
    for (name, value, description) in priority_class::SYSTEM {
        let desired = |class: &mut Object| {
            class.set("/value", value);
            class.set("/description", description);
        };
        create_if_missing(registry, actor, &kinds::PRIORITY_CLASS, &Key::cluster(name), desired)
            .await?;
    }
    let key = Key::namespaced(NAMESPACE, SERVICE);
    let address = registry.service_cidr().primary().nth(1);
    let service = service(address, endpoint.local.port());
    let desired = |object: &mut Object| object.set("/spec", service.clone());
    create_if_missing(registry, actor, &kinds::SERVICE, &key, desired).await?;
    endpoint.publish(actor).await?;
    Box::pin(ensure_service_cidr(registry, actor)).await
}

/// Creates the default ServiceCIDR, or appends its second range once dual stack is turned on.
async fn ensure_service_cidr(registry: &Registry, actor: &Actor) -> Result<(), Status> {
    let kind = &*kinds::SERVICE_CIDR;
    let key = Key::cluster(service_cidr::DEFAULT_NAME);
    let ranges = registry.service_cidr();
    let set_ranges =
        |object: &mut Object| object.set("/spec/cidrs", json!(Vec::from_iter(ranges.iter())));
    create_if_missing(registry, actor, kind, &key, set_ranges).await?;
    if ranges.secondary().is_none() {
        return Ok(());
    }

    let append = |object: &mut Object| {
        if service_cidr::ranges(object).eq([ranges.primary()]) {
            set_ranges(object);
        }
        Ok(())
    };
    // Allocation does not need the object, so a policy that forbids this does not stop the start.
    if let Err(status) = registry.modify(actor, kind, &key, Subresource::Main, append).await {
        logging::warn!("cannot add the second range to the ServiceCIDR {key}: {status}");
    }
    Ok(())
}

/// Manifests for k3s name this class. Nothing else needs it, so a refusal does not hold up the start.
async fn add_nvidia_class(registry: &Registry, actor: &Actor) {
    let key = Key::cluster("nvidia");
    let desired = |class: &mut Object| class.set("/handler", "nvidia");
    if let Err(status) =
        create_if_missing(registry, actor, &kinds::RUNTIME_CLASS, &key, desired).await
    {
        logging::warn!("cannot create the RuntimeClass nvidia: {status}");
    }
}

/// Creates the object unless it is there.
async fn create_if_missing(
    registry: &Registry,
    actor: &Actor,
    kind: &Kind,
    key: &Key,
    desired: impl Fn(&mut Object),
) -> Result<(), Status> {
    match registry.get(kind, key).await {
        Ok(_) => return Ok(()),
        Err(status) if status.is_not_found() => {}
        Err(status) => return Err(status),
    }
    let mut object = Object::new(kind, key);
    if kind == &*kinds::SERVICE {
        object.set_label("component", "apiserver");
        object.set_label("provider", "kubernetes");
    }
    desired(&mut object);
    match registry.create(actor, kind, object, &WriteOptions::strict()).await {
        Err(status) if !status.is_already_exists() => Err(status),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn service(address: Option<IpAddr>, port: u16) -> Value {
    let mut spec = json!({
        "type": "ClusterIP",
        "sessionAffinity": "None",
        "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
    });
    if let Some(address) = address {
        spec["clusterIP"] = json!(address.to_string());
    }
    spec
}

/// Waits until one of the objects changes after the revision, or a watch ends.
async fn changed(registry: &Registry, revision: i64) -> Result<(), Status> {
    let watch = |kind, namespace, name: Option<&str>| {
        let fields = name.map(FieldSelector::name).unwrap_or_default();
        let selector = Selector { fields, ..Selector::default() };
        let options = WatchOptions { selector, since: Some(revision), ..WatchOptions::default() };
        registry.watch(kind, namespace, options)
    };
    let mut namespaces = watch(&kinds::NAMESPACE, None, None).await?;
    let mut services = watch(&kinds::SERVICE, Some(NAMESPACE), Some(SERVICE)).await?;
    let mut legacy = watch(&kinds::ENDPOINTS, Some(NAMESPACE), Some(SERVICE)).await?;
    let mut slices = watch(&kinds::ENDPOINT_SLICE, Some(NAMESPACE), Some(SERVICE)).await?;
    let mut ranges = watch(&kinds::SERVICE_CIDR, None, Some(service_cidr::DEFAULT_NAME)).await?;
    loop {
        let event = tokio::select! {
            event = namespaces.recv() => event,
            event = services.recv() => event,
            event = slices.recv() => event,
            event = ranges.recv() => event,
            event = legacy.recv() => event,
        };
        match event.transpose()? {
            Some(Event::Added(object) | Event::Modified(object) | Event::Deleted(object)) => {
                let foreign =
                    object.kind() == kinds::NAMESPACE.kind && !NAMESPACES.contains(&object.name());
                if !foreign {
                    return Ok(());
                }
            }
            Some(Event::Bookmark(_) | Event::Complete(_)) => {}
            None => return Ok(()),
        }
    }
}
