//! The steps of a plan.

use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use api::lifecycle::Subresource;
use api::{Kind, Object};
use controller_runtime::Severity;
use controller_runtime::local_path::trash;
use controller_runtime::view::{ObjectRef, Typed};

use crate::snapshots::directory::{Directory, Owner};

/// How long an error in a status stays before another replaces it. Upstream's snapshot-controller
/// words its errors differently, and the two must not keep overwriting each other.
const ERROR_HOLD: SignedDuration = SignedDuration::from_secs(60);

/// One step. Those after it are taken only if it succeeds.
#[derive(Debug)]
pub(crate) enum Action {
    Create(&'static Kind, Value),
    /// Edits an object, and fails if it has changed since it was read.
    Update(ObjectRef, Vec<Edit>),
    /// Deletes an object, and fails if it has changed since it was read.
    Delete(ObjectRef),
    Event(ObjectRef, Severity, &'static str, String),
    /// Asks for another plan after some time.
    Recheck,
    /// Ends the plan like [`Self::Recheck`], unless the node answers that it has the directory.
    Require(Directory),
    /// Copies a directory. It is the only action of its plan, and its outcome is an input of the
    /// next.
    Copy(Job),
}

/// A change of an object. One update never mixes edits of the status with others.
#[derive(Debug)]
pub(crate) enum Edit {
    Status(Value),
    Set(&'static str, String),
    AddFinalizer(&'static str),
    RemoveFinalizer(&'static str),
    /// Records the name of an unfinished directory in a Node; `None` removes the record.
    Unfinished(Owner, Option<String>),
    /// Orders a Node to move a directory to its trash.
    Retire(PathBuf),
}

/// A copy of one directory into another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Job {
    /// The namespace that has asked for the copy.
    pub(crate) namespace: String,
    pub(crate) source: Directory,
    pub(crate) target: Directory,
    /// The size that the target enforces.
    pub(crate) size: Option<u64>,
}

impl Action {
    pub(super) fn update<T: Typed>(object: &T, edit: Edit) -> Self {
        Self::Update(ObjectRef::to(object), vec![edit])
    }

    pub(super) fn normal<T: Typed>(object: &T, reason: &'static str, message: String) -> Self {
        Self::Event(ObjectRef::to(object), Severity::Normal, reason, message)
    }

    pub(super) fn warning<T: Typed>(object: &T, reason: &'static str, message: String) -> Self {
        Self::Event(ObjectRef::to(object), Severity::Warning, reason, message)
    }
}

impl Edit {
    pub(crate) fn subresource(edits: &[Self]) -> Subresource {
        match edits {
            [Self::Status(_), ..] => Subresource::Status,
            _ => Subresource::Main,
        }
    }

    pub(crate) fn apply(&self, object: &mut Object) {
        match self {
            Self::Status(status) => object.set("/status", status.clone()),
            Self::Set(field, text) => object.set(field, text.as_str()),
            Self::AddFinalizer(name) => object.add_finalizer(name),
            Self::RemoveFinalizer(name) => drop(object.remove_finalizer(name)),
            Self::Unfinished(owner, name) => owner.set_unfinished(object, name.as_deref()),
            Self::Retire(path) => trash::retire(object, path),
        }
    }
}

/// The reason and the message of an error.
pub(super) type Failure = (&'static str, String);

/// Shows an error in the status of a snapshot or a content, and as an event.
pub(super) fn report<T: Typed>(
    object: &T,
    status: &Value,
    (reason, message): Failure,
    now: Timestamp,
) -> Vec<Action> {
    let shown = &status["error"];
    if shown["message"] == message {
        return Vec::new();
    }

    let since = shown["time"].as_str().and_then(api::time::parse);
    let write = if since.is_some_and(|since| now.duration_since(since).abs() < ERROR_HOLD) {
        Action::Recheck
    } else {
        let mut status = status.clone();
        status["error"] = json!({"message": message, "time": api::time::seconds(now)});
        status["readyToUse"] = false.into();
        Action::update(object, Edit::Status(status))
    };
    vec![write, Action::warning(object, reason, message)]
}
