//! An object of a list or a watch: decoded for one reader, or encoded once for all.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use serde::Serializer as _;

use super::protobuf::{encode, unset};
use super::summary;
use api::selector::Selectable;
use api::{Kind, Object};

/// One object of a list or a watch.
#[derive(Debug, Clone)]
pub enum Item {
    /// Read from the store.
    Decoded(Object),
    /// Taken from the watch cache.
    Encoded(Arc<Encoded>),
}

impl Item {
    /// The object in protobuf, without an envelope.
    pub fn protobuf(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Decoded(object) => encode::bare(object.as_value()).into(),
            Self::Encoded(one) => Cow::Borrowed(
                one.protobuf.get_or_init(|| encode::bare(one.parse().as_value())[..].into()),
            ),
        }
    }

    /// The object.
    pub fn into_object(self) -> Object {
        match self {
            Self::Decoded(object) => object,
            Self::Encoded(encoded) => encoded.decode(),
        }
    }
}

/// An object serialized for clients, with the labels and fields that selectors need.
#[derive(Debug)]
pub struct Encoded {
    /// Begins with `apiVersion` and `kind`.
    json: Box<[u8]>,
    /// Where the other fields begin.
    untyped: usize,
    /// Made for the first client that wants it.
    protobuf: OnceLock<Box<[u8]>>,
    pub(super) selectable: Selectable,
    /// Its `spec.nodeName`; empty for none.
    pub(super) node: Box<str>,
    kind: Kind,
    /// Made for the first node that wants it.
    summary: OnceLock<Arc<Self>>,
}

impl Encoded {
    pub(super) fn new(kind: &Kind, mut object: Object) -> Arc<Self> {
        let selectable = Selectable::of(kind, &object);
        unset::fill(kind, &mut object);
        let head = serde_json::json!({"apiVersion": kind.api_version(), "kind": kind.kind});
        let mut json = head.to_string().into_bytes();
        let untyped = json.len();
        json.reserve(4096);
        json.pop();
        // Never empty: there is at least the revision.
        let rest = object.fields().iter().filter(|(name, _)| head.get(name).is_none());
        serde_json::Serializer::new(&mut json)
            .collect_map(rest)
            .expect("JSON values always encode");
        json[untyped - 1] = b',';
        // A copy, because an allocator need not free the spare capacity of a shrunk buffer.
        Arc::new(Self {
            json: json[..].into(),
            protobuf: OnceLock::new(),
            untyped,
            selectable,
            node: object.text("/spec/nodeName").unwrap_or_default().into(),
            kind: kind.clone(),
            summary: OnceLock::new(),
        })
    }

    /// Its [summary](summary::of).
    pub(super) fn summary(&self) -> Arc<Self> {
        Arc::clone(self.summary.get_or_init(|| Self::new(&self.kind, summary::of(&self.decode()))))
    }

    /// Appends its JSON, with or without `apiVersion` and `kind`.
    pub fn write_json(&self, typed: bool, to: &mut Vec<u8>) {
        // With room for the end of a watch event.
        to.reserve(self.json.len() + 2);
        to.push(b'{');
        to.extend_from_slice(&self.json[if typed { 1 } else { self.untyped }..]);
    }

    pub(super) fn decode(&self) -> Object {
        let mut object = self.parse();
        // The nulls of a built-in kind are those of `unset::fill`.
        if self.kind.scheme().custom_resource().is_none() {
            unset::remove_nulls(&mut object);
        }
        object
    }

    fn parse(&self) -> Object {
        serde_json::from_slice(&self.json).ok().and_then(Object::from_value).expect("encoded here")
    }

    /// Its approximate size in memory, without the protobuf form and the summary, which are smaller.
    pub(super) fn bytes(&self) -> usize {
        self.json.len() + 512
    }
}
