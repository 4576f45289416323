//! `/orchestrator/v1/observed`: the sockets of pods and the recent failures of routes, gathered
//! from the kubelets. A request needs the permission to get or list those objects.
//!
//! ```text
//! [namespaces/NS/]pods[?labelSelector=…]     namespaces/NS/pods/NAME
//! [namespaces/NS/]ROUTES                     namespaces/NS/ROUTES/NAME
//! [namespaces/NS/]ingresses?warnings=true    the warnings that hold now
//! [namespaces/NS/]ingresses?url=URL          how the proxy routes a URL, in any namespace
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{Response, StatusCode};
use serde::de::DeserializeOwned;

use super::dispatch::{AuthorizedRequest, Server};
use super::kubelets::{self, Limits};
use super::resource_metrics::uid_on_node;
use super::respond::{self, Body, Encoding};
use super::route::Target;
use api::kinds::{ENDPOINT_SLICE, NAMESPACE, POD};
use api::observed::{
    IngressWarning, MatchedRule, Observed, PodSockets, RouteFailure, Routing, Sockets, Unreachable,
};
use api::rbac::Attributes;
use api::{FieldSelector, Key, LabelSelector, Selector, Status};
use controller_runtime::exposure::{INGRESS_SERVICE, IngressServer};
use controller_runtime::view::SERVICE_NAME_LABEL;
use controller_runtime::view::discovery::EndpointSlice;
use registry::ListOptions;

const LIMITS: Limits = Limits { timeout: Duration::from_secs(4), bytes_max: 4 << 20 };
const URL_BYTES_MAX: usize = 2048;
/// The most pods in one answer.
const PODS_MAX: usize = 10_000;
/// After so many bytes no further node's sockets are added.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The pods of one node, by their key and the uid that they have there.
type NodePods = BTreeMap<(Key, String), PodSockets>;

/// The API group of a resource that is observed.
pub(super) fn group_of(resource: &str) -> Option<&'static str> {
    match resource {
        "pods" => Some(""),
        "tcproutes" | "tlsroutes" => Some("gateway.networking.k8s.io"),
        _ => super::usage::group_of_routes(resource),
    }
}

pub(super) async fn handle(
    server: &Server,
    request: &AuthorizedRequest,
) -> Result<Response<Body>, Status> {
    let AuthorizedRequest { verb, target, query, .. } = request;
    if !matches!(*verb, "get" | "list") {
        return Err(Status::no_such_method());
    }
    // A field selector narrows the permission that is needed, so it must never be ignored.
    if query.all("fieldSelector").next().is_some() {
        return Err(Status::bad_request("observations are not selected by fieldSelector"));
    }

    let labels = query.get("labelSelector");
    let json = if target.resource == "pods" {
        serde_json::to_string(&Box::pin(sockets(server, target, labels.unwrap_or(""))).await?)
    } else if labels.is_some() {
        return Err(Status::bad_request("only the observations of pods take a labelSelector"));
    } else if let Some(url) = query.get("url") {
        serde_json::to_string(&Box::pin(routing(server, request, url)).await?)
    } else if !query.flag("warnings") {
        serde_json::to_string(&Box::pin(failures(server, target)).await?)
    } else if target.resource == "ingresses" {
        serde_json::to_string(&Box::pin(warnings(server, target)).await?)
    } else {
        return Err(Status::bad_request("only Ingresses have warnings; routes have conditions"));
    };
    Ok(respond::bytes(StatusCode::OK, Encoding::JSON.media, json.map_err(Status::internal)?))
}

