//! Carries out the steps of a rewind, by ordinary requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use object_model::Object;
use serde_json::{Value, json};

use crate::rewind::claims::{REWOUND_TO, restored_volume_prefix};
use crate::rewind::past::{CRD, Contents, Data, Versions};
use crate::rewind::plan::{has_cluster_ip, node_ports};
use crate::rewind::retained::{Retained, VOLUME_NAME};
use crate::rewind::step::{Action, OWNERS, Step};
use crate::rewind::trash::Files;
use crate::rewind::{items, records, replace, text};
use crate::{Client, Error, JSON, with_query};

const MANAGER: &str = "orchestrator-rewind";
/// How often a write is made anew for an object whose status has changed meanwhile.
const CONFLICT_RETRIES: u32 = 5;
/// How often, and how far apart, discovery is asked for the resource of a new CRD.
const DISCOVERY_ATTEMPTS: u32 = 100;
const DISCOVERY_PAUSE: Duration = Duration::from_millis(100);

/// Makes the requests of steps, in their order.
pub struct Writer<'a> {
    client: &'a Client,
    contents: &'a Contents,
    is_dry_run: bool,
    /// Maps the uid of each earlier object to the uid of the live object of its name.
    uids: BTreeMap<String, String>,
    /// The uids of the earlier objects that are gone, and not back yet.
    absent: BTreeSet<&'a str>,
    orphans: Vec<Orphan>,
    has_checked_namespace: bool,
    has_removed_claims: bool,
    warnings: Vec<String>,
}

/// An object that was created before one of its owners.
struct Orphan {
    path: String,
    uid: Value,
    /// Its earlier `ownerReferences`.
    owners: Vec<Value>,
}

impl<'a> Writer<'a> {
    pub fn new(client: &'a Client, contents: &'a Contents) -> Self {
        let mut uids = BTreeMap::new();
        let mut absent = BTreeSet::new();
        for versions in &contents.objects {
            let Some(past) = &versions.past else { continue };
            if let Some(live) = versions.live.as_ref().filter(|live| !live.is_deleting()) {
                uids.insert(past.uid().to_owned(), live.uid().to_owned());
            } else {
                absent.insert(past.uid());
            }
        }
        Self {
            client,
            contents,
            is_dry_run: false,
            uids,
            absent,
            orphans: Vec::new(),
            has_checked_namespace: false,
            has_removed_claims: false,
            warnings: Vec::new(),
        }
    }

    /// A writer whose requests the server only checks.
    pub fn dry_run(client: &'a Client, contents: &'a Contents) -> Self {
        Self { is_dry_run: true, ..Self::new(client, contents) }
    }

    /// How the objects that were written so far fall short of their earlier versions.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    #[tasks::boxed]
    pub async fn write(&mut self, step: &Step<'_>) -> Result<(), Error> {
        let versions = step.versions;
        if self.is_dry_run && !self.has_dry_run(versions) {
            return Ok(());
        }
        if !self.is_dry_run && !self.has_checked_namespace && versions.kind() != "Namespace" {
            self.check_namespace().await?;
            self.has_checked_namespace = true;
        }

        let action = match step.action {
            Action::Replace if self.make_way(versions).await? => Action::Create,
            action => action,
        };
        let written = match (action, &versions.data) {
            (Action::Leave | Action::Replace | Action::Restore, _) => return Ok(()),
            (_, Some(Data::Images(images))) => return images.restore(self.client, versions).await,
            (Action::Create, Some(Data::Retained(volume))) if !self.contents.may_be_other_team => {
                self.create_with_volume(step, volume).await?
            }
            (Action::Create, _) => self.create(step).await?,
            _ => {
                let changed = self.change(step, versions.live.as_ref()).await;
                changed.map_err(|error| self.with_remedy(step, error))?
            }
        };
        if self.is_dry_run || matches!(action, Action::Delete | Action::Restart) {
            return Ok(());
        }
        self.complete(step, &written).await
    }

