//! Deleting: one object or all that are selected.

use futures_util::StreamExt;

use super::commit::{Change, Outcome};
use super::dynamic::configures_hooks;
use super::options::{Actor, Deleted, ListEnd, ListOptions};
use super::write::{ATTEMPTS_MAX, Write};
use super::written::Guess;
use super::{Attempt, Registry, Subresource, WriteOptions, allocate, codec, convert};
use api::lifecycle::{self, DeleteOptions, Deletion};
use api::{Key, Kind, Object, Status};
use store_client::Entry;

/// Objects of a collection that are deleted at once.
const AT_ONCE: usize = 64;

impl Registry {
    /// Deletes an object, or marks it as being deleted.
    #[tasks::boxed]
    pub async fn delete(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let (guess, entry) = self.guess_entry(kind.stored(), key).await?;
        let result = self.delete_from(actor, kind, key, &guess, entry, options).await;

        let object =
            result.as_ref().map(|(Deleted::Waiting(object) | Deleted::Gone(object))| object);
        match self.check_guess(kind.stored(), key, &guess, object).await? {
            Some(current) => self.delete_from(actor, kind, key, &guess, current, options).await,
            None => result,
        }
    }

    /// The loop of [`Self::delete`], whose first round takes `entry` for the stored object.
    async fn delete_from(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        guess: &Guess,
        mut entry: Entry,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let requested_kind = kind;
        let kind = kind.stored();

        // An unreadable policy or webhook stops all other writes, so a plain delete removes it.
        let ignores_read_error = options.ignore_read_error || configures_hooks(kind);
        for _ in 0..ATTEMPTS_MAX {
            let current = match guess.decode(kind, &entry) {
                Err(_) if ignores_read_error => placeholder(kind, key, &entry),
                read => read?,
            };
            if convert::webhook(kind).is_some() && !ignores_read_error {
                // A conversion that fails must fail the request while the object still exists.
                self.present(requested_kind, current.clone()).await?;
            }
            self.admit_deletion(actor, requested_kind, key, &current, options).await?;

            let after = match lifecycle::before_delete(kind, &current, options, super::now())? {
                Deletion::Wait => {
                    return Ok(Deleted::Waiting(self.present(requested_kind, current).await?));
                }
                Deletion::Mark(marked) => Some(marked),
                Deletion::Remove => None,
            };
            if after.is_none()
                && let Some(gone) = self.remove_gracefully(actor, kind, &current, options).await?
            {
                logging::debug!(kind = kind.kind, %key, user = actor.user, "deleted");
                return Ok(Deleted::Gone(gone));
            }

            let mut change = Change::new(kind, key, Some(&current), after.as_ref()).by(actor, None);
            match after {
                // An Event keeps its lease when it is marked for deletion.
                Some(_) => change.lease = entry.lease,
                None => change.release.extend(allocate::held(kind, &current)),
            }
            let done = if options.dry_run {
                Outcome::Done(entry.mod_revision)
            } else {
                self.commit(&change).await?
            };

            match done {
                Outcome::Done(revision) => {
                    logging::debug!(kind = kind.kind, %key, user = actor.user, "deleted");
                    let is_gone = after.is_none();
                    let mut object = after.unwrap_or(current);
                    object.set_resource_version(revision);
                    if is_gone && kind.delete_strategy().supports_graceful_delete() {
                        lifecycle::mark_as_deleting(&mut object, 0, super::now());
                    }

                    let object = self.present(requested_kind, object).await?;
                    return Ok(if is_gone {
                        Deleted::Gone(object)
                    } else {
                        Deleted::Waiting(object)
                    });
                }
                Outcome::Changed(Some(newer)) => entry = newer,
                Outcome::Changed(None) => return Err(Status::not_found(kind, &key.name)),
                Outcome::Refused => entry = self.entry(kind, key).await?,
            }
        }

        Err(Status::modified(kind, &key.name))
    }

    /// Runs built-in admission on the storage version, then the hooks on the version `kind`.
    async fn admit_deletion(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        current: &Object,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let write_options = WriteOptions {
            dry_run: options.dry_run,
            warnings: options.warnings.clone(),
            ..WriteOptions::default()
        };
        let attempt = Attempt {
            actor,
            kind: kind.stored(),
            part: Subresource::Main,
            before: Some(current),
            after: None,
            options: &write_options,
        };
        self.validate_admission(&attempt).await?;

        let write = Write {
            registry: self,
            actor,
            kind,
            subresource: Subresource::Main,
            options: &write_options,
        };
        Box::pin(write.admit_delete(key, current, options)).await
    }

    /// Removes a pod in two writes, so that watchers see its `deletionTimestamp` first. `None` if
    /// that does not apply or the first write fails, as in a full store: then one write removes it.
    #[tasks::boxed]
    async fn remove_gracefully(
        &self,
        actor: &Actor,
        kind: &Kind,
        current: &Object,
        options: &DeleteOptions,
    ) -> Result<Option<Object>, Status> {
        if !kind.delete_strategy().supports_graceful_delete()
            || options.dry_run
            || options.ignore_read_error
            || current.is_deleting()
            || current.finalizers().next().is_some()
        {
            return Ok(None);
        }

        let key = &current.key();
        let mut marked = current.clone();
        lifecycle::mark_as_deleting(&mut marked, 0, super::now());
        match self
            .commit(&Change::new(kind, key, Some(current), Some(&marked)).by(actor, None))
            .await
        {
            Ok(Outcome::Done(revision)) => marked.set_resource_version(revision),
            _ => return Ok(None),
        }

        for _ in 0..ATTEMPTS_MAX {
            match self.commit(&Change::new(kind, key, Some(&marked), None).by(actor, None)).await? {
                Outcome::Done(revision) => marked.set_resource_version(revision),
                Outcome::Changed(Some(entry)) => {
                    // Another uid means that the pod is gone, and a new one has its name.
                    let newer = codec::decode(&entry)?;
                    if newer.uid() == marked.uid() {
                        marked = newer;
                        continue;
                    }
                }
                // The kubelet or a controller has seen the mark and was faster.
                Outcome::Changed(None) => {}
                Outcome::Refused => continue,
            }
            return Ok(Some(marked));
        }
        Err(Status::modified(kind, &key.name))
    }

    /// Deletes all selected objects of a kind in a namespace, and passes each to `gone` as it was
    /// listed: together they may not fit into memory.
    pub async fn delete_collection(
        &self,
        actor: &Actor,
        kind: &Kind,
        namespace: Option<&str>,
        options: &DeleteOptions,
        which: &ListOptions,
        mut gone: impl FnMut(Object) + Send,
    ) -> Result<ListEnd, Status> {
        let mut listing = self.listing(kind, namespace, which).await?;
        let mut keys = Vec::new();
        while let Some(object) = listing.next().await? {
            keys.push(Key::of(&object));
            gone(object);
        }

        let mut deletions = futures_util::stream::iter(keys)
            .map(|key| async move { self.delete(actor, kind, &key, options).await })
            .buffered(AT_ONCE);
        while let Some(deleted) = deletions.next().await {
            match deleted {
                Err(status) if !status.is_not_found() => return Err(status),
                Ok(_) | Err(_) => {}
            }
        }

        Ok(listing.end().expect("the listing has been read to its end").clone())
    }
}

/// A placeholder for an object whose stored value is unreadable: its name and its revision.
fn placeholder(kind: &Kind, key: &Key, entry: &Entry) -> Object {
    let mut object = Object::new(kind, key);
    object.set_resource_version(entry.mod_revision);
    object
}
