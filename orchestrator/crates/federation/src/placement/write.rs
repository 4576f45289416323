//! Carries out a plan: the Works, the template's status, and events.

use std::collections::BTreeSet;
use std::time::Instant;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::Placer;
use super::plan::{Action, Input, Template};
use super::templates::Lookup;
use crate::Error;
use crate::connection::found;
use crate::names::{FIELD_MANAGER, Kind, WORK, member_namespace};
use crate::work::model::{Spec, Work};
use crate::work::resource::{ObjectId, hash};
use api::{Key, Object};

const EVENT: Kind = Kind::new("v1", "Event", "events");
/// The Works of one template that are written at a time.
const BATCH: usize = 16;
/// A mistake that all members report gets this many events.
const WARNINGS_MAX: usize = 5;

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
        let version = template.resource_version.to_string();
        let patch = json!([
            {"op": "replace", "path": "/metadata/resourceVersion", "value": version},
            {"op": "add", "path": "/status", "value": status},
        ]);
        let path = format!("{}/status", template.id.path(&template.resource.version));
        match found(self.hub.api.json_patch(&path, &patch).await) {
            // After a conflict the newer template is on its way to the queue.
            Err(error) if error.code() != Some(409) => Err(error),
            _ => Ok(()),
        }
    }

    /// A warning gets one event, however long it lasts.
    pub(super) async fn write_warnings(
        &self,
        input: &Input,
        warnings: &[(&'static str, String)],
    ) -> Result<(), Error> {
        let before = self.warned.lock().remove(&input.id).unwrap_or_default();
        let Some(template) = input.template.as_ref().filter(|_| !warnings.is_empty()) else {
            return Ok(());
        };
        let mut warned = BTreeSet::new();
        for (reason, message) in warnings.iter().take(WARNINGS_MAX) {
            let hash = hash(&[&template.uid, message]);
            warned.insert(hash);
            if before.contains(&hash) {
                continue;
            }
            let namespace =
                if input.id.namespace.is_empty() { "default" } else { &input.id.namespace };
            let key = Key::namespaced(namespace, format!("placement.{hash:016x}"));
            let event = EVENT.object(&key, event(template, reason, message, input.now));
            match self.hub.api.create(&EVENT.list_path(Some(namespace)), &event).await {
                Err(error) if error.code() != Some(409) => return Err(error),
                _ => {}
            }
        }
        self.warned.lock().insert(input.id.clone(), warned);
        Ok(())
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

fn event(template: &Template, reason: &str, message: &str, now: jiff::Timestamp) -> Value {
    let (Template { id, resource, uid, .. }, now) = (template, api::time::seconds(now));
    json!({
        "involvedObject": {
            "apiVersion": resource.api_version(), "kind": resource.kind,
            "namespace": id.namespace, "name": id.name, "uid": uid,
        },
        "type": "Warning", "reason": reason, "message": message,
        "source": {"component": FIELD_MANAGER},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    })
}
