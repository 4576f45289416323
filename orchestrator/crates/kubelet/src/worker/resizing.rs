//! Carries out a resize: allocates the desired resources once they fit, then actuates them.
//!
//! The worker's `pod` and the record on disk always have the allocated resources. A restarted
//! kubelet reads the actuated ones from the pod's status. Cgroups are written here and not by the
//! shim, so that a pod can be resized whatever version its shim has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::{Worker, now_ms, run_blocking};
use crate::cgroup;
use crate::pod::limits::{PodLimits, containers};
use crate::pod::plan::{Unhealthy, is_finished, latest_attempt};
use crate::pod::resize::{self, IN_PROGRESS, PENDING, Step};
use crate::pod::status::reported_container_id;
use api::resources::{PodResources, ResourceList};
use api::time;
use api::validate::error::text;
use controller_runtime::Severity;
use shim::ContainerPhase;

/// Pause after a resize could not be actuated.
const RETRY_MS: i64 = 2_000;

/// Where a pod's resize stands.
#[derive(Default)]
pub(super) struct Resizing {
    /// The spec, while its resources are not the allocated ones.
    pub(super) desired: Option<PodSpec>,
    /// Notifies a deferred resize when there may be room.
    pub(super) room: Option<watch::Receiver<BTreeMap<String, ResourceList>>>,
    /// Containers, by id, that are stopped in order to be resized.
    pub(super) restarting: BTreeSet<String>,
    /// The actuated resources of running containers, by id, where they differ from the allocated
    /// ones.
    actuated: BTreeMap<String, ResourceRequirements>,
    pending: Option<Condition>,
    in_progress: Option<Condition>,
}

#[derive(Default, PartialEq, Eq)]
struct Condition {
    generation: i64,
    reason: &'static str,
    message: String,
}

impl Resizing {
    pub(super) fn retry_ms(&self) -> Option<i64> {
        (self.in_progress.is_some() || (self.desired.is_some() && self.pending.is_none()))
            .then(|| now_ms() + RETRY_MS)
    }

    pub(super) fn to_restart(&self) -> impl Iterator<Item = (String, Unhealthy)> {
        let why = Unhealthy { why: "resize requires restart".to_owned(), grace_ms: None };
        self.restarting.iter().map(move |id| (id.clone(), why.clone()))
    }
}

impl Worker {
    /// Takes a resize as far as it can go now.
    pub(super) async fn resize(&mut self) {
        if self.desired_pod.deleting.is_some()
            || self.plan_state.failed.is_some()
            || is_finished(&self.desired_pod, &self.state)
        {
            self.resizing = Resizing::default();
            return;
        }
        self.allocate().await;
        let Some(last) = self.resizing.in_progress.take() else { return };
        let (spec, generation) = (self.pod.spec.clone().unwrap_or_default(), last.generation);
        self.resizing.in_progress = match self.actuate(&spec).await {
            Ok(()) if self.resizing.restarting.is_empty() => {
                self.event(
                    Severity::Normal,
                    "ResizeCompleted",
                    resize::event_text("completed", &spec, generation, ""),
                );
                None
            }
            Ok(()) => Some(Condition { generation, ..Condition::default() }),
            // The text holds the present usage, and would be written again and again.
            Err(_) if !last.reason.is_empty() => Some(last),
            Err(message) => {
                self.event(
                    Severity::Warning,
                    "ResizeError",
                    resize::event_text("error", &spec, generation, &message),
                );
                Some(Condition { generation, reason: "Error", message })
            }
        };
    }

    /// Goes on with a resize that an earlier kubelet has begun.
    pub(super) fn resume_resize(&mut self) {
        let behind = self.running_containers().filter_map(|(id, allocated)| {
            let container_id = reported_container_id(&self.written, &self.uid, id);
            let reported = resize::reported(&self.written, &container_id)?;
            (Some(&reported) != allocated.resources.as_ref()).then(|| (id.clone(), reported))
        });
        self.resizing.actuated = behind.collect();
        if !self.resizing.actuated.is_empty() || self.object.condition(IN_PROGRESS).is_some() {
            let generation = self.generation();
            self.resizing.in_progress = Some(Condition { generation, ..Condition::default() });
        }
    }

    fn running_containers(&self) -> impl Iterator<Item = (&String, &Container)> {
        self.pod.spec.iter().flat_map(containers).filter_map(|container| {
            let (id, state) = latest_attempt(&self.state, &container.name)?;
            (state.phase == ContainerPhase::Running).then_some((id, container))
        })
    }