    /// Removes the live object of an [`Action::Replace`]. Returns whether the earlier one is to be
    /// created now.
    async fn make_way(&mut self, versions: &Versions) -> Result<bool, Error> {
        let Some(live) = &versions.live else { return Ok(false) };
        if self.is_dry_run {
            replace::delete(self.client, &versions.path(), live, true).await?;
            return Ok(false);
        }
        if !versions.is_claim() {
            replace::replace_pod(self.client, versions).await?;
            return Ok(false);
        }

        if !self.has_removed_claims {
            replace::remove_claims(self.client, self.contents).await?;
            self.has_removed_claims = true;
        }
        Ok(true)
    }

    /// Gives an object that was created or updated its dependents and its earlier managers.
    async fn complete(&mut self, step: &Step<'_>, written: &Value) -> Result<(), Error> {
        let versions = step.versions;
        let Some(past) = versions.past.as_ref() else { return Ok(()) };
        if versions.kind() == "Service" {
            for port in &node_ports(past.as_value()) - &node_ports(written) {
                let name = &step.name;
                self.warnings.push(format!(
                    "{name} could not get its node port {port} back, and has another"
                ));
            }
        }

        let uid = &written["metadata"]["uid"];
        self.uids.insert(past.uid().to_owned(), text(uid).to_owned());
        self.absent.remove(past.uid());
        if step.action == Action::Create {
            self.adopt_orphans(past.uid()).await?;
            // A claim gets no owner back, so that nothing deletes its files a second time.
            let owners = past.items(OWNERS).to_vec();
            if versions.data.is_none() && self.live_owners(&owners).len() < owners.len() {
                self.orphans.push(Orphan { path: versions.path(), uid: uid.clone(), owners });
            }
        }

        // The write has made us the manager of the fields that it changed, and the next server-side
        // apply, such as Helm's, would conflict with us. So their earlier managers get them back.
        if let Some(managers) = past.get("/metadata/managedFields") {
            let metadata = json!({"uid": uid, "managedFields": managers});
            self.patch_metadata(&versions.path(), metadata).await?;
        }
        if versions.kind() == CRD {
            self.wait_until_served(past).await?;
        }
        Ok(())
    }

    fn with_remedy(&self, step: &Step<'_>, error: Error) -> Error {
        if error.code() == Some(422)
            && let Some(remedy) = step.remedy_if_invalid(self.contents)
        {
            return Error::Other(format!("{}. {remedy}", error.message()));
        }
        error
    }

    /// Fails if someone else has taken the namespace's name while the user was reading the plan.
    async fn check_namespace(&self) -> Result<(), Error> {
        let found = self.contents.objects.iter().find(|versions| versions.kind() == "Namespace");
        let Some(namespace) = found else { return Ok(()) };
        let expected = namespace.past.as_ref().and_then(|past| self.uids.get(past.uid()));

        let live = self.client.get(&namespace.path(), JSON).await?;
        if expected.map(String::as_str) == live["metadata"]["uid"].as_str() {
            return Ok(());
        }
        Err(Error::Other("the namespace was created anew since the plan was shown".to_owned()))
    }

    /// The registry has no dry run, and the server checks no object whose namespace or CRD is missing.
    fn has_dry_run(&self, versions: &Versions) -> bool {
        !matches!(versions.data, Some(Data::Images(_)))
            && !self.contents.deleted_resources.contains(&versions.resource)
            && !self.contents.is_namespace_deleted()
    }

    /// Earlier owner references with today's uids. Absent owners are left out: the garbage collector
    /// would delete their dependents.
    fn live_owners(&self, earlier: &[Value]) -> Vec<Value> {
        let mut owners = earlier.to_vec();
        owners.retain(|owner| !self.absent.contains(text(&owner["uid"])));
        for owner in &mut owners {
            if let Some(uid) = self.uids.get(text(&owner["uid"])) {
                owner["uid"] = uid.as_str().into();
            }
        }
        owners
    }

