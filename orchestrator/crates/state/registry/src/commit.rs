//! The one transaction by which an object changes.
//!
//! It compares the object's revision, and whatever else must hold at that moment; it writes the
//! object, and whatever must change with it. A lost answer is settled by reading the object back:
//! only we can have written exactly these bytes.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::history::stamp::{self, Author, Stamp};
use super::ownership::BEFORE_FIRST_APPLY;
use super::{Actor, Registry, codec, key};
use api::managed::MANAGED_FIELDS;
use api::object::Stored;
use api::{Key, Kind, Object, Status};
use store_client::{Entry, Range, StoreError, Txn, TxnResponse};

/// A change of one object.
#[derive(Debug)]
pub(super) struct Change<'a> {
    pub kind: &'a Kind,
    pub key: &'a Key,
    /// The object as it is, `None` when it is to be created.
    pub before: Option<&'a Object>,
    /// The object as it shall be, `None` when it is to go.
    pub after: Option<&'a Object>,
    /// The lease to attach the object to; 0 for none.
    pub lease: i64,
    /// Other keys, each with the revision that it must still have; 0 for a key that must be absent.
    pub unchanged: Vec<(String, i64)>,
    /// Allocation keys to acquire, which must be free.
    pub acquire: Vec<String>,
    /// Allocation keys to release.
    pub release: Vec<String>,
    /// The change's author, for history.
    pub author: Author<'a>,
}

/// How a change ended.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The change is committed, at this revision. A deletion whose response was lost may be older.
    Done(i64),
    /// Not written: the object has changed since it was read. This is its current entry.
    Changed(Option<Entry>),
    /// Not written, though the object is unchanged: another compare failed.
    Refused,
}

impl<'a> Change<'a> {
    pub(super) fn new(
        kind: &'a Kind,
        key: &'a Key,
        before: Option<&'a Object>,
        after: Option<&'a Object>,
    ) -> Self {
        let unchanged = Vec::new();
        let acquire = Vec::new();
        let release = Vec::new();
        let kind = kind.stored();
        let author = Author::default();
        Self { kind, key, before, after, lease: 0, unchanged, acquire, release, author }
    }

    /// Names who makes the change.
    pub(super) fn by(self, actor: &'a Actor, field_manager: Option<&'a str>) -> Self {
        Self { author: Author { actor: Some(actor), field_manager }, ..self }
    }

    /// The revision that the object must still have; 0 for a create.
    fn revision(&self) -> i64 {
        self.before.and_then(Object::resource_version).unwrap_or(0)
    }

    /// Adds the change's compares and writes to `begun`. `path` is the object's key in the store,
    /// and `value` its new value, or `None` to delete it.
    fn txn(&self, begun: Txn, path: &str, value: Option<&Bytes>) -> Txn {
        let mut txn = begun.when_modified_at(path.to_owned(), self.revision());
        for (key, revision) in &self.unchanged {
            txn = txn.when_modified_at(key.clone(), *revision);
        }

        for acquired in &self.acquire {
            txn = txn.when_absent(acquired.clone()).put(acquired.clone(), self.key.to_string());
        }
        for released in &self.release {
            txn = txn.delete(released.clone());
        }
        if value.is_none() && self.kind.delete_strategy().ends_node_binding() {
            txn = txn.delete(key::node_binding(&self.key.name));
        }

        txn = match value {
            Some(value) => txn.put_with_lease(path.to_owned(), value.clone(), self.lease),
            None => txn.delete(path.to_owned()),
        };

        // If a compare fails, the same transaction returns the current object for the retry.
        self.index(txn, value).else_read(&Range::key(path.to_owned()))
    }

    /// Keeps a pod's copy in the pods-by-node index equal to the pod.
    fn index(&self, mut txn: Txn, value: Option<&Bytes>) -> Txn {
        let node = |object: Option<&'a Object>| {
            object.and_then(|object| self.kind.scheme().node_name(object))
        };
        let old = node(self.before);
        let new = node(self.after);

        if let Some(old) = old
            && Some(old) != new
        {
            txn = txn.delete(key::pod_by_node(old, self.key));
        }
        match (new, value) {
            (Some(new), Some(value)) => txn.put(key::pod_by_node(new, self.key), value.clone()),
            _ => txn,
        }
    }
}

