//! What the agent does about a Work, given the member's object of that name. Pure.

use super::model::{JsonText, Kept, Phase, Report, Spec};
use super::resource::{JOBS, NAMESPACES, hash};
use super::{data, pod_security};
use crate::crds::is_ours;
use api::Object;

/// With the value `true`, it marks an object as the hub's. No other is ever changed or deleted.
pub(super) const MANAGED_LABEL: &str = "federation.orchestrator.local/managed";
/// The template that an object is a copy of. An order to delete another's copy does not reach it.
const TEMPLATE_UID: &str = "federation.orchestrator.local/template-uid";
/// The federation that has placed an object. To any other, the object is the member's own.
pub(super) const CLUSTER_SET: &str = "federation.orchestrator.local/cluster-set";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Apply,
    Delete,
    /// Delete the copy, unless data could go with it.
    Withdraw,
    /// Delete the Job or Pod of an earlier template, so that the present one runs.
    Replace,
    /// Leave the member as it is.
    Report(Report),
}

/// `last` is the latest report on this Work.
pub(super) fn decide(cluster_set: &str, spec: &Spec, last: &Report, live: Option<&Object>) -> Step {
    let report = |phase| Step::Report(Report::new(spec, phase));
    if spec.delete {
        let is_copy = |live: &&Object| {
            is_managed(live) && live.annotation(TEMPLATE_UID) == Some(&spec.template_uid)
        };
        return match live.filter(is_copy).filter(|_| !spec.object.contains_objects()) {
            None => report(Phase::Deleted),
            Some(live) if live.is_deleting() => report(Phase::Deleting),
            Some(_) if !spec.keep_data => Step::Delete,
            Some(_) if (last.phase, last.observed_revision) == (Phase::Kept, spec.revision) => {
                Step::Report(last.clone())
            }
            Some(_) => Step::Withdraw,
        };
    }
    match live {
        // To delete it in the member is the way to be rid of such a copy.
        _ if spec.kept == Some(Kept::Data) && !live.is_some_and(is_managed) => {
            report(Phase::Deleted)
        }
        _ if spec.object.runs_once() && last.phase.is_finished() => {
            Step::Report(Report { observed_revision: spec.revision, ..last.clone() })
        }
        Some(live) if !is_managed(live) => {
            let message = format!(
                "the member has a {} of this name; delete it there, or hand it over with the \
                 label {MANAGED_LABEL}=true",
                spec.kind
            );
            Step::Report(Report { message, ..Report::new(spec, Phase::Conflict) })
        }
        Some(live) if is_of_another(live, cluster_set) => {
            let message = format!(
                "the member has kept a {} of this name from another federation; delete it there, \
                 or hand it over by removing its annotation {CLUSTER_SET}",
                spec.kind
            );
            Step::Report(Report { message, ..Report::new(spec, Phase::Conflict) })
        }
        Some(live) if live.is_deleting() => report(Phase::Deleting),
        Some(live) if is_earlier_run(spec, live) => Step::Replace,
        _ => Step::Apply,
    }
}

/// Whether adopting `live` would pass off the result of another template as that of this one.
fn is_earlier_run(spec: &Spec, live: &Object) -> bool {
    let id = &spec.object;
    id.runs_once()
        && live.annotation(TEMPLATE_UID).is_some_and(|uid| uid != spec.template_uid)
        && (id.resource == JOBS
            || live.text("/spec/restartPolicy") != Some("Always")
            || Phase::of(id, live).is_finished())
}