    async fn allocate(&mut self) {
        let (last, generation) = (self.resizing.pending.take(), self.generation());
        self.resizing.room = None;
        let Some(desired) = self.resizing.desired.clone() else { return };
        let (room, wanted) = (self.shared.allocations.changes(), PodResources::from(&desired));
        let admitted = if wanted.resources.requested().is_empty() {
            let admitted = self.shared.allocations.admit(
                &self.uid,
                wanted.requests(),
                &self.shared.allocatable(),
            );
            admitted.map_err(|rejection| ("Deferred", rejection.message))
        } else {
            Err(("Infeasible", "this node does not honour yet: spec.resources".to_owned()))
        };
        if let Err((reason, message)) = admitted {
            if last.is_none_or(|last| last.generation != generation) {
                let text = resize::event_text(reason, &desired, generation, &message);
                self.event(Severity::Warning, &format!("Resize{reason}"), text);
            }
            self.resizing.pending = Some(Condition { generation, reason, message });
            self.resizing.room = Some(room);
            return;
        }
        if let Err(error) = self.write_record(&desired).await {
            logging::warn!(pod = %self.key, error, "the pod's new resources cannot be recorded");
            return;
        }
        let running = self.running_containers();
        let mut actuated: BTreeMap<_, _> = running
            .map(|(id, one)| (id.clone(), one.resources.clone().unwrap_or_default()))
            .collect();
        actuated.append(&mut self.resizing.actuated);
        self.resizing.actuated = actuated;
        self.resizing.in_progress = Some(Condition { generation, ..Condition::default() });
        self.event(
            Severity::Normal,
            "ResizeStarted",
            resize::event_text("started", &desired, generation, ""),
        );
        self.pod.spec = self.resizing.desired.take();
        // The downward API shows resources.
        self.refresh().await;
    }

    /// The pod's cgroup has room for the old and the new limits until every container has the new.
    async fn actuate(&mut self, spec: &PodSpec) -> Result<(), String> {
        let (state, Resizing { actuated, restarting, .. }) = (&self.state, &mut self.resizing);
        actuated.retain(|id, _| {
            state.containers.get(id).is_some_and(|one| one.phase == ContainerPhase::Running)
        });
        let latest = |name: &str| Some(latest_attempt(state, name)?.0);
        restarting.retain(|id| containers(spec).any(|one| latest(&one.name) == Some(id)));
        let mut old = spec.clone();
        resize::assign(&mut old, |name| actuated.get(latest(name)?).cloned());
        let mut in_place = Vec::new();
        for (old, new) in containers(&old).zip(containers(spec)) {
            let Some(id) = latest(&new.name) else { continue };
            match resize::step(old, new) {
                Some(Step::Restart) => _ = restarting.insert(id.clone()),
                Some(Step::InPlace) => in_place.push((id.clone(), new)),
                None => _ = actuated.remove(id),
            }
        }
        self.update_desired_pod();
        if self.sandbox_ms.is_none() {
            return Ok(());
        }
        let (before, after) = (PodLimits::of(&old), PodLimits::of(spec));
        if !self.resizing.actuated.is_empty() {
            self.limit_pod(after.widened(before)).await?;
        }
        for (id, new) in in_place {
            let (group, limits) = (format!("{}/{id}", self.cgroup), PodLimits::of_container(new));
            check_usage(&group, &format!("container {:?}", new.name), limits)?;
            let began = Instant::now();
            let resized = run_blocking(move || cgroup::resize(&group, &limits)).await;
            self.shared.metrics.runtime_operation("update_container", began, resized.is_ok());
            resized.map_err(|error| error.to_string())?;
            self.resizing.actuated.remove(&id);
        }
        if self.resizing.actuated.is_empty() {
            self.limit_pod(after).await?;
        }
        Ok(())
    }

    async fn limit_pod(&self, limits: PodLimits) -> Result<(), String> {
        let (group, shared) = (self.cgroup.clone(), Arc::clone(&self.shared));
        run_blocking(move || {
            check_usage(&group, "pod", limits)?;
            let set = shared.metrics.cgroup_operation("update", || cgroup::create(&group, &limits));
            set.map_err(|error| error.to_string())
        })
        .await
    }

    /// Adds the actuated resources and the resize conditions to a status.
    pub(super) fn describe_resize(&self, status: &mut Value) {
        for list in ["containerStatuses", "initContainerStatuses"] {
            for one in status.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
                let id = latest_attempt(&self.state, text(one, "name"));
                if let Some(actuated) = id.and_then(|(id, _)| self.resizing.actuated.get(id)) {
                    one["resources"] = json!(actuated);
                }
            }
        }
        let Some(conditions) = status["conditions"].as_array_mut() else { return };
        for (kind, own) in
            [(PENDING, &self.resizing.pending), (IN_PROGRESS, &self.resizing.in_progress)]
        {
            let old = conditions.extract_if(.., |one| one["type"] == kind).last();
            let Some(Condition { generation, reason, message }) = own else { continue };
            let since = old.map_or_else(
                || time::seconds(Timestamp::now()).into(),
                |old| old["lastTransitionTime"].clone(),
            );
            let mut new = json!({
                "type": kind, "status": "True", "observedGeneration": generation,
                "lastProbeTime": since, "lastTransitionTime": since,
            });
            if !reason.is_empty() {
                (new["reason"], new["message"]) = (json!(reason), json!(message));
            }
            conditions.push(new);
        }
    }
}

/// Refuses a memory limit below the current usage, which would cause an OOM kill.
fn check_usage(group: &str, whose: &str, limits: PodLimits) -> Result<(), String> {
    match limits.memory.zip(cgroup::memory_usage(group)) {
        Some((limit, usage)) if limit < usage => Err(format!(
            "cannot decrease memory limits: attempting to set {whose} memory limit ({limit}) below \
             current usage ({usage})"
        )),
        _ => Ok(()),
    }
}