impl Registry {
    /// Commits a change in one transaction with the operations in `begun`. A change that leaves the
    /// object as it is succeeds without a write.
    pub(super) async fn transact(
        &self,
        change: &Change<'_>,
        begun: Txn,
    ) -> Result<Outcome, Status> {
        assert!(change.before.is_some() || change.after.is_some(), "a change changes something");
        let path = key::object(change.kind, change.key);
        if change.before == change.after {
            return Ok(Outcome::Done(change.revision()));
        }

        let stored = change.after.map(Stored::of);
        let value = stored.clone().map(Bytes::from_owner);
        let response = self.send(change, begun, &path, value.as_ref()).await;
        self.shared.hooks.note_write(change.kind);

        let outcome = match response {
            Ok(response) if response.succeeded => {
                match stored {
                    Some(stored) if change.lease == 0 => {
                        self.shared.last_written.put(path, stored, response.revision);
                    }
                    _ => drop(self.shared.last_written.take(&path)),
                }
                Ok(Outcome::Done(response.revision))
            }
            Ok(response) => {
                let found = response.entry(0).cloned();
                let revision = found.as_ref().map_or(0, |entry| entry.mod_revision);
                if revision == change.revision() {
                    Ok(Outcome::Refused)
                } else {
                    Ok(Outcome::Changed(found))
                }
            }
            Err(StoreError::Unknown(why)) => {
                self.resolve_unknown_outcome(change, path, value, &why).await
            }
            Err(error) => Err(codec::store_error(&error)),
        };

        if let Ok(Outcome::Done(revision)) = outcome {
            self.shared.caches.note_write(change.kind, revision);
        }
        outcome
    }

    /// Runs the transaction of a change, with its stamp for history. The stamp is left out where it
    /// would fail the write: a full store takes only deletions, and a transaction has a limit on
    /// its operations.
    async fn send(
        &self,
        change: &Change<'_>,
        begun: Txn,
        path: &str,
        value: Option<&Bytes>,
    ) -> Result<TxnResponse, StoreError> {
        if self.shared.stamps_writes.load(Ordering::Relaxed) {
            let mut txn = Stamp::new(change.author).put(change.txn(begun.clone(), path, value));
            if value.is_none() {
                let (bucket, hash) = stamp::deletion(path);
                txn = txn.put(bucket, hash);
            }
            match self.store().txn(txn).await {
                Err(StoreError::NoSpace) if value.is_none() => {}
                Err(error) if error.has_too_many_operations() => {}
                response => return response,
            }
        }

        self.store().txn(change.txn(begun, path, value)).await
    }

    /// Commits a change. An object that is too large only with its `managedFields` is stored and
    /// returned without them, unless an apply has made an entry: then the write is refused.
    pub(super) async fn commit_fitting(
        &self,
        change: Change<'_>,
    ) -> Result<(Outcome, Option<Object>), Status> {
        let is_applied = |object: &Object| {
            let mut entries = object.items(MANAGED_FIELDS).iter();
            entries.any(|one| one["operation"] == "Apply" || one["manager"] == BEFORE_FIRST_APPLY)
        };

        match (self.commit(&change).await, change.after) {
            (Err(status), Some(after)) if status.code == 413 && !is_applied(after) => {
                let mut smaller = after.clone();
                smaller.remove(MANAGED_FIELDS).ok_or(status)?;
                let outcome = self.commit(&Change { after: Some(&smaller), ..change }).await?;
                Ok((outcome, Some(smaller)))
            }
            (outcome, _) => Ok((outcome?, None)),
        }
    }

    /// Finds out whether a change whose response was lost has been applied.
    async fn resolve_unknown_outcome(
        &self,
        change: &Change<'_>,
        path: String,
        value: Option<Bytes>,
        why: &str,
    ) -> Result<Outcome, Status> {
        let lost = || codec::store_error(&StoreError::Unknown(why.to_owned()));
        let read = self.store().range(&Range::key(path)).await.map_err(|_| lost())?;
        let found = read.entries.first();
        let found_value = found.map(|entry| &entry.value);
        let revision = found.map_or(0, |entry| entry.mod_revision);
        if revision != change.revision() && found_value == value.as_ref() {
            // A deletion leaves no revision to read. A cache that has reached this read shows it.
            return Ok(Outcome::Done(if found.is_some() { revision } else { read.revision }));
        }

        // If the object is unchanged, the write may still be in flight; otherwise it may have been
        // overwritten.
        Err(lost())
    }
}
