//! Finds the Service behind an address, and the policies on the way there.

use object_model::{Key, Object};
use pod_health::why::{Address, Call, Callee, ClusterName, Destination, Evidence, Network};

use super::reader::{Reader, is_not_found, namespace, path};
use crate::{pods, with_query};

/// Resolves an address as a pod of the namespace `home` would.
pub(super) async fn resolve(
    reader: &mut Reader,
    home: &str,
    address: Address,
    evidence: Evidence,
) -> Call {
    let mut destination = Destination::Unknown;
    if let Some(ip) = address.ip()
        && !address.is_loopback()
    {
        let services = reader.list_widest("services", home).await;
        let ip = ip.to_string();
        let has_ip = |service: &&Object| {
            ["/spec/clusterIP", "/spec/clusterIPs/1"].iter().any(|at| service.text(at) == Some(&ip))
        };
        let found = services.iter().find(has_ip).cloned();
        if let Some(service) = found {
            destination = to_service(reader, service, None).await;
        }
    }

    for name in address.cluster_names(home) {
        if !is_of_cluster(reader, &name).await {
            continue;
        }
        // `https://pkg.dev` is a site of the internet, also beside a namespace `dev`.
        let may_be_public = !name.is_certain && address.port == Some(443);
        destination = match reader.get("services", &name.service).await {
            Ok(service) => to_service(reader, service, name.pod.clone()).await,
            Err(error) if is_not_found(&error) && evidence > Evidence::Shape && !may_be_public => {
                missing(reader, &name.service).await
            }
            Err(_) => Destination::Unknown,
        };
        break;
    }
    Call { address, evidence, destination }
}

/// `db.shop` and `db-0.db` could be names of the internet, unless that namespace or pod exists.
async fn is_of_cluster(reader: &mut Reader, name: &ClusterName) -> bool {
    if name.is_certain {
        return true;
    }
    let home = name.service.namespace.as_deref().unwrap_or_default();
    let Some(pod) = &name.pod else {
        let found = reader.try_get("namespaces", &Key::cluster(home)).await;
        if found.as_ref().is_err_and(|error| !is_not_found(error)) {
            return reader.try_get("services", &name.service).await.is_ok();
        }
        return found.is_ok();
    };
    let pod = reader.try_get("pods", &Key::namespaced(home, pod)).await;
    pod.is_ok_and(|pod| pod.text("/spec/hostname").is_some())
}

/// The Service that an address may name, if the user is not allowed to find out.
pub(super) async fn hidden_service(
    reader: &mut Reader,
    home: &str,
    address: &Address,
) -> Option<Key> {
    let name = address.cluster_names(home).into_iter().find(|name| name.pod.is_none())?;
    let key = Key::cluster(name.service.namespace.as_deref()?);
    if reader.try_get("namespaces", &key).await.is_err_and(|error| is_not_found(&error)) {
        return None;
    }
    let error = reader.try_get("services", &name.service).await.err()?;
    (error.code() == Some(403)).then_some(name.service)
}

pub(super) async fn to_service(
    reader: &mut Reader,
    service: Object,
    hostname: Option<String>,
) -> Destination {
    let mut callee = Callee { service, hostname, pods: Vec::new(), slices: Vec::new() };
    if pods::selector(&callee.service).is_some() {
        callee.pods = selected_pods(reader, &callee.service).await.unwrap_or_default();
    } else {
        callee.slices = slices(reader, &callee.service).await.unwrap_or_default();
    }
    Destination::Service(Box::new(callee))
}

async fn missing(reader: &mut Reader, service: &Key) -> Destination {
    let home = service.namespace.as_deref().unwrap_or_default();
    let neighbours = reader.list("services", home).await.unwrap_or_default();
    let selector = format!("metadata.name={}", service.name);
    let path = with_query(&path("services", ""), &[("fieldSelector", &selector)]);
    let namesakes = reader.try_list(path).await.unwrap_or_default();

    let others = neighbours.iter().chain(namesakes.iter()).map(Object::key).collect();
    Destination::Missing { service: service.clone(), others }
}

/// The pods of a workload or a Service.
pub(super) async fn selected_pods(reader: &mut Reader, object: &Object) -> Option<Vec<Object>> {
    let selector = pods::selector(object).unwrap_or_default();
    Some(reader.select("pods", namespace(object), "labelSelector", &selector).await?.to_vec())
}

pub(super) async fn slices(reader: &mut Reader, service: &Object) -> Option<Vec<Object>> {
    let label = format!("kubernetes.io/service-name={}", service.name());
    Some(
        reader
            .select("endpointslices", namespace(service), "labelSelector", &label)
            .await?
            .to_vec(),
    )
}

/// `None` if the policies of none of these namespaces can be read.
pub(super) async fn network(reader: &mut Reader, mut namespaces: Vec<String>) -> Option<Network> {
    namespaces.sort();
    namespaces.dedup();
    let mut policies: Option<Vec<Object>> = None;
    for name in &namespaces {
        if let Some(own) = reader.list("networkpolicies", name).await {
            policies.get_or_insert_default().extend_from_slice(&own);
        }
    }

    let mut network = Network { policies: policies?, ..Network::default() };
    if network.policies.is_empty() {
        return Some(network);
    }
    if let Some(all) = reader.list_all("namespaces").await {
        network.namespaces = all;
        return Some(network);
    }

    let mut readable = Vec::new();
    for name in namespaces {
        let found = reader.get("namespaces", &Key::cluster(name)).await;
        readable.extend(found.ok());
    }
    network.namespaces = readable.into();
    Some(network)
}
