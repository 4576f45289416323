//! Freezes the pods of a volume, and makes sure that they are thawed.
//!
//! | if | they are thawed by |
//! |---|---|
//! | the pause ends, times out, or loses its master | dropping the [`Pause`] |
//! | the kubelet dies or hangs | a [`ThawWatchdog`], at once or just after the bound |
//! | both die | the next kubelet, from a record |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use linux::cgroupfs::freezer;
use shim::ThawWatchdog;
use tasks::run_blocking;
use volume_files::{Error, ErrorKind, Paused, Result, Writers, async_trait};

use super::gate::Permit;
use super::pod_locks::{PodGuard, PodLocks};
use super::{Config, VolumeCopies, hook, users};
use node_host::{cgroup, shims};

/// The folder, below the data directory, with the records of pauses.
const RECORD_FOLDER: &str = "kubelet";
/// Begins the name of each pause's record, which lists its cgroups, one a line.
const RECORD_PREFIX: &str = "frozen-cgroups";
/// How long after the bound the watchdog steps in.
const WATCHDOG_DELAY: Duration = Duration::from_millis(200);
const POLL_PERIOD: Duration = Duration::from_millis(2);

/// The pods that are frozen now. Each is in one pause at a time, whose end thaws it.
#[derive(Debug, Clone, Default)]
pub struct FrozenPods(PodLocks);

impl FrozenPods {
    /// Runs `probe` until one run does not overlap a pause of the pod.
    pub async fn outside_pauses<F: Future>(&self, uid: &str, probe: impl Fn() -> F) -> F::Output {
        loop {
            self.0.wait_until(uid, false).await;
            let mut probing = std::pin::pin!(probe());
            tokio::select! {
                biased;
                () = self.0.wait_until(uid, true) => {}
                result = &mut probing => return result,
            }

            // A pause has begun. Let the probe finish, and discard its result.
            probing.await;
        }
    }
}

/// The pods that use any of some volumes, whichever they are at the time.
pub(super) struct Pods {
    copies: Arc<VolumeCopies>,
    volumes: Vec<String>,
    /// The lock on the pods whose hooks have run for this copy.
    hook_guard: Mutex<Option<PodGuard>>,
}

impl Pods {
    pub(super) fn new(copies: Arc<VolumeCopies>, volumes: Vec<String>) -> Self {
        Self { copies, volumes, hook_guard: Mutex::new(None) }
    }

    /// Each pod once, however many of the volumes it has.
    async fn users(&self) -> io::Result<Vec<users::User>> {
        let copies = Arc::clone(&self.copies);
        let volumes = self.volumes.clone();
        run_blocking(move || {
            let mut by_uid = BTreeMap::new();
            for volume in &volumes {
                for user in users::of(&copies, volume)? {
                    if user.cgroup.is_some() || !by_uid.contains_key(&user.uid) {
                        by_uid.insert(user.uid.clone(), user);
                    }
                }
            }
            Ok(by_uid.into_values().collect())
        })
        .await
    }
}

#[async_trait]
impl Writers for Pods {
    async fn prepare(&self) -> Result<()> {
        let pods = self.users().await?.into_iter().filter_map(|user| user.object);
        let pods = Vec::from_iter(pods.filter(|pod| hook::is_declared(pod)));
        let uids = pods.iter().map(|pod| pod.uid().to_owned()).collect();
        let guard = self.copies.hooks.lock(uids).await;

        for pod in pods {
            hook::run(&*self.copies.pods, &pod).await?;
        }
        *self.hook_guard.lock() = Some(guard);
        Ok(())
    }

    fn release(&self) {
        *self.hook_guard.lock() = None;
    }

    async fn pause(&self, bound: Duration) -> Result<Box<dyn Paused>> {
        let copies = &self.copies;
        let permit = copies.gate.pause(&self.volumes).await?;
        let running = self.users().await?.into_iter();
        let (uids, cgroups): (BTreeSet<_>, Vec<_>) =
            running.filter_map(|user| Some((user.uid, user.cgroup?))).unzip();

        // No other pause has the same pod, so its uid makes the name unique.
        let name = format!("{RECORD_PREFIX}-{}", uids.first().map_or("", String::as_str));
        let record = self.copies.config.data_dir.join(RECORD_FOLDER).join(name);
        let guard = copies.frozen.0.lock(uids).await;
        let mut pause =
            Pause { cgroups, since: None, record, watchdog: None, _permit: permit, _guard: guard };
        if !pause.cgroups.is_empty() {
            let frozen = pause.freeze(&copies.config, bound).await;
            frozen.map_err(|error| error.context("freezing the volume's pods"))?;
        }
        Ok(Box::new(pause))
    }
}

