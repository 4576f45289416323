//! The kind-specific part of a delete.

use crate::lifecycle::DeleteOptions;
use crate::object::Object;

/// How a kind's objects are deleted, after upstream's `rest.RESTDeleteStrategy` with its graceful
/// and garbage collection variants.
pub trait DeleteStrategy {
    /// The reason why the object may never be deleted, if there is one.
    fn deletion_forbidden(&self, _object: &Object) -> Option<&'static str> {
        None
    }

    /// The warning about a delete with these options.
    fn warning_on_delete(&self, _options: &DeleteOptions) -> Option<&'static str> {
        None
    }

    /// Whether objects get a `deletionTimestamp` even when they are removed at once.
    fn supports_graceful_delete(&self) -> bool {
        false
    }

    /// The seconds that the object gets to stop.
    fn grace_period_seconds(&self, _object: &Object, _options: &DeleteOptions) -> i64 {
        0
    }

    /// Whether something other than `metadata.finalizers` keeps a terminating object.
    fn is_removal_blocked(&self, _object: &Object) -> bool {
        false
    }

    /// Whether dependents are orphaned when a delete has no `propagationPolicy`.
    fn orphans_by_default(&self) -> bool {
        false
    }

    /// Marks the object as terminating beyond its `deletionTimestamp`, such as by a phase.
    fn mark_terminating(&self, _object: &mut Object) {}

    /// Whether the removal of an object also ends the binding of a joined machine to its name. That
    /// revokes the machine's certificate and frees its pod range.
    #[doc(hidden)]
    fn ends_node_binding(&self) -> bool {
        false
    }

    /// Whether objects expire by themselves, after the TTL of events.
    fn has_ttl(&self) -> bool {
        false
    }
}
