//! The node's logs beyond the life of their pods: the async side of [`pod_logs::archive`].
//!
//! Workers announce their containers and release their logs. One loop learns from inotify which
//! files the shims write, has the archive catch up, and wakes those who follow. While no container
//! writes it sleeps.

mod access;
mod inotify;
pub(crate) mod search;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use api::Key;
use controller_runtime::Cache;
use controller_runtime::view::Namespace;
use pod_logs::archive::{Archive, Run};
use tasks::run_blocking;

pub use self::access::ACCESS_LOG_DIR;
use self::inotify::{Event, Inotify};
use crate::eviction::Pressure;
use crate::{Config, Shared};

/// The archive's directory, in the data directory. `down` leaves it.
pub(crate) const DIRECTORY: &str = "kept-logs";
/// The least time between two passes, and so the delay of a followed line.
const PAUSE: Duration = Duration::from_millis(100);
/// How long new lines wait for a pass if nobody follows them.
const PAUSE_UNFOLLOWED: Duration = Duration::from_secs(5);
/// The time between two checks of all files, if inotify is not available.
const POLL: Duration = Duration::from_secs(1);
/// The longest sleep: the clock may jump, and the disk may have room again.
const SLEEP_MAX: Duration = Duration::from_mins(10);

/// The archive, and the means to learn of its changes.
pub(crate) struct KeptLogs {
    pub(crate) archive: Archive,
    pub(crate) shipped: pod_logs::sink::Metrics,
    namespaces: Cache<Namespace>,
    node_name: String,
    access_dir: PathBuf,
    /// A namespace, or the folder of its access log, has come or gone.
    namespaces_changed: Arc<Notify>,
    inotify: Inotify,
    /// Asks for a pass.
    due: Notify,
    changed: watch::Sender<()>,
    searches: search::Limits,
}

impl KeptLogs {
    pub(crate) fn new(context: &controller_runtime::Context, config: &Config) -> Self {
        let namespaces: Cache<Namespace> = context.caches.get();
        let cache = namespaces.clone();
        let uid = move |name: &str| Some(cache.get(&Key::cluster(name))?.meta.uid.clone());
        let archive =
            Archive::new(config.data_dir.join(DIRECTORY), config.log_retention, Box::new(uid));
        if !config.log_sinks.sinks.is_empty() {
            archive.await_shipping();
        }

        Self {
            archive,
            shipped: pod_logs::sink::Metrics::default(),
            namespaces,
            node_name: config.node_name.clone(),
            access_dir: config.data_dir.join(ACCESS_LOG_DIR),
            namespaces_changed: Arc::default(),
            inotify: Inotify::new(),
            due: Notify::new(),
            changed: watch::Sender::new(()),
            searches: search::Limits::default(),
        }
    }

    /// Notifies when [`Archive::changes`] may have news.
    pub(crate) fn changed(&self) -> watch::Receiver<()> {
        // Lines may be waiting for a pass that was put off.
        self.due.notify_one();
        self.changed.subscribe()
    }

    /// Tells the archive which container writes the log at `path`.
    pub(crate) fn announce(&self, path: PathBuf, run: Run) {
        if !run.ended
            && let Some(directory) = path.parent()
        {
            self.inotify.watch(directory);
        }
        self.archive.announce(path, run);
        self.due.notify_one();
    }

    /// Archives the logs at or below `path`, and removes their files.
    pub(crate) async fn release(&self, path: &Path) {
        let archive = self.archive.clone();
        let path = path.to_owned();
        run_blocking(move || archive.release(&path)).await;
        self.due.notify_one();
    }

    /// Removes half of the archive, for a disk that is short. Returns whether anything was removed.
    pub(crate) async fn shrink(&self) -> bool {
        let archive = self.archive.clone();
        let has_shrunk = run_blocking(move || archive.halve()).await;
        if has_shrunk {
            logging::info!("half of the kept logs were removed to free disk space");
        }
        has_shrunk
    }

