//! A member's backup with one configuration: runs the writer while the member leads.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use base::blocking::run_blocking;
use futures_util::FutureExt as _;
use jiff::SignedDuration;
use store_config::BackupConfig;
use store_engine::logging;
use store_engine::random::Random;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::monitor::Activity;
use super::{Error, Member, now, writer};

/// How long a former leader writes on. That covers the time that its successor needs to begin, and
/// the last entries of a cluster whose members all stop.
const HANDOVER: Duration = Duration::from_secs(2);
/// How long a member that stops waits for its last changes to be saved.
const STOP_DEADLINE: Duration = Duration::from_secs(3);
/// How long a follower keeps an entry, in case the leader has not saved it. Bookkeeping may wait for
/// half of that.
const FOLLOWER_AGE_MAX: SignedDuration = SignedDuration::from_mins(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PANIC_PAUSE: Duration = Duration::from_secs(10);

/// Where a member's configuration comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Embedder,
    OwnFlags,
    /// The published flags, which may not be meant for this machine.
    Cluster,
}

/// All that a writer works with.
pub(super) struct Service<'a> {
    pub(super) member: &'a Member,
    pub(super) config: BackupConfig,
    pub(super) source: Source,
    /// The generation of the replicated settings; `None` if an embedder keeps the settings.
    pub(super) generation: Option<u64>,
    pub(super) random: Random,
    /// Notified when the passphrase does not open the timeline.
    pub(super) passphrase_refused: Notify,
}

impl Service<'_> {
    /// Runs until `stop` is cancelled and the last changes are saved.
    pub(super) async fn run(&self, stop: &CancellationToken) {
        let monitor = &self.member.monitor;
        monitor.turn_on(&self.config);
        loop {
            // A leader that is stopped right after its start still saves its changes.
            tokio::select! {
                biased;
                () = self.follow() => {}
                () = stop.cancelled() => return,
            }

            monitor.begin();
            tokio::select! {
                () = self.write(stop) => {}
                () = self.leadership_ended() => {}
                () = stop.cancelled().then(|()| sleep(STOP_DEADLINE)) => {
                    logging::warn!("the member stops before its last changes are in the backup");
                }
            }
            monitor.end();

            if stop.is_cancelled() {
                return;
            }
        }
    }

    /// Reads the passphrase's file after each refusal, until it holds another passphrase.
    pub(super) async fn passphrase_corrected(&self) -> BackupConfig {
        loop {
            self.passphrase_refused.notified().await;
            if let Some(flags) = self.config.flags.clone()
                && let Ok(config) = run_blocking(move || flags.open()).await
                && config.location.passphrase() != self.config.location.passphrase()
            {
                return config;
            }
        }
    }

    /// Runs the writer, and turns a panic, as in the S3 client, into a failure that is reported.
    async fn write(&self, stop: &CancellationToken) {
        if AssertUnwindSafe(writer::run(self, stop).boxed()).catch_unwind().await.is_err() {
            let error = Error::Local("the backup writer has panicked, and starts again".to_owned());
            self.member.monitor.attempted::<()>(Activity::Changes, Err(error));
            stop.run_until_cancelled(sleep(PANIC_PAUSE)).await;
        }
    }

    /// Returns when this member leads.
    async fn follow(&self) {
        while timeout(CHECK_INTERVAL, self.leads(true)).await.is_err() {
            let oldest = now() - FOLLOWER_AGE_MAX;
            self.member.monitor.buffer().drop_while(|change| change.time < oldest);
        }
    }

    /// Waits until this member leads, or until it does not.
    async fn leads(&self, wanted: bool) {
        let mut leadership = self.member.raft.subscribe();
        if leadership.wait_for(|leadership| leadership.ready == wanted).await.is_err() {
            std::future::pending().await
        }
    }

    async fn leadership_ended(&self) {
        loop {
            self.leads(false).await;
            self.member.monitor.update(|status| status.is_writer = false);
            self.member.monitor.wake.notify_one();
            if timeout(HANDOVER, self.leads(true)).await.is_err() {
                return;
            }
            self.member.monitor.update(|status| status.is_writer = true);
        }
    }
}
