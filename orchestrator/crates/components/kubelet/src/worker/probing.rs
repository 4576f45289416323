//! The probe manager of one pod: a task per probe of each running container, and their results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Probe};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::clock::{now_ms, steady_ms};
use super::{Hooks, ManagedPod, Sandbox};
use crate::Shared;
use crate::pod::desired::millis;
use crate::pod::plan::Unhealthy;
use crate::probes::{ProbeResult, ProbeTarget, ProbeType, Schedule, of, probe_once};
use api::Key;
use controller_runtime::Severity;
use pod_spec::container::latest_attempt;
use shim::{ContainerPhase, ContainerState};

/// Capacity of the queue of probe updates.
const UPDATES_MAX: usize = 16;
/// How often a probe that cannot be run is tried.
const TRIES: usize = 3;

/// A probe result for the worker.
#[derive(Debug)]
pub(super) struct ProbeUpdate {
    /// The container's id.
    id: String,
    /// Which probe.
    probe_type: ProbeType,
    /// Whether the probe passes, if this result changed that.
    changed: Option<bool>,
    /// The probe's own grace period, for a container that it stops.
    grace_ms: Option<i64>,
    /// The result itself.
    result: ProbeResult,
}

impl ProbeUpdate {
    /// Emits an event for a probe result other than success.
    pub(super) fn report(&self, pod: &ManagedPod, sandbox: &Sandbox) {
        let probe = self.probe_type.text();
        let (reason, text) = match &self.result {
            ProbeResult::Success => return,
            ProbeResult::Warning(text) => {
                ("ProbeWarning", format!("{probe} probe warning: {text}"))
            }
            ProbeResult::Failure(text) => ("Unhealthy", format!("{probe} probe failed: {text}")),
            ProbeResult::Unknown(text) => (
                "Unhealthy",
                format!("{probe} probe errored and resulted in unknown state: {text}"),
            ),
        };
        pod.container_event(sandbox.container_name(&self.id), Severity::Warning, reason, text);
    }
}

/// The pod's state, which decides the probes to run.
pub(super) struct ProbeContext<'a> {
    pub(super) pod: &'a ManagedPod,
    pub(super) sandbox: &'a Sandbox,
    /// The last status written, which holds an earlier kubelet's probe results.
    pub(super) status: &'a Value,
    /// The containers are being stopped, or soon will be.
    pub(super) stopping: bool,
    /// A container is not probed while its `postStart` hook runs.
    pub(super) hooks: &'a Hooks,
}

impl<'a> ProbeContext<'a> {
    /// Running containers that may have probes: main containers and sidecars.
    fn running(&self) -> BTreeMap<&'a String, (&'a ContainerState, &'a Container)> {
        let spec = self.pod.spec();
        let init = spec.init_containers.iter().flatten();
        let sidecars = init.filter(|init| init.restart_policy.as_deref() == Some("Always"));
        let main = spec.containers.iter();
        main.chain(sidecars)
            .filter_map(|container| {
                let (id, state) = latest_attempt(self.sandbox.state(), &container.name)?;
                let up = state.phase == ContainerPhase::Running && !self.hooks.is_starting(id);
                up.then_some((id, (state, container)))
            })
            .collect()
    }
}

/// All probes of a pod.
pub(super) struct Probes {
    tasks: JoinSet<()>,
    containers: BTreeMap<String, ContainerProbes>,
    /// The address that the tasks probe. In the host's network it changes with the node's.
    address: Option<IpAddr>,
    sender: mpsc::Sender<ProbeUpdate>,
    updates: mpsc::Receiver<ProbeUpdate>,
}

/// The probe tasks and results of one running container.
struct ContainerProbes {
    tasks: BTreeMap<ProbeType, AbortHandle>,
    ready: bool,
    started: bool,
    /// This container was probed before: by an earlier kubelet, or at another address.
    resumed: bool,
    unhealthy: Option<Unhealthy>,
}

impl Default for Probes {
    fn default() -> Self {
        let (sender, updates) = mpsc::channel(UPDATES_MAX);
        Self { tasks: JoinSet::new(), containers: BTreeMap::new(), address: None, sender, updates }
    }
}

