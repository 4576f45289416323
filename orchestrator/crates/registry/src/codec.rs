//! Between objects and what the store holds, and between the store's failures and the API's.
//!
//! The stored form is the JSON of the object with `apiVersion` and `kind` and without
//! `metadata.resourceVersion`, which the store itself knows as the revision of the last write. What
//! kube-apiserver stored in protobuf is read too, and becomes JSON when it is written again.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::protobuf;
use api::{Kind, Object, Status};
use etcd::{Entry, StoreError};

/// Encodes an object for the store.
pub fn encode(object: &Object) -> Bytes {
    let mut bytes = Vec::with_capacity(1024);
    let fields = object.fields().iter().map(|(name, value)| (name, Stored(name, value)));
    let encoded = serde_json::Serializer::new(&mut bytes).collect_map(fields);
    encoded.expect("JSON values always encode");
    bytes.into()
}

/// A top-level field without what of it is not stored.
struct Stored<'a>(&'a str, &'a Value);

impl Serialize for Stored<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let is_stored = |name: &str| !matches!(name, "resourceVersion" | "selfLink");
        match self {
            Self("metadata", Value::Object(fields)) => {
                to.collect_map(fields.iter().filter(|(name, _)| is_stored(name)))
            }
            Self(_, value) => value.serialize(to),
        }
    }
}

/// Decodes what the store holds.
pub fn decode(entry: &Entry) -> Result<Object, Status> {
    decode_bytes(&entry.value, entry.mod_revision)
}

/// Decodes a value that was written at a revision.
pub fn decode_bytes(value: &[u8], revision: i64) -> Result<Object, Status> {
    let parsed = if value.starts_with(protobuf::MAGIC) {
        protobuf::decode(value).map_err(unreadable)?
    } else {
        serde_json::from_slice(value).map_err(unreadable)?
    };
    let mut object = Object::from_value(parsed).ok_or_else(|| unreadable("it is no object"))?;
    object.set_resource_version(revision);
    Ok(object)
}

/// What lists and watches show of a stored value. One that cannot be read is out of sight there, so
/// that it does not take all others with it; who asks for it by name is told why.
pub fn sight(kind: &Kind, key: &[u8], value: &[u8], revision: i64) -> Option<Object> {
    match decode_bytes(value, revision) {
        Ok(object) => Some(present(kind, object)),
        Err(error) => {
            let key = String::from_utf8_lossy(key);
            logging::error!(%key, revision, %error, "left out of a list or a watch");
            None
        }
    }
}

/// What the store holds as JSON text, for who reads it into types of his own.
pub fn text(value: &[u8]) -> Result<Cow<'_, [u8]>, Status> {
    if !value.starts_with(protobuf::MAGIC) {
        return Ok(Cow::Borrowed(value));
    }
    let object = protobuf::decode(value).map_err(unreadable)?;
    Ok(Cow::Owned(serde_json::to_vec(&object).expect("JSON values always encode")))
}

fn unreadable(why: impl std::fmt::Display) -> Status {
    Status::internal(format!("a stored object cannot be read: {why}"))
}

/// What a failure of the store means to whoever asked for a write or a read.
pub fn store_error(error: &StoreError) -> Status {
    match error {
        StoreError::Compacted { .. } => {
            Status::expired("The resourceVersion for the provided list is too old.")
        }
        StoreError::Unavailable(_) => Status::unavailable(error.to_string()),
        StoreError::TooLarge => Status::object_too_large(),
        StoreError::NoSpace => Status::internal("etcdserver: mvcc: database space exceeded"),
        StoreError::Unknown(_) => Status::timeout(
            "the request may or may not have been carried out: the store's answer was lost",
        ),
        StoreError::FutureRevision
        | StoreError::LeaseNotFound
        | StoreError::Denied(_)
        | StoreError::Refused(_)
        | StoreError::Overrun
        | StoreError::Config(_) => Status::internal(error),
    }
}

/// Turns a stored object into the form of the kind it is asked as.
pub fn present(kind: &Kind, object: Object) -> Object {
    kind.strategy().present(object)
}
