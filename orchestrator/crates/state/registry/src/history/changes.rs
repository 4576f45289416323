//! The changes of one object, newest first.
//!
//! A version names the revision that wrote it, and the revision before has the version that it
//! replaced. Where there is no object, the walk follows its bucket of deletions (`stamp.rs`) back to
//! the one that removed it, and so also reaches earlier objects of the same name. A walk ends after
//! a bounded amount of work, and tells where to go on.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::search::entry_at;
use super::stamp::{self, Stamp};
use super::{History, diff};
use crate::{codec, key};
use api::kinds::SECRET;
use api::{Key, Kind, Object, Status, time};
use store_client::{Entry, StoreError};

/// The versions and deletions that one walk looks at.
const STEPS_MAX: usize = 1000;
/// The bytes of the versions that one walk reads.
const BYTES_MAX: usize = 8 << 20;

/// Which changes are wanted.
#[derive(Debug, Clone, Default)]
pub struct ChangesOptions {
    /// At most so many; 0 for as many as one walk finds.
    pub limit: usize,
    /// None before this time.
    pub since: Option<Timestamp>,
    /// None before this revision.
    pub first_revision: i64,
    /// [`Changes::next`] of the previous page.
    pub from: Option<i64>,
    /// Leave out the fields of `status`, and writes that changed no others.
    pub without_status: bool,
}

/// One page of an object's changes.
#[derive(Debug, Default)]
pub struct Changes {
    /// The writes as clients get them, newest first.
    pub items: Vec<Value>,
    /// The revision at which the next page begins, if there may be one.
    pub next: Option<i64>,
}

/// One write of an object.
struct Write {
    revision: i64,
    before: Option<Entry>,
    after: Option<Entry>,
    /// The last stamp up to the write: an earlier one if the write did not pass the registry.
    stamp: Stamp,
}

/// The result of one step back.
enum Step {
    Found(Box<Write>),
    /// Another object was deleted at this revision.
    Passed(i64),
    /// History reaches no further.
    End,
}

impl History {
    /// Who changed which fields of an object when. An object that neither exists nor is known to
    /// have existed is not found.
    #[tasks::boxed]
    pub async fn changes(
        &self,
        kind: &Kind,
        key: &Key,
        options: &ChangesOptions,
    ) -> Result<Changes, Status> {
        let path = key::object(kind, key);
        let newest = self.registry.newest_revision().await?;
        let mut revision = options.from.map_or(newest, |from| from.min(newest));
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut has_existed = options.from.is_some();
        for _ in 0..STEPS_MAX {
            let write = match self.step(&path, revision).await {
                Ok(Step::Passed(passed)) if passed > options.first_revision => {
                    revision = passed - 1;
                    continue;
                }
                Ok(Step::Found(write)) if write.revision >= options.first_revision => Some(write),
                Ok(_) | Err(StoreError::Compacted { .. }) => None,
                Err(error) => return Err(codec::store_error(&error)),
            };
            has_existed |= write.is_some();
            let Some(write) = write.filter(|write| Some(write.stamp.time()) >= options.since)
            else {
                if !has_existed {
                    self.registry.entry(kind, key).await?;
                }
                return Ok(Changes { items, next: None });
            };
            if bytes > BYTES_MAX || (options.limit > 0 && items.len() >= options.limit) {
                break;
            }
            revision = write.revision - 1;
            bytes += write
                .before
                .iter()
                .chain(&write.after)
                .map(|entry| entry.value.len())
                .sum::<usize>();
            items.extend(self.describe(kind, &write, options).await?);
        }
        Ok(Changes { items, next: Some(revision) })
    }

    /// Looks for the last write of the key up to `revision`.
    async fn step(&self, path: &str, revision: i64) -> Result<Step, StoreError> {
        let store = self.registry.store();
        let after = entry_at(store, path, revision).await?;
        let revision = if let Some(after) = &after {
            after.mod_revision
        } else {
            let (bucket, hash) = stamp::deletion(path);
            match entry_at(store, &bucket, revision).await? {
                Some(deletion) if deletion.value == hash => deletion.mod_revision,
                Some(other) => return Ok(Step::Passed(other.mod_revision)),
                None => return Ok(Step::End),
            }
        };
        let Some(stamp) = self.stamp_at(revision).await? else { return Ok(Step::End) };
        let before = match &after {
            Some(after) if after.version == 1 => None,
            _ => entry_at(store, path, revision - 1).await?,
        };
        if before.is_none() && after.is_none() {
            // Another key has the same hash.
            return Ok(Step::Passed(revision));
        }
        Ok(Step::Found(Box::new(Write { revision, before, after, stamp })))
    }

    /// A write as clients get it; `None` if it changed none of the wanted fields.
    async fn describe(
        &self,
        kind: &Kind,
        write: &Write,
        options: &ChangesOptions,
    ) -> Result<Option<Value>, Status> {
        let (what, changes) = match (&write.before, &write.after) {
            (None, _) => ("ADDED", Vec::new()),
            (_, None) => ("DELETED", Vec::new()),
            (Some(before), Some(after)) => {
                let before = without_noise(self.decode(kind, before).await?, options);
                let after = without_noise(self.decode(kind, after).await?, options);
                let mut changes = diff::fields(&before, &after);
                if changes.is_empty() {
                    return Ok(None);
                }
                if kind == &*SECRET {
                    changes.iter_mut().for_each(diff::mask_secret);
                }
                ("MODIFIED", changes)
            }
        };
        let Write { revision, stamp, .. } = write;
        let mut item = json!({
            "type": what, "time": time::micros(stamp.time()), "user": "", "manager": "",
            "resourceVersion": revision.to_string(), "changes": changes,
        });
        if stamp.revision == *revision {
            item["user"] = stamp.user.as_str().into();
            item["manager"] = stamp.manager().into();
            if let Some(impersonator) = &stamp.impersonator {
                item["impersonator"] = impersonator.as_str().into();
            }
        }
        Ok(Some(item))
    }
}

/// An object without the fields that only repeat that others have changed.
fn without_noise(mut object: Object, options: &ChangesOptions) -> Value {
    object.remove("/metadata/resourceVersion");
    object.remove("/metadata/generation");
    object.remove("/metadata/managedFields");
    if options.without_status {
        object.remove("/status");
    }
    let mut value = object.into_value();
    if let Some(Value::Object(annotations)) = value.pointer_mut("/metadata/annotations") {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
    value
}