    /// Gives an owner that is back the dependents that were created before it.
    async fn adopt_orphans(&self, earlier_uid: &str) -> Result<(), Error> {
        for Orphan { path, uid, owners } in &self.orphans {
            if owners.iter().any(|owner| owner["uid"] == earlier_uid) {
                let metadata = json!({"uid": uid, "ownerReferences": self.live_owners(owners)});
                self.patch_metadata(path, metadata).await?;
            }
        }
        Ok(())
    }

    async fn patch_metadata(&self, path: &str, metadata: Value) -> Result<(), Error> {
        let patch = json!({"metadata": metadata});
        match self.client.patch(&self.query(path), "application/merge-patch+json", &patch).await {
            // The user may update and not patch, or the object's owner is gone and it has followed.
            Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(()),
            patched => patched.map(drop),
        }
    }

    async fn wait_until_served(&self, definition: &Object) -> Result<(), Error> {
        let spec = &definition["spec"];
        let served = items(&spec["versions"]).iter().find(|version| version["served"] == true);
        let Some(version) = served else { return Ok(()) };
        let path = format!("/apis/{}/{}", text(&spec["group"]), text(&version["name"]));

        for _ in 0..DISCOVERY_ATTEMPTS {
            let list = match self.client.get(&path, JSON).await {
                Err(error) if error.code() == Some(404) => Value::Null,
                list => list?,
            };
            if items(&list["resources"])
                .iter()
                .any(|entry| entry["name"] == spec["names"]["plural"])
            {
                return Ok(());
            }
            tokio::time::sleep(DISCOVERY_PAUSE).await;
        }
        Err(Error::Other(
            "it is stored, but its resource is not served: see its conditions".to_owned(),
        ))
    }

    async fn create(&self, step: &Step<'_>) -> Result<Value, Error> {
        let Some(mut desired) = step.desired(None) else { return Ok(Value::Null) };
        let owners = self.live_owners(desired.items(OWNERS));
        desired.remove(OWNERS);
        if !owners.is_empty() {
            desired.set(OWNERS, owners);
        }

        let Versions { resource, namespace, data, .. } = step.versions;
        if matches!(data, Some(Data::Trash(_) | Data::Retained(_))) {
            desired.set_annotation(REWOUND_TO, &self.contents.at.to_string());
        }
        match (data, &step.versions.past) {
            (Some(Data::Trash(files)), _) if files.is_of_earlier_namespace() => {
                self.hand_over(files, namespace).await?;
            }
            (Some(Data::Backup(_)), Some(past)) => {
                // The volume of an earlier rewind may have been retained.
                let unique = Timestamp::now().as_millisecond();
                desired.set(VOLUME_NAME, format!("{}{unique:x}", restored_volume_prefix(past)));
            }
            (Some(Data::Record(_)), _) => records::stamp(&mut desired, Timestamp::now()),
            _ => {}
        }

        let path = self.query(&resource.path(Some(namespace), None));
        if step.versions.kind() == "Service" && has_cluster_ip(&desired) {
            return self.create_service(&path, desired).await;
        }
        match self.client.json(Method::POST, &path, Some(desired.as_value())).await {
            // A controller makes this account in each new namespace.
            Err(error)
                if error.code() == Some(409)
                    && step.versions.name() == "serviceaccount/default" =>
            {
                self.change(step, None).await
            }
            created => created,
        }
    }

    /// Another Service may have its address or a node port by now. It gives up the ports last, since
    /// clients outside the cluster know them.
    async fn create_service(&self, path: &str, mut service: Object) -> Result<Value, Error> {
        match self.client.json(Method::POST, path, Some(service.as_value())).await {
            Err(error) if error.code() == Some(422) => {}
            created => return created,
        }

        service.remove("/spec/clusterIP");
        service.remove("/spec/clusterIPs");
        match self.client.json(Method::POST, path, Some(service.as_value())).await {
            Err(error) if error.code() == Some(422) => {}
            created => return created,
        }

        forget_node_ports(&mut service);
        self.client.json(Method::POST, path, Some(service.as_value())).await
    }

