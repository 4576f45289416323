//! The sizes of the containers' writable layers, for scrapes, which cannot wait for a long walk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tasks::run_blocking;

use crate::{Sample, files};
use node_host::paths;

/// A measurement is reused for this long.
const FRESH: Duration = Duration::from_mins(1);
/// How long a scrape waits for a walk. One that takes longer goes on, for the next scrape.
const WAIT: Duration = Duration::from_secs(1);

/// The bytes of each writable layer, by its container's cgroup.
pub(crate) type Sizes = BTreeMap<String, i64>;

#[derive(Default)]
pub(crate) struct Layers {
    sizes: Arc<Mutex<Sizes>>,
    /// When the last walk ended. Locked during a walk.
    walked: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl Layers {
    /// The latest sizes. Starts a walk if they are old and none is under way.
    pub(crate) async fn sizes(&self, data_dir: &Path, sample: &Arc<Sample>) -> Sizes {
        let idle = Arc::clone(&self.walked).try_lock_owned().ok();
        if let Some(mut walked) = idle.filter(|at| at.is_none_or(|at| at.elapsed() > FRESH)) {
            let data_dir = data_dir.to_owned();
            let sample = Arc::clone(sample);
            let sizes = Arc::clone(&self.sizes);
            let walk = run_blocking(move || {
                let measured = measure(&data_dir, &sample);
                *sizes.lock() = measured;
                *walked = Some(Instant::now());
            });
            let _ = tokio::time::timeout(WAIT, walk).await;
        }
        self.sizes.lock().clone()
    }
}

fn measure(data_dir: &Path, sample: &Sample) -> Sizes {
    let mut sizes = Sizes::new();
    for pod in &sample.pods {
        let dir = paths::pod_dir(data_dir, pod.object.uid());
        for (id, cgroup) in &pod.cgroups {
            sizes.insert(cgroup.clone(), files::layer(&*pod.runtime, &dir, id).bytes);
        }
    }
    sizes
}