impl Probes {
    /// Starts the probes that running containers need now, and stops all others.
    pub(super) fn follow(&mut self, context: &ProbeContext<'_>) {
        let address = context.sandbox.pod_ip(context.pod).map(|addresses| addresses.primary());
        let has_moved = std::mem::replace(&mut self.address, address) != address;
        let running = context.running();
        self.containers.retain(|id, probes| {
            let keep = running.contains_key(id);
            if !keep {
                probes.tasks.values().for_each(AbortHandle::abort);
            }
            keep
        });

        for (id, (state, container)) in running {
            let probes = self.containers.entry(id.clone()).or_insert_with(|| {
                let container_id = context.pod.reported_container_id(context.status, id);
                ContainerProbes::new(container, context.status, &container_id)
            });
            probes.resumed |= has_moved && !probes.tasks.is_empty();
            let active = probes.active(container, context.stopping);
            probes.tasks.retain(|probe_type, task| {
                let keep = active.contains(probe_type) && !has_moved;
                if !keep {
                    task.abort();
                }
                keep
            });

            let Some(address) = address else { continue };
            for probe_type in active {
                if probes.tasks.contains_key(&probe_type) {
                    continue;
                }
                let Some(schedule) = probes.schedule(container, probe_type, state.started_ms)
                else {
                    continue;
                };

                let target = ProbeTarget {
                    id: id.clone(),
                    container: container.clone(),
                    address,
                    runtime: Arc::clone(context.pod.runtime()),
                };
                let shared = Arc::clone(context.pod.shared());
                let pod = (context.pod.key().clone(), context.pod.uid().to_owned());
                let probing = probe(target, probe_type, schedule, self.sender.clone(), shared, pod);
                probes.tasks.insert(probe_type, self.tasks.spawn(probing));
            }
        }

        // Reap what ended or was aborted.
        while self.tasks.try_join_next().is_some() {}
    }

    /// Whether traffic may be sent to the container.
    pub(super) fn ready(&self, id: &str) -> bool {
        self.containers.get(id).is_some_and(|probes| probes.ready && probes.started)
    }

    /// Whether the container has passed its startup probe, or has none.
    pub(super) fn started(&self, id: &str) -> bool {
        self.containers.get(id).is_some_and(|probes| probes.started)
    }

    /// Every container that is [`Self::started`].
    pub(super) fn all_started(&self) -> BTreeSet<String> {
        self.containers
            .iter()
            .filter(|(_, probes)| probes.started)
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Containers to stop because a startup or liveness probe failed.
    pub(super) fn unhealthy(&self) -> BTreeMap<String, Unhealthy> {
        self.containers
            .iter()
            .filter_map(|(id, probes)| Some((id.clone(), probes.unhealthy.clone()?)))
            .collect()
    }

    /// The next update, already applied. Never returns `None`.
    pub(super) async fn next(&mut self) -> Option<ProbeUpdate> {
        loop {
            let update = self.updates.recv().await?;
            // Ignore updates of probes that were stopped meanwhile.
            let probes = self.containers.get_mut(&update.id);
            let Some(probes) =
                probes.filter(|probes| probes.tasks.contains_key(&update.probe_type))
            else {
                continue;
            };

            probes.record(&update);
            return Some(update);
        }
    }
}

impl ContainerProbes {
    /// The initial state of a container, resumed from an earlier kubelet's status if that lists it.
    fn new(container: &Container, status: &Value, id: &str) -> Self {
        let has = |probe_type| of(container, probe_type).is_some();
        let (ready, started) = reported_readiness(status, id);
        Self {
            tasks: BTreeMap::new(),
            ready: ready || !has(ProbeType::Readiness),
            started: started || !has(ProbeType::Startup),
            resumed: started,
            unhealthy: None,
        }
    }

    /// The probes to run now: startup first, then readiness and liveness; only readiness once the
    /// container is being stopped.
    fn active(&self, container: &Container, stopping: bool) -> Vec<ProbeType> {
        let active: &[ProbeType] = match (self.started, stopping) {
            (false, false) if self.unhealthy.is_none() => &[ProbeType::Startup],
            (false, _) => &[],
            (true, false) if self.unhealthy.is_none() => {
                &[ProbeType::Readiness, ProbeType::Liveness]
            }
            (true, _) => &[ProbeType::Readiness],
        };
        active.iter().copied().filter(|probe_type| of(container, *probe_type).is_some()).collect()
    }