/// Asks the nodes of the selected pods. A node is believed only about the pods that are bound to it.
async fn sockets(
    server: &Server,
    target: &Target,
    labels: &str,
) -> Result<Observed<PodSockets>, Status> {
    let (mut by_node, truncated) = running_pods(server, target, labels).await?;
    let mut nodes = kubelets::all_nodes(server).await?;
    nodes.retain(|node| by_node.contains_key(node));

    let mut all = Observed::<PodSockets> { truncated, ..Observed::default() };
    let mut bytes = 0;
    let path = kubelet_path("sockets", target, &[("labelSelector", labels)]);
    let mut answers = kubelets::get_all(server, nodes, &path, LIMITS);
    while let Some((node, answer)) = answers.next().await {
        bytes += answer.as_ref().map_or(0, Bytes::len);
        if bytes > ANSWER_BYTES_MAX {
            all.truncated = true;
            break;
        }

        let pods = by_node.entry(node.clone()).or_default();
        for PodSockets { namespace, name, uid, sockets } in items_of(&node, answer, &mut all) {
            if let Some(pod) = pods.get_mut(&(Key::namespaced(namespace, name), uid)) {
                pod.sockets = sockets;
            }
        }
    }

    all.items = by_node.into_values().flat_map(BTreeMap::into_values).collect();
    Ok(all)
}

/// The selected pods in the phase `Running`, by node, and whether there are too many.
async fn running_pods(
    server: &Server,
    target: &Target,
    labels: &str,
) -> Result<(BTreeMap<String, NodePods>, bool), Status> {
    let selector = Selector {
        labels: LabelSelector::parse(labels)?,
        fields: target.name.as_deref().map(FieldSelector::name).unwrap_or_default(),
    };
    let options = ListOptions { selector, cached: true, ..ListOptions::default() };
    let mut listing = server.registry.listing(&POD, target.namespace.as_deref(), &options).await?;

    let mut by_node = BTreeMap::<String, NodePods>::new();
    let mut count = 0;
    while let Some(pod) = listing.next().await? {
        if pod.text("/status/phase") != Some("Running") {
            continue;
        }
        count += 1;
        if count > PODS_MAX {
            break;
        }

        let node = pod.text("/spec/nodeName").unwrap_or_default();
        let item = PodSockets {
            namespace: pod.namespace().unwrap_or_default().to_owned(),
            name: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            sockets: Sockets::Unknown(format!("node {node} has not reported the pod's sockets")),
        };
        let pods = by_node.entry(node.to_owned()).or_default();
        pods.insert((pod.key(), uid_on_node(&pod).to_owned()), item);
    }
    Ok((by_node, count > PODS_MAX))
}

/// Asks the proxy of each master, through its kubelet. `at_node` tells an item which one has sent it.
async fn ask_proxies<T: DeserializeOwned>(
    server: &Server,
    path: &str,
    at_node: fn(T, String) -> T,
) -> Result<Observed<T>, Status> {
    let masters = kubelets::masters(server).await?;
    let unreachable = proxies_without_kubelet(server, &masters).await?;
    let mut all = Observed::<T> { unreachable, ..Observed::default() };

    let mut answers = kubelets::get_all(server, masters, path, LIMITS);
    while let Some((node, answer)) = answers.next().await {
        for item in items_of(&node, answer, &mut all) {
            all.items.push(at_node(item, node.clone()));
        }
    }
    Ok(all)
}

async fn warnings(server: &Server, target: &Target) -> Result<Observed<IngressWarning>, Status> {
    let path = kubelet_path("proxy/warnings", target, &[]);
    let mut all = ask_proxies::<IngressWarning>(server, &path, |warning, _| warning).await?;
    all.items.sort();
    all.items.dedup();
    Ok(all)
}

/// Asks the proxies which listener and rule would serve a URL.
///
/// A listener that the user may not read is left out, and such a rule keeps only its namespace. The
/// namespace is no secret: an Ingress that claims the same host is refused with that name.
async fn routing(
    server: &Server,
    request: &AuthorizedRequest,
    url: &str,
) -> Result<Observed<Routing>, Status> {
    if url.len() > URL_BYTES_MAX || !url.parse::<http::Uri>().is_ok_and(|it| it.scheme().is_some())
    {
        let message = format!("url must be an absolute URL of at most {URL_BYTES_MAX} bytes");
        return Err(Status::bad_request(message));
    }
    let path = kubelet_path("proxy/routing", &request.target, &[("url", url)]);
    let mut all = ask_proxies::<Routing>(server, &path, |routing, _| routing).await?;

    let may_get = |resource: &str, namespace: &str, name: &str| {
        let group = group_of(resource).unwrap_or("gateway.networking.k8s.io");
        let get =
            Attributes { verb: "get", group, resource, namespace, name, ..Attributes::default() };
        server.authorizer.roles_allow(&request.actor, &get)
    };
    for routing in &mut all.items {
        if let Some(rule) = &mut routing.rule
            && !may_get(&rule.resource, &rule.namespace, &rule.name)
        {
            *rule = MatchedRule { namespace: rule.namespace.clone(), ..MatchedRule::default() };
        }
        if let Some((resource, key)) = routing.listener_owner()
            && !may_get(&resource, key.namespace.as_deref().unwrap_or_default(), &key.name)
        {
            routing.listener = None;
        }
    }
    Ok(all)
}

