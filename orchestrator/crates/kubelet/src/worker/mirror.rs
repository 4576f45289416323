//! The mirror pod of a static pod: the object in the API that shows its status.
//!
//! The static pod never depends on it. The worker keeps the status in its own copy of the pod, and
//! copies it to the mirror pod, which it creates or replaces whenever that is necessary and allowed.

use std::sync::Arc;

use serde_json::Value;

use super::status::merge_status;
use super::{Worker, now_ms};
use crate::node;
use crate::pod::static_pod::{mirror_of, mirrors};
use api::kinds::mirror_pod::is_mirror;
use api::kinds::{NODE, POD};
use api::lifecycle::{DeleteOptions, Subresource};
use api::{Key, Object, Status};
use controller_runtime::Severity;
use controller_runtime::api::uid_precondition;

/// The pause after a refusal doubles from the first to the second.
const RETRY_MIN_MS: i64 = 250;
const RETRY_MAX_MS: i64 = 10_000;

/// How far a static pod's mirror pod is known to be up to date.
#[derive(Default)]
pub(super) struct Mirror {
    /// The status or the mirror pod has changed since they were last compared.
    pub(super) stale: bool,
    /// When to try again after a refusal.
    pub(super) retry_ms: Option<i64>,
    pause_ms: i64,
    /// The last refusal that was reported.
    refusal: String,
}

impl Worker {
    /// Keeps a static pod's new status, and brings its mirror pod up to date.
    pub(super) async fn commit_static_status(&mut self, new: Value) {
        let Some(mut mirror) = self.mirror.take() else { return };
        if new != self.written {
            Arc::make_mut(&mut self.object).set("/status", new.clone());
            self.written = new;
            // The deadline counts from the start time in the status.
            self.pod.status = serde_json::from_value(self.written.clone()).ok();
            self.update_desired_pod();
            self.shared.running.publish(&self.object, &self.state);
            mirror.stale = true;
        }
        if mirror.stale && mirror.retry_ms.is_none_or(|at| at <= now_ms()) {
            match Box::pin(self.sync_mirror()).await {
                Ok(()) => mirror = Mirror::default(),
                Err(error) => self.back_off_mirror(&mut mirror, &error),
            }
        }
        self.mirror = Some(mirror);
    }

    fn back_off_mirror(&self, mirror: &mut Mirror, error: &Status) {
        // The first attempts may come before the Node is registered.
        let persists = mirror.pause_ms >= 4 * RETRY_MIN_MS;
        if persists && mirror.refusal != error.message {
            mirror.refusal.clone_from(&error.message);
            let text = format!("Failed creating a mirror pod for {}: {error}", self.key);
            node::warn(&self.shared, "FailedMirrorPod", text);
        }
        mirror.pause_ms = (mirror.pause_ms * 2).clamp(RETRY_MIN_MS, RETRY_MAX_MS);
        mirror.retry_ms = Some(now_ms() + mirror.pause_ms);
    }

    async fn sync_mirror(&self) -> Result<(), Status> {
        let uid = self.ensure_mirror().await?.uid().to_owned();
        let mut status = self.written.clone();
        // The class cannot be changed, and admission may have given the mirror pod other resources.
        status.as_object_mut().map(|fields| fields.remove("qosClass"));
        let change = |pod: &mut Object| {
            if pod.uid() != uid {
                return Err(Status::modified(&POD, pod.name()));
            }
            merge_status(pod, &status);
            Ok(())
        };
        let (backend, actor) = (self.shared.backend(), &self.shared.actor);
        backend.modify(actor, &POD, &self.key, Subresource::Status, change).await.map(drop)
    }

    async fn ensure_mirror(&self) -> Result<Object, Status> {
        let (backend, actor) = (self.shared.backend(), &self.shared.actor);
        let node_name = self.shared.config.node_name.as_str();
        let has_ended = |pod: &Object| POD.scheme().terminal_phase(pod).is_some();
        let is_ours =
            |pod: &Object| is_mirror(pod) && pod.text("/spec/nodeName") == Some(node_name);
        // Another pod of that name is left alone, and makes the creation fail.
        if let Some(pod) = backend.find(&POD, &self.key).await?.filter(is_ours) {
            let outdated = has_ended(&pod) && !has_ended(&self.object);
            if mirrors(&pod, &self.object) && !pod.is_deleting() && !outdated {
                return Ok(pod);
            }
            self.delete_mirror(&pod, 0).await?;
        }
        let node = backend.get(&NODE, &Key::cluster(node_name)).await?;
        let mut pod = mirror_of(&self.object, &node);
        let refusal = match backend.create(actor, &POD, pod.clone()).await {
            Err(refusal) if refusal.code == 403 && pod.labels().next().is_some() => refusal,
            created => return created,
        };
        // Labels would put the pod behind Services, which a node may not be allowed to do.
        pod.remove("/metadata/labels");
        let created = backend.create(actor, &POD, pod).await?;
        let text = format!("The mirror pod of {} has no labels: {refusal}", self.key);
        node::warn(&self.shared, "FailedMirrorPod", text);
        Ok(created)
    }

    /// Marks the mirror pod as terminating while its static pod stops, so that it leaves its
    /// Services. It is removed once the static pod is.
    pub(super) async fn terminate_mirror(&mut self) {
        if !self.mirror.replace(Mirror::default()).is_some_and(|mirror| mirror.stale) {
            return;
        }
        if let Ok(Some(pod)) = self.shared.backend().find(&POD, &self.key).await
            && mirrors(&pod, &self.object)
            && !pod.is_deleting()
            && let Err(error) = self.delete_mirror(&pod, self.desired_pod.grace_ms / 1000).await
        {
            self.event(Severity::Warning, "FailedMirrorPod", error.to_string());
        }
    }

    async fn delete_mirror(&self, pod: &Object, grace_seconds: i64) -> Result<(), Status> {
        let grace_period_seconds = Some(grace_seconds);
        let options = DeleteOptions { grace_period_seconds, ..uid_precondition(pod.uid()) };
        match self.shared.backend().delete(&self.shared.actor, &POD, &self.key, &options).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}