    /// Creates a claim, unless an earlier rewind has, and binds its retained volume to it.
    async fn create_with_volume(
        &self,
        step: &Step<'_>,
        retained: &Retained,
    ) -> Result<Value, Error> {
        let claim = match &step.versions.live {
            Some(waiting) if step.action == Action::Create => waiting.as_value().clone(),
            _ => self.create(step).await?,
        };

        let Some(patch) = retained.handover(&claim["metadata"]["uid"]) else { return Ok(claim) };
        let path = self.query(&format!("/api/v1/persistentvolumes/{}", retained.volume));
        match self.client.patch(&path, "application/json-patch+json", &patch).await {
            Err(error) if error.code() == Some(403) => Err(Error::Other(format!(
                "it stays Pending until an administrator repeats this rewind: {}",
                error.message()
            ))),
            Err(error) => Err(error),
            Ok(_) => Ok(claim),
        }
    }

    /// Gives today's namespace the files of an earlier one. That takes the right to patch their Node.
    async fn hand_over(&self, files: &Files, namespace: &str) -> Result<(), Error> {
        let namespace = self.client.get(&format!("/api/v1/namespaces/{namespace}"), JSON).await?;
        let path = self.query(&format!("/api/v1/nodes/{}", files.node()));
        let patch = files.handover(&namespace["metadata"]["uid"]);
        self.client.patch(&path, "application/merge-patch+json", &patch).await.map(drop)
    }

    /// Updates or deletes an object, unless it is no longer the one that the user was `shown`.
    async fn change(&self, step: &Step<'_>, shown: Option<&Object>) -> Result<Value, Error> {
        let path = step.versions.path();
        let mut retries = 0;
        loop {
            let live = Object::from_value(self.client.get(&path, JSON).await?)
                .ok_or_else(|| Error::Other("the server sent no object".to_owned()))?;
            if shown.is_some_and(|shown| shown.uid() != live.uid() || !step.is_same(shown, &live)) {
                return Err(Error::Other("it has changed since it was shown".to_owned()));
            }

            let desired =
                if step.action == Action::Delete { None } else { step.desired(Some(&live)) };
            let written = match desired {
                Some(mut desired) => {
                    for pointer in ["/metadata/uid", "/metadata/resourceVersion", "/status"] {
                        desired.copy(&live, pointer);
                    }
                    self.client
                        .json(Method::PUT, &self.query(&path), Some(desired.as_value()))
                        .await
                }
                None => self.delete(&path, &live).await,
            };

            match written {
                Err(error) if error.code() == Some(409) && retries < CONFLICT_RETRIES => {
                    retries += 1
                }
                written => return written,
            }
        }
    }

    async fn delete(&self, path: &str, live: &Object) -> Result<Value, Error> {
        let options = json!({
            "preconditions": {"resourceVersion": live["metadata"]["resourceVersion"]},
            "propagationPolicy": "Background",
            "dryRun": self.is_dry_run.then_some(["All"]),
        });
        self.client.json(Method::DELETE, path, Some(&options)).await
    }

    fn query(&self, path: &str) -> String {
        let dry_run = if self.is_dry_run { "All" } else { "" };
        with_query(path, &[("fieldManager", MANAGER), ("dryRun", dry_run)])
    }
}

fn forget_node_ports(service: &mut Object) {
    service.remove("/spec/healthCheckNodePort");
    if let Some(Value::Array(ports)) = service.get_mut("/spec/ports") {
        for port in ports.iter_mut().filter_map(Value::as_object_mut) {
            port.remove("nodePort");
        }
    }
}