async fn failures(server: &Server, target: &Target) -> Result<Observed<RouteFailure>, Status> {
    let parameters = [("of", target.resource.as_str())];
    let path = kubelet_path("proxy/failures", target, &parameters);
    let mut all =
        ask_proxies::<RouteFailure>(server, &path, |it, node| RouteFailure { node, ..it }).await?;

    // An earlier namespace of the same name had other users.
    let uids = namespace_uids(server, target).await?;
    all.items.retain(|failure| uids.contains(&failure.namespace_uid));
    all.items.sort_by_key(|failure| std::cmp::Reverse(failure.last_seen));
    Ok(all)
}

/// The uid of the request's namespace, or those of all.
async fn namespace_uids(server: &Server, target: &Target) -> Result<BTreeSet<String>, Status> {
    let fields = target.namespace.as_deref().map(FieldSelector::name).unwrap_or_default();
    let selector = Selector { fields, ..Selector::default() };
    let options = ListOptions { selector, cached: true, ..ListOptions::default() };
    let mut listing = server.registry.listing(&NAMESPACE, None, &options).await?;

    let mut uids = BTreeSet::new();
    while let Some(namespace) = listing.next().await? {
        uids.insert(namespace.uid().to_owned());
    }
    Ok(uids)
}

/// The proxies that have announced themselves as ready, and run on none of the nodes `masters`.
async fn proxies_without_kubelet(
    server: &Server,
    masters: &[String],
) -> Result<Vec<Unreachable>, Status> {
    let labels = LabelSelector::default().and(SERVICE_NAME_LABEL, INGRESS_SERVICE);
    let selector = Selector { labels, ..Selector::default() };
    let options = ListOptions { selector, ..ListOptions::default() };
    let mut slices =
        server.registry.listing(&ENDPOINT_SLICE, Some("kube-system"), &options).await?;

    let mut proxies = Vec::new();
    while let Some(slice) = slices.next().await? {
        if let Ok(slice) = slice.typed::<EndpointSlice>()
            && let Some(proxy) = IngressServer::of(&slice)
            && proxy.is_ready
            && !masters.contains(&proxy.node)
        {
            let error = "this proxy has no kubelet that could report its failures".to_owned();
            proxies.push(Unreachable { node: proxy.address.to_string(), error });
        }
    }
    Ok(proxies)
}

fn kubelet_path(page: &str, target: &Target, parameters: &[(&str, &str)]) -> String {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(parameters);
    query.extend_pairs(target.namespace.iter().map(|namespace| ("namespace", namespace)));
    query.extend_pairs(target.name.iter().map(|name| ("name", name)));
    format!("/stats/{page}?{}", query.finish())
}

/// The items of a kubelet's answer. A failed or truncated answer is noted in `all`.
fn items_of<T: DeserializeOwned>(
    node: &str,
    answer: Result<Bytes, Status>,
    all: &mut Observed<T>,
) -> Vec<T> {
    let error = match answer.map(|json| serde_json::from_slice::<Observed<T>>(&json)) {
        Ok(Ok(observed)) => {
            all.truncated |= observed.truncated;
            return observed.items;
        }
        Ok(Err(_)) => "the kubelet's answer cannot be read".to_owned(),
        Err(status) => status.message,
    };
    all.unreachable.push(Unreachable { node: node.to_owned(), error });
    Vec::new()
}
