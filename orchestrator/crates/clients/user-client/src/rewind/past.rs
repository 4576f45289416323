//! The objects of a namespace at an earlier time and now, for `history` and `rewind`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join;
use jiff::Timestamp;
use object_model::{Key, Object};
use serde_json::Value;

use crate::rewind::claims::Backup;
use crate::rewind::hosts::Owners;
use crate::rewind::images::Images;
use crate::rewind::nodes::Nodes;
use crate::rewind::retained::Retained;
use crate::rewind::scope::{Part, Scope};
use crate::rewind::step::Left;
use crate::rewind::trash::Files;
use crate::rewind::{Request, items, text};
use crate::{Client, Discovery, Error, JSON, Resource, pages, with_query};

/// Below this path a server has the changes of each object.
pub const HISTORY: &str = "/orchestrator/v1/history";
const PAGE_SIZE: u32 = 500;
pub(crate) const ONLY_METADATA: &str =
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
/// Resources that only record what the cluster's components do, by group and name.
const RECORDS: [(&str, &str); 10] = [
    ("", "events"),
    ("", "nodes"),
    ("events.k8s.io", "events"),
    ("certificates.k8s.io", "certificatesigningrequests"),
    ("coordination.k8s.io", "leases"),
    ("networking.k8s.io", "ipaddresses"),
    ("resource.k8s.io", "resourceslices"),
    ("snapshot.storage.k8s.io", "volumesnapshotcontents"),
    ("storage.k8s.io", "csinodes"),
    ("storage.k8s.io", "volumeattachments"),
];
/// The kinds that a namespace commonly relies on in other namespaces.
pub(crate) const SHARED_KINDS: [&str; 3] = ["Role", "RoleBinding", "Gateway"];
/// The groups of the kinds that the cluster itself implements. Any other kind has an operator.
pub(crate) const BUILT_IN_GROUPS: [&str; 19] = [
    "",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "apps",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "coordination.k8s.io",
    "discovery.k8s.io",
    "events.k8s.io",
    "gateway.networking.k8s.io",
    "networking.k8s.io",
    "node.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "resource.k8s.io",
    "scheduling.k8s.io",
    "storage.k8s.io",
];
pub(crate) const CRD: &str = "CustomResourceDefinition";

/// The times that a server's history spans, by its own clock.
pub struct Window {
    pub now: Timestamp,
    pub oldest: Timestamp,
}

/// What the server says of the earlier time as a whole.
pub(crate) struct Source {
    /// The custom resources that were served then, and whose CRD is gone. An old server gives `None`.
    pub(crate) deleted_resources: Option<Vec<Resource>>,
    pub(crate) backup: Option<(Timestamp, String)>,
}

/// The earlier and the live object of one name. At least one of the two exists.
pub struct Versions {
    pub(crate) resource: Resource,
    /// Empty for a cluster-scoped object.
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub past: Option<Object>,
    pub live: Option<Object>,
    pub(crate) data: Option<Data>,
    pub(crate) part: Part,
}

/// What comes back with an object, beyond its earlier version.
pub(crate) enum Data {
    Trash(Files),
    Retained(Retained),
    Backup(Backup),
    /// A claim that had no files, or whose owner wants no backups of them.
    Empty,
    Images(Images),
    /// A record of Helm that continues its release, with a note for the plan.
    Record(String),
    /// It cannot be had, for this reason.
    Lacking(Left),
}

/// The objects of one namespace, and for a rewind all other facts that its plan depends on.
#[derive(Default)]
pub struct Contents {
    pub(crate) namespace: String,
    pub(crate) at: Timestamp,
    pub(crate) scope: Scope,
    /// If a backup has the earlier objects: the moment that it holds, and its URL.
    pub(crate) backup: Option<(Timestamp, String)>,
    /// The releases that are taken from another time, at which Helm had finished.
    pub(crate) settled: Vec<(String, Timestamp)>,
    /// These three are as in [`Request`].
    pub(crate) from: Option<String>,
    pub(crate) with_volumes: bool,
    pub(crate) can_restore: bool,
    /// The namespace was deleted and created again, and the user has not passed `--same-team`.
    pub(crate) may_be_other_team: bool,
    pub objects: Vec<Versions>,
    pub(crate) unread: Unread,
    /// The custom resources of the earlier time whose CRD is gone.
    pub(crate) deleted_resources: Vec<Resource>,
    /// The digest that each pushed `REPOSITORY:TAG` has after the rewind.
    pub(crate) tags: BTreeMap<String, String>,
    /// ConfigMaps and Secrets as they were when pods started, by [`Versions::name`] and time.
    pub(crate) settings_at_start: BTreeMap<(String, Timestamp), Option<Object>>,
    pub(crate) host_owners: Owners,
    /// The Services of other namespaces that the earlier objects called.
    pub(crate) callees: Vec<Versions>,
    /// Further objects of other namespaces, of the kinds that the earlier objects relied on there.
    pub(crate) neighbours: Vec<Versions>,
    pub(crate) nodes: Nodes,
    /// The images with a digest that stay in workloads, although it may not be the earlier one.
    pub(crate) unverified_pins: BTreeSet<String>,
    /// The names of the steps that the user has no right to take.
    pub(crate) denied: BTreeSet<String>,
}

