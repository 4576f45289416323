//! Freezes the pods of a volume, and makes sure that they are thawed.
//!
//! | if | they are thawed by |
//! |---|---|
//! | the pause ends, times out, or loses its master | dropping the [`Pause`] |
//! | the kubelet dies or hangs | a [`ThawWatchdog`], at once or just after the bound |
//! | both die | the next kubelet, from a record |

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedMutexGuard, watch};

use super::gate::Permit;
use super::{hook, users};
use crate::host::shims;
use crate::worker::run_blocking;
use crate::{Shared, cgroup};
use cgroupfs::freezer;
use shim::ThawWatchdog;
use volume_files::{Error, ErrorKind, Paused, Result, Writers, async_trait};

/// In the data directory: the cgroups that may be frozen, one a line. A reboot needs no record.
const RECORD: &str = "kubelet/frozen-cgroups";
/// How long after the bound the watchdog steps in.
const WATCHDOG_DELAY: Duration = Duration::from_millis(200);
const POLL_PERIOD: Duration = Duration::from_millis(2);

/// The uids of the pods that are frozen now.
#[derive(Debug, Clone, Default)]
pub(crate) struct FrozenPods(watch::Sender<BTreeSet<String>>);

impl FrozenPods {
    /// Runs `probe` until one run does not overlap a pause of the pod.
    pub(crate) async fn outside_pauses<F: Future>(
        &self,
        uid: &str,
        probe: impl Fn() -> F,
    ) -> F::Output {
        loop {
            self.wait_until(uid, false).await;
            let mut probing = std::pin::pin!(probe());
            tokio::select! {
                biased;
                () = self.wait_until(uid, true) => {}
                result = &mut probing => return result,
            }
            probing.await;
        }
    }

    async fn wait_until(&self, uid: &str, is_frozen: bool) {
        // The sender is `self`, so this cannot fail.
        let _ = self.0.subscribe().wait_for(|uids| uids.contains(uid) == is_frozen).await;
    }
}

/// The pods that use a volume, whichever they are at the time.
pub(super) struct Pods {
    pub(super) shared: Arc<Shared>,
    pub(super) volume: String,
}

impl Pods {
    async fn users(&self) -> io::Result<Vec<users::User>> {
        let (shared, volume) = (Arc::clone(&self.shared), self.volume.clone());
        run_blocking(move || users::of(&shared, &volume)).await
    }
}

#[async_trait]
impl Writers for Pods {
    async fn prepare(&self) -> Result<()> {
        for pod in self.users().await?.into_iter().filter_map(|user| user.object) {
            hook::run(&self.shared, &pod).await?;
        }
        Ok(())
    }

    async fn pause(&self, bound: Duration) -> Result<Box<dyn Paused>> {
        let copies = &self.shared.copies;
        let turn = Arc::clone(&copies.pause_turn).lock_owned().await;
        let permit = copies.gate.pause(&self.volume).await?;
        let running = self.users().await?.into_iter();
        let (uids, cgroups): (BTreeSet<_>, Vec<_>) =
            running.filter_map(|user| Some((user.uid, user.cgroup?))).unzip();
        let mut pause = Pause {
            cgroups,
            since: None,
            record: self.shared.config.data_dir.join(RECORD),
            frozen: copies.frozen.clone(),
            watchdog: None,
            _permit: permit,
            _turn: turn,
        };
        if !uids.is_empty() {
            let frozen = pause.freeze(&self.shared, uids, bound).await;
            frozen.map_err(|error| error.context("freezing the volume's pods"))?;
        }
        Ok(Box::new(pause))
    }
}

struct Pause {
    cgroups: Vec<String>,
    since: Option<Instant>,
    record: PathBuf,
    frozen: FrozenPods,
    watchdog: Option<ThawWatchdog>,
    _permit: Permit,
    _turn: OwnedMutexGuard<()>,
}

impl Pause {
    async fn freeze(
        &mut self,
        shared: &Shared,
        uids: BTreeSet<String>,
        bound: Duration,
    ) -> Result<()> {
        let config = &shared.config;
        base::file::write_unsynced(&self.record, self.cgroups.join("\n").as_bytes(), 0o600)?;
        let watchdog = ThawWatchdog::spawn(&config.program, &self.cgroups, bound + WATCHDOG_DELAY)?;
        let watchdog = self.watchdog.insert(watchdog);
        // systemd kills what is in the kubelet's cgroup together with it.
        let (beside_shims, pid) = (shims::cgroup(&config.cgroup_root), watchdog.pid());
        let join = move || pid.map_or(Ok(()), |pid| cgroupfs::join(&beside_shims, pid));
        if let Err(error) = run_blocking(join).await {
            logging::warn!(%error, "the watchdog of a pause stays in the kubelet's cgroup");
        }
        watchdog.arm().await?;
        self.frozen.0.send_replace(uids);
        let since = *self.since.insert(Instant::now());
        for cgroup in &self.cgroups {
            freezer::freeze(cgroup)
                .or_else(|error| has_ended(cgroup).then_some(()).ok_or(error))?;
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
}

impl Drop for Pause {
    fn drop(&mut self) {
        if !self.cgroups.is_empty() {
            thaw(self.cgroups.iter().map(String::as_str), &self.record);
            self.frozen.0.send_replace(BTreeSet::new());
        }
    }
}

/// Thaws what a kubelet that died in a pause has recorded.
pub(super) fn thaw_recorded(data_dir: &Path) {
    let record = data_dir.join(RECORD);
    if let Ok(text) = std::fs::read_to_string(&record) {
        thaw(text.lines().filter(|line| !line.trim_matches('/').is_empty()), &record);
    }
}

/// The record stays if a cgroup cannot be thawed.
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
        let probe = || async {
            runs.set(runs.get() + 1);
            if runs.get() == 1 {
                frozen.0.send_replace(["other".to_owned(), "pod".to_owned()].into());
                tokio::task::yield_now().await;
            }
            runs.get()
        };
        let mut probing = Box::pin(frozen.outside_pauses("pod", probe));
        for _ in 0..3 {
            assert_eq!((&mut probing).now_or_never(), None);
        }
        assert_eq!(runs.get(), 1);
        frozen.0.send_replace(["other".to_owned()].into());
        assert_eq!(probing.await, 2);
    }
}
