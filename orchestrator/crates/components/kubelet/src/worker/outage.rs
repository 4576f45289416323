//! A pod while its container runtime is unavailable.
//!
//! Nothing starts or stops then, and grace periods stand still, so that a container gets its hook
//! and its stop signal when the runtime is back. Only the node's shutdown does not wait for that.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::{ManagedPod, PodUpdate};
use crate::pod::plan::{PlanState, as_ms};

/// How long an outage lasts before a node that shuts down stops its pods without the runtime.
pub(super) const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(10);

/// The runtime's outages, as one worker sees them.
pub(super) struct Outage {
    availability: watch::Receiver<bool>,
    /// When the worker noticed the present outage.
    since: Option<Instant>,
}

impl Outage {
    pub(super) fn new(availability: watch::Receiver<bool>) -> Self {
        Self { availability, since: None }
    }

    /// Asks the runtime whether it answers, and counts the wait as an outage. The node's own poll
    /// takes longer to notice a hang than a short grace period lasts.
    pub(super) async fn check_for_hang(&mut self, pod: &ManagedPod) {
        if pod.shared().runtime_is_available() {
            self.since.get_or_insert_with(Instant::now);
            pod.shared().runtime.check_availability().await;
        }
    }

    /// Notes the start of an outage. At its end, gives the lost time back to the grace periods.
    pub(super) fn follow(&mut self, plan_state: &mut PlanState) {
        let is_available = *self.availability.borrow_and_update();
        if !is_available {
            self.since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.since.take() {
            plan_state.postpone_stops(as_ms(since.elapsed()));
        }
    }

    pub(super) fn is_ongoing(&self) -> bool {
        self.since.is_some()
    }

    /// Waits until the runtime goes, returns or changes its features. Fails if it never will.
    pub(super) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.availability.changed().await
    }

    /// Waits until the runtime is available. Fails if the kubelet lets go of the pod first.
    pub(super) async fn await_runtime(
        &mut self,
        pod: &mut ManagedPod,
    ) -> Result<(), watch::error::RecvError> {
        loop {
            tokio::select! {
                biased;
                () = until(&mut self.availability, |is_available| *is_available) => return Ok(()),
                changed = pod.changed() => changed?,
            }
        }
    }
}

/// Returns once the node stops the pod, and the runtime has been unavailable for `patience`.
pub(super) async fn blocks_shutdown(
    mut availability: watch::Receiver<bool>,
    mut updates: watch::Receiver<PodUpdate>,
    patience: Duration,
) {
    loop {
        until(&mut availability, |is_available| !*is_available).await;

        let overdue = async {
            tokio::time::sleep(patience).await;
            until(&mut updates, |update| update.stop).await;
        };
        tokio::select! {
            biased;
            () = until(&mut availability, |is_available| *is_available) => {}
            () = overdue => return,
        }
    }
}

/// Stops a pod by signals to its processes.
pub(super) async fn stop_without_runtime(pod: &ManagedPod) {
    logging::warn!(pod = %pod.key(), "the container runtime is down, so the pod stops without hooks");
    let grace_max_ms = pod.latest_update().grace_max_ms.unwrap_or(i64::MAX);
    let grace = Duration::from_millis(pod.desired().grace_ms.min(grace_max_ms).unsigned_abs());
    if let Err(error) = pod.runtime().stop_processes(grace).await {
        logging::warn!(pod = %pod.key(), %error, "the pod cannot be stopped");
    }
}

/// Waits until the channel's value meets `condition`; for ever if the channel closes with another.
async fn until<T>(channel: &mut watch::Receiver<T>, condition: fn(&T) -> bool) {
    let is_closed = channel.wait_for(condition).await.is_err();
    if is_closed {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn only_an_outage_during_the_nodes_shutdown_interrupts_a_worker() {
        let pod = api::Object::from_value(serde_json::json!({"metadata": {"name": "p"}}));
        let update = PodUpdate::new(Arc::new(pod.expect("an object")));
        for (is_available, stop, is_interrupted) in
            [(true, true, false), (false, false, false), (false, true, true)]
        {
            let (_, availability) = watch::channel(is_available);
            let (_, updates) = watch::channel(PodUpdate { stop, ..update.clone() });
            let blocked = blocks_shutdown(availability, updates, Duration::ZERO);
            let limit = Duration::from_millis(if is_interrupted { 60_000 } else { 10 });
            assert_eq!(tokio::time::timeout(limit, blocked).await.is_ok(), is_interrupted);
        }
    }
}
