//! The kind-specific part of an update.

use jiff::Timestamp;

use crate::lifecycle::Subresource;
use crate::object::Object;
use crate::selector::LabelSelector;

/// How a kind's objects and their subresources are updated, after upstream's
/// `rest.RESTUpdateStrategy`.
pub trait UpdateStrategy {
    /// Whether changes raise `metadata.generation` although a new object has none.
    fn has_generation_once_changed(&self) -> bool {
        false
    }

    /// Whether an update of an absent object creates it.
    fn allow_create_on_update(&self) -> bool {
        false
    }

    /// Whether an update may omit the `resourceVersion`.
    fn allow_unconditional_update(&self) -> bool {
        true
    }

    /// Whether a node must not learn the object's content from the errors of its own patch.
    #[doc(hidden)]
    fn is_hidden_from_node(&self, _object: &Object, _node: &str) -> bool {
        false
    }

    /// Sets the server-owned fields, mostly by restoring those that the client omitted. Both objects
    /// have their defaults.
    fn prepare_for_update(&self, _before: &Object, _after: &mut Object) {}

    /// Sets the fields of the status that follow from an updated spec. The object has its stored
    /// status again, which would undo such a change by [`Self::prepare_for_update`].
    #[doc(hidden)]
    fn finish_update(&self, _object: &mut Object) {}

    /// Whether a change of the metadata alone counts as a change of the desired state.
    fn metadata_bumps_generation(&self, _before: &Object, _after: &Object) -> bool {
        false
    }

    /// The warnings about a valid update.
    fn warnings_on_update(&self, _before: &Object, _after: &Object) -> Vec<String> {
        Vec::new()
    }

    /// Sets the server-owned fields of a status.
    fn prepare_for_status_update(&self, _before: &Object, _after: &mut Object, _now: Timestamp) {}

    /// JSON pointers to the fields that a status update resets to their stored values.
    fn status_reset_fields(&self) -> &'static [&'static str] {
        &["/spec"]
    }

    /// The warnings about a valid status.
    fn warnings_on_status_update(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }

    /// The current object with the fields that a subresource such as `resize` takes from `desired`.
    fn merge_subresource(
        &self,
        _subresource: Subresource,
        current: &Object,
        _desired: &Object,
    ) -> Object {
        current.clone()
    }

    /// JSON pointers to the desired and the observed number of replicas, for the `scale` subresource.
    fn replicas_paths(&self) -> (&str, &str) {
        ("/spec/replicas", "/status/replicas")
    }

    /// The label selector of an object's pods as text, for the `scale` subresource.
    fn scale_selector(&self, object: &Object) -> String {
        let selector = object.get("/spec/selector").and_then(LabelSelector::from_json);
        selector.map_or_else(String::new, |selector| selector.to_text())
    }
}

/// The [`UpdateStrategy::status_reset_fields`] of a kind whose status update changes no metadata.
pub const SPEC_AND_METADATA: &[&str] = &[
    "/spec",
    "/metadata/labels",
    "/metadata/annotations",
    "/metadata/finalizers",
    "/metadata/ownerReferences",
];
