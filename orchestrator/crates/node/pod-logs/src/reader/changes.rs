//! Tells the followers of a container's log when to read on.
//!
//! One task polls a log for as long as it has followers. So hundreds of clients that follow a quiet
//! log cost no more than one.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tasks::run_blocking;
use tokio::sync::watch;
use tokio::task::JoinSet;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The logs that have followers, by the paths of their newest files.
#[derive(Default)]
pub(crate) struct FollowedLogs(Mutex<BTreeMap<PathBuf, Weak<Poller>>>);

/// The task that polls one log. It is aborted when the last follower drops it.
struct Poller {
    changes: watch::Receiver<()>,
    _task: JoinSet<()>,
}

/// The changes of one log, for one follower.
pub(crate) struct LogChanges {
    changes: watch::Receiver<()>,
    _poller: Arc<Poller>,
}

impl FollowedLogs {
    /// Subscribes to the log at `path`. `is_running` tells whether its container may still write.
    pub(crate) fn changes_of(
        &self,
        path: &Path,
        is_running: impl Fn() -> bool + Send + 'static,
    ) -> LogChanges {
        let mut all = self.0.lock();
        all.retain(|_, poller| poller.strong_count() > 0);

        let poller = all.get(path).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (changed, changes) = watch::channel(());
            let mut task = JoinSet::new();
            task.spawn(poll(path.to_owned(), is_running, changed));
            Arc::new(Poller { changes, _task: task })
        });
        all.insert(path.to_owned(), Arc::downgrade(&poller));
        LogChanges { changes: poller.changes.clone(), _poller: poller }
    }
}

impl LogChanges {
    /// Waits until the log has grown or was rotated, or its container has ended. A change since the
    /// previous call counts.
    pub(crate) async fn next(&mut self) {
        // The poller ends before its followers only when tokio shuts down.
        if self.changes.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

async fn poll(path: PathBuf, is_running: impl Fn() -> bool, changed: watch::Sender<()>) {
    let mut last = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let path = path.clone();
        let file = run_blocking(move || path.symlink_metadata().ok()).await;
        let file = file.map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));

        let now = (file, is_running());
        if last.replace(now) != Some(now) {
            changed.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn one_task_polls_and_all_followers_learn_of_each_change() {
        let folder = tempfile::tempdir().expect("a folder");
        let (logs, path) = (FollowedLogs::default(), folder.path().join("0.log"));
        let is_running = Arc::new(AtomicBool::new(true));
        let follow = |_| {
            let is_running = Arc::clone(&is_running);
            logs.changes_of(&path, move || is_running.load(Ordering::SeqCst))
        };
        let (_stalled, mut followers) = (follow(0), Vec::from_iter((0..100).map(follow)));
        assert_eq!(Arc::strong_count(&is_running), 2, "only the first one's check is kept");
        join_all(followers.iter_mut().map(LogChanges::next)).await;
        std::fs::write(&path, "a line").expect("the folder is ours");
        join_all(followers.iter_mut().map(LogChanges::next)).await;
        is_running.store(false, Ordering::SeqCst);
        join_all(followers.iter_mut().map(LogChanges::next)).await;
    }
}
