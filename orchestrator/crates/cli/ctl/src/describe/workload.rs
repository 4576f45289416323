//! Describes the objects that make pods, and disruption budgets.

use api::LabelSelector;
use serde_json::Value;
use user_client::{Error, with_query};

use super::page::{ANNOTATIONS, CONTROLLER, CREATED, LABELS, NAME, NAMESPACE, Page};
use super::page::{controller, or, selector};
use super::{beside, pod, storage};
use crate::get::reader::Reader;
use crate::print::{items, text};

const SELECTOR: &str = "Selector:\t{spec.selector:selector}";

pub(super) async fn deployment(page: &mut Page, deployment: &Value, reader: &Reader) {
    page.lines(
        deployment,
        &[
            NAME,
            NAMESPACE,
            CREATED,
            LABELS,
            ANNOTATIONS,
            SELECTOR,
            "Replicas:\t{spec.replicas} desired | {status.updatedReplicas|0} updated | \
             {status.replicas|0} total | {status.availableReplicas|0} available | \
             {status.unavailableReplicas|0} unavailable",
            "StrategyType:\t{spec.strategy.type}",
            "MinReadySeconds:\t{spec.minReadySeconds|0}",
            "RollingUpdateStrategy:\t{spec.strategy.rollingUpdate.maxUnavailable?} max \
             unavailable, {spec.strategy.rollingUpdate.maxSurge} max surge",
        ],
    );
    pod::template(page, &deployment["spec"]["template"]);
    conditions(page, deployment);
    let mut old =
        owned(deployment, "/apis/apps/v1", "replicasets", reader).await.unwrap_or_default();
    if old.is_empty() {
        return;
    }
    old.sort_by_key(|set| text(&set["metadata"]["creationTimestamp"]).to_owned());
    let wanted = without_hash(deployment);
    let new = old.iter().position(|set| without_hash(set) == wanted).map(|at| old.remove(at));
    let summary = "{metadata.name} ({status.replicas|0}/{spec.replicas} replicas created)";
    for (title, sets) in [("OldReplicaSets", old.as_slice()), ("NewReplicaSet", new.as_slice())] {
        let sets = Vec::from_iter(sets.iter().map(|set| page.text(set, summary))).join(", ");
        page.line(&format!("{title}:\t{}", or(&sets, "<none>")));
    }
}

/// A ReplicaSet or a ReplicationController.
pub(super) async fn replica_set(page: &mut Page, set: &Value, reader: &Reader) {
    page.lines(set, &[NAME, NAMESPACE]);
    page.line(&format!("Selector:\t{}", or(&pod_selector(set), "<none>")));
    let replicas = "Replicas:\t{status.replicas|0} current / {spec.replicas} desired";
    page.lines(set, &[LABELS, ANNOTATIONS, CONTROLLER, replicas]);
    if let Err(error) = pod_phases(page, set, reader).await {
        page.line(&format!("Pods Status:\terror in fetching pods: {}", error.message()));
    }
    pod::template(page, &set["spec"]["template"]);
    conditions(page, set);
}

pub(super) async fn stateful_set(
    page: &mut Page,
    set: &Value,
    reader: &Reader,
) -> Result<(), Error> {
    page.lines(
        set,
        &[
            NAME,
            NAMESPACE,
            CREATED,
            SELECTOR,
            LABELS,
            ANNOTATIONS,
            "Service Name:\t{spec.serviceName?}",
            "Pod Management Policy:\t{spec.podManagementPolicy?}",
            "Replicas:\t{spec.replicas} desired | {status.replicas|0} total",
            "Update Strategy:\t{spec.updateStrategy.type}",
            "  Partition:\t{spec.updateStrategy.rollingUpdate.partition?}",
            "  MaxUnavailable:\t{spec.updateStrategy.rollingUpdate.maxUnavailable?}",
        ],
    );
    page.optional(
        &set["spec"]["persistentVolumeClaimRetentionPolicy"],
        &[
            "Persistent Volume Claim Retention Policy:",
            "  WhenDeleted:\t{whenDeleted}",
            "  WhenScaled:\t{whenScaled}",
        ],
    );
    pod_phases(page, set, reader).await?;
    pod::template(page, &set["spec"]["template"]);
    storage::claim_templates(page, items(&set["spec"]["volumeClaimTemplates"]));
    Ok(())
}

pub(super) async fn daemon_set(page: &mut Page, set: &Value, reader: &Reader) -> Result<(), Error> {
    page.lines(
        set,
        &[
            NAME,
            NAMESPACE,
            SELECTOR,
            "Node-Selector:\t{spec.template.spec.nodeSelector:pairs|<none>}",
            LABELS,
            ANNOTATIONS,
            "Desired Number of Nodes Scheduled: {status.desiredNumberScheduled|0}",
            "Current Number of Nodes Scheduled: {status.currentNumberScheduled|0}",
            "Number of Nodes Scheduled with Up-to-date Pods: {status.updatedNumberScheduled|0}",
            "Number of Nodes Scheduled with Available Pods: {status.numberAvailable|0}",
            "Number of Nodes Misscheduled: {status.numberMisscheduled|0}",
        ],
    );
    pod_phases(page, set, reader).await?;
    pod::template(page, &set["spec"]["template"]);
    Ok(())
}

