//! `pods/NAME/log`: fetched from the kubelet of the pod's node and handed on as it comes.

use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Response, StatusCode};

use super::dispatch::{AuthorizedRequest, Server};
use super::limits::Permit;
use super::respond::{self, Body};
use super::route::Query;
use super::{backend, stream};
use api::validate::error::{Causes, Path};
use api::{Key, Object, Status, kinds};
use streams::shares::Owner;

/// Streams the log of one container, in WebSocket messages if the client asks for those.
pub(crate) async fn handle(
    server: &Server,
    mut request: AuthorizedRequest,
    slot: Option<Permit>,
) -> Result<Response<Body>, Status> {
    let upgrade = request.upgrade.take();
    stream::framed(text(server, &request, slot).await?, upgrade, &request.headers)
}

async fn text(
    server: &Server,
    request: &AuthorizedRequest,
    slot: Option<Permit>,
) -> Result<Response<Body>, Status> {
    let (Some(namespace), Some(name)) = (&request.target.namespace, &request.target.name) else {
        return Err(Status::no_such_path());
    };
    let pod = server.registry.get(&kinds::POD, &Key::namespaced(namespace, name)).await?;
    let container = container(&pod, request.query.get("container"))?;
    let options = kubelet_query(name, &request.query)?;
    let Some(node) = pod.text("/spec/nodeName").filter(|node| !node.is_empty()) else {
        // An unscheduled pod has an empty log, as upstream.
        return Ok(respond::bytes(StatusCode::NO_CONTENT, "text/plain", ""));
    };
    let node = match server.registry.get(&kinds::NODE, &Key::cluster(node)).await {
        Err(status) if status.is_not_found() => {
            return Err(Status::internal(format!("the pod's node {node:?} is not there")));
        }
        other => other?,
    };
    let path = format!("/containerLogs/{namespace}/{name}/{container}{options}");
    let owner = Owner::of(&request.actor);
    let headers = HeaderMap::new();
    let log = backend::call_kubelet(server, &owner, &node, &path, headers, StatusCode::OK).await?;
    let mut response = Response::new(log.relay(server, None, slot).into_body());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

/// The container meant: the named one, or the only one.
pub(super) fn container(pod: &Object, requested: Option<&str>) -> Result<String, Status> {
    let names = |list: &str| -> Vec<String> {
        let items = pod.items(list).iter();
        items.filter_map(|container| container.get("name")?.as_str().map(str::to_owned)).collect()
    };
    let lists =
        ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"].map(names);
    let all = lists.concat();
    let pod = pod.name();
    match (requested, &lists[1][..]) {
        (Some(requested), _) if all.iter().any(|name| name == requested) => {
            Ok(requested.to_owned())
        }
        (Some(requested), _) => {
            Err(Status::bad_request(format!("container {requested} is not valid for pod {pod}")))
        }
        (None, [only]) => Ok(only.clone()),
        (None, _) => Err(Status::bad_request(format!(
            "a container name must be specified for pod {pod}, choose one of: [{}]",
            all.join(" ")
        ))),
    }
}

/// The query for the kubelet: the options it knows, checked and written anew.
fn kubelet_query(pod: &str, requested: &Query) -> Result<String, Status> {
    let mut pairs = Vec::new();
    let mut causes = Causes::default();
    for flag in ["follow", "previous", "timestamps"] {
        if requested.flag(flag) {
            pairs.push(format!("{flag}=true"));
        }
    }
    for (name, least) in [("tailLines", 0), ("limitBytes", 1), ("sinceSeconds", 1)] {
        let number = requested.number(name).map_err(|why| Status::bad_request(why.to_string()))?;
        match number {
            Some(number) if number < least => {
                let bound = if least == 0 { "or equal to 0" } else { "0" };
                causes.invalid(&Path::root(name), number, &format!("must be greater than {bound}"));
            }
            Some(number) => pairs.push(format!("{name}={number}")),
            None => {}
        }
    }
    if let Some(text) = requested.get("sinceTime") {
        let path = Path::root("sinceTime");
        if requested.get("sinceSeconds").is_some() {
            causes
                .forbidden(&path, "at most one of `sinceTime` or `sinceSeconds` may be specified");
        }
        match api::time::parse(text).map(api::time::seconds) {
            Some(since) => pairs.push(format!("sinceTime={}", since.replace(':', "%3A"))),
            None => causes.invalid(&path, text, "must be a time in RFC 3339"),
        }
    }
    if !matches!(requested.get("stream"), None | Some("All")) {
        causes.forbidden(&Path::root("stream"), "may not be specified");
    }
    if causes.count() > 0 {
        return Err(Status::invalid_as("", "PodLogOptions", pod, causes.into_vec()));
    }
    Ok(if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(containers: &[&str], init: &[&str]) -> Object {
        let list =
            |names: &[&str]| -> Vec<_> { names.iter().map(|name| json!({"name": name})).collect() };
        Object::from_value(json!({
            "metadata": {"name": "p"},
            "spec": {"containers": list(containers), "initContainers": list(init)},
        }))
        .expect("an object")
    }

    #[test]
    fn the_container_must_be_clear() {
        assert_eq!(container(&pod(&["a"], &[]), None), Ok("a".into()));
        assert_eq!(container(&pod(&["a", "b"], &["i"]), Some("i")), Ok("i".into()));
        let text = |outcome: Result<String, Status>| outcome.expect_err("refused").message;
        assert_eq!(
            text(container(&pod(&["a", "b"], &["i"]), None)),
            "a container name must be specified for pod p, choose one of: [i a b]"
        );
        assert_eq!(
            text(container(&pod(&["a"], &[]), Some("x"))),
            "container x is not valid for pod p"
        );
    }

    #[test]
    fn the_query_is_checked_and_written_anew() {
        let forwarded = |text: &str| kubelet_query("p", &Query::parse(text).expect("well formed"));
        assert_eq!(forwarded(""), Ok(String::new()));
        assert_eq!(
            forwarded("follow=true&tailLines=0&x=%0d%0a&sinceSeconds=5&container=a"),
            Ok("?follow=true&tailLines=0&sinceSeconds=5".into())
        );
        assert_eq!(forwarded("tailLines=-1").expect_err("negative").code, 422);
        assert_eq!(forwarded("limitBytes=x").expect_err("no number").code, 400);
        assert_eq!(
            forwarded("sinceSeconds=1&sinceTime=2026-01-01T00:00:00Z").expect_err("both").code,
            422
        );
    }
}
