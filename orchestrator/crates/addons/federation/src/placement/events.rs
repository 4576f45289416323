//! Warning events about templates and policies. A warning gets one event, however long it lasts.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::plan::Warning;
use crate::names::{EVENT, FIELD_MANAGER};
use crate::work::resource::{ObjectId, hash};
use crate::{Api, Error};
use api::Key;

/// A mistake that all members report is shown this many times.
pub(super) const WARNINGS_MAX: usize = 5;

/// The object that an event is about.
pub(super) struct Subject<'a> {
    pub(super) id: &'a ObjectId,
    pub(super) api_version: &'a str,
    pub(super) kind: &'a str,
    pub(super) uid: &'a str,
}

/// Hashes of each object's present warnings that have an event.
#[derive(Default)]
pub(super) struct Events(Mutex<BTreeMap<ObjectId, BTreeSet<u64>>>);

impl Events {
    /// `warnings` are all that the object has now.
    pub(super) async fn record(
        &self,
        api: &Api,
        subject: Subject<'_>,
        warnings: &[Warning],
    ) -> Result<(), Error> {
        let id = subject.id;
        let before = self.0.lock().remove(id).unwrap_or_default();
        let namespace = if id.namespace.is_empty() { "default" } else { &id.namespace };
        let mut warned = BTreeSet::new();
        for (reason, message) in warnings.iter().take(WARNINGS_MAX) {
            let hash = hash(&[subject.uid, message]);
            warned.insert(hash);
            if before.contains(&hash) {
                continue;
            }
            // The name keeps a hub that starts from repeating its predecessor.
            let key = Key::namespaced(namespace, format!("placement.{hash:016x}"));
            let event = EVENT.object(&key, event(&subject, reason, message));
            match api.create(&EVENT.list_path(Some(namespace)), &event).await {
                Err(error) if error.code() != Some(409) => return Err(error),
                _ => {}
            }
        }
        if !warned.is_empty() {
            self.0.lock().insert(id.clone(), warned);
        }
        Ok(())
    }

    /// The object has been deleted.
    pub(super) fn forget(&self, id: &ObjectId) {
        self.0.lock().remove(id);
    }

    /// Forgets the objects of a namespace that have been deleted.
    pub(super) fn forget_missing(&self, namespace: &str, exists: impl Fn(&str) -> bool) {
        self.0.lock().retain(|id, _| id.namespace != namespace || exists(&id.name));
    }
}

fn event(subject: &Subject<'_>, reason: &str, message: &str) -> Value {
    let Subject { id, api_version, kind, uid } = subject;
    let now = api::time::seconds(Timestamp::now());
    json!({
        "involvedObject": {
            "apiVersion": api_version, "kind": kind,
            "namespace": id.namespace, "name": id.name, "uid": uid,
        },
        "type": "Warning", "reason": reason, "message": message,
        "source": {"component": FIELD_MANAGER},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    })
}
