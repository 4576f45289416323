//! The objects of a namespace at an earlier time and now, for `history` and `rewind`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use api::Object;
use futures_util::future::join;
use jiff::Timestamp;
use user_client::{Client, Discovery, JSON, Resource};

use crate::get::reader::Reader;
use crate::print::{self, text};
use crate::select::Target;

pub(crate) const HISTORY: &str = "/orchestrator/v1/history";
const PAGE: u32 = 500;
/// Resources that only record what the cluster's components do, by group and name.
const RECORDS: [(&str, &str); 5] = [
    ("", "events"),
    ("", "endpoints"),
    ("events.k8s.io", "events"),
    ("coordination.k8s.io", "leases"),
    ("discovery.k8s.io", "endpointslices"),
];

/// The times that a server's history spans, by its own clock.
pub(crate) struct Window {
    pub(crate) now: Timestamp,
    pub(crate) oldest: Timestamp,
}

/// What had one name at either time. At least one of the two exists.
pub(crate) struct Versions {
    pub(crate) target: Target,
    pub(crate) past: Option<Object>,
    pub(crate) live: Option<Object>,
}

/// The objects of the client's namespace.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) objects: Vec<Versions>,
    /// The resources that the user may not list.
    pub(crate) forbidden: Vec<String>,
}

impl Window {
    pub(crate) async fn fetch(client: &Client) -> Result<Self> {
        let window = match client.get(HISTORY, JSON).await {
            // Kubernetes authorizes an unknown path before it looks for it.
            Err(error) if matches!(error.code(), Some(403 | 404)) => {
                bail!("{} serves no history: {}", client.server(), error.message())
            }
            answer => answer?,
        };
        let [now, oldest] = ["now", "oldest"].map(|name| api::time::parse(text(&window[name])));
        let (now, oldest) = now.zip(oldest).context("the server sent no time")?;
        Ok(Self { now, oldest })
    }
}

impl Versions {
    /// `deployment.apps/web`.
    pub(crate) fn name(&self) -> String {
        let Target { resource, name, .. } = &self.target;
        format!("{}/{}", resource.qualified_kind(), name.as_deref().unwrap_or_default())
    }

    pub(crate) fn has_controller(&self) -> bool {
        self.past.iter().chain(&self.live).any(|object| object.controller().is_some())
    }
}

impl Contents {
    pub(crate) async fn read(
        client: &Client,
        discovery: &Discovery,
        at: Timestamp,
    ) -> Result<Self> {
        let [then, now] = [Some(at), None].map(|at| Reader::new(client.clone(), at, PAGE));
        let mut contents = Self::default();
        for resource in resources(discovery) {
            let path = resource.path(Some(client.namespace()), None);
            let lists = match join(then.list(&path), now.list(&path)).await {
                (Ok(past), Ok(live)) => [past, live],
                (_, Err(error)) if error.code() == Some(403) => {
                    contents.forbidden.push(resource.plural.clone());
                    continue;
                }
                // An extension server holds them, so they have no history.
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
                let target = Target::named(resource, client.namespace(), &name)?;
                contents.objects.push(Versions { target, past, live });
            }
        }
        Ok(contents)
    }

    /// Tells the user what is left out for lack of rights.
    pub(crate) fn note_forbidden(&self) {
        if !self.forbidden.is_empty() {
            let names = self.forbidden.join(", ");
            print::note(&format!("Left out, since you may not list them: {names}."));
        }
    }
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
