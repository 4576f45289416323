//! Resource usage of the node and its pods: `/stats/summary` and the pages below `/metrics`.
//!
//! Samples are taken on request only. The CPU rate covers the time since the previous sample;
//! without a recent one, the request takes two samples a second apart.

mod access;
mod cadvisor;
pub(crate) mod counters;
pub(crate) mod files;
pub(crate) mod kubelet;
mod layers;
mod render;
pub(crate) mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::Mutex;
use tokio::time::Instant;

pub(super) use self::access::{Scrapers, authorize, subresources};
use super::{Shared, cgroup};
use crate::running::PodView;
use crate::runtime::PodRuntime;
use api::Object;
use api::resources::PodResources;
use shim::{ContainerPhase, State};
use tasks::run_blocking;

/// A sample is reused for this long.
const FRESH: Duration = Duration::from_secs(5);
/// Bounds of the window over which a rate is computed.
const WINDOW_MIN: Duration = Duration::from_secs(1);
const WINDOW_MAX: Duration = Duration::from_secs(90);

/// The latest sample. Its lock serializes requests.
#[derive(Default)]
pub(super) struct Stats {
    last: Mutex<Option<Arc<Sample>>>,
    /// Held while the pods' files are counted, which goes on when a client has given up.
    walk: Arc<Mutex<()>>,
    layers: layers::Layers,
}

struct Sample {
    taken: Instant,
    time: Timestamp,
    window: Duration,
    /// By cgroup.
    usage: BTreeMap<String, Usage>,
    pods: Vec<Pod>,
}

struct Usage {
    cpu_ns: i64,
    nano_cores: i64,
    memory: counters::Memory,
}

/// A pod with those of its containers that run.
struct Pod {
    object: Arc<Object>,
    cgroup: String,
    state: State,
    runtime: Arc<dyn PodRuntime>,
    /// Those of the containers, by their ids.
    cgroups: BTreeMap<String, String>,
}

impl Stats {
    /// The Summary API. Without `full` it reports CPU and memory only.
    pub(super) async fn summary(&self, shared: &Arc<Shared>, full: bool) -> String {
        let mut last = self.last.lock().await;
        let sample = match last.clone().filter(|last| last.taken.elapsed() < WINDOW_MAX) {
            Some(last) if last.taken.elapsed() < FRESH => last,
            Some(last) => Sample::take(shared, Some(last)).await,
            None => {
                let first = Sample::take(shared, None).await;
                tokio::time::sleep(WINDOW_MIN).await;
                Sample::take(shared, Some(first)).await
            }
        };
        *last = Some(Arc::clone(&sample));
        drop(last);
        let shared = Arc::clone(shared);
        let claims = match full {
            true => shared.volumes.measure(&shared.csi, |_| true).await,
            false => Vec::new(),
        };
        let claims = claims.into_iter().map(|(claim, disk)| (claim.meta.key(), disk)).collect();
        let walk = if full { Some(Arc::clone(&self.walk).lock_owned().await) } else { None };
        let render = move || render::summary(&sample, &shared, &claims, walk.is_some()).to_string();
        run_blocking(render).await
    }

    /// The counters of [`resource_metrics`] and more, as cAdvisor names them.
    pub(super) async fn cadvisor_metrics(&self, shared: &Arc<Shared>) -> String {
        let sample = Sample::take(shared, None).await;
        let layers = self.layers.sizes(shared, &sample).await;
        let data_dir = shared.config.data_dir.clone();
        run_blocking(move || cadvisor::page(&sample, &layers, &data_dir)).await
    }
}

/// The present counters in the text format of Prometheus.
pub(super) async fn resource_metrics(shared: &Arc<Shared>) -> String {
    render::prometheus(&*Sample::take(shared, None).await)
}

impl Sample {
    async fn take(shared: &Arc<Shared>, before: Option<Arc<Self>>) -> Arc<Self> {
        let shared = Arc::clone(shared);
        Arc::new(run_blocking(move || Self::read(&shared, before.as_deref())).await)
    }

    fn read(shared: &Shared, before: Option<&Self>) -> Self {
        let taken = Instant::now();
        let time = Timestamp::now();
        let window = before.map_or(WINDOW_MIN, |before| taken - before.taken);
        let mut usage = BTreeMap::new();
        let mut pods = Vec::new();
        let mut count = |group: String, started_ms: i64| {
            let Some((cpu_ns, memory)) = counters::cpu(&group).zip(counters::memory(&group)) else {
                return;
            };
            // A cgroup that is new has counted from its start.
            let (used_ns, span_ms) = match before.and_then(|before| before.usage.get(&group)) {
                Some(old) if old.cpu_ns <= cpu_ns => {
                    (cpu_ns - old.cpu_ns, window.as_millis().try_into().unwrap_or(i64::MAX))
                }
                _ => (cpu_ns, time.as_millisecond() - started_ms),
            };
            let nano_cores = used_ns.saturating_mul(1000) / span_ms.max(1000);
            usage.insert(group, Usage { cpu_ns, nano_cores, memory });
        };
        count(counters::ROOT.to_owned(), 0);
        for PodView { object, mut state, runtime } in shared.running.states() {
            state.containers.retain(|_, container| container.phase == ContainerPhase::Running);
            let Some(since) = state.containers.values().map(|container| container.started_ms).min()
            else {
                continue;
            };
            let class = PodResources::of(&object).qos_class();
            let cgroup = cgroup::of_pod(&shared.config.cgroup_root, class, object.uid());
            count(cgroup.clone(), since);
            let mut cgroups = BTreeMap::new();
            for (id, one) in &state.containers {
                let group = runtime.container_cgroup(&cgroup, id);
                count(group.clone(), one.started_ms);
                cgroups.insert(id.clone(), group);
            }
            pods.push(Pod { object, cgroup, state, runtime, cgroups });
        }
        Self { taken, time, window, usage, pods }
    }
}