/// The resources that could not be compared.
#[derive(Default)]
pub(crate) struct Unread {
    /// The user may not list them in the namespace.
    pub(crate) forbidden: Vec<String>,
    /// The user may not list them across the cluster.
    pub(crate) forbidden_outside: Vec<String>,
    /// The names of CRDs whose objects the server cannot read, each with its error.
    pub(crate) failed: Vec<(String, String)>,
    /// The dependencies whose look-up has failed, each with its error.
    pub(crate) unchecked: BTreeMap<&'static str, String>,
    /// The server's release has no history of pushed tags, nor of the objects of deleted CRDs.
    pub(crate) is_old_server: bool,
}

impl Unread {
    /// Records that objects outside the namespace could not be read.
    pub(crate) fn note_outside(&mut self, subject: &'static str, error: &Error) {
        if error.code() == Some(403) {
            self.forbidden_outside.push(subject.to_owned());
        } else {
            self.unchecked.insert(subject, error.message());
        }
    }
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

impl Source {
    pub(crate) async fn fetch(client: &Client, request: &Request) -> Result<Self> {
        let from = request.from.as_deref();
        let path = with_query(HISTORY, &[("at", &request.at.to_string())]);
        let query = [("namespace", &*request.namespace), pages::backup_parameter(from)];
        let window = match client.get(&with_query(&path, &query), JSON).await {
            // Backups take more rights than the history.
            Err(error) if error.code() == Some(403) && from.is_none() => {
                client.get(&path, JSON).await?
            }
            window => window?,
        };

        let time = object_model::time::parse(text(&window["backup"]["time"]));
        let backup = time.map(|time| (time, text(&window["backup"]["location"]).to_owned()));
        ensure!(
            from.is_none() || backup.is_some(),
            "--from needs a newer release on the masters: {} reads no backups",
            client.server()
        );

        let resource = |entry: &Value| Resource {
            group: text(&entry["group"]).to_owned(),
            version: text(&entry["version"]).to_owned(),
            kind: text(&entry["kind"]).to_owned(),
            plural: text(&entry["name"]).to_owned(),
            namespaced: entry["namespaced"] == true,
            verbs: vec!["list".to_owned(), "create".to_owned()],
            ..Resource::default()
        };
        let entries = window["deletedResources"].as_array();
        Ok(Self {
            deleted_resources: entries.map(|entries| entries.iter().map(resource).collect()),
            backup,
        })
    }
}

impl Versions {
    pub(crate) fn new(
        resource: Resource,
        namespace: &str,
        name: &str,
        [past, live]: [Option<Object>; 2],
    ) -> Self {
        let namespace = namespace.to_owned();
        let name = name.to_owned();
        Self { resource, namespace, name, past, live, data: None, part: Part::Selected }
    }

    /// The kind if it is built in. A custom resource may share such a name, so its kind counts as "".
    pub(crate) fn kind(&self) -> &str {
        let is_built_in = BUILT_IN_GROUPS.contains(&self.resource.group.as_str());
        if is_built_in { &self.resource.kind } else { "" }
    }

    /// The earlier and the live object, as far as they exist.
    pub(crate) fn both(&self) -> impl Iterator<Item = &Object> {
        self.past.iter().chain(&self.live)
    }

    /// The kind and the name, as in `deployment.apps/web`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.resource.qualified_kind(), self.name)
    }

    pub fn path(&self) -> String {
        self.resource.path(Some(&self.namespace), Some(&self.name))
    }

    /// Whether it is a claim. Those of ephemeral volumes do not count: they go with their pods.
    pub(crate) fn is_claim(&self) -> bool {
        self.kind() == "PersistentVolumeClaim"
            && self.both().all(|claim| claim.controller().is_none_or(|owner| owner.kind != "Pod"))
    }

    /// Whether the earlier object is a claim that is gone.
    pub(crate) fn is_deleted_claim(&self) -> bool {
        let Some(past) = &self.past else { return false };
        self.is_claim() && self.live.as_ref().is_none_or(|live| live.uid() != past.uid())
    }

