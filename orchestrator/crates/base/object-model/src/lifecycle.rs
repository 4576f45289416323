//! What a write or a deletion asks for. `api::lifecycle` carries it out.

use crate::kind::SCALE;
use crate::warnings::Warnings;
use crate::{Kind, Object, Status};

/// The finalizer that keeps an owner until its dependents are deleted.
pub const FOREGROUND: &str = "foregroundDeletion";
/// The finalizer that keeps an owner until its dependents are orphaned.
pub const ORPHAN: &str = "orphan";

/// The target of a write: the main resource or one of its subresources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Subresource {
    /// The object without its status.
    #[default]
    Main,
    /// The `status` sub-resource.
    Status,
    /// The `scale` sub-resource, read and written as an `autoscaling/v1` Scale.
    Scale,
    /// The `finalize` sub-resource of namespaces: `spec.finalizers`.
    Finalize,
    /// The `approval` sub-resource of signing requests: `status.conditions`.
    Approval,
    /// The `ephemeralcontainers` sub-resource of pods.
    EphemeralContainers,
    /// The `resize` sub-resource of pods: their resources.
    Resize,
}

impl Subresource {
    /// The kind of the request body for this subresource of a `parent`.
    pub fn kind(self, parent: &Kind) -> &Kind {
        if self == Self::Scale { &SCALE } else { parent }
    }

    /// Name of the sub-resource; empty for the object itself.
    pub fn name(self) -> &'static str {
        match self {
            Self::Main => "",
            Self::Status => "status",
            Self::Scale => "scale",
            Self::Approval => "approval",
            Self::Finalize => "finalize",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
        }
    }
}

/// What must be true of an object for a write to happen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// The object has this uid, and so is not a later one of the same name.
    pub uid: Option<String>,
    /// The object has not been written since this revision.
    pub resource_version: Option<String>,
}

impl Preconditions {
    /// Returns a conflict if the object's uid or resource version differs.
    pub fn check(&self, kind: &Kind, object: &Object) -> Result<(), Status> {
        if let Some(uid) = self.uid.as_deref().filter(|uid| *uid != object.uid()) {
            let why = format!(
                "the UID in the precondition ({uid}) does not match the UID in record ({}). The \
                 object might have been deleted and then recreated",
                object.uid()
            );
            return Err(Status::conflict_as(&kind.kind, kind, object.name(), &why));
        }

        let current = object.text("/metadata/resourceVersion").unwrap_or("");
        if let Some(version) = self.resource_version.as_deref().filter(|v| *v != current) {
            let why = format!(
                "the ResourceVersion in the precondition ({version}) does not match the \
                 ResourceVersion in record ({current}). The object might have been modified"
            );
            return Err(Status::conflict_as(&kind.kind, kind, object.name(), &why));
        }
        Ok(())
    }
}

/// The `propagationPolicy`: what happens to an object's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// The owner is deleted at once; the garbage collector deletes the dependents.
    Background,
    /// The owner stays until its dependents are deleted.
    Foreground,
    /// The dependents stay and lose their owner reference.
    Orphan,
}

/// The options of a delete request, after `metav1.DeleteOptions`.
#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    /// Seconds a pod may take to stop; `None` uses the pod's own grace period.
    pub grace_period_seconds: Option<i64>,
    /// What happens to dependents; `None` uses the kind's default.
    pub propagation: Option<Propagation>,
    /// What must be true of the object.
    pub preconditions: Preconditions,
    /// Do everything but the write.
    pub dry_run: bool,
    /// Remove the object even if it cannot be decoded, regardless of finalizers and grace period.
    pub ignore_read_error: bool,
    /// Where warnings for the client go.
    pub warnings: Warnings,
}
