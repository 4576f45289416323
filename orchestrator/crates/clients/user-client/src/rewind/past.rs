//! The objects of a namespace at an earlier time and now, for `history` and `rewind`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use futures_util::future::join;
use jiff::Timestamp;
use object_model::Object;
use serde_json::Value;

use crate::rewind::images::Images;
use crate::rewind::retained::Retained;
use crate::rewind::text;
use crate::rewind::trash::Files;
use crate::{Client, Discovery, Error, JSON, Resource, pages};

/// Below this path a server has the changes of each object.
pub const HISTORY: &str = "/orchestrator/v1/history";
const PAGE_SIZE: u32 = 500;
/// Resources that only record what the cluster's components do, by group and name.
const RECORDS: [(&str, &str); 5] = [
    ("", "events"),
    ("", "endpoints"),
    ("events.k8s.io", "events"),
    ("coordination.k8s.io", "leases"),
    ("discovery.k8s.io", "endpointslices"),
];

/// The times that a server's history spans, by its own clock.
pub struct Window {
    pub now: Timestamp,
    pub oldest: Timestamp,
}

/// The earlier and the live object of one name. At least one of the two exists.
pub struct Versions {
    pub(crate) resource: Resource,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub past: Option<Object>,
    pub live: Option<Object>,
    pub(crate) data: Option<Data>,
}

/// Data outside the store, which comes back with a deleted object.
pub(crate) enum Data {
    Trash(Files),
    Retained(Retained),
    Images(Images),
}

/// The objects of one namespace.
#[derive(Default)]
pub struct Contents {
    pub objects: Vec<Versions>,
    /// The resources that the user may not list.
    pub(crate) forbidden: Vec<String>,
}

impl Window {
    #[tasks::boxed]
    pub async fn fetch(client: &Client) -> Result<Self> {
        let window = match client.get(HISTORY, JSON).await {
            // Kubernetes authorizes an unknown path before it looks for it.
            Err(error) if matches!(error.code(), Some(403 | 404)) => {
                bail!("{} serves no history: {}", client.server(), error.message())
            }
            answer => answer?,
        };

        let [now, oldest] =
            ["now", "oldest"].map(|name| object_model::time::parse(text(&window[name])));
        let (now, oldest) = now.zip(oldest).context("the server sent no time")?;
        Ok(Self { now, oldest })
    }
}

impl Versions {
    /// The kind and the name, as in `deployment.apps/web`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.resource.qualified_kind(), self.name)
    }

    pub fn path(&self) -> String {
        self.resource.path(Some(&self.namespace), Some(&self.name))
    }

    /// Whether the earlier object is a claim that is gone. Claims of ephemeral volumes do not count.
    pub(crate) fn is_deleted_claim(&self) -> bool {
        let is_claim =
            self.resource.group.is_empty() && self.resource.kind == "PersistentVolumeClaim";
        let Some(past) = &self.past else { return false };
        is_claim
            && past.controller().is_none_or(|owner| owner.kind != "Pod")
            && self.live.as_ref().is_none_or(|live| live.uid() != past.uid())
    }

    pub fn has_controller(&self) -> bool {
        self.past.iter().chain(&self.live).any(|object| object.controller().is_some())
    }
}

impl Contents {
    #[tasks::boxed]
    pub async fn read(
        client: &Client,
        discovery: &Discovery,
        namespace: &str,
        at: Timestamp,
    ) -> Result<Self> {
        let mut contents = Self::default();
        for resource in resources(discovery) {
            let path = resource.path(Some(namespace), None);
            let lists = match join(list(client, &path, Some(at)), list(client, &path, None)).await {
                (Ok(past), Ok(live)) => [past, live],
                (_, Err(error)) if error.code() == Some(403) => {
                    contents.forbidden.push(resource.plural.clone());
                    continue;
                }
                // An extension API server holds this resource, so it has no history.
                (Err(error), _) if error.code() == Some(400) => continue,
                (Err(error), _) | (_, Err(error)) => return Err(error.into()),
            };

            let mut by_name = BTreeMap::<String, [Option<Object>; 2]>::new();
            for (side, list) in lists.into_iter().enumerate() {
                for object in list.into_iter().filter_map(Object::from_value) {
                    let sides = by_name.entry(object.name().to_owned()).or_default();
                    sides[side] = Some(object);
                }
            }

            for (name, [past, live]) in by_name {
                let resource = resource.clone();
                let namespace = namespace.to_owned();
                contents.objects.push(Versions {
                    resource,
                    namespace,
                    name,
                    past,
                    live,
                    data: None,
                });
            }
        }
        Ok(contents)
    }

    /// A sentence about what is left out for lack of rights.
    pub fn omissions(&self) -> Option<String> {
        let names = self.forbidden.join(", ");
        if names.is_empty() {
            return None;
        }
        Some(format!("Left out, since you may not list them: {names}."))
    }
}

async fn list(client: &Client, path: &str, at: Option<Timestamp>) -> Result<Vec<Value>, Error> {
    pages::read(client, &pages::path_at(path, at), JSON, PAGE_SIZE).await.map(pages::items)
}

/// The namespaced resources that users write, each in its preferred version.
fn resources(discovery: &Discovery) -> Vec<&Resource> {
    let mut seen = BTreeSet::from(RECORDS);
    let mut found = Vec::new();
    for resource in &discovery.resources {
        let has = |verb: &str| resource.verbs.iter().any(|own| own == verb);
        let name = (resource.group.as_str(), resource.plural.as_str());
        if resource.namespaced && has("list") && has("create") && seen.insert(name) {
            found.push(resource);
        }
    }
    found
}