    /// Whether the object was created, updated or deleted since the earlier time.
    pub fn was_written(&self) -> bool {
        self.past.as_ref().map(Object::resource_version)
            != self.live.as_ref().map(Object::resource_version)
    }

    pub fn has_controller(&self) -> bool {
        self.both().any(|object| object.controller().is_some())
    }

    /// Whether it is a Secret that an operator has made. That of a pod or a Job ends with its owner.
    pub(crate) fn is_generated_secret(&self) -> bool {
        let is_temporary = |past: &Object| {
            past.controller().is_some_and(|owner| ["Pod", "Job"].contains(&owner.kind))
        };
        self.kind() == "Secret"
            && self.has_controller()
            && self.past.as_ref().is_some_and(|past| !is_temporary(past))
    }

    /// Whether its controller can make it again. None can do that with files or a random password.
    pub(crate) fn follows_controller(&self) -> bool {
        let had_files = self.is_claim() && self.past.is_some();
        self.has_controller() && !had_files && !self.is_generated_secret()
    }

    /// Whether these are endpoints that a program maintains, and not addresses that a user has listed.
    pub(crate) fn is_endpoint_record(&self) -> bool {
        if !matches!(self.kind(), "Endpoints" | "EndpointSlice") {
            return false;
        }

        let mut addresses: Vec<&Value> = Vec::new();
        for object in self.both() {
            addresses.extend(object.items("/endpoints"));
            addresses
                .extend(object.items("/subsets").iter().flat_map(|set| items(&set["addresses"])));
        }
        let is_managed = |object: &Object| {
            let manager =
                object.label("endpointslice.kubernetes.io/managed-by").unwrap_or_default();
            manager.ends_with("k8s.io")
                || manager.ends_with("orchestrator.local")
                || object.label("endpoints.kubernetes.io/managed-by").is_some()
                || object.owner_references().next().is_some()
        };
        addresses.is_empty()
            || addresses.iter().any(|address| address.get("targetRef").is_some())
            || self.both().any(is_managed)
            || (self.namespace == "default" && self.name == "kubernetes")
    }
}

impl Contents {
    /// Reads the objects within a namespace.
    #[tasks::boxed]
    pub async fn read(
        client: &Client,
        discovery: &Discovery,
        namespace: &str,
        at: Timestamp,
    ) -> Result<Self> {
        let mut contents = Self { namespace: namespace.to_owned(), at, ..Self::default() };
        for resource in resources(discovery) {
            if resource.namespaced {
                contents.add(client, resource, Some(namespace)).await?;
            }
        }
        Ok(contents)
    }

    /// Adds the cluster-scoped objects, and those of other namespaces that this one may rely on.
    pub(crate) async fn read_outside(
        &mut self,
        client: &Client,
        discovery: &Discovery,
    ) -> Result<()> {
        for resource in resources(discovery) {
            let is_shared = !resource.namespaced || SHARED_KINDS.contains(&resource.kind.as_str());
            if is_shared && resource.qualified_kind() != "namespace" {
                self.add(client, resource, None).await?;
            }
        }
        Ok(())
    }

    /// Replaces the metadata of each CRD that has a part and has changed by the whole object.
    pub(crate) async fn read_changed_definitions(&mut self, client: &Client) -> Result<()> {
        for versions in &mut self.objects {
            if versions.kind() != CRD || versions.part == Part::Unrelated || !versions.was_written()
            {
                continue;
            }

            let selector = format!("metadata.name={}", versions.name);
            let path =
                with_query(&versions.resource.path(None, None), &[("fieldSelector", &selector)]);
            versions.past =
                list(client, &path, JSON, Some(self.at)).await?.pop().and_then(Object::from_value);
            versions.live =
                list(client, &path, JSON, None).await?.pop().and_then(Object::from_value);
        }
        Ok(())
    }