/// The body of a server-side apply, which fails unless the object is still `live`.
pub(super) fn configuration(
    cluster_set: &str,
    spec: &Spec,
    manifest: &JsonText,
    live: Option<&Object>,
    is_autoscaled: bool,
) -> Object {
    let mut config = manifest.parse();
    config.set_label(MANAGED_LABEL, "true");
    config.set_annotation(CLUSTER_SET, cluster_set);
    config.set_annotation(TEMPLATE_UID, &spec.template_uid);
    // An apply that creates ignores the version, and no object that exists has this one.
    config.set("/metadata/resourceVersion", "1");
    if spec.object.resource == NAMESPACES {
        pod_security::leave_unchanged(&mut config, live);
    }
    if let Some(live) = live {
        data::inherit_retention(&mut config, live);
        config.copy(live, "/metadata/resourceVersion");
        // An autoscaler scales neither to zero nor from it.
        if is_autoscaled
            && [live, &config].iter().all(|object| object.int("/spec/replicas") > Some(0))
        {
            config.copy(live, "/spec/replicas");
        }
        data::retain_if_scaled_back(&mut config, live);
    }
    config
}

/// A hash of all that an apply can change in a copy.
pub(super) fn fingerprint(copy: &Object) -> u64 {
    let mut copy = copy.clone();
    for field in ["/status", "/metadata/resourceVersion", "/metadata/managedFields"] {
        copy.remove(field);
    }
    hash(&[&copy.as_value().to_string()])
}

/// Whether the agent has applied the object. Operators pass labels and annotations on to their own.
pub(super) fn is_placed(object: &Object, cluster_set: &str) -> bool {
    is_managed(object)
        && object.annotation(TEMPLATE_UID).is_some()
        && is_ours(object)
        && !is_of_another(object, cluster_set)
}

fn is_of_another(object: &Object, cluster_set: &str) -> bool {
    object.annotation(CLUSTER_SET).is_some_and(|own| own != cluster_set)
}

