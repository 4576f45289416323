//! Deletes a namespace's objects in aggregated API servers.
//!
//! An unavailable server blocks the deletion of every namespace, as in Kubernetes: its objects
//! would otherwise reappear in the next namespace of that name.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::remains::RemainingContent;
use crate::apiserver::Client;
use api::kinds::{API_SERVICE, api_service};
use api::validate::error::{list, text};
use api::{Object, Status, table};
use controller_runtime::view::Meta;
use controller_runtime::{AnyCache, Error, Next};
use master_runtime::{Api, Context};
use registry::ListOptions;

/// The time that extension servers get to observe a terminating namespace, as upstream. They are
/// not watched, so this is also the polling interval for a server that still has content.
const GRACE: Duration = Duration::from_secs(5);
/// How many objects of one resource a reconcile counts, and deletes one by one.
const PAGE: [(&str, &str); 1] = [("limit", "500")];
const IN_BACKGROUND: [(&str, &str); 1] = [("propagationPolicy", "Background")];

/// A list that is read when it is first needed.
type LazyList = Arc<OnceCell<Vec<Object>>>;

/// The APIServices of extension servers, listed again only after an APIService has changed.
pub(super) struct RemoteServices {
    cache: Arc<dyn AnyCache>,
    listed: Arc<Mutex<LazyList>>,
}

impl RemoteServices {
    pub(super) fn new(context: &Context) -> Self {
        let this = Self { cache: context.caches.any(&API_SERVICE), listed: Arc::default() };
        let listed = Arc::clone(&this.listed);
        this.cache.subscribe_meta(Box::new(move |_, _| {
            *listed.lock() = LazyList::default();
        }));
        this
    }

    /// The APIServices as of `revision` or later.
    pub(super) async fn as_of(&self, revision: i64, api: &Api) -> Result<Vec<Object>, Error> {
        self.cache.wait_for(revision).await;
        let listed = self.listed.lock().clone();
        listed.get_or_try_init(|| Box::pin(list_remote(api))).await.cloned()
    }
}

async fn list_remote(api: &Api) -> Result<Vec<Object>, Error> {
    let registry = &api.context().registry;
    let mut services = registry.list(&API_SERVICE, None, &ListOptions::default()).await?.items;
    services.retain(api_service::is_remote);
    // All versions of a group serve the same objects: use the preferred version.
    services.sort_by_key(|service| Reverse(service.int("/spec/versionPriority")));
    Ok(services)
}

/// Deletes a namespace's content in the aggregated groups, and adds what is left to `remains`. The
/// namespace must not be finalized while this returns a requeue.
pub(super) async fn delete_content(
    client: &Client,
    api: &Api,
    services: &[Object],
    namespace: &Meta,
    remains: &mut RemainingContent,
) -> Next {
    let is_early = namespace.deleted.is_some_and(|at| at > api.now() - GRACE);
    let mut seen = BTreeSet::new();
    for service in services {
        let spec = &service.as_value()["spec"];
        let group = text(spec, "group");
        let version = text(spec, "version");
        let found = match client.request(api, Method::GET, &[group, version], &[]).await {
            Ok(found) => found,
            Err(why) => {
                remains.undiscovered.push(format!("{group}/{version}: {why:#}"));
                continue;
            }
        };
        for resource in list(&found["resources"]).iter().filter(|resource| is_content(resource)) {
            let plural = text(resource, "name");
            if !seen.insert((group, plural.to_owned())) {
                continue;
            }
            let path = [group, version, "namespaces", &namespace.name, plural];
            match delete_all(client, api, &path, resource).await {
                Ok(left) => list(&left["items"]).iter().for_each(|object| {
                    remains.count(
                        plural,
                        group,
                        table::texts(list(&object["metadata"]["finalizers"])),
                    );
                }),
                Err(why) => remains.failures.push(format!("{why:#}")),
            }
        }
    }
    let holds = !services.is_empty() && (!remains.is_empty() || (is_early && !seen.is_empty()));
    if holds { Next::After(GRACE) } else { Next::Await }
}

/// Whether a discovered resource is namespaced and can be deleted.
fn is_content(resource: &Value) -> bool {
    let is_subresource = text(resource, "name").contains('/');
    resource["namespaced"] == true && !is_subresource && allows(resource, "delete")
}

fn allows(resource: &Value, verb: &str) -> bool {
    list(&resource["verbs"]).iter().any(|allowed| allowed == verb)
}

/// Deletes a collection, at once or object by object, and returns the list of remaining objects.
async fn delete_all(
    client: &Client,
    api: &Api,
    path: &[&str],
    resource: &Value,
) -> anyhow::Result<Value> {
    // `None` where the server has no such verb or no such object.
    let send = async |verb: &str, name: Option<&str>| {
        if !allows(resource, verb) {
            return Ok(None);
        }
        let (method, query) =
            if verb == "list" { (Method::GET, PAGE) } else { (Method::DELETE, IN_BACKGROUND) };
        let path: Vec<&str> = path.iter().copied().chain(name).collect();
        let is_absent = |status: &Status| [404, 405].contains(&status.code);
        match client.request(api, method, &path, &query).await {
            Err(why) if why.downcast_ref().is_some_and(is_absent) => Ok(None),
            result => result.map(Some),
        }
    };
    if send("deletecollection", None).await?.is_none() {
        for object in list(&send("list", None).await?.unwrap_or_default()["items"]) {
            send("delete", Some(text(&object["metadata"], "name"))).await?;
        }
    }
    Ok(send("list", None).await?.unwrap_or_default())
}
