//! The last steps of a pod that stops with its node.
//!
//! Upstream fails every such pod, and leaves the dead objects for a controller to replace. Here a
//! pod starts again with the node, unless its restart policy forbids that.

use super::Worker;
use crate::pod::desired::DesiredPod;
use crate::pod::plan::PodFailure;
use api::kinds::POD;

pub(super) const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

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
        }
        self.write_status().await;
    }
}
