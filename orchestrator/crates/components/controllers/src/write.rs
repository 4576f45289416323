//! The writes that controllers share.
//!
//! A cached object may have been replaced by another of the same name, so each write checks the UID.

use serde_json::Value;

use api::object::escape;
use api::{Kind, Object};
use controller_runtime::api::uid_precondition;
use controller_runtime::view::{Meta, ObjectRef, Typed};
use controller_runtime::{Error, Severity};
use master_runtime::Api;
use registry::{DeleteOptions, Subresource};

/// A change to a stored object. It is called again after a conflict.
type Edit<'a> = &'a (dyn Fn(&mut Object) + Sync);

/// Edits an object, unless it was replaced. Fails if it is gone.
pub(super) async fn edit(
    kind: &Kind,
    meta: &Meta,
    subresource: Subresource,
    change: Edit<'_>,
    api: &Api,
) -> Result<Object, Error> {
    let guarded = |stored: &mut Object| {
        if stored.uid() == meta.uid {
            change(stored);
        }
        Ok(())
    };
    api.modify(kind, &meta.key(), subresource, guarded).await
}

/// Edits the status of an object, unless it was deleted or replaced.
pub(super) async fn status<T: Typed>(object: &T, change: Edit<'_>, api: &Api) -> Result<(), Error> {
    ignore_not_found(edit(T::kind(), object.meta(), Subresource::Status, change, api).await)
}

/// Removes a finalizer, unless the object was deleted or replaced.
pub(super) async fn remove_finalizer(
    kind: &Kind,
    meta: &Meta,
    finalizer: &str,
    api: &Api,
) -> Result<(), Error> {
    let remove = |stored: &mut Object| _ = stored.remove_finalizer(finalizer);
    ignore_not_found(edit(kind, meta, Subresource::Main, &remove, api).await)
}

/// Deletes an object, and no later one of the same name.
pub(super) async fn delete<T: Typed>(object: &T, api: &Api) -> Result<(), Error> {
    let meta = object.meta();
    api.delete(T::kind(), &meta.key(), &uid_precondition(&meta.uid)).await
}

/// Options that delete an object only if it has not changed since it was cached.
pub(super) fn if_unchanged(meta: &Meta) -> DeleteOptions {
    let mut options = uid_precondition(&meta.uid);
    options.preconditions.resource_version = Some(meta.revision.to_string());
    options
}

/// Treats `NotFound` as success: a deleted object needs no update.
pub(super) fn ignore_not_found(written: Result<Object, Error>) -> Result<(), Error> {
    match written {
        Err(Error::Refused(status)) if status.is_not_found() => Ok(()),
        written => written.map(drop),
    }
}

/// Records a write as an event of `owner`: `Successful<verb>` with the message in `outcome`, or
/// `Failed<verb>` with `failure` and the error, which is passed on.
pub(super) fn report(
    owner: &ObjectRef,
    verb: &str,
    outcome: Result<String, Error>,
    failure: &str,
    api: &Api,
) -> Result<(), Error> {
    let message = outcome.inspect_err(|error| {
        let message = format!("{failure}: {error}");
        api.report(owner, Severity::Warning, &format!("Failed{verb}"), message);
    })?;
    api.report(owner, Severity::Normal, &format!("Successful{verb}"), message);
    Ok(())
}

/// Sets a field, or removes it for `None`.
pub(super) fn set_optional(object: &mut Object, pointer: &str, value: Option<impl Into<Value>>) {
    match value {
        Some(value) => object.set(pointer, value),
        None => _ = object.remove(pointer),
    }
}

/// Sets an annotation, or removes it for `None`.
pub(super) fn set_annotation(object: &mut Object, name: &str, text: Option<&str>) {
    set_optional(object, &format!("/metadata/annotations/{}", escape(name)), text);
}

/// Sets a list. Kubernetes leaves an empty one out.
pub(super) fn set_list(object: &mut Object, pointer: &str, items: Vec<Value>) {
    set_optional(object, pointer, (!items.is_empty()).then_some(items));
}

/// Sets counters of a status. Kubernetes leaves zeros out.
pub(super) fn set_counts(object: &mut Object, counts: &[(&str, i64)]) {
    for &(field, count) in counts {
        set_optional(object, &format!("/status/{field}"), (count != 0).then_some(count));
    }
}

/// Drops the owner references with these UIDs, then adds others.
pub(super) fn replace_owners(
    object: &mut Object,
    dropped: &[&str],
    added: impl IntoIterator<Item = Value>,
) {
    let mut owners = object.items("/metadata/ownerReferences").to_vec();
    owners.retain(|owner| !dropped.contains(&owner["uid"].as_str().unwrap_or_default()));
    owners.extend(added);
    set_list(object, "/metadata/ownerReferences", owners);
}
