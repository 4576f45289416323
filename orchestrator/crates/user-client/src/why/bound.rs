//! Why a pod that has a node is not ready, has failed, or does not go. Pure.

use api::Object;
use serde_json::Value;

use super::{Facts, Finding, arguments, containers, field, is_true, list, text};

/// Nothing for a pod that is ready on a healthy node.
pub(super) fn findings(pod: &Object, facts: &Facts) -> Vec<Finding> {
    // The status of a pod on a dead node is out of date.
    if let Some(only) = sick_node(pod, facts) {
        return vec![only];
    }
    if is_true(pod, "Ready") {
        return Vec::new();
    }
    let mut found = of_containers(pod, facts);
    if found.is_empty() {
        found.push(readiness_gates(pod).unwrap_or_else(|| not_started(pod, facts)));
    }
    found
}

pub(super) fn failed(pod: &Object, facts: &Facts) -> Vec<Finding> {
    let Some(reason) = pod.text("/status/reason") else { return of_containers(pod, facts) };
    let remedy = match pod.controller() {
        Some(owner) => {
            format!("Look for its replacement among the pods of {} {}.", owner.kind, owner.name)
        }
        None => "Delete the pod and create it anew.".to_owned(),
    };
    vec![
        Finding::new(format!("It was stopped: {reason}."), remedy)
            .with(pod.text("/status/message")),
    ]
}

pub(super) fn terminating(pod: &Object, facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    if pod.int("/metadata/deletionGracePeriodSeconds") != Some(0) {
        let remedy =
            format!("Wait: they are killed at {}.", field(pod, "/metadata/deletionTimestamp"));
        found.push(
            sick_node(pod, facts)
                .unwrap_or_else(|| Finding::new("Its containers are stopping.", remedy)),
        );
    }
    if pod.finalizers().next().is_some() {
        let cause = format!("It has finalizers: {}.", list(pod.finalizers()));
        found.push(Finding::new(cause, "Check that the controllers that remove them run."));
    }
    found
}

fn sick_node(pod: &Object, facts: &Facts) -> Option<Finding> {
    if facts.is_node_deleted {
        let remedy = "Join that node, or create the pod anew without spec.nodeName.";
        return Some(Finding::new("Its node does not exist.", remedy));
    }
    let name = field(pod, "/spec/nodeName");
    let ready = facts.nodes.first()?.condition("Ready")?;
    let finding = match text(&ready["status"]) {
        "True" => return None,
        "False" => Finding::new(
            "Its node is not ready.",
            format!("Repair it; see `orchestrator describe node {name}`."),
        ),
        _ => Finding::new(
            "Its node has stopped reporting.",
            format!(
                "Check that the machine is on and reaches a master. If it is gone for good: \
                 orchestrator delete node {name}"
            ),
        ),
    };
    Some(finding.with(ready["message"].as_str()))
}

fn readiness_gates(pod: &Object) -> Option<Finding> {
    let gates = pod.items("/spec/readinessGates").iter().map(|gate| text(&gate["conditionType"]));
    let open = list(gates.filter(|gate| !is_true(pod, gate)));
    let cause = format!("Its readiness gates are not true: {open}.");
    (is_true(pod, "ContainersReady") && !open.is_empty())
        .then(|| Finding::new(cause, "Check the controller that sets these conditions."))
}

/// No container is at fault.
fn not_started(pod: &Object, facts: &Facts) -> Finding {
    if let Some(reason) = pod.text("/status/reason") {
        let remedy = "Change what the message names, and create the pod anew.";
        return Finding::new(format!("The node refuses it: {reason}."), remedy)
            .with(pod.text("/status/message"));
    }
    let look = format!("see `orchestrator describe node {}`", field(pod, "/spec/nodeName"));
    if field(pod, "/status/phase") == "Running" {
        return Finding::new(
            "Its node has not reported it ready.",
            format!("If it lasts, {look}."),
        );
    }
    let of_warning = |event: &Value| {
        let message = text(&event["message"]);
        let finding = match text(&event["reason"]) {
            "FailedMount" | "FailedAttachVolume" | "FailedMapVolume" => Finding::new(
                "A volume cannot be mounted.",
                missing_object(message)
                    .unwrap_or_else(|| "Check its source and its driver.".into()),
            ),
            "FailedCreatePodSandBox" | "NetworkNotReady" => {
                Finding::new("Its sandbox cannot be set up.", format!("Check the node; {look}."))
            }
            _ => return None,
        };
        Some(finding.with([message]))
    };
    facts.warnings.iter().find_map(of_warning).unwrap_or_else(|| {
        let remedy = format!("Wait: a large image takes time to pull. If it lasts, {look}.");
        Finding::new("Its containers have not started yet.", remedy)
    })
}

/// The remedy for a message such as `configmap "settings" not found`.
fn missing_object(message: &str) -> Option<String> {
    [("configmap \"", "ConfigMap"), ("secret \"", "Secret")].iter().find_map(|(start, kind)| {
        let (name, _) = message.split_once(start)?.1.split_once("\" not found")?;
        Some(format!("Create the {kind} {name} in the pod's namespace, or mark it optional."))
    })
}

