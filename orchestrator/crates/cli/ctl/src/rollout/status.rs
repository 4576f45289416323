//! How far a roll-out has come, in kubectl's words. Pure.

use anyhow::{Result, ensure};
use api::Object;

use self::Progress::{Done, Waiting};

#[derive(Debug, PartialEq)]
pub(crate) enum Progress {
    Waiting(String),
    Done(String),
}

/// An error if the roll-out has failed. A `revision` above 0 is the one that a Deployment must have.
pub(crate) fn progress(workload: &Object, revision: i64) -> Result<Progress> {
    if workload.kind() == "Deployment" {
        return of_deployment(workload, revision);
    }
    ensure!(
        workload.text("/spec/updateStrategy/type") == Some("RollingUpdate"),
        "rollout status is only available for RollingUpdate strategy type"
    );
    Ok(match workload.kind() {
        "DaemonSet" => of_daemon_set(workload),
        _ => of_stateful_set(workload),
    })
}

fn of_deployment(deployment: &Object, revision: i64) -> Result<Progress> {
    let running = super::revisions::number_of(deployment);
    ensure!(
        revision == 0 || revision == running,
        "desired revision ({revision}) is different from the running revision ({running})"
    );
    if !is_observed(deployment) {
        return Ok(Waiting("Waiting for deployment spec update to be observed...".to_owned()));
    }
    let name = format!("deployment {:?}", deployment.name());
    let progressing = deployment.condition("Progressing");
    ensure!(
        progressing.is_none_or(|condition| condition["reason"] != "ProgressDeadlineExceeded"),
        "{name} exceeded its progress deadline"
    );
    let wanted = deployment.int("/spec/replicas").unwrap_or(0);
    let [all, updated, available] =
        ["replicas", "updatedReplicas", "availableReplicas"].map(|field| count(deployment, field));
    let state = if updated < wanted {
        format!("{updated} out of {wanted} new replicas have been updated")
    } else if all > updated {
        format!("{} old replicas are pending termination", all - updated)
    } else if available < updated {
        format!("{available} of {updated} updated replicas are available")
    } else {
        return Ok(Done(format!("{name} successfully rolled out")));
    };
    Ok(Waiting(format!("Waiting for {name} rollout to finish: {state}...")))
}

fn of_daemon_set(set: &Object) -> Progress {
    if !is_observed(set) {
        return Waiting("Waiting for daemon set spec update to be observed...".to_owned());
    }
    let name = format!("daemon set {:?}", set.name());
    let wanted = count(set, "desiredNumberScheduled");
    let updated = count(set, "updatedNumberScheduled");
    let available = count(set, "numberAvailable");
    let state = if updated < wanted {
        format!("{updated} out of {wanted} new pods have been updated")
    } else if available < wanted {
        format!("{available} of {wanted} updated pods are available")
    } else {
        return Done(format!("{name} successfully rolled out"));
    };
    Waiting(format!("Waiting for {name} rollout to finish: {state}..."))
}

fn of_stateful_set(set: &Object) -> Progress {
    if !is_observed(set) {
        return Waiting("Waiting for statefulset spec update to be observed...".to_owned());
    }
    let wanted = set.int("/spec/replicas").unwrap_or(0);
    let ready = count(set, "readyReplicas");
    let updated = count(set, "updatedReplicas");
    if ready < wanted {
        return Waiting(format!("Waiting for {} pods to be ready...", wanted - ready));
    }
    if let Some(strategy) = set.get("/spec/updateStrategy/rollingUpdate") {
        return match strategy["partition"].as_i64().map(|partition| wanted - partition) {
            Some(due) if updated < due => Waiting(format!(
                "Waiting for partitioned roll out to finish: {updated} out of {due} new pods have \
                 been updated..."
            )),
            _ => Done(format!(
                "partitioned roll out complete: {updated} new pods have been updated..."
            )),
        };
    }
    let revision = set.text("/status/updateRevision").unwrap_or_default();
    if set.text("/status/currentRevision").unwrap_or_default() != revision {
        return Waiting(format!(
            "waiting for statefulset rolling update to complete {updated} pods at revision \
             {revision}..."
        ));
    }
    let current = count(set, "currentReplicas");
    Done(format!("statefulset rolling update complete {current} pods at revision {revision}..."))
}

/// Whether the status is about the present spec.
fn is_observed(workload: &Object) -> bool {
    workload.generation() <= count(workload, "observedGeneration")
}

fn count(workload: &Object, field: &str) -> i64 {
    workload.int(&format!("/status/{field}")).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The progress of a workload of three replicas, whose controller has seen its spec.
    fn said(kind: &str, rolling_update: Option<Value>, mut status: Value) -> String {
        if status["observedGeneration"].is_null() {
            status["observedGeneration"] = 2.into();
        }
        let mut strategy = json!({"type": "RollingUpdate"});
        if let Some(rolling_update) = rolling_update {
            strategy["rollingUpdate"] = rolling_update;
        }
        let workload = json!({
            "kind": kind, "metadata": {"name": "a", "generation": 2},
            "spec": {"replicas": 3, "updateStrategy": strategy}, "status": status,
        });
        format!("{:?}", progress(&Object::from_value(workload).expect("an object"), 0))
    }

    #[test]
    fn a_deployment_is_done_when_only_new_and_available_pods_are_left() {
        let counts = |all: u8, updated: u8, available: u8| {
            json!({
                "replicas": all, "updatedReplicas": updated, "availableReplicas": available,
            })
        };
        let late = json!({"type": "Progressing", "reason": "ProgressDeadlineExceeded"});
        for (status, says) in [
            (json!({"observedGeneration": 1, "conditions": [late]}), "to be observed"),
            (json!({"conditions": [late]}), "exceeded its progress deadline"),
            (counts(4, 1, 3), "1 out of 3 new replicas"),
            (counts(4, 3, 3), "1 old replicas"),
            (counts(3, 3, 2), "2 of 3 updated replicas"),
            (counts(3, 3, 3), "Done"),
        ] {
            let said = said("Deployment", None, status);
            assert!(said.contains(says), "{said}");
        }
    }

    #[test]
    fn sets_wait_for_their_partition_their_revision_and_their_nodes() {
        let pods = |ready: u8, updated: u8| {
            json!({
                "readyReplicas": ready, "updatedReplicas": updated, "updateRevision": "b",
            })
        };
        let nodes = |updated: u8, available: u8| {
            json!({
                "desiredNumberScheduled": 2,
                "updatedNumberScheduled": updated,
                "numberAvailable": available,
            })
        };
        let partition = || Some(json!({"partition": 1}));
        for (said, says) in [
            (said("StatefulSet", partition(), pods(1, 2)), "Waiting for 2 pods"),
            (said("StatefulSet", partition(), pods(3, 1)), "1 out of 2 new pods"),
            (said("StatefulSet", partition(), pods(3, 2)), "Done"),
            (said("StatefulSet", None, pods(3, 2)), "to complete 2 pods at revision b"),
            (said("DaemonSet", None, nodes(1, 2)), "1 out of 2 new pods"),
            (said("DaemonSet", None, nodes(2, 1)), "1 of 2 updated pods"),
            (said("DaemonSet", None, nodes(2, 2)), "Done"),
        ] {
            assert!(said.contains(says), "{said}");
        }
    }
}
