//! The pods that a rewind would leave with later settings, a later build or an invalid token. Pure.
//!
//! Their workload is restarted by a roll-out. If it has none, the pod is listed for the user to delete.
//! A pod that would hold up the roll-out for ever is replaced.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;

use crate::rewind::images::{self, Image};
use crate::rewind::past::{Contents, Versions};
use crate::rewind::scope::Part;
use crate::rewind::step::{Action, RESTARTED, Remedy, Step};
use crate::rewind::workloads::{LivePod, Workload, container_statuses};
use crate::rewind::{items, settings};

/// The labels by which controllers tell the pods of different templates apart.
const REVISION_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

struct Planner<'a> {
    contents: &'a Contents,
    settings: BTreeMap<String, &'a Versions>,
    /// The names of the steps that write.
    written: BTreeSet<String>,
    /// The names of the service accounts that are created again. Their earlier tokens stay invalid.
    new_accounts: BTreeSet<&'a str>,
}

/// A summary of a workload's earlier pods, so that no live pod is compared with each of them.
#[derive(Default)]
struct EarlierPods<'a> {
    uids: BTreeSet<&'a str>,
    /// The values of their [`REVISION_LABELS`].
    revisions: BTreeSet<&'a str>,
    pushed_images: BTreeSet<Image>,
}

/// Adds the restarts to `steps`. A workload that is updated anyway gets both in one write.
pub(crate) fn add<'a>(
    contents: &'a Contents,
    workloads: &[Workload<'a>],
    steps: &mut Vec<Step<'a>>,
) {
    let mut written = BTreeSet::new();
    let mut new_accounts = BTreeSet::new();
    for step in steps.iter().filter(|step| step.is_write()) {
        written.insert(step.name.clone());
        if step.action == Action::Create && step.versions.kind() == "ServiceAccount" {
            new_accounts.insert(step.versions.name.as_str());
        }
    }
    let settings = settings::by_name(&contents.objects);
    let planner = Planner { contents, settings, written, new_accounts };

    for workload in workloads {
        let name = workload.versions.name();
        let write = steps.iter_mut().find(|step| step.name == name && step.is_write());
        if write.as_ref().is_none_or(|step| step.action == Action::Update) {
            let more = planner.restart(workload, write);
            steps.extend(more);
        }
    }
}

impl<'a> Planner<'a> {
    /// The further steps for one workload, beside its `update`.
    fn restart(&self, workload: &Workload<'a>, update: Option<&mut Step<'a>>) -> Vec<Step<'a>> {
        let versions = workload.versions;
        let rewound = if update.is_some() { &versions.past } else { &versions.live };
        let Some(rewound) = rewound.as_ref().filter(|object| !object.is_deleting()) else {
            return Vec::new();
        };
        let changes_template = update.as_ref().is_some_and(|step| step.changes_template());
        let rolls_out = rolls_out(rewound) && !self.contents.denied.contains(&versions.name());
        let earlier = EarlierPods::of(workload, &self.contents.namespace);

        let mut steps = Vec::new();
        let mut restart_cause = None;
        for pod in &workload.live_pods {
            let has_later_template = match (changes_template, is_updated(versions, pod.object)) {
                (true, Some(true)) => true,
                (true, _) => !earlier.share_template_with(pod.object),
                // The template is back already, and the roll-out waits for this pod.
                (false, Some(false)) => {
                    versions.part >= Part::Selected && rolls_out && is_stuck(rewound, pod.object)
                }
                (false, _) => false,
            };
            let cause = if has_later_template {
                "has a later template".to_owned()
            } else {
                let Some(cause) = self.cause(&earlier, pod) else { continue };
                cause
            };

            if is_stuck(rewound, pod.object) && !self.contents.denied.contains(&versions.name()) {
                let reason = Some(format!("it {cause}, and is not ready"));
                steps.push(Step { reason, ..Step::new(pod.versions, Action::Replace) });
            } else if !rolls_out {
                steps.push(self.leave(pod, &cause));
            }
            if rolls_out && !has_later_template && !is_being_restarted(versions, pod.object) {
                restart_cause = Some(cause);
            }
        }

