//! The rules for one container. Pure.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use object_model::Object;
use serde_json::Value;

use crate::facts::Warning;
use crate::messages::kubelet::{Probe, Topic};
use crate::rules::{Cause, Severity};
use crate::{Warnings, containers, field, text, time};

/// How long a failure that is over stays worth a mention.
const RECENT: SignedDuration = SignedDuration::from_mins(10);
/// So many failed probes are part of an ordinary start.
const PROBE_FAILURES_EXPECTED: u64 = 2;

#[derive(Clone, Copy)]
pub(crate) struct Container<'a> {
    pub(crate) spec: &'a Value,
    pub(crate) status: &'a Value,
    is_init: bool,
    warnings: &'a Warnings,
}

pub(crate) enum Fault<'a> {
    /// With the registry's answer.
    ImagePull(&'a str),
    /// The image is not on the node, and may not be pulled.
    ImageAbsent,
    /// It waits for any other reason.
    CannotStart,
    Exited(Exit<'a>),
    /// It waits to be restarted.
    BackingOff(Exit<'a>),
    /// It runs again, but not for long yet.
    Restarted(Exit<'a>),
    InitUnfinished,
    Unready {
        probe: Probe,
        failure: Option<&'a Warning>,
    },
}

/// How a run has ended.
pub(crate) struct Exit<'a> {
    /// A `terminated` state.
    pub(crate) state: &'a Value,
    pub(crate) code: Option<i64>,
    pub(crate) kind: ExitKind,
    /// The last failure of a probe that kills, in any run, if the code fits a kill.
    pub(crate) probe: Option<&'a Warning>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitKind {
    OutOfMemory,
    CannotRun,
    KilledByProbe,
    Other,
}

/// The faults of a pod's containers, those of init containers first.
pub(crate) fn causes<'a>(
    pod: &'a Object,
    warnings: &'a Warnings,
    now: Timestamp,
) -> Vec<Cause<'a>> {
    let mut causes = Vec::new();
    for container in all(pod, warnings) {
        let restart = container.recent_exit(now).filter(|exit| container.is_notable(exit));
        let faults = restart.map(Fault::Restarted).into_iter().chain(container.fault(pod));
        causes.extend(faults.map(|fault| Cause::Container(container, fault)));
    }
    causes
}

/// The recent restarts that [`causes`] leaves out. They matter only to a user who asks.
pub(crate) fn single_restarts<'a>(
    pod: &'a Object,
    warnings: &'a Warnings,
    now: Timestamp,
) -> Vec<Cause<'a>> {
    let restarts = all(pod, warnings).into_iter().filter_map(|container| {
        let exit = container.recent_exit(now).filter(|exit| !container.is_notable(exit))?;
        Some(Cause::Container(container, Fault::Restarted(exit)))
    });
    restarts.collect()
}

/// The containers that have a status, init containers first.
pub(crate) fn all<'a>(pod: &'a Object, warnings: &'a Warnings) -> Vec<Container<'a>> {
    let specs = BTreeMap::from_iter(containers(pod).map(|spec| (text(&spec["name"]), spec)));
    let mut all = Vec::new();
    for (statuses, is_init) in
        [("/status/initContainerStatuses", true), ("/status/containerStatuses", false)]
    {
        for status in pod.items(statuses) {
            let spec = specs.get(text(&status["name"])).copied().unwrap_or(&Value::Null);
            all.push(Container { spec, status, is_init, warnings });
        }
    }
    all
}

