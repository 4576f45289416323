//! The backup's task on a member: finds the settings that apply, and runs the service with them.
//!
//! A member that starts with `--backup-url` publishes its flags, and uses them itself. A member
//! without the flag uses the published ones. `--backup-url none` turns the backup off on all.

use std::sync::Arc;
use std::time::Duration;

use base::blocking::run_blocking;
use futures_util::FutureExt as _;
use store_config::{BackupConfig, BackupFlags};
use store_engine::engine::Reader;
use store_engine::logging;
use store_engine::random::Random;
use store_raft as raft;
use store_server::tasks::grace_period;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::monitor::Activity;
use super::records::{Record as _, Report, Settings, Tenure, Token};
use super::service::{Service, Source};
use super::{Error, Home, Monitor, Owner, progress};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long after a start the log is kept for an embedder that has not set its backup yet.
const EMBEDDER_WAIT: Duration = Duration::from_secs(10 * 60);

/// The parts of a member that its backup uses.
pub struct Member {
    pub monitor: Arc<Monitor>,
    pub reader: Reader,
    pub raft: raft::Handle,
    /// Cancelled once the member has caught up with its cluster.
    pub ready: CancellationToken,
    /// The cluster as this member knows it now.
    pub owner: Box<dyn Fn() -> Owner + Send + Sync>,
    pub home: Home,
}

/// What a member was told about the backup.
pub enum Request {
    /// Nothing: it follows the cluster's settings.
    Follow,
    TurnOff,
    /// An embedder has no backup so far, perhaps because it has not read its settings yet.
    Wait,
    /// A configuration from flags is published; one that an embedder has made is not.
    Use(Box<BackupConfig>),
}

impl Request {
    /// The settings that this member works with, given those of the cluster.
    fn applied_to(&self, cluster: Settings) -> Settings {
        let Self::Use(config) = self else { return cluster };
        let own = config.flags.clone().zip(cluster.flags);
        Settings { flags: own.map(|(own, published)| own.inheriting_from(&published)), ..cluster }
    }

    /// The cluster's settings after this member's start.
    fn published_over(&self, cluster: Settings) -> Settings {
        match (self, &cluster.flags) {
            (Self::TurnOff, flags) if flags.is_some() || cluster.generation == 0 => {
                Settings { flags: None, generation: cluster.generation + 1 }
            }
            (Self::Use(config), None) => Settings { flags: config.flags.clone(), ..cluster },
            _ => self.applied_to(cluster),
        }
    }

    /// Reads this machine's credentials and passphrase. Blocks.
    fn open(&self, flags: &BackupFlags) -> Result<BackupConfig, Error> {
        match self {
            Self::Use(config) if config.flags.as_ref() == Some(flags) => Ok((**config).clone()),
            _ => flags.open().map_err(|error| {
                Error::Local(format!("the cluster's backup settings cannot be used: {error}"))
            }),
        }
    }
}

impl Member {
    /// Runs until `stop` is cancelled and the last changes are saved.
    pub async fn run(self: Arc<Self>, request: Request, stop: CancellationToken) {
        tokio::select! {
            biased;
            () = self.ready.cancelled() => self.monitor.join(),
            () = stop.cancelled() => return,
        }
        match request {
            Request::Use(config) if config.flags.is_none() => {
                progress::during(&self, self.serve(*config, Source::Embedder, None, &stop).boxed())
                    .await;
            }
            Request::Wait => self.keep_log_for_embedder(&stop).await,
            request => self.follow_settings(Arc::new(request), &stop).await,
        }
    }

    async fn keep_log_for_embedder(&self, stop: &CancellationToken) {
        if stop.run_until_cancelled(sleep(EMBEDDER_WAIT)).await.is_some() {
            self.monitor.turn_off();
        }
    }