    /// The schedule of a container's probe, if it has one of this type.
    fn schedule(
        &self,
        container: &Container,
        probe_type: ProbeType,
        started_ms: i64,
    ) -> Option<Schedule> {
        let probe = of(container, probe_type)?;
        // Probes run on the monotonic clock, so that a jump neither hastens nor silences them.
        let now = steady_ms();
        let started_ms = now - (now_ms() - started_ms).max(0);

        // A container not known to be ready is probed at once: traffic waits for it.
        let known = self.resumed && (self.ready || probe_type != ProbeType::Readiness);
        Some(if known {
            Schedule::resumed(probe, probe_type, started_ms, now, rand::random())
        } else {
            Schedule::new(probe, probe_type, started_ms, now)
        })
    }

    fn record(&mut self, update: &ProbeUpdate) {
        match (update.probe_type, update.changed) {
            (ProbeType::Readiness, Some(success)) => self.ready = success,
            (ProbeType::Startup, Some(true)) => self.started = true,
            (ProbeType::Startup | ProbeType::Liveness, Some(false)) => {
                self.unhealthy = Some(Unhealthy {
                    why: format!("failed {} probe", update.probe_type.text().to_lowercase()),
                    grace_ms: update.grace_ms,
                });
            }
            (ProbeType::Liveness, Some(true)) | (_, None) => {}
        }
    }
}

/// The `ready` and `started` that a status reports for the container with this id.
fn reported_readiness(status: &Value, id: &str) -> (bool, bool) {
    let list = |name: &str| status.get(name).and_then(Value::as_array).into_iter().flatten();
    let mut containers = list("containerStatuses").chain(list("initContainerStatuses"));
    let Some(container) = containers.find(|container| container["containerID"] == id) else {
        return (false, false);
    };

    // The node controller may have marked the whole pod not ready after missed heartbeats.
    let pod_ready = list("conditions")
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    (pod_ready && container["ready"] == true, container["started"] == true)
}

/// Runs a probe, up to [`TRIES`] times while its result is unknown.
async fn run_probe_with_retries(probe: &Probe, target: &ProbeTarget) -> ProbeResult {
    let mut result = probe_once(probe, target).await;
    for _ in 1..TRIES {
        if !matches!(result, ProbeResult::Unknown(_)) {
            break;
        }
        result = probe_once(probe, target).await;
    }
    result
}

/// Runs one probe of one container periodically, until a startup probe has a verdict or a liveness
/// probe fails.
async fn probe(
    target: ProbeTarget,
    probe_type: ProbeType,
    mut schedule: Schedule,
    updates: mpsc::Sender<ProbeUpdate>,
    shared: Arc<Shared>,
    (pod, uid): (Key, String),
) {
    let Some(probe) = of(&target.container, probe_type) else { return };
    let grace_ms = probe.termination_grace_period_seconds.map(millis);
    loop {
        let pause = u64::try_from(schedule.next_ms() - steady_ms()).unwrap_or(0);
        tokio::time::sleep(Duration::from_millis(pause)).await;

        // A pod that is frozen for the copy of a volume cannot answer, which is no failure.
        let run = || run_probe_with_retries(probe, &target);
        let result = shared.copies.frozen.outside_pauses(&uid, run).await;
        shared.node.running.count_probe(&pod, &target.container.name, probe_type, &result);

        let recorded = match &result {
            ProbeResult::Success | ProbeResult::Warning(_) => schedule.record(true, steady_ms()),
            ProbeResult::Failure(_) => schedule.record(false, steady_ms()),
            ProbeResult::Unknown(_) => schedule.skip(steady_ms()),
        };
        if recorded.verdict.is_some() || (recorded.counted && result != ProbeResult::Success) {
            let id = target.id.clone();
            let update =
                ProbeUpdate { id, probe_type, changed: recorded.verdict, grace_ms, result };
            if updates.send(update).await.is_err() {
                return;
            }
        }

        match (probe_type, recorded.verdict) {
            (ProbeType::Startup, Some(_)) | (ProbeType::Liveness, Some(false)) => return,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_that_stops_is_asked_only_whether_it_takes_traffic() {
        let probe = json!({"tcpSocket": {"port": 80}});
        let container = json!({"name": "c", "livenessProbe": probe, "readinessProbe": probe});
        let container: Container = serde_json::from_value(container).expect("a container");
        let probes = ContainerProbes::new(&container, &Value::Null, "id");
        assert_eq!(probes.active(&container, false), [ProbeType::Readiness, ProbeType::Liveness]);
        assert_eq!(probes.active(&container, true), [ProbeType::Readiness]);
    }
}