/// The frozen pods of one copy. Dropping it thaws them.
struct Pause {
    cgroups: Vec<String>,
    /// When the freezing began; `None` if there was no pod to freeze.
    since: Option<Instant>,
    record: PathBuf,
    watchdog: Option<ThawWatchdog>,
    _permit: Permit,
    /// Dropped after the watchdog, which must not thaw the next pause.
    _guard: PodGuard,
}

impl Pause {
    /// Freezes the cgroups, and waits for at most `bound` until all their processes have stopped.
    async fn freeze(&mut self, config: &Config, bound: Duration) -> Result<()> {
        // The record and the watchdog come first, so that no crash leaves a pod frozen.
        base::file::write_unsynced(&self.record, self.cgroups.join("\n").as_bytes(), 0o600)?;
        let watchdog = ThawWatchdog::spawn(&config.program, &self.cgroups, bound + WATCHDOG_DELAY)?;
        let watchdog = self.watchdog.insert(watchdog);

        // systemd kills what is in the kubelet's cgroup together with it.
        let beside_shims = shims::cgroup(&config.cgroup_root);
        let pid = watchdog.pid();
        let join = move || pid.map_or(Ok(()), |pid| linux::cgroupfs::join(&beside_shims, pid));
        if let Err(error) = run_blocking(join).await {
            logging::warn!(%error, "the watchdog of a pause stays in the kubelet's cgroup");
        }
        watchdog.arm().await?;

        let since = *self.since.insert(Instant::now());
        for cgroup in &self.cgroups {
            if let Err(error) = freezer::freeze(cgroup)
                && !has_ended(cgroup)
            {
                return Err(error.into());
            }
        }

        while !self.is_intact() {
            if since.elapsed() >= bound {
                let why = "a process does not stop, and may be waiting for a disk";
                return Err(Error::new(ErrorKind::PauseExceeded, why));
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }
}

fn has_ended(cgroup: &str) -> bool {
    cgroup::processes(cgroup).is_empty()
}

impl Paused for Pause {
    fn since(&self) -> Option<Instant> {
        self.since
    }

    fn is_intact(&self) -> bool {
        // A pod that was thawed to be killed may have written once more.
        let is_still =
            |cgroup: &String| freezer::is_frozen(cgroup).unwrap_or_else(|_| has_ended(cgroup));
        self.cgroups.iter().all(is_still)
    }

    fn pids(&self) -> Option<Vec<i32>> {
        Some(self.cgroups.iter().flat_map(|cgroup| cgroup::processes(cgroup)).collect())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if !self.cgroups.is_empty() {
            thaw(self.cgroups.iter().map(String::as_str), &self.record);
        }
    }
}

/// Thaws what a kubelet that died in a pause has recorded.
pub(super) fn thaw_recorded(data_dir: &Path) {
    for file in std::fs::read_dir(data_dir.join(RECORD_FOLDER)).into_iter().flatten().flatten() {
        if file.file_name().to_string_lossy().starts_with(RECORD_PREFIX)
            && let Ok(text) = std::fs::read_to_string(file.path())
        {
            thaw(text.lines().filter(|line| !line.trim_matches('/').is_empty()), &file.path());
        }
    }
}

/// Thaws the cgroups and removes their record. The record stays if one cannot be thawed.
fn thaw<'a>(cgroups: impl Iterator<Item = &'a str>, record: &Path) {
    match cgroups.map(freezer::thaw).fold(Ok(()), Result::and) {
        Ok(()) => drop(std::fs::remove_file(record)),
        Err(error) => logging::error!(%error, "a pod cannot be thawed"),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_probe_that_a_pause_interrupts_is_run_again_after_it() {
        let (frozen, runs) = (FrozenPods::default(), Cell::new(0));
        let _other = frozen.0.lock(["other".to_owned()].into()).await;
        let pause = Cell::new(None);
        let probe = || async {
            runs.set(runs.get() + 1);
            if runs.get() == 1 {
                pause.set(Some(frozen.0.lock(["pod".to_owned()].into()).await));
                tokio::task::yield_now().await;
            }
            runs.get()
        };
        let mut probing = Box::pin(frozen.outside_pauses("pod", probe));
        for _ in 0..3 {
            assert_eq!((&mut probing).now_or_never(), None);
        }
        assert_eq!(runs.get(), 1);
        pause.set(None);
        assert_eq!(probing.await, 2);
    }
}
