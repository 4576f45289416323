//! The last steps of a pod that stops with its node.
//!
//! Upstream fails every such pod, and leaves the dead objects for a controller to replace. Here a
//! pod starts again with the node, unless its restart policy forbids that.

use std::sync::Arc;

use jiff::Timestamp;

use super::Worker;
use crate::pod::desired::DesiredPod;
use crate::pod::plan::PodFailure;
use api::Object;
use api::kinds::POD;
use client::condition::{Condition, set_pod_condition};
use registry::Part;

const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

impl Worker {
    /// Ends the sandbox of a pod whose containers have stopped, and reports how they ended.
    pub(super) async fn stop_with_node(&mut self) {
        self.suspend_sandbox().await;
        if self.state.containers.is_empty() || POD.scheme().terminal_phase(&self.object).is_some() {
            return;
        }
        // The pod is not being deleted, so its restart policy decides the phase.
        self.desired_pod = DesiredPod::of(&self.object, &self.pod, false);
        self.sync_derived_state();
        if self.plan_state.failed.is_none() && self.build_status()["phase"] == "Failed" {
            let (reason, message) = ("Terminated".to_owned(), MESSAGE.to_owned());
            self.plan_state.failed = Some(PodFailure { reason, message, grace_ms: None });
            self.mark_disrupted().await;
        }
        self.write_status().await;
    }

    /// Sets the condition by which a Job's `podFailurePolicy` tells this failure from the program's.
    async fn mark_disrupted(&self) {
        let (kind, reason) = ("DisruptionTarget", "TerminationByKubelet");
        let condition = Condition { kind, status: "True", reason, message: MESSAGE };
        let change = |pod: &mut Object| {
            if pod.uid() == self.uid {
                set_pod_condition(pod, condition, Timestamp::now());
            }
            Ok(())
        };
        let shared = Arc::clone(&self.shared);
        let written =
            shared.registry().modify(&shared.actor, &POD, &self.key, Part::Status, change);
        if let Err(error) = written.await {
            logging::warn!(pod = %self.key, %error, "the pod's status cannot be written");
        }
    }
}
