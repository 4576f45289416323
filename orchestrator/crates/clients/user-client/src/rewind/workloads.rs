//! The pods of each workload, at the earlier time and now. Pure.

use std::collections::BTreeMap;

use object_model::Object;
use serde_json::Value;

use crate::rewind::past::Versions;

/// The longest chain of built-in controllers above a pod, as a ReplicaSet and its Deployment.
const CONTROLLERS_MAX: usize = 2;
pub(crate) const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];

pub(crate) struct Workload<'a> {
    /// The topmost built-in controller of the pods, or a pod that has none.
    pub(crate) versions: &'a Versions,
    pub(crate) past_pods: Vec<&'a Object>,
    /// Today's pods, except those that have succeeded or failed.
    pub(crate) live_pods: Vec<LivePod<'a>>,
}

pub(crate) struct LivePod<'a> {
    pub(crate) versions: &'a Versions,
    pub(crate) object: &'a Object,
}

impl<'a> Workload<'a> {
    fn new(versions: &'a Versions) -> Self {
        Self { versions, past_pods: Vec::new(), live_pods: Vec::new() }
    }
}

/// The workloads, also those without pods. Pods that are being deleted do not count.
pub(crate) fn group(objects: &[Versions]) -> Vec<Workload<'_>> {
    let mut by_uid = BTreeMap::new();
    for versions in objects.iter().filter(|versions| pod_spec(versions).is_some()) {
        by_uid.extend(versions.both().map(|object| (object.uid(), (versions, object))));
    }

    let mut workloads = BTreeMap::new();
    for versions in objects.iter().filter(|versions| versions.kind() == "Pod") {
        for (is_past, pod) in [(true, &versions.past), (false, &versions.live)] {
            let Some(pod) = pod.as_ref().filter(|pod| !pod.is_deleting()) else { continue };
            let top = top_controller(&by_uid, pod).unwrap_or(versions);
            let workload = workloads.entry(top.name()).or_insert_with(|| Workload::new(top));
            if is_past {
                workload.past_pods.push(pod);
            } else if !has_ended(pod) {
                workload.live_pods.push(LivePod { versions, object: pod });
            }
        }
    }

    for versions in objects {
        if pod_spec(versions).is_some() && !versions.has_controller() {
            workloads.entry(versions.name()).or_insert_with(|| Workload::new(versions));
        }
    }
    workloads.into_values().collect()
}

fn top_controller<'a>(
    by_uid: &BTreeMap<&'a str, (&'a Versions, &'a Object)>,
    mut object: &'a Object,
) -> Option<&'a Versions> {
    let mut top = None;
    for _ in 0..CONTROLLERS_MAX {
        let controller = object.controller().and_then(|owner| by_uid.get(owner.uid));
        let Some(&(versions, controller)) = controller else { break };
        top = Some(versions);
        object = controller;
    }
    top
}

/// The JSON pointer to the pod spec of a built-in workload.
pub(crate) fn pod_spec(workload: &Versions) -> Option<&'static str> {
    match workload.kind() {
        "Pod" => Some("/spec"),
        "CronJob" => Some("/spec/jobTemplate/spec/template/spec"),
        "Deployment"
        | "StatefulSet"
        | "DaemonSet"
        | "ReplicaSet"
        | "ReplicationController"
        | "Job" => Some("/spec/template/spec"),
        _ => None,
    }
}

pub(crate) fn has_ended(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed"))
}

pub(crate) fn containers(pod: &Object) -> impl Iterator<Item = &Value> {
    pod.items("/spec/initContainers").iter().chain(pod.items("/spec/containers"))
}

pub(crate) fn container_statuses(pod: &Object) -> impl Iterator<Item = &Value> {
    pod.items("/status/initContainerStatuses").iter().chain(pod.items("/status/containerStatuses"))
}
