//! Carries out the steps of a rewind, by ordinary requests.

use std::collections::BTreeMap;

use http::Method;
use object_model::Object;
use serde_json::{Value, json};

use crate::rewind::images::{GONE, Images};
use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::plan::{Action, OWNERS, Step, has_cluster_ip};
use crate::rewind::retained::Retained;
use crate::rewind::text;
use crate::rewind::trash::Files;
use crate::{Client, Error, JSON, with_query};

const MANAGER: &str = "orchestrator-rewind";
/// How often a write is made anew for an object whose status has changed meanwhile.
const CONFLICT_RETRIES: u32 = 5;

/// Makes the requests of steps, in their order.
pub struct Writer<'a> {
    client: &'a Client,
    is_dry_run: bool,
    has_namespace: bool,
    /// Maps the uid of each earlier object to the uid of the live object of its name.
    uids: BTreeMap<String, String>,
}

impl<'a> Writer<'a> {
    pub fn new(client: &'a Client, Contents { objects, .. }: &Contents) -> Self {
        let pairs = objects
            .iter()
            .filter_map(|versions| versions.past.as_ref().zip(versions.live.as_ref()));
        let uids = pairs.map(|(past, live)| (past.uid().to_owned(), live.uid().to_owned()));
        let has_namespace = objects.iter().all(|versions| versions.resource.namespaced);
        Self { client, is_dry_run: false, has_namespace, uids: uids.collect() }
    }

    /// A writer whose requests the server only checks.
    pub fn dry_run(client: &'a Client, contents: &Contents) -> Self {
        Self { is_dry_run: true, ..Self::new(client, contents) }
    }

    #[tasks::boxed]
    pub async fn write(&mut self, step: &Step<'_>) -> Result<(), Error> {
        // The server would refuse every object in a namespace that does not exist yet.
        if self.is_dry_run && !self.has_namespace {
            return Ok(());
        }

        let written = match step.action {
            Action::Create => match &step.versions.data {
                Some(Data::Images(images)) => return self.adopt(images).await,
                Some(Data::Retained(volume)) => self.create_with_volume(step, volume).await?,
                Some(Data::Trash(_)) | None => self.create(step).await?,
            },
            Action::Update | Action::Delete => {
                self.change(step, step.versions.live.as_ref()).await?
            }
            Action::Leave(_) => return Ok(()),
        };

        let Some(past) = step.versions.past.as_ref() else { return Ok(()) };
        if step.action == Action::Delete || self.is_dry_run {
            return Ok(());
        }
        let uid = &written["metadata"]["uid"];
        self.uids.insert(past.uid().to_owned(), text(uid).to_owned());

        // The write has made us the manager of the fields that it changed, and the next server-side
        // apply, such as Helm's, would conflict with us. So their earlier managers get them back.
        let Some(managers) = past.get("/metadata/managedFields") else { return Ok(()) };
        let patch = json!({"metadata": {"uid": uid, "managedFields": managers}});
        let path = self.query(&step.versions.path());
        match self.client.patch(&path, "application/merge-patch+json", &patch).await {
            // The user may update and not patch, or the object's owner is gone and it has followed.
            Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(()),
            patched => patched.map(drop),
        }
    }

    async fn create(&self, step: &Step<'_>) -> Result<Value, Error> {
        let Some(mut desired) = step.desired(None) else { return Ok(Value::Null) };
        // An owner that was created again has a new uid.
        if let Some(Value::Array(owners)) = desired.get_mut(OWNERS) {
            for owner in owners {
                if let Some(uid) = self.uids.get(text(&owner["uid"])) {
                    owner["uid"] = uid.as_str().into();
                }
            }
        }

        let Versions { resource, namespace, data, .. } = step.versions;
        if let Some(Data::Trash(files)) = data
            && files.is_of_earlier_namespace()
        {
            self.hand_over(files, namespace).await?;
        }

        let path = self.query(&resource.path(Some(namespace), None));
        let is_service = desired.kind() == "Service" && has_cluster_ip(&desired);
        match self.client.json(Method::POST, &path, Some(desired.as_value())).await {
            // Another Service has its address or a node port by now.
            Err(error) if is_service && error.code() == Some(422) => {
                forget_allocations(&mut desired);
                self.client.json(Method::POST, &path, Some(desired.as_value())).await
            }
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

    /// Creates a claim, unless an earlier rewind has, and binds its retained volume to it.
    async fn create_with_volume(
        &self,
        step: &Step<'_>,
        retained: &Retained,
    ) -> Result<Value, Error> {
        let claim = match &step.versions.live {
            Some(waiting) => waiting.as_value().clone(),
            None => self.create(step).await?,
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

    /// Gives today's namespace a repository of the earlier one. The registry has no dry run.
    async fn adopt(&self, images: &Images) -> Result<(), Error> {
        match images {
            _ if self.is_dry_run => Ok(()),
            Images::Kept { path, .. } => self.client.json(Method::POST, path, None).await.map(drop),
            Images::Gone => Err(Error::Other(GONE.to_owned())),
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

fn forget_allocations(service: &mut Object) {
    for pointer in ["/spec/clusterIP", "/spec/clusterIPs", "/spec/healthCheckNodePort"] {
        service.remove(pointer);
    }
    if let Some(Value::Array(ports)) = service.get_mut("/spec/ports") {
        for port in ports.iter_mut().filter_map(Value::as_object_mut) {
            port.remove("nodePort");
        }
    }
}