    async fn follow_settings(&self, mut request: Arc<Request>, stop: &CancellationToken) {
        tokio::select! {
            () = self.publish(&request) => {}
            () = grace_period(stop) => return,
        }

        let generation_at_start = self.settings().generation;
        loop {
            // Turning the backup off cancels the flags and the passphrase that a member started with.
            let published = self.settings();
            if published.generation != generation_at_start {
                request = Arc::new(Request::Follow);
            }

            let settings = request.applied_to(published);
            let outdated = stop.child_token();
            let watch = async {
                stop.run_until_cancelled(self.settings_changed(&request, &settings)).await;
                outdated.cancel();
            };
            tokio::join!(watch, self.run_settings(&request, &settings, &outdated));

            if stop.is_cancelled() {
                return;
            }
        }
    }

    fn settings(&self) -> Settings {
        Settings::read(&self.reader).unwrap_or_default()
    }

    async fn publish(&self, request: &Request) {
        loop {
            let current = self.settings();
            let wanted = request.published_over(current.clone());
            if wanted == current {
                return;
            }
            if self.raft.propose(wanted.command()).await.is_ok() {
                if let Some((old, new)) = current.flags.zip(wanted.flags) {
                    let flags = new.differences(&old).join(", ");
                    logging::info!(flags, "this member has changed the cluster's backup settings");
                }
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn settings_changed(&self, request: &Request, in_use: &Settings) {
        let is_encrypted =
            |it: &Settings| it.flags.as_ref().is_some_and(BackupFlags::has_passphrase);
        while request.applied_to(self.settings()) == *in_use {
            // A member that started at the same moment may have published flags without ours.
            if is_encrypted(in_use) && !is_encrypted(&self.settings()) {
                self.publish(request).await;
            }
            self.monitor.settings_changed.notified().await;
        }
    }

    async fn run_settings(
        &self,
        request: &Arc<Request>,
        settings: &Settings,
        stop: &CancellationToken,
    ) {
        let Some(flags) = &settings.flags else {
            if settings.generation == 0 {
                return self.keep_log_for_embedder(stop).await;
            }
            logging::info!("the cluster's backup is turned off");
            return self.monitor.turn_off();
        };

        let source = match **request {
            Request::Use(_) => Source::OwnFlags,
            _ => Source::Cluster,
        };
        self.monitor.expect_backup();
        let work = async {
            // A missing file of credentials may appear at any time.
            loop {
                let request = Arc::clone(request);
                let flags = flags.clone();
                let opened = run_blocking(move || request.open(&flags)).await;
                if let Some(config) = self.monitor.attempted(Activity::Settings, opened) {
                    return self.serve(config, source, Some(settings.generation), stop).await;
                }
                if stop.run_until_cancelled(sleep(RETRY_PAUSE)).await.is_none() {
                    return;
                }
            }
        };
        progress::during(self, work.boxed()).await;
    }

    async fn serve(
        &self,
        config: BackupConfig,
        source: Source,
        generation: Option<u64>,
        stop: &CancellationToken,
    ) {
        let mut service = Service {
            member: self,
            config,
            source,
            generation,
            random: Random::from_system(),
            passphrase_refused: Notify::new(),
        };
        loop {
            service.config = tokio::select! {
                () = service.run(stop) => return,
                config = service.passphrase_corrected() => config,
            };
            self.monitor.end();
        }
    }

    /// All tokens in the replicated state.
    pub(super) fn tokens(&self) -> Vec<Token> {
        let mut tokens = Tenure::read(&self.reader).unwrap_or_default().tokens;
        tokens.extend(Report::read(&self.reader).and_then(|report| report.writer));
        tokens
    }

    /// Whether this process has seen a writer at work, or has heard from one that has.
    pub(super) fn is_witness(&self) -> bool {
        if self.tokens().iter().any(|token| token.entry >= self.monitor.joined()) {
            self.monitor.witnessed.cancel();
        }
        self.monitor.witnessed.is_cancelled()
    }

    /// Asks a quorum, since a deposed leader may not know yet.
    pub(super) async fn is_confirmed_leader(&self) -> bool {
        self.raft.read_index().await.is_ok() && self.raft.status().is_leader
    }

    /// See [`Home::settle`]. After a failure, heartbeats still tell a copy from its running original.
    pub(super) async fn settle(&self) {
        let home = self.home.clone();
        if let Err(error) = run_blocking(move || home.settle()).await {
            logging::warn!(%error, "cannot record the identity of the data directory");
        }
    }
}