fn of_containers(pod: &Object, facts: &Facts) -> Vec<Finding> {
    let init = pod.items("/status/initContainerStatuses").iter().map(|status| (status, true));
    let all = init.chain(pod.items("/status/containerStatuses").iter().map(|one| (one, false)));
    Vec::from_iter(all.filter_map(|(status, is_init)| {
        let spec = containers(pod).find(|spec| spec["name"] == status["name"])?;
        let mut finding = Container { pod, facts, spec, status, is_init }.finding()?;
        let kind = if is_init { "Init container" } else { "Container" };
        finding.cause = format!("{kind} {} {}.", text(&spec["name"]), finding.cause);
        Some(finding)
    }))
}

struct Container<'a> {
    pod: &'a Object,
    facts: &'a Facts,
    spec: &'a Value,
    status: &'a Value,
    is_init: bool,
}

impl Container<'_> {
    /// Its cause lacks the subject.
    fn finding(&self) -> Option<Finding> {
        let state = &self.status["state"];
        if let Some(exit) = state.get("terminated") {
            let restarts = !self.is_init && field(self.pod, "/spec/restartPolicy") == "Always";
            return (restarts || exit["exitCode"] != 0).then(|| self.exited(exit, ""));
        }
        if state.get("running").is_some() {
            return (self.status["ready"] != true).then(|| self.unready());
        }
        let (image, mut message) = (text(&self.spec["image"]), text(&state["waiting"]["message"]));
        let finding = match text(&state["waiting"]["reason"]) {
            "" | "ContainerCreating" | "PodInitializing" => return None,
            "CrashLoopBackOff" => {
                return Some(self.exited(&self.status["lastState"]["terminated"], " --previous"));
            }
            "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" => {
                // During the backoff only the event may still have the registry's answer.
                message = self.warning("Failed to pull image").unwrap_or(message);
                let remedy = "Check its name and tag, and imagePullSecrets for a private registry.";
                Finding::new(format!("cannot pull the image {image}"), remedy)
            }
            "ErrImageNeverPull" => Finding::new(
                format!("needs the image {image}, which is not on the node"),
                "Import it there with `orchestrator image`, or change imagePullPolicy.",
            ),
            reason => Finding::new(
                format!("cannot be started: {reason}"),
                missing_object(message).unwrap_or_else(|| "Correct what the message names.".into()),
            ),
        };
        Some(finding.with([message]))
    }

    fn exited(&self, exit: &Value, flag: &str) -> Finding {
        let code = exit["exitCode"].as_i64();
        let probe = self.warning("Liveness probe").or_else(|| self.warning("Startup probe"));
        let probe = probe.filter(|_| matches!(code, Some(0 | 137 | 143)));
        let cause =
            code.map_or_else(|| "has exited".into(), |code| format!("exited with code {code}"));
        let finding = match (text(&exit["reason"]), code) {
            ("OOMKilled", _) => Finding::new(
                "ran out of memory",
                match self.spec["resources"]["limits"]["memory"].as_str() {
                    Some(limit) => format!("Raise its memory limit, which is {limit}."),
                    None => "Request the memory that it needs: it has no limit of its own.".into(),
                },
            ),
            ("StartError" | "ContainerCannotRun", _) | (_, Some(126 | 127)) => {
                Finding::new(cause, "Check that its command is in the image and is executable.")
            }
            _ if probe.is_some() => {
                Finding::new(cause, "Correct the probe, or give it more time.").with(probe)
            }
            (_, Some(0)) => Finding::new(cause, "Keep the program running, or run it as a Job."),
            _ => Finding::new(cause, format!("Read its log: {}{flag}", self.logs())),
        };
        let restarts = self.status["restartCount"].as_i64().filter(|count| *count > 0);
        finding
            .with(exit["message"].as_str())
            .with(restarts.map(|count| format!("Restarts so far: {count}.")))
    }

    fn unready(&self) -> Finding {
        let logs = self.logs();
        if self.is_init && self.spec["restartPolicy"] != "Always" {
            let cause = "has not finished, and the next containers wait for it";
            return Finding::new(cause, format!("See what it does: {logs}"));
        }
        let probe =
            if self.status["started"] == false { "Startup probe" } else { "Readiness probe" };
        let cause = format!("runs, but has not passed its {}", probe.to_lowercase());
        Finding::new(cause, format!("Check the probe, and read the log: {logs}"))
            .with(self.warning(probe))
    }

    fn logs(&self) -> String {
        format!("orchestrator logs {} -c {}", arguments(self.pod), text(&self.spec["name"]))
    }

    /// Its newest warning that begins so.
    fn warning(&self, start: &str) -> Option<&str> {
        let own = format!("{{{}}}", text(&self.spec["name"]));
        let warnings = self.facts.warnings.iter().filter(|event| {
            event["involvedObject"]["fieldPath"].as_str().is_none_or(|path| path.ends_with(&own))
        });
        warnings.map(|event| text(&event["message"])).find(|message| message.starts_with(start))
    }
}
