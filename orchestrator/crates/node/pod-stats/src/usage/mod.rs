//! A day of the usage of this node, its pods and their claims, for the dashboard's graphs.
//!
//! ```text
//! cgroups, /proc ─▶ sampler ─▶ history (rings) ─▶ report ─▶ /stats/usage ─▶ the API server
//!                                 ▲▼
//!                     file: kubelet/usage-history
//! ```
//!
//! `ring`, `history` and `report` are pure. Samples are taken at the multiples of 15 seconds, and as
//! soon as a container has started. Nothing goes into the store.

mod file;
mod history;
mod report;
mod ring;
mod sampler;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use prost::Message as _;
use tasks::run_blocking;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::history::{History, Metric};
use self::report::Query;
use self::ring::Range;
use self::sampler::{Sample, Sampler};
use crate::{Config, PodSource};
use pod_volumes::Volumes;
use pod_volumes::meters::Meter;

/// The saved history, in the data directory's `kubelet/`.
pub const FILE: &str = "usage-history";
/// The shortest time between two passes, and so the shortest over which a rate is taken.
const PAUSE: Duration = Duration::from_secs(1);
/// A crash loses at most this much of the history. A stop loses nothing.
const SAVE_EVERY: Duration = Duration::from_mins(15);

/// The history, and the clock that it goes by.
pub struct Usage {
    config: Config,
    path: PathBuf,
    history: Mutex<History>,
    /// When the machine booted, by the wall clock. That moves only if the clock is set: unlike the
    /// monotonic clock, the uptime goes on during a suspend, which is a gap and no jump.
    booted: Mutex<Option<i64>>,
}

impl Usage {
    /// Reads the history that an earlier kubelet has saved.
    pub fn load(config: Config) -> Self {
        let path = config.data_dir.join("kubelet").join(FILE);
        let mut history = file::load(&path);
        let now = Timestamp::now().as_second();
        // The clock was set back meanwhile, by at least this much.
        history.shift((now - history.node.updated).min(0));
        Self { config, path, history: Mutex::new(history), booted: Mutex::new(boot_time(now)) }
    }

    /// The time in seconds since 1970. If the clock was set, the history is moved with it first.
    fn now(&self) -> i64 {
        let mut known = self.booted.lock();
        let now = Timestamp::now().as_second();
        if let (Some(old), Some(new)) = (*known, boot_time(now))
            && (new - old).abs() >= Range::HOUR.step
        {
            self.history.lock().shift(new - old);
            *known = Some(new);
        }
        now
    }

    fn record(&self, now: i64, Sample { node, pods }: Sample) {
        let mut history = self.history.lock();
        for (pod, points) in pods {
            let record = history.pod(&pod);
            for (container, metric, value) in points {
                record.record(now, &container, metric, value);
            }
        }

        // Expire once in each slot: in the pass that samples the node.
        if !node.is_empty() {
            history.expire(now);
        }
        for (_, metric, value) in node {
            history.node.record(now, "", metric, value);
        }
    }

    fn save(&self) {
        let message = self.history.lock().encode_to_vec();
        if let Err(error) = file::save(&self.path, &message) {
            logging::warn!(file = %self.path.display(), %error, "the usage history cannot be saved");
        }
    }
}

/// Samples until `stop`, and then saves the history.
#[tasks::boxed]
pub async fn run(
    usage: &Arc<Usage>,
    pods: &dyn PodSource,
    volumes: &Volumes,
    stop: CancellationToken,
) {
    let passed = Notify::new();
    let claims = stop.run_until_cancelled(sample_claims(usage, volumes, &passed));
    tokio::join!(sample(usage, pods, &passed, &stop), claims);
}

/// Samples the claims after each pass, so that a slow claim delays no pass. Claims that only have
/// the numbers of a shared file system are left out.
async fn sample_claims(usage: &Usage, volumes: &Volumes, passed: &Notify) {
    loop {
        passed.notified().await;
        let is_own = |meter: &Meter| !matches!(meter, Meter::FileSystem(_));
        let claims = volumes.metrics.measure(&volumes.csi, is_own).await;
        let now = usage.now();
        let mut history = usage.history.lock();
        for (claim, disk) in claims {
            let record = history.claim(&claim.meta);
            record.record(now, "", Metric::Disk, disk.used_bytes as f32);
            if !matches!(claim.meter, Meter::Directory(_)) {
                let usable = disk.used_bytes.saturating_add(disk.available_bytes);
                record.record(now, "", Metric::Capacity, usable as f32);
            }
        }
    }
}

/// Samples the node and its pods until `stop`, and notifies `passed` after each pass.
async fn sample(
    usage: &Arc<Usage>,
    pods: &dyn PodSource,
    passed: &Notify,
    stop: &CancellationToken,
) {
    let save = || {
        let usage = Arc::clone(usage);
        run_blocking(move || usage.save())
    };

    let mut node_ip = usage.config.node_ip.clone();
    let mut sampler = Sampler::new(node_ip.borrow_and_update().primary());
    let mut saved = Instant::now();
    while !stop.is_cancelled() {
        // The address may be on another interface, whose counters have nothing to do with the last.
        if node_ip.has_changed().unwrap_or(false) {
            sampler = Sampler::new(node_ip.borrow_and_update().primary());
        }

        let usage = Arc::clone(usage);
        let views = pods.states();
        let pass = run_blocking(move || {
            let now = usage.now();
            usage.record(now, sampler.sample(&usage.config, views, now));
            (sampler, now)
        });
        let sampled;
        (sampler, sampled) = pass.await;
        passed.notify_one();

        if saved.elapsed() >= SAVE_EVERY {
            save().await;
            saved = Instant::now();
        }
        stop.run_until_cancelled(next_pass(pods, sampled, sampler.has_new_sources())).await;
    }
    save().await;
}

/// Waits for the slot after that of the time `sampled`, or until a container starts. New sources
/// need their second reading, so with them it waits only for [`PAUSE`].
async fn next_pass(pods: &dyn PodSource, sampled: i64, has_new_sources: bool) {
    sleep(PAUSE).await;
    if has_new_sources {
        return;
    }

    let step = Range::HOUR.step;
    let left_ms = (Range::HOUR.slot(sampled) + 1) * step * 1000 - Timestamp::now().as_millisecond();
    // The clock may have been set since.
    let left = Duration::from_millis(left_ms.clamp(0, step * 1000).unsigned_abs());
    let _ = tokio::time::timeout(left, pods.container_started()).await;
}

/// Answers `/stats/usage`. The error says what is wrong with the query. `live` has the uids of the
/// pods that have neither succeeded nor failed.
#[tasks::boxed]
pub async fn report(
    usage: &Arc<Usage>,
    query: &str,
    live: BTreeSet<String>,
) -> Result<String, String> {
    let usage = Arc::clone(usage);
    let query = query.to_owned();
    run_blocking(move || {
        let query = Query::parse(&query, usage.now())?;
        Ok(query.report(&usage.history.lock(), &live))
    })
    .await
}

/// When the machine booted, by the clock that shows `now`.
fn boot_time(now: i64) -> Option<i64> {
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    Some(now - uptime.split_once('.')?.0.parse::<i64>().ok()?)
}
