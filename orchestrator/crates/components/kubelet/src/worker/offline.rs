//! Stopping a pod while no kubelet runs, for `down`.
//!
//! This is a worker reduced to termination: the same plan and the same hooks, with the pod's record
//! on disk in place of the API.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::time::timeout;

use super::clock::steady_ms;
use super::hooks::{HookType, Hooks};
use super::record::{host_ip_of, read_record};
use crate::pod::desired::DesiredPod;
use crate::pod::plan::{Action, Observed, PlanState, any_running, plan};
use crate::pod::static_pod::is_critical;
use crate::probes::ProbeTarget;
use api::kinds::POD;
use api::{Object, schema};
use container_runtime::{PodRuntime, StateWatch, recorded_pod};
use pod_spec::limits::containers;
use shim::State;

/// A pod whose runtime takes longer to answer gets no hooks.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);

/// A pod with a container that runs.
pub(crate) struct RunningPod {
    runtime: Arc<dyn PodRuntime>,
    record: Object,
    pod: Pod,
    desired_pod: DesiredPod,
    /// Where the pod's HTTP hooks are sent.
    address: IpAddr,
    /// `None` if the runtime does not answer.
    watch: Option<Box<dyn StateWatch>>,
    state: State,
}

impl RunningPod {
    /// The pod with this uid, if one of its containers runs.
    pub(crate) async fn find(data_dir: &Path, uid: &str) -> Option<Self> {
        let runtime = recorded_pod(data_dir, uid);
        let followed = timeout(RUNTIME_TIMEOUT, runtime.follow()).await;
        let (state, watch) = match followed {
            Ok(Some((state, watch))) if any_running(&state) => (state, Some(watch)),
            Err(_) if runtime.has_running_processes() => (runtime.last_state(), None),
            _ => return None,
        };

        let record = read_record(&data_dir.join("pods").join(uid))?;
        let pod = schema::typed(&POD.definition, &record).ok()?;
        let desired_pod = DesiredPod::of(&record, &pod, true);

        let node = || host_ip_of(&record);
        let address = runtime.recorded_address().map(|ips| ips.primary()).or_else(node);
        let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        Some(Self { runtime, record, pod, desired_pod, address, watch, state })
    }

    pub(crate) fn is_critical(&self) -> bool {
        is_critical(&self.record)
    }

    pub(crate) fn grace_period(&self) -> Duration {
        Duration::from_millis(self.desired_pod.grace_ms.unsigned_abs())
    }

    /// Stops the pod. Returns when no container runs, or when the grace period, cut to `limit`, is
    /// over. The caller kills what is left.
    pub(crate) async fn stop(mut self, limit: Option<Duration>) {
        let grace = self.grace_period().min(limit.unwrap_or(Duration::MAX));
        let Some(watch) = self.watch.take() else {
            let _ = self.runtime.stop_processes(grace).await;
            return;
        };

        self.desired_pod.deleting = i64::try_from(grace.as_millis()).ok();
        // The plan may add two seconds, and then the runtime has to record the exit.
        let _ = timeout(grace + RUNTIME_TIMEOUT, self.terminate(watch)).await;
    }

    async fn terminate(&mut self, mut watch: Box<dyn StateWatch>) {
        let mut plan_state = PlanState::default();
        let mut hooks = Hooks::default();
        while any_running(&self.state) {
            hooks.follow(&self.state);
            let observed = Observed { hooked: hooks.hooked(), ..Observed::default() };
            let now = steady_ms();
            let planned = plan(&self.desired_pod, &self.state, &observed, &mut plan_state, now);

            // After an action, plan again at once.
            let pause = match planned.wake_ms {
                Some(at) if planned.actions.is_empty() => at - now,
                _ => 0,
            };
            for action in planned.actions {
                self.execute(action, &mut hooks).await;
            }

            tokio::select! {
                state = watch.changed() => match state {
                    Some(state) => self.state = state,
                    None => return,
                },
                Some(_) = hooks.next() => {}
                () = tokio::time::sleep(Duration::from_millis(pause.unsigned_abs())) => {}
            }
        }
    }

    async fn execute(&self, action: Action, hooks: &mut Hooks) {
        let runtime = Arc::clone(&self.runtime);
        // A sandbox that fails shows in the watch.
        match action {
            Action::PreStop { id } => {
                if let Some(container) = self.container(&id).cloned() {
                    let target = ProbeTarget { id, container, address: self.address, runtime };
                    hooks.begin(target, HookType::PreStop);
                }
            }
            Action::Terminate { id } => _ = runtime.terminate(&id, self.container(&id)).await,
            Action::Kill { id } => _ = runtime.kill(&id).await,
            _ => {}
        }
    }

    fn container(&self, id: &str) -> Option<&Container> {
        let name = &self.state.containers.get(id)?.name;
        containers(self.pod.spec.as_ref()?).find(|container| container.name == *name)
    }
}