pub(super) fn job(page: &mut Page, job: &Value) {
    let status = &job["status"];
    page.lines(
        job,
        &[
            NAME,
            NAMESPACE,
            SELECTOR,
            LABELS,
            ANNOTATIONS,
            CONTROLLER,
            "Parallelism:\t{spec.parallelism?}",
            "Completions:\t{spec.completions|<unset>}",
            "Completion Mode:\t{spec.completionMode?}",
            "Suspend:\t{spec.suspend?}",
            "Backoff Limit:\t{spec.backoffLimit?}",
            "TTL Seconds After Finished:\t{spec.ttlSecondsAfterFinished?}",
            "Start Time:\t{status.startTime:time?}",
            "Completed At:\t{status.completionTime:time?}",
        ],
    );
    let time = |field: &str| api::time::parse(text(&status[field]));
    if let Some((start, end)) = time("startTime").zip(time("completionTime")) {
        page.line(&format!("Duration:\t{}", api::time::age(start, end)));
    }
    page.lines(job, &["Active Deadline Seconds:\t{spec.activeDeadlineSeconds?}s"]);
    let counts = [
        "{active|0} Active",
        " ({ready?} Ready)",
        " / {succeeded|0} Succeeded / {failed|0} Failed",
    ];
    page.line(&format!("Pods Statuses:\t{}", counts.map(|part| page.text(status, part)).concat()));
    if job["spec"]["completionMode"] == "Indexed" {
        let indexes = or(text(&status["completedIndexes"]), "<none>");
        page.line(&match indexes.match_indices(',').find(|(at, _)| *at >= 50) {
            Some((at, _)) => format!("Completed Indexes:\t{},...", &indexes[..at]),
            None => format!("Completed Indexes:\t{indexes}"),
        });
    }
    pod::template(page, &job["spec"]["template"]);
}

pub(super) fn cron_job(page: &mut Page, cron_job: &Value) {
    page.lines(
        cron_job,
        &[
            NAME,
            NAMESPACE,
            LABELS,
            ANNOTATIONS,
            "Schedule:\t{spec.schedule}",
            "Concurrency Policy:\t{spec.concurrencyPolicy}",
            "Suspend:\t{spec.suspend:bool|<unset>}",
            "Time Zone:\t{spec.timeZone|<unset>}",
            "Successful Job History Limit:\t{spec.successfulJobsHistoryLimit|<unset>}",
            "Failed Job History Limit:\t{spec.failedJobsHistoryLimit|<unset>}",
        ],
    );
    let deadline = page.text(cron_job, "{spec.startingDeadlineSeconds?}s");
    page.line(&format!("Starting Deadline Seconds:\t{}", or(&deadline, "<unset>")));
    let job = &cron_job["spec"]["jobTemplate"]["spec"];
    page.lines(
        job,
        &[
            "Selector:\t{selector:selector|<unset>}",
            "Parallelism:\t{parallelism|<unset>}",
            "Completions:\t{completions|<unset>}",
            "Active Deadline Seconds:\t{activeDeadlineSeconds?}s",
        ],
    );
    pod::template(page, &job["template"]);
    page.lines(cron_job, &["Last Schedule Time:\t{status.lastScheduleTime:time|<unset>}"]);
    let active = items(&cron_job["status"]["active"]).iter().map(|job| text(&job["name"]));
    page.line(&format!("Active Jobs:\t{}", or(&Vec::from_iter(active).join(", "), "<none>")));
}

pub(super) fn disruption_budget(page: &mut Page, budget: &Value) {
    let has_selector = budget["spec"]["selector"].is_object();
    page.lines(
        budget,
        &[
            NAME,
            NAMESPACE,
            "Min available:\t{spec.minAvailable?}",
            "Max unavailable:\t{spec.maxUnavailable?}",
            if has_selector {
                "Selector:\t{spec.selector:selector|<none>}"
            } else {
                "Selector:\t<unset>"
            },
            "Status:",
            "    Allowed disruptions:\t{status.disruptionsAllowed|0}",
            "    Current:\t{status.currentHealthy|0}",
            "    Desired:\t{status.desiredHealthy|0}",
            "    Total:\t{status.expectedPods|0}",
        ],
    );
}

fn conditions(page: &mut Page, object: &Value) {
    let heading = ["Conditions:", "  Type\tStatus\tReason", "  ----\t------\t------"];
    page.section(&heading, &object["status"]["conditions"], "  {type} \t{status}\t{reason}");
}

async fn pod_phases(page: &mut Page, owner: &Value, reader: &Reader) -> Result<(), Error> {
    let pods = owned(owner, "/api/v1", "pods", reader).await?;
    let count = |phase: &str| pods.iter().filter(|pod| pod["status"]["phase"] == phase).count();
    let [running, waiting, succeeded, failed] =
        ["Running", "Pending", "Succeeded", "Failed"].map(count);
    page.line(&format!(
        "Pods Status:\t{running} Running / {waiting} Waiting / {succeeded} Succeeded / \
         {failed} Failed"
    ));
    Ok(())
}

/// The objects of a resource that `owner` selects and controls.
pub(crate) async fn owned(
    owner: &Value,
    api: &str,
    resource: &str,
    reader: &Reader,
) -> Result<Vec<Value>, Error> {
    let path =
        with_query(&beside(owner, api, resource), &[("labelSelector", &pod_selector(owner))]);
    let mut objects = reader.list(&path).await?;
    objects.retain(|object| {
        let reference = controller(&object["metadata"]["ownerReferences"]);
        reference.is_some_and(|reference| reference["uid"] == owner["metadata"]["uid"])
    });
    Ok(objects)
}

fn pod_selector(owner: &Value) -> String {
    match text(&owner["kind"]) {
        "ReplicationController" => LabelSelector::from_map(&owner["spec"]["selector"]).to_text(),
        _ => selector(&owner["spec"]["selector"]),
    }
}

/// The pod template of a Deployment or ReplicaSet, without the label that only the latter has.
fn without_hash(owner: &Value) -> Value {
    let mut template = owner["spec"]["template"].clone();
    if let Some(Value::Object(labels)) = template.pointer_mut("/metadata/labels") {
        labels.remove("pod-template-hash");
    }
    template
}
