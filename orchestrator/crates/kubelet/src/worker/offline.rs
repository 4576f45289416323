//! Stopping a pod while no kubelet runs, for `down`.
//!
//! This is a worker reduced to termination: the same plan and the same hooks, with the pod's record
//! on disk in place of the API.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::Value;
use tokio::time::timeout;

use super::clock::steady_ms;
use super::hooks::{HookType, Hooks};
use super::read_record;
use super::sandbox::SIGKILL;
use super::start::stop_signal;
use crate::pod::desired::DesiredPod;
use crate::pod::limits::containers;
use crate::pod::plan::{Action, Observed, PlanState, any_running, plan};
use crate::pod::static_pod::is_critical;
use crate::probes::Target;
use api::kinds::POD;
use api::{Object, schema};
use shim::{Shim, State, Watch};

/// A shim that takes longer to answer is left to be killed.
const SHIM_TIMEOUT: Duration = Duration::from_secs(5);

/// A pod with a container that runs.
pub(crate) struct RunningPod {
    dir: PathBuf,
    record: Object,
    pod: Pod,
    desired_pod: DesiredPod,
    /// Where its HTTP hooks are sent.
    address: IpAddr,
    watch: Watch,
    state: State,
}

impl RunningPod {
    /// The pod with this uid, if its shim answers and a container runs.
    pub(crate) async fn find(data_dir: &Path, uid: &str) -> Option<Self> {
        let dir = data_dir.join("pods").join(uid);
        let connect = async {
            let mut watch = Shim::at(&dir).watch().await.ok()?;
            watch.next().await.filter(any_running).map(|state| (watch, state))
        };
        let (watch, state) = timeout(SHIM_TIMEOUT, connect).await.ok()??;
        let record = read_record(&dir)?;
        let pod = schema::typed(&POD.definition, &record).ok()?;
        let desired_pod = DesiredPod::of(&record, &pod, true);
        let node = || record.text("/status/hostIP")?.parse().ok();
        let address = pod_address(data_dir, uid).or_else(node);
        let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        Some(Self { dir, record, pod, desired_pod, address, watch, state })
    }

    pub(crate) fn is_critical(&self) -> bool {
        is_critical(&self.record)
    }

    pub(crate) fn grace_period(&self) -> Duration {
        Duration::from_millis(self.desired_pod.grace_ms.unsigned_abs())
    }

    /// Returns when no container runs, or when the grace period, cut to `limit`, is over. The caller
    /// kills what is left.
    pub(crate) async fn stop(mut self, limit: Option<Duration>) {
        let grace = self.grace_period().min(limit.unwrap_or(Duration::MAX));
        self.desired_pod.deleting = i64::try_from(grace.as_millis()).ok();
        // The plan may add two seconds, and then the shim has to record the exit.
        let _ = timeout(grace + SHIM_TIMEOUT, self.terminate()).await;
    }

    async fn terminate(&mut self) {
        let mut plan_state = PlanState::default();
        let mut hooks = Hooks::default();
        while any_running(&self.state) {
            hooks.follow(&self.state);
            let observed = Observed { hooked: hooks.hooked(), ..Observed::default() };
            let now = steady_ms();
            let planned = plan(&self.desired_pod, &self.state, &observed, &mut plan_state, now);
            let pause =
                planned.wake_ms.filter(|_| planned.actions.is_empty()).map_or(0, |at| at - now);
            for action in planned.actions {
                self.execute(action, &mut hooks).await;
            }
            tokio::select! {
                state = self.watch.next() => match state {
                    Some(state) => self.state = state,
                    None => return,
                },
                Some(_) = hooks.next() => {}
                () = tokio::time::sleep(Duration::from_millis(pause.unsigned_abs())) => {}
            }
        }
    }

    async fn execute(&self, action: Action, hooks: &mut Hooks) {
        let shim = Shim::at(&self.dir);
        // A shim that fails shows in the watch.
        match action {
            Action::PreStop { id } => {
                if let Some(container) = self.container(&id).cloned() {
                    let target = Target { id, container, address: self.address, shim };
                    hooks.begin(target, HookType::PreStop);
                }
            }
            Action::Terminate { id } => {
                let _ = shim.signal(&id, stop_signal(self.container(&id), &self.dir, &id)).await;
            }
            Action::Kill { id } => _ = shim.signal(&id, SIGKILL).await,
            _ => {}
        }
    }

    fn container(&self, id: &str) -> Option<&Container> {
        let name = &self.state.containers.get(id)?.name;
        containers(self.pod.spec.as_ref()?).find(|container| container.name == *name)
    }
}

/// The address that the node has given to a pod; none to one in the host's network.
fn pod_address(data_dir: &Path, uid: &str) -> Option<IpAddr> {
    if let Some(address) = pod_network::plugin_address(&data_dir.join("kubelet"), uid) {
        return Some(address.into());
    }
    let text = std::fs::read(data_dir.join("kubelet/addresses.json")).ok()?;
    serde_json::from_slice::<Value>(&text).ok()?["held"][uid].as_str()?.parse().ok()
}