    /// Adds the objects of a resource within the namespace, or with `None` those outside it.
    pub(crate) async fn add(
        &mut self,
        client: &Client,
        resource: &Resource,
        namespace: Option<&str>,
    ) -> Result<()> {
        let path = resource.path(namespace, None);
        let is_custom = !BUILT_IN_GROUPS.contains(&resource.group.as_str());
        // The schemas of a cluster's CRDs can take hundreds of megabytes, and few of them change.
        let accept = if resource.kind == CRD && !is_custom { ONLY_METADATA } else { JSON };
        let (past, live) =
            join(list(client, &path, accept, Some(self.at)), list(client, &path, accept, None))
                .await;
        let lists = match (past, live) {
            (Ok(past), Ok(live)) => [past, live],
            // Its CRD is gone.
            (Ok(past), Err(error)) if error.code() == Some(404) => [past, Vec::new()],
            (Err(error), _) | (_, Err(error)) => {
                match error.code() {
                    // An extension API server holds this resource, so it has no history.
                    Some(400) => {}
                    Some(403) if namespace.is_some() => {
                        self.unread.forbidden.push(resource.plural.clone())
                    }
                    Some(403) => self.unread.forbidden_outside.push(resource.plural.clone()),
                    // Its conversion webhook is down, and this very rewind may bring that back.
                    Some(404 | 500) if is_custom => {
                        self.unread.failed.push((definition_name(resource), error.message()));
                    }
                    _ => return Err(error.into()),
                }
                return Ok(());
            }
        };

        let mut by_key = BTreeMap::<Key, [Option<Object>; 2]>::new();
        for (side, list) in lists.into_iter().enumerate() {
            for object in list.into_iter().filter_map(Object::from_value) {
                let sides = by_key.entry(object.key()).or_default();
                sides[side] = Some(object);
            }
        }

        for (key, sides) in by_key {
            let home = key.namespace.as_deref().unwrap_or_default();
            let is_read_already = namespace.is_none() && home == self.namespace;
            let versions = Versions::new(resource.clone(), home, &key.name, sides);
            if !is_read_already && !versions.is_endpoint_record() {
                self.objects.push(versions);
            }
        }
        Ok(())
    }

    /// The command that repeats this rewind.
    pub fn command(&self) -> String {
        let volumes = if self.with_volumes { " --volumes" } else { "" };
        format!("{}{volumes}", self.command_for(&self.scope, &self.namespace))
    }

    /// The command that rewinds other objects to the same time, from the same backups.
    pub(crate) fn command_for(&self, scope: &Scope, namespace: &str) -> String {
        let command = scope.command(namespace, self.at);
        match &self.from {
            Some(url) => format!("{command} --from {}", advice::quote(url)),
            None => command,
        }
    }

    pub fn is_namespace_deleted(&self) -> bool {
        self.objects
            .iter()
            .any(|versions| versions.kind() == "Namespace" && versions.live.is_none())
    }

    /// A line for each group of objects that could not be compared.
    pub fn omissions(&self) -> Option<String> {
        let Unread { forbidden, forbidden_outside, failed, unchecked, is_old_server } =
            &self.unread;
        let mut lines = Vec::new();
        if !forbidden.is_empty() {
            lines.push(format!("Left out, since you may not list them: {}.", forbidden.join(", ")));
        }
        if !forbidden_outside.is_empty() {
            lines.push(format!(
                "Left out: objects outside the namespace that you may not list. An administrator \
                 can check the bindings, CRDs, Services and others that it uses with \
                 `{} --dry-run`.",
                advice::for_administrator(|| self.command())
            ));
        }
        if *is_old_server {
            let line = "Left out, since the server has an older release: pushed images, and the \
                        objects of deleted CRDs.";
            lines.push(line.to_owned());
        }
        for (name, error) in failed {
            let restore =
                advice::command!("rewind crd/{} -n {} --to {}", name, self.namespace, self.at);
            lines.push(format!(
                "Left out: {name} ({error}). Try again when their CRD and its conversion webhook \
                 work; `{restore}` brings a deleted CRD back."
            ));
        }
        for (subject, error) in unchecked {
            lines.push(format!("Not checked: {subject} ({error})."));
        }
        if lines.is_empty() { None } else { Some(lines.join("\n")) }
    }
}

/// The name of the CRD of a custom resource.
pub(crate) fn definition_name(resource: &Resource) -> String {
    format!("{}.{}", resource.plural, resource.group)
}

pub(crate) async fn list(
    client: &Client,
    path: &str,
    accept: &str,
    at: Option<Timestamp>,
) -> Result<Vec<Value>, Error> {
    // Deprecated kinds are listed too, whether the user has such objects or not.
    let client = client.without_warnings();
    pages::read(&client, &pages::path_at(path, at), accept, PAGE_SIZE).await.map(pages::items)
}

/// The resources that users write, each in its preferred version.
pub(crate) fn resources(discovery: &Discovery) -> Vec<&Resource> {
    let mut seen = BTreeSet::from(RECORDS);
    let mut found = Vec::new();
    for resource in &discovery.resources {
        let has = |verb: &str| resource.verbs.iter().any(|own| own == verb);
        let name = (resource.group.as_str(), resource.plural.as_str());
        if has("list") && has("create") && seen.insert(name) {
            found.push(resource);
        }
    }
    found
}
