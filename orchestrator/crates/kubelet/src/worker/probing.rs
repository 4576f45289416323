//! The probes of one pod's running containers: a task for each, and what they found.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::super::pod::plan::{Unhealthy, newest};
use super::super::pod::status::container_id;
use super::super::pod::wish::millis;
use super::super::probes::{Answer, Purpose, Schedule, Target, ask, of, timing};
use super::now_ms;
use shim::{ContainerPhase, ContainerState, Shim, State};

/// Verdicts that wait to be read by the worker.
const VERDICTS: usize = 16;
/// How often a question that cannot be asked is tried.
const TRIES: usize = 3;

/// What a probe found.
#[derive(Debug)]
pub(super) struct Verdict {
    /// The container's id.
    pub(super) id: String,
    /// Which probe.
    pub(super) purpose: Purpose,
    /// The changed verdict, if this answer changed it.
    changed: Option<bool>,
    /// The probe's own grace for a container that it has stopped.
    grace_ms: Option<i64>,
    /// What the answer was, unless all is well.
    pub(super) answer: Answer,
}

/// What probes follow.
pub(super) struct Scene<'a> {
    /// The pod as it is wished.
    pub(super) pod: &'a Pod,
    /// What holds the containers, and what it says.
    pub(super) shim: &'a Shim,
    pub(super) state: &'a State,
    /// The last status that was told: what a former kubelet found out is in it.
    pub(super) status: &'a Value,
    /// Where the pod is reached, once it is.
    pub(super) address: Option<IpAddr>,
    /// The containers are being stopped, or soon will be.
    pub(super) stopping: bool,
    /// Containers whose `postStart` hook runs: nobody asks them yet.
    pub(super) starting: &'a dyn Fn(&str) -> bool,
}

impl<'a> Scene<'a> {
    /// Running containers that may have probes: main containers and sidecars.
    fn running(&self) -> BTreeMap<&'a String, (&'a ContainerState, &'a Container)> {
        let spec = self.pod.spec.as_ref();
        let init = spec.and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
        let sidecars = init.iter().filter(|one| one.restart_policy.as_deref() == Some("Always"));
        let main = spec.into_iter().flat_map(|spec| &spec.containers);
        main.chain(sidecars)
            .filter_map(|container| {
                let (id, one) = newest(self.state, &container.name)?;
                let up = one.phase == ContainerPhase::Running && !(self.starting)(id);
                up.then_some((id, (one, container)))
            })
            .collect()
    }
}

/// All probes of a pod.
pub(super) struct Probes {
    tasks: JoinSet<()>,
    asked: BTreeMap<String, Asked>,
    sender: mpsc::Sender<Verdict>,
    verdicts: mpsc::Receiver<Verdict>,
}

/// One running container.
struct Asked {
    tasks: BTreeMap<Purpose, AbortHandle>,
    ready: bool,
    started: bool,
    /// A former kubelet asked this container before.
    resumed: bool,
    unhealthy: Option<Unhealthy>,
}

impl Default for Probes {
    fn default() -> Self {
        let (sender, verdicts) = mpsc::channel(VERDICTS);
        Self { tasks: JoinSet::new(), asked: BTreeMap::new(), sender, verdicts }
    }
}

impl Probes {
    /// Asks every running container what is to be asked of it now, and nobody else.
    pub(super) fn follow(&mut self, scene: &Scene<'_>) {
        let running = scene.running();
        self.asked.retain(|id, asked| {
            let keep = running.contains_key(id);
            if !keep {
                asked.tasks.values().for_each(AbortHandle::abort);
            }
            keep
        });
        for (id, (one, container)) in running {
            let asked = self.asked.entry(id.clone()).or_insert_with(|| {
                let uid = scene.pod.metadata.uid.as_deref().unwrap_or_default();
                Asked::new(container, scene.status, &container_id(uid, id))
            });
            let wanted = asked.wanted(container, scene.stopping);
            asked.tasks.retain(|purpose, task| {
                let keep = wanted.contains(purpose);
                if !keep {
                    task.abort();
                }
                keep
            });
            let Some(address) = scene.address else { continue };
            for purpose in wanted {
                if asked.tasks.contains_key(&purpose) {
                    continue;
                }
                let Some(schedule) = asked.schedule(container, purpose, one.started_ms) else {
                    continue;
                };
                let target = Target {
                    id: id.clone(),
                    container: container.clone(),
                    address,
                    shim: scene.shim.clone(),
                };
                let probing = probe(target, purpose, schedule, self.sender.clone());
                asked.tasks.insert(purpose, self.tasks.spawn(probing));
            }
        }
        // Reap what ended or was aborted.
        while self.tasks.try_join_next().is_some() {}
    }

    /// Whether traffic may be sent to the container.
    pub(super) fn ready(&self, id: &str) -> bool {
        self.asked.get(id).is_some_and(|asked| asked.ready && asked.started)
    }

    /// Whether the container has come up.
    pub(super) fn started(&self, id: &str) -> bool {
        self.asked.get(id).is_some_and(|asked| asked.started)
    }

    /// Every container that has come up.
    pub(super) fn all_started(&self) -> BTreeSet<String> {
        self.asked.iter().filter(|(_, one)| one.started).map(|(id, _)| id.clone()).collect()
    }

    /// Containers that have to be stopped for their probes' sake.
    pub(super) fn unhealthy(&self) -> BTreeMap<String, Unhealthy> {
        self.asked
            .iter()
            .filter_map(|(id, asked)| Some((id.clone(), asked.unhealthy.clone()?)))
            .collect()
    }

