//! What is particular about the objects of a kind.
//!
//! Every object takes the same path (see `registry/`). Where kinds differ, the path asks the
//! [`Strategy`] of the kind, one file for each kind or family. What it does not say is as most kinds
//! have it. The words are those of `k8s.io/apiserver`, whose strategies these follow.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::custom::Custom;
use super::kind::{Kind, Resource};
use crate::claim::{Choice, Claim};
use crate::lifecycle::{DeleteOptions, Part};
use crate::object::Object;
use crate::selector::LabelSelector;
use crate::status::Cause;
use crate::table::{Column, Layout, PLAIN};
use crate::validate::error::Causes;
use crate::validate::{Limits, names};

/// The class that an object takes when it names none.
#[derive(Clone, Copy)]
pub struct ClassChoice {
    /// The kind of the classes.
    pub of: &'static Kind,
    /// JSON pointer to the field that names the class.
    pub field: &'static str,
    /// Whether a class is for objects that name none.
    pub is_default: fn(&Object) -> bool,
}

/// See the module's text.
pub trait Strategy: Send + Sync + 'static {
    /// Its names, and its place in the API and in the store.
    fn resource(&self) -> Resource;

    // ---- its form ----

    /// Fills in what the writer of an object left open. Doing so twice changes nothing.
    fn default(&self, _object: &mut Object) {}

    /// The defaults that are the time of the write.
    fn default_times(&self, _object: &mut Object, _now: Timestamp) {}

    /// The kind in whose form the objects are stored, when that is not this one. All rules are then
    /// those of that kind, but for names, defaults, selectable fields and columns.
    fn stored(&self) -> Option<&Kind> {
        None
    }

    /// From the form of the kind that is stored into that of this one.
    fn present(&self, object: Object) -> Object {
        object
    }

    /// The way back.
    fn to_stored(&self, object: Object) -> Object {
        object
    }

    /// Drops the fields that the kind does not know and answers them, or why a value is of a wrong
    /// type. `None` leaves both to Kubernetes' own schema.
    fn unknown_fields(&self, _object: &mut Value) -> Option<Result<Vec<String>, String>> {
        None
    }

    /// What its definition says, if it is a custom resource.
    fn custom(&self) -> Option<&Custom> {
        None
    }

    /// The schema of the objects, where Kubernetes' own does not know the kind.
    fn openapi(&self) -> Option<Value> {
        None
    }

    /// What does not happen yet for lack of a controller, although objects are stored. Whoever
    /// writes one is warned of it.
    fn inactive(&self) -> Option<&'static str> {
        None
    }

    /// The warning for everybody who uses a deprecated kind.
    fn deprecation(&self) -> Option<&str> {
        None
    }

    // ---- writing ----

    /// The status of a new object, which is the server's to say; null for none. `None` keeps what the
    /// writer says.
    fn first_status(&self, _object: &Object) -> Option<Value> {
        Some(json!({}))
    }

    /// How the class of a new object is chosen that names none.
    fn class(&self, _object: &Object) -> Option<ClassChoice> {
        None
    }

    /// What else the server decides of a new object.
    fn prepare_create(&self, _object: &mut Object) {}

    /// What the server decides of a change, before defaults are filled in: mostly what the writer
    /// left out because it is not the writer's to say.
    fn prepare_update(&self, _before: &Object, _after: &mut Object) {}

    /// What the server fills into a status.
    fn prepare_status(&self, _before: &Object, _after: &mut Object, _now: Timestamp) {}

    /// What a sub-resource that changes the spec makes of the current object.
    fn merge_part(&self, _part: Part, current: &Object, _wanted: &Object) -> Object {
        current.clone()
    }

    /// Fields that stay as they are when the status is written.
    fn kept_by_status(&self) -> &'static [&'static str] {
        &["/spec"]
    }

    /// Whether a change that touches nothing but metadata is one of the wished-for state.
    fn wishes_by_metadata(&self, _before: &Object, _after: &Object) -> bool {
        false
    }

    /// Whether an update of an object that is not there makes it.
    fn creates_on_update(&self) -> bool {
        false
    }

    /// Whether an update may leave open which revision it replaces.
    fn updates_unconditionally(&self) -> bool {
        true
    }

    /// JSON pointers to the number of replicas: the one that is wished for, and the present one.
    fn replicas(&self) -> (&str, &str) {
        ("/spec/replicas", "/status/replicas")
    }

    /// The text by which the pods of a scalable object are selected.
    fn selector_text(&self, object: &Object) -> String {
        let selector = object.get("/spec/selector").and_then(LabelSelector::from_json);
        selector.map_or_else(String::new, |selector| selector.to_text())
    }

    // ---- validation ----

    /// What is wrong with a name.
    fn check_name(&self, name: &str) -> Vec<String> {
        names::dns_subdomain(name)
    }

    /// What is wrong with an object. `before` is the stored one, whose faults some kinds may keep.
    fn validate(
        &self,
        _object: &Object,
        _before: Option<&Object>,
        _limits: Limits,
        _causes: &mut Causes,
    ) {
    }

    /// What is wrong with a new object beyond that.
    fn validate_create(&self, _object: &Object, _causes: &mut Causes) {}

    /// What is wrong with a change beyond that.
    fn validate_update(&self, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// What is wrong only when it is written in this version. Both objects have the stored form.
    fn validate_version(&self, _before: Option<&Object>, _after: &Object, _causes: &mut Causes) {}

    /// What is wrong with a change of the status.
    fn validate_status(&self, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// What is wrong with a change of the spec through a sub-resource.
    fn validate_part(&self, _part: Part, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// What is wrong with an approval.
    fn validate_approval(&self, _before: &Object, _after: &Object, _causes: &mut Causes) {}

    /// What the writer of a valid new object should know.
    fn warnings(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }

    /// What the writer should know both of a new object and of a change to its spec.
    fn spec_warnings(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }

    /// What the writer of a valid change should know beyond that.
    fn update_warnings(&self, _before: &Object, _after: &Object) -> Vec<String> {
        Vec::new()
    }

    /// What the writer of a valid status should know.
    fn status_warnings(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }

    // ---- what there is once ----

    /// What the object holds of which the cluster has only one of each.
    fn claims(&self, _object: &Object) -> Vec<Claim> {
        Vec::new()
    }

    /// What the server is to choose for the object.
    fn choices(&self, _object: &Object) -> Vec<Choice> {
        Vec::new()
    }

    /// Fills in what follows from the claims once all are chosen.
    fn complete_claims(&self, _object: &mut Object) {}

    /// The complaint about a claim that somebody else holds.
    fn already_claimed(&self, _object: &Object, claim: &Claim) -> Cause {
        unreachable!("{claim:?} is of a kind that claims nothing")
    }

    /// The node whose kubelet must see the object.
    fn node<'a>(&self, _object: &'a Object) -> Option<&'a str> {
        None
    }

    /// Whether objects end by themselves, after the time that events are kept.
    fn expires(&self) -> bool {
        false
    }

    // ---- deletion ----

    /// Why an object cannot be deleted, if that is so.
    fn undeletable(&self, _object: &Object) -> Option<&'static str> {
        None
    }

    /// The warning for whoever deletes with these options.
    fn delete_warning(&self, _options: &DeleteOptions) -> Option<&'static str> {
        None
    }

    /// Whether objects are marked as deleted even where they go at once.
    fn is_graceful(&self) -> bool {
        false
    }

    /// Seconds that the object gets to stop.
    fn grace(&self, _object: &Object, _options: &DeleteOptions) -> i64 {
        0
    }

    /// Whether something but its finalizers holds an object that is being deleted.
    fn is_held(&self, _object: &Object) -> bool {
        false
    }

    /// Whether what an object owns stays when nobody says what is to become of it.
    fn orphans(&self) -> bool {
        false
    }

    /// Says on the object that it is being deleted, where a timestamp is not enough.
    fn mark_deleted(&self, _object: &mut Object) {}

    // ---- reading ----

    /// Fields beyond the metadata that objects can be selected by, and where they stand.
    fn selectable(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// Columns, and how an object fills them.
    fn layout(&self) -> Layout {
        PLAIN
    }

    /// The columns as clients read them.
    fn columns(&self) -> Vec<Value> {
        self.layout().columns.iter().map(Column::definition).collect()
    }

    /// What an object says in each column.
    fn cells(&self, object: &Object, now: Timestamp) -> Vec<Value> {
        (self.layout().cells)(object, now)
    }

    /// How an object ended that will not go on, which tables mark.
    fn ended<'a>(&self, _object: &'a Object) -> Option<&'a str> {
        None
    }
}

/// For [`Strategy::kept_by_status`], where writing the status changes no metadata either.
pub(super) const SPEC_AND_METADATA: &[&str] = &[
    "/spec",
    "/metadata/labels",
    "/metadata/annotations",
    "/metadata/finalizers",
    "/metadata/ownerReferences",
];
