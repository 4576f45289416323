//! Deletion of an object: immediate, or graceful by way of a `deletionTimestamp`.

use jiff::{SignedDuration, Timestamp};

use super::{DeleteOptions, FOREGROUND, ORPHAN, Propagation};
use crate::object::Object;
use crate::status::Status;
use crate::time;
use object_model::kind::Kind;

/// The longest grace period. A century is as good as for ever, and ends at a representable time.
pub(crate) const GRACE_MAX_S: i64 = 100 * 365 * 86_400;

/// The effect of a delete request.
#[derive(Debug, Clone, PartialEq)]
pub enum Deletion {
    /// The object is removed now.
    Remove,
    /// The object is updated with a `deletionTimestamp`.
    Mark(Object),
    /// The object is already terminating and nothing changes.
    Wait,
}

/// Decides what a delete of `current` does.
pub fn before_delete(
    kind: &Kind,
    current: &Object,
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<Deletion, Status> {
    options.preconditions.check(kind, current)?;
    if let Some(why) = kind.delete_strategy().deletion_forbidden(current) {
        return Err(Status::forbidden(kind, current.name(), why));
    }

    let mut next = current.clone();
    if kind.delete_strategy().has_ttl() {
        // Objects with a TTL have no dependents, so nothing would remove a propagation finalizer.
        set_propagation(&mut next, Propagation::Background);
    } else if let Some(propagation) = options.propagation {
        set_propagation(&mut next, propagation);
    } else if kind.delete_strategy().orphans_by_default() && !next.has_finalizer(FOREGROUND) {
        next.add_finalizer(ORPHAN);
    }

    let grace = kind.delete_strategy().grace_period_seconds(current, options);
    mark_as_deleting(&mut next, grace, now);
    kind.delete_strategy().mark_terminating(&mut next);

    let waits = grace > 0
        || next.finalizers().next().is_some()
        || kind.delete_strategy().is_removal_blocked(&next);
    Ok(match waits {
        false => Deletion::Remove,
        true if next == *current => Deletion::Wait,
        true => Deletion::Mark(next),
    })
}

fn set_propagation(object: &mut Object, propagation: Propagation) {
    for (finalizer, policy) in
        [(FOREGROUND, Propagation::Foreground), (ORPHAN, Propagation::Orphan)]
    {
        object.set_item("/metadata/finalizers", &finalizer.into(), policy == propagation);
    }
}

/// Sets the `deletionTimestamp` and grace period, or shortens those of an earlier delete.
pub fn mark_as_deleting(object: &mut Object, grace: i64, now: Timestamp) {
    let running = object.int("/metadata/deletionGracePeriodSeconds").unwrap_or(0).min(GRACE_MAX_S);
    match object.deletion_timestamp() {
        Some(end) if grace < running => {
            // The clock started at the first delete.
            let end = end - SignedDuration::from_secs(running - grace);
            let (end, grace) = if end < now { (now, grace.min(1)) } else { (end, grace) };
            object.set("/metadata/deletionTimestamp", time::seconds(end));
            object.set("/metadata/deletionGracePeriodSeconds", grace);
        }
        Some(_) => {}
        None => {
            let end = now + SignedDuration::from_secs(grace);
            object.set("/metadata/deletionTimestamp", time::seconds(end));
            object.set("/metadata/deletionGracePeriodSeconds", grace);
            if object.generation() > 0 {
                object.set("/metadata/generation", object.generation() + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::lifecycle::Preconditions;

    fn pod(node: &str) -> Object {
        let value = json!({
            "metadata": {"name": "p", "namespace": "a", "uid": "1", "generation": 1},
            "spec": {"nodeName": node, "terminationGracePeriodSeconds": 30},
            "status": {"phase": "Running"},
        });
        Object::from_value(value).expect("an object")
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn run(kind: &Kind, object: &Object, options: &DeleteOptions) -> Deletion {
        before_delete(kind, object, options, at(1000)).expect("allowed")
    }

    fn marked(deletion: Deletion) -> Object {
        match deletion {
            Deletion::Mark(object) => object,
            other => panic!("not marked: {other:?}"),
        }
    }

    #[test]
    fn a_running_pod_gets_time_and_the_kubelet_ends_it() {
        let first = marked(run(&kinds::POD, &pod("n1"), &DeleteOptions::default()));
        assert_eq!(first.deletion_timestamp(), Some(at(1030)));
        assert_eq!(first.generation(), 2);
        assert_eq!(run(&kinds::POD, &first, &DeleteOptions::default()), Deletion::Wait);

        let shorter = DeleteOptions { grace_period_seconds: Some(5), ..Default::default() };
        let second = marked(run(&kinds::POD, &first, &shorter));
        assert_eq!(second.deletion_timestamp(), Some(at(1005)));
        let late = marked(before_delete(&kinds::POD, &first, &shorter, at(1020)).expect("allowed"));
        assert_eq!(late.deletion_timestamp(), Some(at(1020)), "never in the past");
        let longer = DeleteOptions { grace_period_seconds: Some(60), ..Default::default() };
        assert_eq!(run(&kinds::POD, &first, &longer), Deletion::Wait);

        let end = DeleteOptions { grace_period_seconds: Some(0), ..Default::default() };
        assert_eq!(run(&kinds::POD, &first, &end), Deletion::Remove);
    }

    #[test]
    fn a_grace_for_ever_can_be_shortened() {
        let grace = |seconds| DeleteOptions {
            grace_period_seconds: Some(seconds),
            ..DeleteOptions::default()
        };
        let first = marked(run(&kinds::POD, &pod("n1"), &grace(i64::MAX)));
        assert_eq!(first.deletion_timestamp(), Some(at(1000 + GRACE_MAX_S)));
        let second = marked(run(&kinds::POD, &first, &grace(5)));
        assert_eq!(second.deletion_timestamp(), Some(at(1005)));
    }

    #[test]
    fn a_pod_that_runs_nowhere_goes_at_once() {
        assert_eq!(run(&kinds::POD, &pod(""), &DeleteOptions::default()), Deletion::Remove);
    }

    #[test]
    fn finalizers_hold() {
        let foreground =
            DeleteOptions { propagation: Some(Propagation::Foreground), ..Default::default() };
        let object = Object::from_value(json!({"metadata": {"name": "d"}})).expect("an object");
        let held = marked(run(&kinds::DEPLOYMENT, &object, &foreground));
        assert!(held.has_finalizer(FOREGROUND) && held.is_deleting());
        let background =
            DeleteOptions { propagation: Some(Propagation::Background), ..Default::default() };
        assert_eq!(run(&kinds::DEPLOYMENT, &held, &background), Deletion::Remove);
    }

    #[test]
    fn nothing_holds_an_event() {
        let foreground =
            DeleteOptions { propagation: Some(Propagation::Foreground), ..Default::default() };
        let event = json!({"metadata": {"name": "e", "finalizers": [FOREGROUND],
            "deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let event = Object::from_value(event).expect("an object");
        assert_eq!(run(&kinds::EVENT, &event, &foreground), Deletion::Remove);
    }

    #[test]
    fn preconditions_and_immortals() {
        let other = Preconditions { uid: Some("2".into()), resource_version: None };
        let options = DeleteOptions { preconditions: other, ..Default::default() };
        let refused =
            before_delete(&kinds::POD, &pod("n1"), &options, at(0)).expect_err("another pod");
        assert_eq!(refused.reason, "Conflict");
        let default =
            Object::from_value(json!({"metadata": {"name": "default"}})).expect("an object");
        let refused = before_delete(&kinds::NAMESPACE, &default, &DeleteOptions::default(), at(0))
            .expect_err("immortal");
        assert_eq!(
            refused.message,
            "namespaces \"default\" is forbidden: this namespace may not be deleted"
        );
    }
}
