//! Carries out a plan: the Works, the template's status, and events.

use std::time::Instant;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::Placer;
use super::events::Subject;
use super::plan::{Action, Input, Template, Warning};
use super::templates::Lookup;
use crate::connection::found;
use crate::names::{WORK, member_namespace};
use crate::work::model::{Spec, Work};
use crate::work::resource::ObjectId;
use crate::{Api, Error};
use api::{Key, Object};

/// The Works of one template that are written at a time.
const BATCH: usize = 16;

impl Placer {
    /// Attempts every action, and returns the first error.
    pub(super) async fn write_works(
        &self,
        input: &Input,
        actions: &[(String, Action)],
    ) -> Result<(), Error> {
        let mut result = Ok(());
        for batch in actions.chunks(BATCH) {
            let mut writes = Vec::new();
            for (member, action) in batch {
                writes.push(self.write_work(input, member, action));
            }
            result = join_all(writes).await.into_iter().fold(result, Result::and);
        }
        result
    }

    async fn write_work(&self, input: &Input, member: &str, action: &Action) -> Result<(), Error> {
        let key = Key::namespaced(member_namespace(member), input.id.work_name());
        let api = &self.hub.api;
        let old = input.works.get(member);
        let work = match (action, old) {
            (Action::Write(order, manifest), None) => {
                let work =
                    WORK.object(&key, json!({"spec": self.spec(order, manifest.as_deref())}));
                api.create(&WORK.list_path(key.namespace.as_deref()), &work).await?
            }
            (Action::Write(order, manifest), Some(old)) => {
                let fields = [("/spec", self.spec(order, manifest.as_deref()))];
                api.json_patch(&WORK.path(&key), &patch(old, &fields)).await?
            }
            (Action::Amend(kept, labels), Some(old)) => {
                // The server drops a null.
                let fields = [("/spec/kept", json!(kept)), ("/spec/podSecurity", json!(labels))];
                api.json_patch(&WORK.path(&key), &patch(old, &fields)).await?
            }
            (Action::Remove, Some(old)) => {
                return api.delete(&WORK.path(&key), Some(&old.uid)).await;
            }
            (Action::Amend(..) | Action::Remove, None) => return Ok(()),
        };
        let write = (work.resource_version().unwrap_or(0), Instant::now());
        let mut written = self.written.lock();
        written
            .entry(input.id.clone())
            .and_modify(|last| *last = write.max(*last))
            .or_insert(write);
        Ok(())
    }

    fn spec(&self, order: &Spec, manifest: Option<&Object>) -> Value {
        let mut spec = json!(order);
        if let Some(manifest) = manifest {
            let exists = |id: &&ObjectId| matches!(self.templates.get(id), Lookup::Found(_));
            spec["after"] =
                order.dependencies.iter().filter(exists).map(ObjectId::work_name).collect();
            spec["manifest"] = manifest.as_value().clone();
        }
        spec
    }

    pub(super) async fn write_status(
        &self,
        input: &Input,
        status: Option<&Value>,
    ) -> Result<(), Error> {
        let Some((template, status)) = input.template.as_ref().zip(status) else { return Ok(()) };
        let path = template.id.path(&template.resource.version);
        found(replace_status(&self.hub.api, &path, template.resource_version, status).await)
            .map(drop)
    }

    pub(super) async fn write_warnings(
        &self,
        input: &Input,
        warnings: &[Warning],
    ) -> Result<(), Error> {
        let Some(Template { id, resource, uid, .. }) = input.template.as_deref() else {
            self.events.forget(&input.id);
            return Ok(());
        };
        let subject =
            Subject { id, api_version: &resource.api_version(), kind: &resource.kind, uid };
        self.events.record(&self.hub.api, subject, warnings).await
    }
}

/// Writes the status of the object at `path`, if that still has this `resourceVersion`.
pub(super) async fn replace_status(
    api: &Api,
    path: &str,
    version: i64,
    status: &Value,
) -> Result<(), Error> {
    let patch = json!([
        {"op": "replace", "path": "/metadata/resourceVersion", "value": version.to_string()},
        {"op": "add", "path": "/status", "value": status},
    ]);
    match api.json_patch(&format!("{path}/status"), &patch).await {
        // After a conflict the newer object is on its way to the queue.
        Err(error) if error.code() != Some(409) => Err(error),
        _ => Ok(()),
    }
}

/// Sets fields of a Work that still has the order of `old`. A `resourceVersion` would conflict with
/// each report of the member.
fn patch(old: &Work, fields: &[(&str, Value)]) -> Value {
    let tests = [
        json!({"op": "test", "path": "/metadata/uid", "value": old.uid}),
        json!({"op": "test", "path": "/spec/revision", "value": old.spec.revision}),
    ];
    let changes =
        fields.iter().map(|(path, value)| json!({"op": "add", "path": path, "value": value}));
    tests.into_iter().chain(changes).collect()
}
