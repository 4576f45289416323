//! Serves earlier objects from the backups to the API server, for `rewind`.
//!
//! A master holds one moment at a time, in a temporary store. The first request for a moment has it
//! [unpacked](crate::backup::unpack), and is told to retry. The store is removed once it is unused.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use api::Status;
use api::status::Details;
use apiserver::BackedUpObjects;
use backup_state::settings::Local;
use host::data_dir::STORE;
use master_runtime::Context;

use super::Service;
use crate::backup::unpack::{self, NotHeld};
use crate::datastore::{maintenance, secrets_encrypt};

/// The folder of the temporary store, in the data directory.
const FOLDER: &str = "backup-moment";
/// A moment that was not read for so long gives way to another.
const TURN_IDLE: Duration = Duration::from_secs(5);
/// An unpacked moment gives way to another after so long, even while it is read.
const TURN_MAX: Duration = Duration::from_mins(5);
/// A moment that was not read for so long is removed.
const IDLE_MAX: Duration = Duration::from_mins(2);
const IDLE_POLL: Duration = Duration::from_millis(200);

/// The moment that clients ask for.
#[derive(Default)]
pub(super) struct State {
    turn: Mutex<Option<Turn>>,
    asked: Notify,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Wanted {
    at: Timestamp,
    location: Option<String>,
}

struct Turn {
    wanted: Wanted,
    last_read: Instant,
    phase: Phase,
}

enum Phase {
    Queued,
    Unpacking,
    Ready { objects: BackedUpObjects, since: Instant },
    Failed(Status),
}

impl apiserver::Backups for Service {
    fn objects_at(&self, at: Timestamp, location: Option<&str>) -> Result<BackedUpObjects, Status> {
        let wanted = Wanted { at, location: location.map(str::to_owned) };
        let mut current = self.past.turn.lock();
        let turn = match current.take() {
            Some(turn) if turn.wanted == wanted => current.insert(turn),
            Some(turn) if !turn.gives_way() => {
                *current = Some(turn);
                return Err(preparing("the master is reading another time from the backups"));
            }
            _ => {
                self.past.asked.notify_one();
                current.insert(Turn { wanted, last_read: Instant::now(), phase: Phase::Queued })
            }
        };

        turn.last_read = Instant::now();
        match &turn.phase {
            Phase::Queued | Phase::Unpacking => {
                Err(preparing(&format!("the master is reading the backup of {at:.0}")))
            }
            Phase::Ready { objects, .. } => Ok(objects.clone()),
            // The next request tries again, since the user may have mended the cause.
            Phase::Failed(status) => {
                let status = status.clone();
                *current = None;
                Err(status)
            }
        }
    }
}

impl Turn {
    fn gives_way(&self) -> bool {
        let is_overdue =
            matches!(self.phase, Phase::Ready { since, .. } if since.elapsed() > TURN_MAX);
        is_overdue || self.last_read.elapsed() > TURN_IDLE
    }
}

impl State {
    /// Takes up the queued turn, once there is one.
    async fn next(&self) -> Wanted {
        loop {
            if let Some(turn) = &mut *self.turn.lock()
                && matches!(turn.phase, Phase::Queued)
            {
                turn.phase = Phase::Unpacking;
                return turn.wanted.clone();
            }
            self.asked.notified().await;
        }
    }

    /// Gives the turn that was taken up its result, unless another has replaced it.
    fn finish(&self, phase: Phase) {
        if let Some(turn) = &mut *self.turn.lock()
            && !matches!(turn.phase, Phase::Queued)
        {
            turn.phase = phase;
        }
    }

    /// Waits until the turn that was taken up is replaced or unused.
    async fn ended(&self) {
        loop {
            sleep(IDLE_POLL).await;
            let mut turn = self.turn.lock();
            turn.take_if(|turn| turn.last_read.elapsed() > IDLE_MAX);
            if turn.as_ref().is_none_or(|turn| matches!(turn.phase, Phase::Queued)) {
                return;
            }
        }
    }
}

impl Service {
    /// Unpacks the moments that the API server asks for, until the context's token ends.
    #[tasks::boxed]
    pub async fn serve_past(self: Arc<Self>, context: Context) -> Result<(), !> {
        let folder = self.config.data_dir.join(FOLDER);
        loop {
            // It may also be left from a crash.
            let _ = tokio::fs::remove_dir_all(&folder).await;
            let Some(wanted) = context.token().run_until_cancelled(self.past.next()).await else {
                return Ok(());
            };

            if let Err(error) = Box::pin(self.serve_moment(&wanted, &context)).await {
                let status = if error.is::<NotHeld>() {
                    Status::expired(format!("{error:#}"))
                } else {
                    let why = format!("cannot read the backup of {:.0}: {error:#}", wanted.at);
                    logging::warn!("{why}");
                    Status::new(424, "BackupUnreadable", why)
                };
                self.past.finish(Phase::Failed(status));
            }
        }
    }

    async fn serve_moment(&self, wanted: &Wanted, context: &Context) -> anyhow::Result<()> {
        let token = context.token();
        let ended = || token.run_until_cancelled(self.past.ended());
        let folder = self.config.data_dir.join(FOLDER);

        let unpack = async {
            let sources = self.sources().wait_for(Option::is_some).await?.clone();
            let sources = sources.expect("it was waited for");
            let master = self.master(&Local::read(&self.config.data_dir)?)?;
            let places = sources.places(wanted.location.as_deref()).await?;
            unpack::unpack(&master, &sources, &places, wanted.at, &folder).await
        };
        let unpacked = tokio::select! {
            unpacked = Box::pin(unpack) => unpacked?,
            _ = ended() => return Ok(()),
        };

        maintenance::with_stopped_store(folder.join(STORE), async |store| {
            let revision = tokio::select! {
                revision = unpacked.complete(store, &self.store) => revision?,
                _ = ended() => return Ok(()),
            };
            let objects = BackedUpObjects {
                store: secrets_encrypt::with_keys(store, &folder),
                revision,
                time: unpacked.time,
                location: unpacked.location(),
            };
            self.past.finish(Phase::Ready { objects, since: Instant::now() });
            ended().await;
            Ok(())
        })
        .await
    }
}

fn preparing(message: &str) -> Status {
    let details = Details { retry_after_seconds: Some(1), ..Details::default() };
    Status::new(503, "PreparingBackup", message).with(details)
}
