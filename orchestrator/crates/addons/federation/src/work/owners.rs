//! Finds the objects of a member with which the garbage collector would delete data.
//!
//! Data are claims, volumes, namespaces, CRDs, and custom objects with a finalizer. A survey lists
//! them and follows their owner references upwards. It is made only when copies are to be withdrawn,
//! and serves all whose orders had arrived by then.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::data::is_ephemeral;
use super::resource::{CLAIMS, NAMESPACES, Resource, VOLUMES, group_of, list_path};
use crate::connection::found;
use crate::names::CRD;
use crate::{Api, Error};
use api::{Key, Object};

/// How long after its end a survey is trusted.
const SURVEY_AGE_MAX: Duration = Duration::from_secs(2);

/// The latest survey. The lock is held while one is made, so that the workers share it.
#[derive(Default)]
pub(super) struct DataOwners(Mutex<Option<Survey>>);

struct Survey {
    began: Instant,
    ended: Instant,
    /// By the UID of an owner, the kind and name of some of its data.
    owned: BTreeMap<String, String>,
}

/// An owner reference on a path that starts at `data`.
struct Edge {
    data: String,
    dependent: Key,
    group: String,
    kind: String,
    name: String,
    uid: String,
}

impl DataOwners {
    /// The kind and name of data that an object owns, directly or not, as seen after `since`.
    pub(super) async fn owned_by(
        &self,
        api: &Api,
        uid: &str,
        since: Instant,
    ) -> Result<Option<String>, Error> {
        let mut latest = self.0.lock().await;
        if latest
            .as_ref()
            .is_none_or(|survey| survey.began < since || survey.ended.elapsed() > SURVEY_AGE_MAX)
        {
            let began = Instant::now();
            let owned = follow(api, edges_of_data(api).await?).await?;
            *latest = Some(Survey { began, ended: Instant::now(), owned });
        }
        Ok(latest.as_ref().and_then(|survey| survey.owned.get(uid).cloned()))
    }
}

async fn edges_of_data(api: &Api) -> Result<Vec<Edge>, Error> {
    let mut edges = Vec::new();
    let mut custom = Vec::new();
    let mut add =
        |data: Object| edges.extend(edges_of(&data, &format!("{} {}", data.kind(), data.key())));
    let mut add_crd = |crd: Object| {
        custom.extend(Resource::of_crd(&crd));
        add(crd);
    };
    api.list_each(&CRD.list_path(None), &mut add_crd).await?;
    // Network plugins and scanners give each pod a custom object, which has no finalizer.
    let mut add_custom = |object: Object| {
        if object.finalizers().next().is_some() {
            add(object);
        }
    };
    for Resource { name, version, .. } in custom {
        found(api.list_each(&list_path(&name, &version, ""), &mut add_custom).await)?;
    }
    for resource in [NAMESPACES, VOLUMES, CLAIMS] {
        api.list_each(&list_path(resource, "v1", ""), &mut add).await?;
    }
    Ok(edges)
}

/// Visits each owner once, so a cycle ends.
async fn follow(api: &Api, mut edges: Vec<Edge>) -> Result<BTreeMap<String, String>, Error> {
    let mut owned = BTreeMap::new();
    if edges.is_empty() {
        return Ok(owned);
    }
    let resources = api.discovery().await?.resources;
    while let Some(Edge { data, dependent, group, kind, name, uid }) = edges.pop() {
        if owned.contains_key(&uid) {
            continue;
        }
        let owner =
            match resources.iter().find(|served| served.group == group && served.kind == kind) {
                Some(it)
                    if it.verbs.iter().any(|verb| verb == "get")
                        && can_own(it, &dependent, &name) =>
                {
                    api.get(&it.path(dependent.namespace.as_deref(), Some(&name))).await?
                }
                _ => None,
            };
        match owner.filter(|owner| owner.uid() == uid) {
            Some(pod) if is_ephemeral(&dependent.name, &pod) => continue,
            Some(owner) => edges.extend(edges_of(&owner, &data)),
            None => {}
        }
        owned.insert(uid, data);
    }
    Ok(owned)
}

/// Owner references are hardly validated, and an impossible one must not fail every survey.
fn can_own(resource: &user_client::Resource, dependent: &Key, name: &str) -> bool {
    let is_name = !matches!(name, "." | "..") && !name.contains(['/', '%']) && name.len() <= 253;
    is_name && (dependent.namespace.is_some() || !resource.namespaced)
}

fn edges_of(dependent: &Object, data: &str) -> Vec<Edge> {
    let edges = dependent.owner_references().map(|owner| Edge {
        data: data.to_owned(),
        dependent: dependent.key(),
        group: group_of(owner.api_version).to_owned(),
        kind: owner.kind.to_owned(),
        name: owner.name.to_owned(),
        uid: owner.uid.to_owned(),
    });
    edges.collect()
}
