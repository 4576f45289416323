//! The backup's task on a member: runs the writer while the member leads, and logs its troubles.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Monitor, Owner, now, writer};
use crate::config::BackupConfig;
use crate::engine::Reader;
use crate::raft;
use crate::random::Random;

/// How long a former leader writes on. That covers the time that its successor needs to begin, and
/// the last entries of a cluster whose members all stop.
const HANDOVER: Duration = Duration::from_secs(2);
/// How long a member that stops waits for its last changes to be saved.
const STOP_DEADLINE: Duration = Duration::from_secs(3);
const STOP_POLL: Duration = Duration::from_millis(5);
/// How long a follower keeps an entry, in case the leader has not saved it.
const FOLLOWER_AGE_MAX: SignedDuration = SignedDuration::from_mins(5);
/// A backup that is so much further behind than its interval is logged, at most so often.
const LAG_WARNING: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// All that a member's backup works with.
pub(crate) struct Service {
    pub(crate) config: BackupConfig,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) reader: Reader,
    pub(crate) raft: raft::Handle,
    /// The cluster as this member knows it now.
    pub(crate) owner: Box<dyn Fn() -> Owner + Send + Sync>,
    pub(crate) random: Random,
}

impl Service {
    /// Runs until `stop` is cancelled and the last changes are saved.
    pub(crate) async fn run(self, stop: CancellationToken) {
        while stop.run_until_cancelled(self.follow()).await.is_some() {
            self.monitor.begin();
            tokio::select! {
                never = writer::run(&self) => match never {},
                never = self.log_troubles() => match never {},
                () = self.leadership_ended() => {}
                () = self.drain(&stop) => return,
            }
        }
    }

    /// Returns when this member leads.
    async fn follow(&self) {
        while timeout(CHECK_INTERVAL, self.leads(true)).await.is_err() {
            let oldest = now() - FOLLOWER_AGE_MAX;
            self.monitor.buffer().drop_while(|change| change.time < oldest);
        }
    }

    /// Waits until this member leads, or until it does not.
    async fn leads(&self, wanted: bool) {
        let mut leadership = self.raft.subscribe();
        if leadership.wait_for(|leadership| leadership.ready == wanted).await.is_err() {
            std::future::pending().await
        }
    }

    async fn leadership_ended(&self) {
        loop {
            self.leads(false).await;
            self.monitor.update(|status| status.is_writer = false);
            self.monitor.wake.notify_one();
            if timeout(HANDOVER, self.leads(true)).await.is_err() {
                return;
            }
            self.monitor.update(|status| status.is_writer = true);
        }
    }

    async fn drain(&self, stop: &CancellationToken) {
        stop.cancelled().await;
        let saved = async {
            while self.monitor.is_behind() {
                self.monitor.wake.notify_one();
                sleep(STOP_POLL).await;
            }
        };
        if timeout(STOP_DEADLINE, saved).await.is_err() {
            tracing::warn!("the member stops before its last changes are in the backup");
        }
    }

    async fn log_troubles(&self) -> Infallible {
        let mut logged: Option<Instant> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let status = self.monitor.status();
            let (lag, saved) = (status.lag, status.saved.map(|saved| saved.revision));
            let is_late = lag > self.config.interval.saturating_add(LAG_WARNING);
            if status.error.is_none() && !is_late {
                if logged.take().is_some() && status.is_writer {
                    tracing::info!("saved-revision" = saved, "the backup has caught up");
                }
            } else if logged.is_none_or(|logged| logged.elapsed() >= WARNING_INTERVAL) {
                logged = Some(Instant::now());
                let error = status.error;
                tracing::warn!(error, ?lag, "saved-revision" = saved, "the backup is behind");
            }
        }
    }
}
