//! The one form in which the write path handles objects: in the [hub](Kind::hub) version, with Go's
//! zero values and with defaults.
//!
//! An object gets that form where it enters: from a writer, from a mutating hook, or from the store.
//! So no strategy and no comparison takes another spelling of a value for a change.

use super::write::Write;
use api::lifecycle::Subresource;
use api::object::Part;
use api::{Kind, Object, Status};

impl Write<'_> {
    /// Normalizes an object that the writer or a hook has sent in the request's version.
    pub(super) fn normalize_sent(&self, mut object: Object) -> Object {
        if self.subresource == Subresource::Scale {
            return object;
        }
        normalize(self.kind, &mut object);
        self.convert_to_hub(object)
    }

    /// The rest of [`Self::normalize_sent`], for an object that is normalized in the request's
    /// version. No webhook is needed: each version of a custom resource is its own hub.
    pub(super) fn convert_to_hub(&self, mut object: Object) -> Object {
        let hub = self.kind.hub();
        if self.kind != hub {
            object = super::codec::present(hub, self.kind.scheme().convert_to_storage(object));
            normalize(hub, &mut object);
        }
        object
    }

    /// Normalizes a stored object. One of a built-in kind changes in place, so that a default which
    /// an older server did not store causes no write. A custom object is returned as a copy.
    pub(super) async fn normalize_stored(
        &self,
        stored: &mut Object,
    ) -> Result<Option<Object>, Status> {
        let hub = self.kind.hub();
        if hub.scheme().custom_resource().is_some() {
            return self.registry.present(hub, stored.clone()).await.map(Some);
        }
        normalize(hub, stored);
        Ok(None)
    }
}

/// Gives an object the form that decoding gives it upstream: Go's zero values, then the defaults.
/// A part that has not changed since it got them is skipped.
pub(super) fn normalize(kind: &Kind, object: &mut Object) {
    for part in [Part::Spec, Part::Status] {
        if !object.has_defaults(part) {
            object.unshare(part);
        }
    }

    object.edit_shallow(super::protobuf::as_go_writes);
    kind.scheme().set_defaults(object);
    kind.scheme().set_time_defaults(object, super::now());
    if kind.scheme().custom_resource().is_none() {
        object.share_defaulted();
    }
}
