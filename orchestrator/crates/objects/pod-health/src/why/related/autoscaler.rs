//! Why a HorizontalPodAutoscaler does not scale. Pure.

use jiff::{SignedDuration, Timestamp};
use object_model::Object;

use super::{Related, title};
use crate::why::{Explanation, Finding};
use crate::{field, text, time};

/// New pods have no metrics for about this long.
const METRICS_DELAY: SignedDuration = SignedDuration::from_secs(90);

pub(super) fn explain(autoscaler: &Object, related: &Related, now: Timestamp) -> Explanation {
    let [kind, name] =
        ["kind", "name"].map(|part| field(autoscaler, &format!("/spec/scaleTargetRef/{part}")));
    let failed = |name| autoscaler.condition(name).filter(|it| it["status"] == "False");
    let (state, finding) = match (failed("AbleToScale"), failed("ScalingActive")) {
        (Some(condition), _) => {
            let cause = format!("It cannot read or set the replicas of {kind} {name}.");
            let finding =
                Finding::new(cause, "Create the workload, or correct spec.scaleTargetRef.");
            ("does not scale", Some(finding.with([text(&condition["message"])])))
        }
        (None, Some(condition)) if condition["reason"] == "ScalingDisabled" => {
            ("leaves alone the stopped", None)
        }
        (None, Some(condition))
            if time(&condition["lastTransitionTime"])
                .is_some_and(|since| now.duration_since(since) < METRICS_DELAY) =>
        {
            ("waits for metrics of", None)
        }
        (None, Some(condition)) => {
            let remedy = "Give each container a request for the resource, or check that the metric is served.";
            let finding = Finding::new("It cannot compute the number of replicas.", remedy);
            ("does not scale", Some(finding.with([text(&condition["message"])])))
        }
        (None, None) => ("scales", None),
    };
    let headline = format!("{} {state} {kind} {name}", title(autoscaler));
    let waits = finding.is_some();
    Explanation::new(&headline, Vec::from_iter(finding), waits, &related.gaps)
}