impl<'a> Container<'a> {
    pub(crate) fn name(&self) -> &'a str {
        text(&self.status["name"])
    }

    /// The container as the subject of a sentence.
    pub(crate) fn subject(&self) -> String {
        format!("{} {}", if self.is_init { "Init container" } else { "Container" }, self.name())
    }

    pub(crate) fn image(&self) -> &'a str {
        text(self.spec.get("image").unwrap_or_else(|| &self.status["image"]))
    }

    pub(crate) fn memory_limit(&self) -> Option<&'a str> {
        self.spec["resources"]["limits"]["memory"].as_str()
    }

    pub(crate) fn cpu_limit(&self) -> Option<&'a str> {
        self.spec["resources"]["limits"]["cpu"].as_str()
    }

    pub(crate) fn restarts(&self) -> u64 {
        self.status["restartCount"].as_u64().unwrap_or(0)
    }

    pub(crate) fn waiting(&self) -> &'a Value {
        &self.status["state"]["waiting"]
    }

    /// `None` unless it runs.
    pub(crate) fn uptime(&self, now: Timestamp) -> Option<SignedDuration> {
        let running = self.status["state"].get("running")?;
        Some(now.duration_since(time(&running["startedAt"]).unwrap_or(now)))
    }

    pub(crate) fn severity(&self, fault: &Fault<'_>) -> Severity {
        match fault {
            Fault::Restarted(_) => Severity::Suspect,
            Fault::Unready { failure: Some(failure), .. }
                if failure.count > PROBE_FAILURES_EXPECTED =>
            {
                Severity::Suspect
            }
            Fault::Unready { .. } | Fault::InitUnfinished => Severity::Expected,
            Fault::Exited(Exit { code: Some(0), .. }) if self.restarts() == 0 => Severity::Expected,
            _ => Severity::Blocking,
        }
    }

    fn fault(&self, pod: &Object) -> Option<Fault<'a>> {
        let state = &self.status["state"];
        if let Some(ended) = state.get("terminated") {
            let should_run = !self.is_init && field(pod, "/spec/restartPolicy") == "Always";
            return (should_run || ended["exitCode"] != 0).then(|| Fault::Exited(self.exit(ended)));
        }
        if state.get("running").is_some() {
            return (self.status["ready"] != true).then(|| self.unready());
        }
        Some(match text(&self.waiting()["reason"]) {
            "" | "ContainerCreating" | "PodInitializing" => return None,
            "CrashLoopBackOff" => {
                Fault::BackingOff(self.exit(&self.status["lastState"]["terminated"]))
            }
            // During the back-off only the event may still have the registry's answer.
            "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" => {
                Fault::ImagePull(match self.warning(&[Topic::ImagePull]) {
                    Some(warning) => &warning.message,
                    None => text(&self.waiting()["message"]),
                })
            }
            "ErrImageNeverPull" => Fault::ImageAbsent,
            _ => Fault::CannotStart,
        })
    }

    /// The end of the run before, if the present one is young.
    fn recent_exit(&self, now: Timestamp) -> Option<Exit<'a>> {
        let ended = self.status["lastState"].get("terminated")?;
        (self.uptime(now)? <= RECENT).then(|| self.exit(ended))
    }

    /// A single restart counts only if memory ran out.
    fn is_notable(&self, exit: &Exit<'_>) -> bool {
        self.restarts() > 1 || exit.kind == ExitKind::OutOfMemory
    }

    fn exit(&self, state: &'a Value) -> Exit<'a> {
        let code = state["exitCode"].as_i64();
        let probe = match code {
            Some(0 | 137 | 143) => {
                self.warning(&[Topic::Probe(Probe::Liveness), Topic::Probe(Probe::Startup)])
            }
            _ => None,
        };
        let is_of_this_run = |probe: &Warning| probe.last_seen >= time(&state["startedAt"]);
        let kind = match text(&state["reason"]) {
            "OOMKilled" => ExitKind::OutOfMemory,
            "StartError" | "ContainerCannotRun" => ExitKind::CannotRun,
            _ if probe.is_some_and(is_of_this_run) => ExitKind::KilledByProbe,
            _ => ExitKind::Other,
        };
        Exit { state, code, kind, probe }
    }

    fn unready(&self) -> Fault<'a> {
        if self.is_init && self.spec["restartPolicy"] != "Always" {
            return Fault::InitUnfinished;
        }
        let probe = if self.status["started"] == false { Probe::Startup } else { Probe::Readiness };
        let failure_of = |probe| self.warning(&[Topic::Probe(probe)]);
        let failure = failure_of(probe).or_else(|| failure_of(Probe::Liveness));
        Fault::Unready { probe, failure }
    }

    /// Its newest warning on one of these topics.
    fn warning(&self, topics: &[Topic]) -> Option<&'a Warning> {
        let own = format!("{{{}}}", self.name());
        self.warnings.newest_first().find(|warning| {
            warning.field_path.as_ref().is_none_or(|path| path.ends_with(&own))
                && topics.contains(&warning.topic)
        })
    }
}

impl Exit<'_> {
    /// `exited with code 3`.
    pub(crate) fn predicate(&self) -> String {
        self.code.map_or_else(|| "has exited".into(), |code| format!("exited with code {code}"))
    }

    pub(crate) fn meaning(&self) -> Option<&'static str> {
        Some(match self.code? {
            0 => {
                "It ends without an error and is restarted. A program that is meant to finish \
                 belongs in a Job."
            }
            126 => "Code 126 means that the command is not executable.",
            127 => "Code 127 means that the command was not found in the image.",
            137 => "Code 137 means that it was killed (SIGKILL).",
            139 => "Code 139 means a segmentation fault (SIGSEGV).",
            143 => "Code 143 means that it was asked to stop (SIGTERM).",
            _ => return None,
        })
    }
}
