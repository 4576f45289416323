//! Converts between objects and stored values, and from the store's errors to the API's.
//!
//! The stored form is the JSON of the object with `apiVersion` and `kind` and without
//! `metadata.resourceVersion`, which is the key's `mod_revision`. Objects that kube-apiserver
//! stored in protobuf are read too, and become JSON when they are written again.

use std::borrow::Cow;

use bytes::Bytes;

use super::{beta_crd, protobuf};
use api::failure::Failure;
use api::object::Stored;
use api::{Kind, Object, Status};
use store_client::{Entry, StoreError};

/// Encodes an object for the store.
pub fn encode(object: &Object) -> Bytes {
    Bytes::from_owner(Stored::of(object))
}

/// Decodes a stored entry.
pub fn decode(entry: &Entry) -> Result<Object, Status> {
    decode_bytes(&entry.value, entry.mod_revision)
}

/// Decodes a value that was written at a revision.
pub fn decode_bytes(value: &[u8], revision: i64) -> Result<Object, Status> {
    let parsed = if value.starts_with(protobuf::MAGIC) {
        protobuf::decode(value).map_err(unreadable)?
    } else {
        serde_json::from_str(std::str::from_utf8(value).map_err(unreadable)?).map_err(unreadable)?
    };
    let mut object =
        Object::from_value(parsed).ok_or_else(|| unreadable("it is not a JSON object"))?;
    if beta_crd::matches(value) {
        beta_crd::convert_to_v1(&mut object);
    }
    object.set_resource_version(revision);
    Ok(object)
}

/// Decodes a value for a list or a watch. An unreadable value is logged and skipped, so that it
/// does not fail the whole list; a get of that object returns the error.
pub fn decode_or_skip(kind: &Kind, key: &[u8], value: &[u8], revision: i64) -> Option<Object> {
    match decode_bytes(value, revision) {
        Ok(object) => Some(present(kind, object)),
        Err(error) => {
            let key = String::from_utf8_lossy(key);
            logging::error!(%key, revision, %error, "left out of a list or a watch");
            None
        }
    }
}

/// A stored value as JSON text, for callers that deserialize it into their own types.
pub fn text(value: &[u8]) -> Result<Cow<'_, [u8]>, Status> {
    if beta_crd::matches(value) {
        return Ok(Cow::Owned(encode(&decode_bytes(value, 0)?).to_vec()));
    }
    if !value.starts_with(protobuf::MAGIC) {
        return Ok(Cow::Borrowed(value));
    }
    let object = protobuf::decode(value).map_err(unreadable)?;
    Ok(Cow::Owned(serde_json::to_vec(&object).expect("JSON values always encode")))
}

fn unreadable(why: impl std::fmt::Display) -> Status {
    Status::internal(format!("a stored object cannot be read: {why}"))
}

/// The API status for an error of the store.
pub fn store_error(error: &StoreError) -> Status {
    Failure::from(error.clone()).status
}

/// Converts a stored object to the version of `kind`.
pub fn present(kind: &Kind, object: Object) -> Object {
    kind.scheme().convert_from_storage(object)
}