    /// Passes inotify's events to the archive. Returns whether they can wait: a rotation cannot.
    fn touch(&self, events: Vec<Event>) -> bool {
        let can_wait = events.iter().all(|event| matches!(event, Event::Written(_)));
        for event in events {
            match event {
                Event::Created(path) if path.parent() == Some(&self.access_dir) => {
                    self.namespaces_changed.notify_one();
                }
                Event::Written(path) | Event::Created(path) => self.archive.touch(path),
                Event::Missed => {
                    self.archive.touch_all();
                    self.namespaces_changed.notify_one();
                }
            }
        }
        can_wait && self.changed.receiver_count() == 0
    }

    /// Tells the archive whenever a namespace or its access log comes or goes.
    async fn follow_namespaces(&self) {
        let notify = Arc::clone(&self.namespaces_changed);
        self.namespaces.subscribe(move |change| {
            if change.old.map(|namespace| &namespace.meta.uid)
                != change.new.map(|namespace| &namespace.meta.uid)
            {
                notify.notify_one();
            }
        });

        // The logs of a namespace that the list lacks are removed, so a saved list will not do.
        let is_real = |revision: &i64| *revision > controller_runtime::checkpoint::REVISION;
        let _ = self.namespaces.revisions().wait_for(is_real).await;
        self.make_access_dir().await;
        loop {
            self.find_access_logs().await;
            self.archive.touch_namespaces();
            self.due.notify_one();
            tokio::select! {
                () = self.namespaces_changed.notified() => {}
                () = sleep(PAUSE_UNFOLLOWED), if self.inotify.has_failed() => {}
            }
        }
    }
}

/// Keeps the archive up to date until `stop`.
pub(crate) async fn run(shared: &Shared, stop: CancellationToken) {
    let work = async { tokio::join!(maintain(shared), shared.logs.follow_namespaces()) };
    stop.run_until_cancelled(work).await;
    // A pass may still be writing, and the next kubelet may start in this process.
    let archive = shared.logs.archive.clone();
    run_blocking(move || archive.flush()).await;
}

/// Runs a pass whenever logs are written or one is due.
async fn maintain(shared: &Shared) {
    let logs = &shared.logs;
    let mut due = Instant::now();
    loop {
        let can_wait = tokio::select! {
            events = logs.inotify.next() => logs.touch(events),
            () = logs.due.notified() => false,
            () = sleep_until(due) => false,
        };
        if can_wait {
            due = due.min(Instant::now() + PAUSE_UNFOLLOWED);
        } else {
            due = Instant::now() + pass(shared).await;
        }
        sleep(PAUSE).await;
    }
}

/// Has the archive catch up, and wakes the followers. Returns the time until the next pass, if
/// nothing happens.
async fn pass(shared: &Shared) -> Duration {
    let logs = &shared.logs;
    let archive = shared.logs.archive.clone();
    let may_grow = !shared.node.evictions.pressures.borrow().contains(&Pressure::Disk);
    let is_polling = logs.inotify.has_failed();
    if is_polling {
        archive.touch_all();
    }

    let expiry = run_blocking(move || archive.maintain(Timestamp::now(), may_grow)).await;
    logs.changed.send_replace(());

    let left = expiry.map(|at| Timestamp::now().duration_until(at).try_into().unwrap_or_default());
    left.unwrap_or(SLEEP_MAX).min(if is_polling { POLL } else { SLEEP_MAX })
}

/// Ships the logs to the sinks, if there are any, until `stop`.
pub(crate) async fn ship(shared: &Shared, stop: &CancellationToken) {
    let Shared { config, logs, .. } = shared;
    // As a follower, so that new lines are noticed at once.
    let _following = if config.log_sinks.sinks.is_empty() { None } else { Some(logs.changed()) };
    let node = &config.node_name;
    let dir = &config.data_dir;
    pod_logs::sink::run(&config.log_sinks, &logs.archive, node, dir, &logs.shipped, stop).await;
}