        let Some(cause) = restart_cause else { return steps };
        if let Some(update) = update {
            update.restarts = true;
            update.reason = Some(format!("with a restart, since a pod {cause}"));
        } else {
            let reason = Some(format!("a pod {cause}"));
            steps.push(Step { reason, restarts: true, ..Step::new(versions, Action::Restart) });
        }
        steps
    }

    fn leave(&self, pod: &LivePod<'a>, cause: &str) -> Step<'a> {
        let outlook = if pod.object.controller().is_some() {
            "is replaced only if you delete it"
        } else {
            "has no controller; delete it and create it again"
        };
        Step::leave(
            self.contents,
            pod.versions,
            &format!("it {cause}, and {outlook}"),
            Remedy::Delete,
        )
    }

    /// Why a pod is out of date after the rewind, as the predicate of a sentence.
    fn cause(&self, earlier: &EarlierPods<'_>, pod: &LivePod<'_>) -> Option<String> {
        let account = pod.object.text("/spec/serviceAccountName").unwrap_or_default();
        if self.new_accounts.contains(account) && has_token(pod.object) {
            return Some(format!("has a token of the deleted serviceaccount/{account}"));
        }

        if !has_started_since(pod) {
            return None;
        }
        if let Some(name) = self.later_setting(pod.object) {
            return Some(format!("may have read later values of {name}"));
        }
        self.later_build(earlier, pod.object).map(|name| format!("runs a later build of {name}"))
    }

    fn later_setting(&self, pod: &Object) -> Option<String> {
        let start = settings::last_start(pod).unwrap_or_default();
        let found = settings::read_by(pod).into_iter().find(|read| {
            let Some(setting) = self.settings.get(&read.name) else { return false };
            let past = setting.past.as_ref();
            if read.differs(past, setting.live.as_ref()) {
                return self.written.contains(&read.name);
            }
            let at_start = self.contents.settings_at_start.get(&(read.name.clone(), start));
            at_start.is_some_and(|at_start| read.differs(past, at_start.as_ref()))
        });
        found.map(|read| read.name)
    }

    fn later_build(&self, earlier: &EarlierPods<'_>, pod: &Object) -> Option<String> {
        let namespace = self.contents.namespace.as_str();
        let is_later = |image: &Image| {
            let ran_then = earlier.pushed_images.contains(image);
            let rewound = images::rewound_digest(self.contents, &image.name());
            !ran_then && rewound.is_some_and(|digest| digest != image.digest)
        };
        images::resolved(pod, namespace).into_iter().find(is_later).map(|image| image.name())
    }
}

impl<'a> EarlierPods<'a> {
    fn of(workload: &Workload<'a>, namespace: &str) -> Self {
        let mut earlier = Self::default();
        for &pod in &workload.past_pods {
            earlier.uids.insert(pod.uid());
            earlier.revisions.extend(revision(pod));
            earlier.pushed_images.extend(images::resolved(pod, namespace));
        }
        earlier
    }

    fn share_template_with(&self, pod: &Object) -> bool {
        self.uids.contains(pod.uid())
            || revision(pod).is_some_and(|hash| self.revisions.contains(hash))
    }
}

fn revision(pod: &Object) -> Option<&str> {
    REVISION_LABELS.into_iter().find_map(|key| pod.label(key))
}

pub(crate) fn has_token(pod: &Object) -> bool {
    let volumes = pod.items("/spec/volumes").iter();
    let mut sources = volumes.flat_map(|volume| items(&volume["projected"]["sources"]));
    sources.any(|source| source.get("serviceAccountToken").is_some())
}

/// Whether the pod is new, or has a container that it did not have then. This needs no clock.
pub(crate) fn has_started_since(pod: &LivePod<'_>) -> bool {
    pod.versions.past.as_ref().is_none_or(|past| {
        past.uid() != pod.object.uid() || container_ids(past) != container_ids(pod.object)
    })
}

fn container_ids(pod: &Object) -> BTreeSet<&str> {
    container_statuses(pod).filter_map(|status| status["containerID"].as_str()).collect()
}

/// Whether a change of the template replaces all pods, and no operator changes it back.
pub(crate) fn rolls_out(workload: &Object) -> bool {
    matches!(workload.kind(), "Deployment" | "StatefulSet" | "DaemonSet")
        && workload.controller().is_none()
        && !workload.flag("/spec/paused")
        && workload.text("/spec/updateStrategy/type") != Some("OnDelete")
        && workload.int("/spec/updateStrategy/rollingUpdate/partition").unwrap_or(0) == 0
}

/// A StatefulSet waits for a pod to become ready, even if its template is no longer wanted. Such a pod
/// serves nobody, so replacing it causes no outage.
fn is_stuck(workload: &Object, pod: &Object) -> bool {
    workload.kind() == "StatefulSet"
        && workload.controller().is_none()
        && !pod_health::is_ready(pod)
}

/// Whether a pod of a StatefulSet has today's template; `None` for other workloads.
fn is_updated(workload: &Versions, pod: &Object) -> Option<bool> {
    Some(workload.live.as_ref()?.text("/status/updateRevision")? == revision(pod)?)
}

/// Whether the roll-out of an earlier rewind has yet to reach this pod.
fn is_being_restarted(workload: &Versions, pod: &Object) -> bool {
    let wanted = workload.live.as_ref().and_then(|live| live.text(RESTARTED));
    wanted != pod.text(RESTARTED.trim_start_matches("/spec/template"))
}
