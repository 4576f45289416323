//! Empties a namespace of the objects that extension API servers keep.
//!
//! A server that does not answer holds every ending namespace, as in Kubernetes: its objects would
//! otherwise turn up in the next namespace of that name.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use serde_json::Value;

use super::remains::Remains;
use crate::apiserver::Client;
use api::kinds::{API_SERVICE, api_service};
use api::validate::error::{list, text};
use api::{Status, table};
use client::view::Meta;
use client::{Api, Error, Next};
use registry::ListOptions;

/// How long extension servers get to learn that a namespace ends, as upstream. They are not watched,
/// so one that holds a namespace is also asked again after this time.
const GRACE: Duration = Duration::from_secs(5);
/// Objects of one resource that a run deletes one by one, and counts.
const PAGE: [(&str, &str); 1] = [("limit", "500")];
const IN_BACKGROUND: [(&str, &str); 1] = [("propagationPolicy", "Background")];

/// Deletes what the aggregated groups have in a namespace, and adds what is left to `remains`. The
/// namespace must stay for as long as this asks for another run.
pub(super) async fn empty(
    client: &Client,
    api: &Api,
    namespace: &Meta,
    remains: &mut Remains,
) -> Result<Next, Error> {
    let registry = &api.context().registry;
    let mut services = registry.list(&API_SERVICE, None, &ListOptions::default()).await?.items;
    services.retain(api_service::is_remote);
    // The versions of a group show the same objects: the preferred one is asked.
    services.sort_by_key(|one| Reverse(one.int("/spec/versionPriority")));
    let is_early = namespace.deleted.is_some_and(|at| at > api.now() - GRACE);
    let mut seen = BTreeSet::new();
    for service in &services {
        let spec = &service.as_value()["spec"];
        let (group, version) = (text(spec, "group"), text(spec, "version"));
        let found = match client.ask(api, Method::GET, &[group, version], &[]).await {
            Ok(found) => found,
            Err(why) => {
                remains.undiscovered.push(format!("{group}/{version}: {why:#}"));
                continue;
            }
        };
        for resource in list(&found["resources"]).iter().filter(|one| is_content(one)) {
            let plural = text(resource, "name");
            if !seen.insert((group, plural.to_owned())) {
                continue;
            }
            let path = [group, version, "namespaces", &namespace.name, plural];
            match delete_all(client, api, &path, resource).await {
                Ok(left) => list(&left["items"]).iter().for_each(|one| {
                    remains.count(
                        plural,
                        group,
                        table::texts(list(&one["metadata"]["finalizers"])),
                    );
                }),
                Err(why) => remains.failures.push(format!("{why:#}")),
            }
        }
    }
    let holds = !services.is_empty() && (!remains.is_empty() || (is_early && !seen.is_empty()));
    Ok(if holds { Next::After(GRACE) } else { Next::Await })
}

/// Whether an entry of discovery is that of objects which go with their namespace.
fn is_content(resource: &Value) -> bool {
    let is_subresource = text(resource, "name").contains('/');
    resource["namespaced"] == true && !is_subresource && allows(resource, "delete")
}

fn allows(resource: &Value, verb: &str) -> bool {
    list(&resource["verbs"]).iter().any(|one| one == verb)
}

/// Deletes a collection, at once or object by object, and answers the list of what is left.
async fn delete_all(
    client: &Client,
    api: &Api,
    path: &[&str],
    resource: &Value,
) -> anyhow::Result<Value> {
    // `None` where the server has no such verb or no such object.
    let ask = async |verb: &str, name: Option<&str>| {
        if !allows(resource, verb) {
            return Ok(None);
        }
        let (method, query) =
            if verb == "list" { (Method::GET, PAGE) } else { (Method::DELETE, IN_BACKGROUND) };
        let path: Vec<&str> = path.iter().copied().chain(name).collect();
        let is_absent = |status: &Status| [404, 405].contains(&status.code);
        match client.ask(api, method, &path, &query).await {
            Err(why) if why.downcast_ref().is_some_and(is_absent) => Ok(None),
            answer => answer.map(Some),
        }
    };
    if ask("deletecollection", None).await?.is_none() {
        for one in list(&ask("list", None).await?.unwrap_or_default()["items"]) {
            ask("delete", Some(text(&one["metadata"], "name"))).await?;
        }
    }
    Ok(ask("list", None).await?.unwrap_or_default())
}
