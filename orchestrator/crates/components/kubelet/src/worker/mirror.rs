//! The mirror pod of a static pod: the object in the API that shows its status.
//!
//! The static pod never depends on it. The worker keeps the status in its own copy of the pod, and
//! copies it to the mirror pod, which it creates or replaces whenever that is necessary and allowed.

use std::time::Duration;

use serde_json::Value;

use super::ManagedPod;
use super::clock::now_ms;
use super::status::merge_status;
use crate::node;
use crate::pod::plan::as_ms;
use crate::pod::static_pod::{mirror_of, mirrors};
use api::kinds::mirror_pod::is_mirror;
use api::kinds::{NODE, POD};
use api::lifecycle::{DeleteOptions, Subresource};
use api::{Key, Object, Status};
use controller_runtime::Severity;
use controller_runtime::api::uid_precondition;

/// The pause after a refusal doubles from the first to the second.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// So many refusals are not reported: the first attempts may come before the Node is registered.
const QUIET_FAILURES: u32 = 3;

/// How far a static pod's mirror pod is known to be up to date.
#[derive(Default)]
pub(super) struct Mirror {
    /// The status or the mirror pod has changed since they were last compared.
    stale: bool,
    /// When to try again after a refusal.
    retry_ms: Option<i64>,
    failures: u32,
    /// The last refusal that was reported.
    refusal: String,
}

impl Mirror {
    /// Notes that the status or the mirror pod has changed.
    pub(super) fn invalidate(&mut self) {
        self.stale = true;
    }

    pub(super) fn retry_ms(&self) -> Option<i64> {
        self.retry_ms
    }

    /// Makes a pending retry due at once.
    pub(super) fn end_backoff(&mut self) {
        if self.retry_ms.is_some() {
            self.retry_ms = Some(0);
        }
    }

    /// Brings the mirror pod up to date with `status`, unless it is, or has just been refused.
    pub(super) async fn sync(&mut self, pod: &ManagedPod, status: &Value) {
        if self.stale && self.retry_ms.is_none_or(|at| at <= now_ms()) {
            match write_status(pod, status.clone()).await {
                Ok(()) => *self = Self::default(),
                Err(error) => self.back_off(pod, &error),
            }
        }
    }

    fn back_off(&mut self, pod: &ManagedPod, error: &Status) {
        if self.failures >= QUIET_FAILURES && self.refusal != error.message {
            self.refusal.clone_from(&error.message);
            let text = format!("Failed creating a mirror pod for {}: {error}", pod.key());
            node::warn(pod.shared(), "FailedMirrorPod", text);
        }

        let pause = base::backoff::delay(RETRY_MIN, RETRY_MAX, self.failures);
        self.failures = self.failures.saturating_add(1);
        self.retry_ms = Some(now_ms() + as_ms(pause));
    }

    /// Marks the mirror pod as terminating while its static pod stops, so that it leaves its
    /// Services. It is removed once the static pod is.
    pub(super) async fn terminate(&mut self, pod: &ManagedPod) {
        if !std::mem::take(self).stale {
            return;
        }

        if let Ok(Some(mirror)) = pod.shared().backend().find(&POD, pod.key()).await
            && mirrors(&mirror, pod.object())
            && !mirror.is_deleting()
            && let Err(error) = delete_mirror(pod, &mirror, pod.desired().grace_ms / 1000).await
        {
            pod.event(Severity::Warning, "FailedMirrorPod", error.to_string());
        }
    }
}

async fn write_status(pod: &ManagedPod, mut status: Value) -> Result<(), Status> {
    let uid = ensure_mirror(pod).await?.uid().to_owned();
    // The class cannot be changed, and admission may have given the mirror pod other resources.
    if let Some(fields) = status.as_object_mut() {
        fields.remove("qosClass");
    }

    let change = |mirror: &mut Object| {
        if mirror.uid() != uid {
            return Err(Status::modified(&POD, mirror.name()));
        }
        merge_status(mirror, &status);
        Ok(())
    };
    let backend = pod.shared().backend();
    let actor = &pod.shared().cluster.actor;
    backend.modify(actor, &POD, pod.key(), Subresource::Status, change).await.map(drop)
}

/// Returns the pod's mirror pod, after creating a missing one or replacing an outdated one.
async fn ensure_mirror(pod: &ManagedPod) -> Result<Object, Status> {
    let backend = pod.shared().backend();
    let actor = &pod.shared().cluster.actor;
    let node_name = pod.shared().config.node_name.as_str();
    let has_ended = |object: &Object| POD.scheme().terminal_phase(object).is_some();
    let is_ours =
        |mirror: &Object| is_mirror(mirror) && mirror.text("/spec/nodeName") == Some(node_name);

    // Another pod of that name is left alone, and makes the creation fail.
    if let Some(mirror) = backend.find(&POD, pod.key()).await?.filter(is_ours) {
        let outdated = has_ended(&mirror) && !has_ended(pod.object());
        if mirrors(&mirror, pod.object()) && !mirror.is_deleting() && !outdated {
            return Ok(mirror);
        }
        delete_mirror(pod, &mirror, 0).await?;
    }

    let node = backend.get(&NODE, &Key::cluster(node_name)).await?;
    let mut mirror = mirror_of(pod.object(), &node);
    let refusal = match backend.create(actor, &POD, mirror.clone()).await {
        Err(refusal) if refusal.code == 403 && mirror.labels().next().is_some() => refusal,
        created => return created,
    };

    // Labels would put the pod behind Services, which a node may not be allowed to do.
    mirror.remove("/metadata/labels");
    let created = backend.create(actor, &POD, mirror).await?;
    let text = format!("The mirror pod of {} has no labels: {refusal}", pod.key());
    node::warn(pod.shared(), "FailedMirrorPod", text);
    Ok(created)
}

async fn delete_mirror(
    pod: &ManagedPod,
    mirror: &Object,
    grace_seconds: i64,
) -> Result<(), Status> {
    let grace_period_seconds = Some(grace_seconds);
    let options = DeleteOptions { grace_period_seconds, ..uid_precondition(mirror.uid()) };
    let shared = pod.shared();
    match shared.backend().delete(&shared.cluster.actor, &POD, pod.key(), &options).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
