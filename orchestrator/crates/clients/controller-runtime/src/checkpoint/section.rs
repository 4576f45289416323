//! One part of a checkpoint: the objects of a list, or what one pod has read.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use crate::backend::Record;
use api::Key;
use api::managed::MANAGED_FIELDS;

/// By `NAMESPACE/NAME` in a list.
pub(super) type Items = BTreeMap<String, Item>;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Item {
    revision: i64,
    text: String,
}

/// A handle that keeps its section in the checkpoint. The default one belongs to no checkpoint.
#[derive(Clone, Default)]
pub struct Section(Arc<Mutex<Content>>);

#[derive(Default)]
struct Content {
    /// `None` before the first read.
    items: Option<Items>,
    /// The newest revision that this process has read. Several reflectors may feed one list.
    revision: i64,
    was_unused: bool,
    is_dirty: watch::Sender<bool>,
}

impl Section {
    pub(super) fn new(items: Option<Items>, is_dirty: watch::Sender<bool>) -> Self {
        Self(Arc::new(Mutex::new(Content { items, revision: 0, was_unused: false, is_dirty })))
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        Some(self.0.lock().items.as_ref()?.get(name)?.text.clone())
    }

    /// Saves an item, or removes it.
    pub(crate) fn set(&self, name: String, text: Option<String>) {
        self.0.lock().set(name, text.map(|text| Item { revision: 0, text }));
    }

    pub(super) fn is_filled(&self) -> bool {
        self.0.lock().items.is_some()
    }

    pub(super) fn items(&self) -> Option<Items> {
        self.0.lock().items.clone()
    }

    /// The saved list.
    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        self.items().into_iter().flatten().map(|(name, item)| {
            let key = match name.split_once('/') {
                Some((namespace, name)) => Key::namespaced(namespace, name),
                None => Key::cluster(name),
            };
            Record::of_json(key, item.revision, Some(Bytes::from(item.text)))
        })
    }

    /// Saves a list that was read at `revision`.
    pub(super) fn replace(&self, records: &[Record], revision: i64) {
        let named = |record: &Record| Some((record.key.to_string(), Item::of(record)?));
        let listed: Items = records.iter().filter_map(named).collect();

        let mut content = self.0.lock();
        if revision < content.revision {
            return;
        }
        content.revision = revision;
        if content.items.as_ref().is_none_or(|saved| !texts(saved).eq(texts(&listed))) {
            content.is_dirty.send_replace(true);
        }
        content.items = Some(listed);
    }

    /// Saves one change of a watch.
    pub(super) fn apply(&self, record: &Record) {
        let mut content = self.0.lock();
        if record.revision > content.revision {
            content.revision = record.revision;
            content.set(record.key.to_string(), Item::of(record));
        }
    }

    /// For the checkpoint's own handle: whether another one exists now, or did at the last sweep.
    pub(super) fn survives_sweep(&self) -> bool {
        let is_unused = Arc::strong_count(&self.0) == 1;
        let mut content = self.0.lock();
        let goes = std::mem::replace(&mut content.was_unused, is_unused) && is_unused;
        if goes && content.items.is_some() {
            content.is_dirty.send_replace(true);
        }
        !goes
    }
}

impl Content {
    /// A new revision alone is no reason to write the file.
    fn set(&mut self, name: String, item: Option<Item>) {
        let items = self.items.get_or_insert_default();
        if items.get(&name).map(|saved| &saved.text) != item.as_ref().map(|item| &item.text) {
            self.is_dirty.send_replace(true);
        }
        match item {
            Some(item) => items.insert(name, item),
            None => items.remove(&name),
        };
    }
}

impl Item {
    /// Without the fields that no node reads: managed fields are half of an object, and the
    /// heartbeats in a Node's status would have an idle node write. `None` for a deletion.
    fn of(record: &Record) -> Option<Self> {
        let mut object = record.object()?.ok()?;
        object.remove("/metadata/resourceVersion");
        object.remove(MANAGED_FIELDS);
        if let Some(Value::Array(conditions)) = object.get_mut("/status/conditions") {
            for condition in conditions.iter_mut().filter_map(Value::as_object_mut) {
                condition.remove("lastHeartbeatTime");
            }
        }
        Some(Self { revision: record.revision, text: object.as_value().to_string() })
    }
}

fn texts(items: &Items) -> impl Iterator<Item = (&String, &String)> {
    items.iter().map(|(name, item)| (name, &item.text))
}