    /// The next verdict, already taken into account. Never ends.
    pub(super) async fn next(&mut self) -> Option<Verdict> {
        loop {
            let verdict = self.verdicts.recv().await?;
            // What was on its way when its probe was stopped is no news.
            let asked = self.asked.get_mut(&verdict.id);
            let Some(asked) = asked.filter(|asked| asked.tasks.contains_key(&verdict.purpose))
            else {
                continue;
            };
            asked.take(&verdict);
            return Some(verdict);
        }
    }
}

impl Asked {
    /// A container as it begins, or as the status of a former kubelet knows it.
    fn new(container: &Container, status: &Value, id: &str) -> Self {
        let has = |purpose| of(container, purpose).is_some();
        let (ready, started) = told(status, id);
        Self {
            tasks: BTreeMap::new(),
            ready: ready || !has(Purpose::Readiness),
            started: started || !has(Purpose::Startup),
            resumed: started,
            unhealthy: None,
        }
    }

    /// What is to be asked now: startup first, then the others; once it stops, only whether traffic
    /// may still be sent.
    fn wanted(&self, container: &Container, stopping: bool) -> Vec<Purpose> {
        let wanted: &[Purpose] = match (self.started, stopping) {
            (false, false) if self.unhealthy.is_none() => &[Purpose::Startup],
            (false, _) => &[],
            (true, false) if self.unhealthy.is_none() => &[Purpose::Readiness, Purpose::Liveness],
            (true, _) => &[Purpose::Readiness],
        };
        wanted.iter().copied().filter(|purpose| of(container, *purpose).is_some()).collect()
    }

    fn schedule(
        &self,
        container: &Container,
        purpose: Purpose,
        started_ms: i64,
    ) -> Option<Schedule> {
        let probe = of(container, purpose)?;
        let now = now_ms();
        // Who is not known to be ready is asked at once: somebody waits for it.
        let known = self.resumed && (self.ready || purpose != Purpose::Readiness);
        Some(if known {
            Schedule::resumed(probe, purpose, started_ms, now, rand::random())
        } else {
            Schedule::new(probe, purpose, started_ms, now)
        })
    }

    fn take(&mut self, verdict: &Verdict) {
        match (verdict.purpose, verdict.changed) {
            (Purpose::Readiness, Some(good)) => self.ready = good,
            (Purpose::Startup, Some(true)) => self.started = true,
            (Purpose::Startup | Purpose::Liveness, Some(false)) => {
                self.unhealthy = Some(Unhealthy {
                    why: format!("failed {} probe", verdict.purpose.text().to_lowercase()),
                    grace_ms: verdict.grace_ms,
                });
            }
            (Purpose::Liveness, Some(true)) | (_, None) => {}
        }
    }
}

/// What a status tells of the container with this id: whether it is ready, whether it has come up.
fn told(status: &Value, id: &str) -> (bool, bool) {
    let list = |name: &str| status.get(name).and_then(Value::as_array).into_iter().flatten();
    let mut containers = list("containerStatuses").chain(list("initContainerStatuses"));
    let Some(container) = containers.find(|one| one["containerID"] == id) else {
        return (false, false);
    };
    // Somebody who missed the node's heartbeat may have declared the whole pod not ready.
    let pod_ready = list("conditions").any(|one| one["type"] == "Ready" && one["status"] == "True");
    (pod_ready && container["ready"] == true, container["started"] == true)
}

/// Asks once more, and once more, if the question itself fails.
async fn ask_again(probe: &Probe, target: &Target) -> Answer {
    let mut answer = ask(probe, target).await;
    for _ in 1..TRIES {
        if !matches!(answer, Answer::Unasked(_)) {
            break;
        }
        answer = ask(probe, target).await;
    }
    answer
}

/// Asks one container for one purpose, again and again, until the verdict ends it.
async fn probe(
    target: Target,
    purpose: Purpose,
    mut schedule: Schedule,
    verdicts: mpsc::Sender<Verdict>,
) {
    let Some(probe) = of(&target.container, purpose) else { return };
    let timing = timing(probe);
    // A clock that was set back must not silence the probe.
    let pause_max = timing.period.max(timing.initial_delay);
    let grace_ms = probe.termination_grace_period_seconds.map(millis);
    loop {
        let pause = u64::try_from(schedule.next_ms() - now_ms()).unwrap_or(0);
        tokio::time::sleep(Duration::from_millis(pause).min(pause_max)).await;
        let answer = ask_again(probe, &target).await;
        let taken = match &answer {
            Answer::Good | Answer::Doubtful(_) => schedule.take(true, now_ms()),
            Answer::Bad(_) => schedule.take(false, now_ms()),
            Answer::Unasked(_) => schedule.skip(now_ms()),
        };
        if taken.verdict.is_some() || (taken.counted && answer != Answer::Good) {
            let id = target.id.clone();
            let verdict = Verdict { id, purpose, changed: taken.verdict, grace_ms, answer };
            if verdicts.send(verdict).await.is_err() {
                return;
            }
        }
        match (purpose, taken.verdict) {
            (Purpose::Startup, Some(_)) | (Purpose::Liveness, Some(false)) => return,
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
        let asked = Asked::new(&container, &Value::Null, "id");
        assert_eq!(asked.wanted(&container, false), [Purpose::Readiness, Purpose::Liveness]);
        assert_eq!(asked.wanted(&container, true), [Purpose::Readiness]);
    }
}
