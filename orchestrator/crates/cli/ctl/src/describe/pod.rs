//! Describes pods, and the pod templates of workloads.

use serde_json::Value;

use super::page::{ANNOTATIONS, CONTROLLER, LABELS, NAME, NAMESPACE, Page, sorted_by};
use super::{container, volume};
use crate::print::{items, text};

pub(super) fn pod(page: &mut Page, pod: &Value) {
    let spec = &pod["spec"];
    let status = &pod["status"];
    summary(page, pod);
    page.optional(&spec["resources"], &["Resources:"]);
    container::resources(page, &spec["resources"], "  ");
    for (title, containers, statuses) in [
        ("Init Containers:", "initContainers", "initContainerStatuses"),
        ("Containers:", "containers", "containerStatuses"),
        ("Ephemeral Containers:", "ephemeralContainers", "ephemeralContainerStatuses"),
    ] {
        page.optional(&spec[containers], &[title]);
        for container in items(&spec[containers]) {
            let status =
                items(&status[statuses]).iter().find(|status| status["name"] == container["name"]);
            page.lines(container, &["  {name}:"]);
            container::describe(page, container, status.unwrap_or(&Value::Null), &pod["metadata"]);
        }
    }
    page.optional(&spec["readinessGates"], &["Readiness Gates:\n  Type\tStatus"]);
    for gate in items(&spec["readinessGates"]).iter().map(|gate| text(&gate["conditionType"])) {
        let condition =
            items(&status["conditions"]).iter().find(|condition| condition["type"] == gate);
        let status = condition.map_or("<none>", |condition| text(&condition["status"]));
        page.line(&format!("  {gate} \t{status} "));
    }
    page.section(&["Conditions:", "  Type\tStatus"], &status["conditions"], "  {type} \t{status} ");
    volumes(page, spec, "");
    page.lines(pod, &["QoS Class:\t{status.qosClass}"]);
    placement(page, spec, "");
    spread(page, spec, "");
    scheduling_group(page, spec, "");
}

pub(super) fn template(page: &mut Page, template: &Value) {
    let spec = &template["spec"];
    page.lines(
        template,
        &[
            "Pod Template:",
            "  Labels:\t{metadata.labels:labels|<none>}",
            "  Annotations:\t{metadata.annotations:annotations?}",
            "  Service Account:\t{spec.serviceAccountName?}",
        ],
    );
    for (title, containers) in
        [("  Init Containers:", "initContainers"), ("  Containers:", "containers")]
    {
        page.optional(&spec[containers], &[title]);
        for container in items(&spec[containers]) {
            page.lines(container, &["   {name}:"]);
            container::describe(page, container, &Value::Null, &Value::Null);
        }
    }
    volumes(page, spec, "  ");
    spread(page, spec, "  ");
    page.lines(spec, &["  Priority Class Name:\t{priorityClassName?}"]);
    placement(page, spec, "  ");
    scheduling_group(page, spec, "  ");
}

/// The lines above the containers.
fn summary(page: &mut Page, pod: &Value) {
    let status = &pod["status"];
    let is_bound = pod["spec"]["nodeName"].is_string();
    let has_ended = matches!(text(&status["phase"]), "Succeeded" | "Failed");
    let is_terminating = pod["metadata"]["deletionTimestamp"].is_string() && !has_ended;
    let terminating = "Status:\tTerminating (lasts {metadata.deletionTimestamp:age})\n\
                       Termination Grace Period:\t{metadata.deletionGracePeriodSeconds|0}s";
    page.lines(
        pod,
        &[
            NAME,
            NAMESPACE,
            "Priority:\t{spec.priority?}",
            "Priority Class Name:\t{spec.priorityClassName?}",
            "Runtime Class Name:\t{spec.runtimeClassName?}",
            "Service Account:\t{spec.serviceAccountName?}",
            if is_bound { "Node:\t{spec.nodeName}/{status.hostIP}" } else { "Node:\t<none>" },
            "Start Time:\t{status.startTime:time?}",
            LABELS,
            ANNOTATIONS,
            if is_terminating { terminating } else { "Status:\t{status.phase}" },
            "Reason:\t{status.reason?}",
            "Message:\t{status.message?}",
            "SeccompProfile:\t{spec.securityContext.seccompProfile.type?}",
            "LocalhostProfile:\t{spec.securityContext.seccompProfile.localhostProfile?}",
            "IP:\t{status.podIP}",
            if items(&status["podIPs"]).is_empty() { "IPs:\t<none>" } else { "IPs:" },
        ],
    );
    page.each(items(&status["podIPs"]), &["  IP:\t{ip}"]);
    page.lines(pod, &[CONTROLLER, "NominatedNodeName:\t{status.nominatedNodeName?}"]);
}

fn volumes(page: &mut Page, spec: &Value, indent: &str) {
    let volumes = items(&spec["volumes"]);
    page.line(&format!("{indent}Volumes:{}", if volumes.is_empty() { "\t<none>" } else { "" }));
    for volume in volumes {
        page.lines(volume, &[if indent.is_empty() { "  {name}:" } else { "   {name}:" }]);
        volume::source(page, volume);
    }
}

fn placement(page: &mut Page, spec: &Value, indent: &str) {
    page.list(&format!("{indent}Node-Selectors"), crate::print::pairs(&spec["nodeSelector"]));
    let toleration = |toleration: &Value| {
        let taint =
            ["{key}", "={value?}", ":{effect?}"].map(|part| page.text(toleration, part)).concat();
        let operator = match taint.as_str() {
            _ if toleration["operator"] != "Exists" => "",
            "" => "op=Exists",
            _ => " op=Exists",
        };
        format!("{taint}{operator}{}", page.text(toleration, " for {tolerationSeconds?}s"))
    };
    let tolerations = Vec::from_iter(sorted_by(&spec["tolerations"], "key").iter().map(toleration));
    page.list(&format!("{indent}Tolerations"), tolerations);
}

fn spread(page: &mut Page, spec: &Value, indent: &str) {
    let constraint = |constraint: &Value| {
        let rule = "{topologyKey}:{whenUnsatisfiable} when max skew {maxSkew} is exceeded";
        let has_selector = constraint["labelSelector"].is_object();
        let selector =
            if has_selector { " for selector {labelSelector:selector|<none>}" } else { "" };
        page.text(constraint, rule) + &page.text(constraint, selector)
    };
    let constraints = sorted_by(&spec["topologySpreadConstraints"], "topologyKey");
    let constraints = Vec::from_iter(constraints.iter().map(constraint));
    if !constraints.is_empty() {
        page.list(&format!("{indent}Topology Spread Constraints"), constraints);
    }
}

fn scheduling_group(page: &mut Page, spec: &Value, indent: &str) {
    let title = format!("{indent}SchedulingGroup:");
    page.optional(&spec["schedulingGroup"], &[&title, "  PodGroupName:\t{podGroupName}"]);
}