fn is_managed(object: &Object) -> bool {
    object.label(MANAGED_LABEL) == Some("true")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::work::resource::{CRDS, ObjectId};

    fn order(resource: &str, delete: bool) -> Spec {
        let object = ObjectId::new(resource, None, "a");
        Spec { object, delete, template_uid: "1".into(), revision: 2, ..Spec::default() }
    }

    fn copy(replicas: i64, live: Option<&Object>, is_autoscaled: bool) -> Object {
        let manifest = json!({"spec": {"replicas": replicas}}).into();
        configuration("ours", &order("secrets", false), &manifest, live, is_autoscaled)
    }

    #[test]
    fn an_inherited_label_does_not_make_a_copy() {
        let mut live = copy(1, None, false);
        for (manager, expected) in [("operator", false), (crate::names::FIELD_MANAGER, true)] {
            live.set("/metadata/managedFields", json!([{"manager": manager}]));
            assert_eq!(is_placed(&live, "ours"), expected);
        }
        assert!(!is_placed(&live, "a later federation"));
        live.remove("/metadata/annotations");
        assert!(!is_placed(&live, "ours"));
    }

    #[test]
    fn only_the_copy_of_the_template_is_changed_or_deleted() {
        let step = |resource, delete, live: &Object| match decide(
            "ours",
            &order(resource, delete),
            &Report::default(),
            Some(live),
        ) {
            Step::Report(report) => format!("{:?}", report.phase),
            step => format!("{step:?}"),
        };
        let both = |live: &Object| [false, true].map(|delete| step("secrets", delete, live));
        let mut live = copy(1, None, false);
        assert_eq!(both(&live), ["Apply", "Delete"]);
        assert_eq!(
            [CRDS, "namespaces"].map(|resource| step(resource, true, &live)),
            ["Deleted"; 2]
        );
        live.set_annotation(TEMPLATE_UID, "unknown to a restored hub");
        assert_eq!(both(&live), ["Apply", "Deleted"]);
        live.set_annotation(CLUSTER_SET, "an earlier federation");
        assert_eq!(both(&live), ["Conflict", "Deleted"]);
        live = copy(1, None, false);
        live.remove("/metadata/labels");
        assert_eq!(both(&live), ["Conflict", "Deleted"]);
    }

    #[test]
    fn a_finished_job_does_not_run_again() {
        let (spec, last) = (order(JOBS, false), |phase| Report { phase, ..Report::default() });
        assert_eq!(decide("ours", &spec, &last(Phase::Progressing), None), Step::Apply);
        let complete = Step::Report(Report::new(&spec, Phase::Complete));
        assert_eq!(decide("ours", &spec, &last(Phase::Complete), None), complete);
    }

    #[test]
    fn an_autoscaler_keeps_its_replicas_except_at_zero() {
        for (ordered, live, is_autoscaled, applied) in
            [(2, 5, true, 5), (2, 5, false, 2), (0, 5, true, 0), (2, 0, true, 2)]
        {
            let config = copy(ordered, Some(&copy(live, None, false)), is_autoscaled);
            assert_eq!(config.int("/spec/replicas"), Some(applied));
        }
    }

    #[test]
    fn a_job_that_is_created_again_runs_again() {
        let mut live = copy(1, None, false);
        let steps = |live: &Object| {
            [JOBS, "pods"].map(|resource| {
                decide("ours", &order(resource, false), &Report::default(), Some(live))
            })
        };
        assert_eq!(steps(&live), [Step::Apply, Step::Apply]);
        live.set_annotation(TEMPLATE_UID, "deleted while the member was away");
        assert_eq!(steps(&live), [Step::Replace, Step::Replace]);
        live.set("/spec/restartPolicy", "Always");
        assert_eq!(steps(&live)[1], Step::Apply, "a server is adopted");
    }

    #[test]
    fn a_copy_with_data_goes_with_its_template_or_when_the_member_deletes_it() {
        let (live, mut spec) = (copy(1, None, false), order("secrets", true));
        let [kept, deleted] = [Phase::Kept, Phase::Deleted].map(|phase| Report::new(&spec, phase));
        assert_eq!(decide("ours", &spec, &kept, Some(&live)), Step::Delete);
        spec.keep_data = true;
        assert_eq!(decide("ours", &spec, &Report::default(), Some(&live)), Step::Withdraw);
        assert_eq!(decide("ours", &spec, &kept, Some(&live)), Step::Report(kept.clone()));
        assert_eq!(decide("ours", &spec, &kept, None), Step::Report(deleted.clone()));
        for (why, step) in [(Kept::Data, Step::Report(deleted)), (Kept::Unplaced, Step::Apply)] {
            let spec = Spec { kept: Some(why), ..order("secrets", false) };
            assert_eq!(decide("ours", &spec, &Report::default(), None), step);
        }
    }

    #[test]
    fn the_withdrawal_of_an_autoscaler_deletes_no_claim() {
        let spec = json!({"replicas": 2, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});
        let manifest: JsonText = json!({"kind": "StatefulSet", "spec": spec}).into();
        let mut live = manifest.parse();
        live.set("/spec/replicas", 5);
        for (subresource, is_autoscaled, policy) in
            [("status", false, "Delete"), ("scale", true, "Delete"), ("scale", false, "Retain")]
        {
            live.set("/metadata/managedFields", json!([{"subresource": subresource}]));
            let config =
                configuration("ours", &Spec::default(), &manifest, Some(&live), is_autoscaled);
            assert_eq!(config.text(data::WHEN_SCALED), Some(policy));
        }
    }

    #[test]
    fn the_end_of_an_override_deletes_no_claim() {
        let retention = json!({"whenScaled": "Delete"});
        let manifest: JsonText = json!({"kind": "StatefulSet", "spec": {"persistentVolumeClaimRetentionPolicy": retention}}).into();
        let next =
            |live: &Object| configuration("ours", &Spec::default(), &manifest, Some(live), false);
        let mut live = manifest.parse();
        assert_eq!(next(&live).text(data::WHEN_SCALED), Some("Delete"));
        data::retain_from_now_on(&mut live);
        assert_eq!(next(&next(&live)).text(data::WHEN_SCALED), Some("Retain"));
    }
}
