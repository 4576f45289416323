//! Resource usage of the node and its pods: `/stats/summary` and the pages below `/metrics`.
//!
//! Samples are taken on request only. The CPU rate covers the time since the previous sample;
//! without a recent one, the request takes two samples a second apart.
//!
//! Beside these, [`usage`] keeps a day of history, and [`files`] measures a pod's ephemeral storage.

mod cadvisor;
pub mod files;
mod layers;
mod render;
mod sockets;
pub mod usage;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::Mutex;
use tokio::time::Instant;

use api::Object;
use api::resources::PodResources;
use async_trait::async_trait;
use container_runtime::{ImageService, PodRuntime};
use node_host::{cgroup, counters};
use pod_volumes::Volumes;
use shim::{ContainerPhase, State};
use tasks::run_blocking;

/// A sample is reused for this long.
const FRESH: Duration = Duration::from_secs(5);
/// Bounds of the window over which a rate is computed.
const WINDOW_MIN: Duration = Duration::from_secs(1);
const WINDOW_MAX: Duration = Duration::from_secs(90);

/// The node that is measured.
#[derive(Clone)]
pub struct Config {
    pub node_name: String,
    /// The node's traffic is that of the interface with the first of these addresses.
    pub node_ip: tokio::sync::watch::Receiver<api::Ips>,
    pub data_dir: PathBuf,
    /// The directory of the pods' logs, usually `/var/log/pods`.
    pub log_dir: PathBuf,
    /// The runtime's images, whose disk is reported as `imageFs`.
    pub images: Arc<dyn ImageService>,
    /// The parent cgroup of the node's pods.
    pub cgroup_root: String,
}

/// The pods that are measured.
#[async_trait]
pub trait PodSource: Send + Sync {
    /// Every pod with its containers.
    fn states(&self) -> Vec<PodView>;

    /// Waits until a container has started since the last call. Only one task may call this.
    async fn container_started(&self);
}

/// A pod as its worker has last published it.
pub struct PodView {
    pub object: Arc<Object>,
    pub state: State,
    pub runtime: Arc<dyn PodRuntime>,
}

/// Answers requests for the present usage.
pub struct Stats {
    config: Arc<Config>,
    pods: Arc<dyn PodSource>,
    volumes: Arc<Volumes>,
    /// The latest sample. Its lock serializes requests.
    last: Mutex<Option<Arc<Sample>>>,
    /// Held while the pods' files are counted, which goes on when a client has given up.
    walk: Arc<Mutex<()>>,
    /// Held while the pods' sockets are listed, so that this takes one thread at most.
    socket_reader: Arc<Mutex<()>>,
    layers: layers::Layers,
}

/// The counters of the node, its pods and their containers at one moment.
struct Sample {
    taken: Instant,
    time: Timestamp,
    /// The time since the previous sample, over which the CPU rates are taken.
    window: Duration,
    /// The usage of each cgroup, by its path.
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
    /// The containers' cgroups, by container id.
    cgroups: BTreeMap<String, String>,
}

impl Stats {
    pub fn new(config: Config, pods: Arc<dyn PodSource>, volumes: Arc<Volumes>) -> Self {
        Self {
            config: Arc::new(config),
            pods,
            volumes,
            last: Mutex::default(),
            walk: Arc::default(),
            socket_reader: Arc::default(),
            layers: layers::Layers::default(),
        }
    }

    /// The Summary API. Without `full` it reports CPU and memory only.
    #[tasks::boxed]
    pub async fn summary(&self, full: bool) -> String {
        let mut last = self.last.lock().await;
        let sample = match last.clone().filter(|last| last.taken.elapsed() < WINDOW_MAX) {
            Some(last) if last.taken.elapsed() < FRESH => last,
            Some(last) => self.sample(Some(last)).await,
            None => {
                let first = self.sample(None).await;
                tokio::time::sleep(WINDOW_MIN).await;
                self.sample(Some(first)).await
            }
        };
        *last = Some(Arc::clone(&sample));
        drop(last);

        let config = Arc::clone(&self.config);
        let volumes = self.volumes.metrics.clone();
        let claims = match full {
            true => volumes.measure(&self.volumes.csi, |_| true).await,
            false => Vec::new(),
        };
        let claims = claims.into_iter().map(|(claim, disk)| (claim.meta.key(), disk)).collect();

        // The closure owns the guard, so the lock is held until the walk ends.
        let walk = if full { Some(Arc::clone(&self.walk).lock_owned().await) } else { None };
        let render = move || {
            render::summary(&sample, &config, &volumes, &claims, walk.is_some()).to_string()
        };
        run_blocking(render).await
    }

    /// The counters of [`Self::resource_metrics`] and more, as cAdvisor names them.
    #[tasks::boxed]
    pub async fn cadvisor_metrics(&self) -> String {
        let sample = self.sample(None).await;
        let layers = self.layers.sizes(&self.config.data_dir, &sample).await;
        let data_dir = self.config.data_dir.clone();
        run_blocking(move || cadvisor::page(&sample, &layers, &data_dir)).await
    }

    /// The present counters in the text format of Prometheus.
    #[tasks::boxed]
    pub async fn resource_metrics(&self) -> String {
        render::prometheus(&*self.sample(None).await)
    }

    /// Takes a sample, with the CPU rates since `before`.
    async fn sample(&self, before: Option<Arc<Sample>>) -> Arc<Sample> {
        let config = Arc::clone(&self.config);
        let pods = Arc::clone(&self.pods);
        let read = move || Sample::read(&config.cgroup_root, pods.states(), before.as_deref());
        Arc::new(run_blocking(read).await)
    }
}

impl Sample {
    fn read(cgroup_root: &str, views: Vec<PodView>, before: Option<&Self>) -> Self {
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
        for PodView { object, mut state, runtime } in views {
            state.containers.retain(|_, container| container.phase == ContainerPhase::Running);
            let Some(since) = state.containers.values().map(|container| container.started_ms).min()
            else {
                continue;
            };

            let class = PodResources::of(&object).qos_class();
            let cgroup = cgroup::of_pod(cgroup_root, class, object.uid());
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
