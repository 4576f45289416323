//! Fills the new directories of an attempt, and stops when the attempt has to end.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;

use api::kinds::PERSISTENT_VOLUME;
use api::object::escape;
use api::volume_requests::{
    Action, Backup, COPIED_BYTES, Damage, Request, STALLED, Status, Transfer, Volume,
};
use api::{Key, Object};
use controller_runtime::Severity;
use master_runtime::Api;
use registry::Subresource;
use volume_files::{Entry, ErrorKind, Kind, Listing, Progress, State, Time};

use crate::client::Target;
use crate::mover::Mover;
use crate::mover::patient::Patient;
use crate::mover::plan::{self, Facts, Outcome, Task};
use crate::mover::prepare::TaskResult;
use crate::mover::write::WAITING;
use crate::restic::Damaged;

/// The interval at which a copy checks that it is still wanted, and reports its progress.
const TICK: Duration = Duration::from_secs(2);
/// The most rounds of copying while the pods still run. Each copies what changed during the last.
const EARLY_ROUNDS_MAX: usize = 3;
/// After a round of so few bytes, another would not shorten the downtime.
const SMALL_BYTES: u64 = 32 << 20;

/// What a running copy shows to its supervisor.
#[derive(Default)]
struct Report {
    progress: Mutex<Progress>,
    /// The error that the copy is waiting out.
    stalled: Mutex<Option<String>>,
}

impl Mover {
    /// Runs [`Task::Copy`] or [`Task::CopyLast`].
    pub(crate) async fn copy(&self, facts: &Facts, task: &Task, api: &Api) -> Outcome {
        let name = &facts.volume.name;
        // Until the copy has come to its end, the attempt counts as interrupted.
        let attempt = self.attempts.lock().remove(name);

        let report = Report::default();
        let copied = async {
            match task {
                Task::CopyLast => self.copy_last(facts, &report.progress).await,
                _ => self.copy_first(facts, &report).await,
            }
        };
        let outcome = tokio::select! {
            copied = Box::pin(copied) => copied.unwrap_or_else(|outcome| outcome),
            outcome = Box::pin(self.supervise(name, &report, api)) => return outcome,
        };

        if matches!(outcome, Outcome::Done | Outcome::Waiting(_)) {
            self.attempts.lock().extend(attempt.map(|generation| (name.clone(), generation)));
        }
        outcome
    }

    /// Reports the progress until the attempt meets an obstacle.
    async fn supervise(&self, name: &str, report: &Report, api: &Api) -> Outcome {
        let key = Key::cluster(name);
        let mut stalled = None;
        loop {
            tokio::time::sleep(TICK).await;
            let Some(facts) = self.facts(&key).await else {
                return Outcome::Failed("the volume is gone".to_owned());
            };
            if let Some(ended) = plan::obstacle(&Facts { is_own_attempt: true, ..facts }) {
                let Status { phase, message, .. } = ended.status.unwrap_or_default();
                let outcome = if phase.is_final() { Outcome::Failed } else { Outcome::Interrupted };
                return outcome(message);
            }

            let former = std::mem::replace(&mut stalled, report.stalled.lock().clone());
            if let (None, Some(why)) = (former, &stalled) {
                self.report(name, (Severity::Warning, WAITING, why.clone()), api);
            }

            let Progress { bytes_done, bytes_total, .. } = *report.progress.lock();
            let text = format!("{bytes_done}/{bytes_total}");
            let set = |stored: &mut Object| {
                stored.set_annotation(COPIED_BYTES, &text);
                match &stalled {
                    Some(why) => stored.set_annotation(STALLED, why),
                    None => {
                        stored.remove(&format!("/metadata/annotations/{}", escape(STALLED)));
                    }
                }
                Ok(())
            };
            if let Err(error) = api.modify(&PERSISTENT_VOLUME, &key, Subresource::Main, set).await {
                logging::debug!(volume = name, %error, "the progress is not written");
            }
        }
    }

    /// Fills the new directories while the pods still run: from a backup, with nothing, or from the
    /// present directory.
    async fn copy_first(&self, facts: &Facts, report: &Report) -> TaskResult<Outcome> {
        let (request, status) = request_and_status(&facts.volume);
        let _permit = self.copying.acquire().await;
        for (member, transfer) in facts.group.iter().zip(&status.transfers) {
            let target = self.target(transfer);
            if let Some(former) = &transfer.resumes {
                let renamed =
                    self.directories.rename(&status.node, name_of(former), &target.directory);
                renamed.await.map_err(|error| failure(&error))?;
            }

            match &transfer.backup {
                Some(backup) => {
                    let restore = self.open_backup(backup, &request).await?;
                    let source = Patient { restore, stalled: &report.stalled, failure: None };
                    self.restore(backup, source, (&status.node, &target), &report.progress).await?;
                }
                None if request.action != Action::Move => {
                    let made = self.make_empty(&status.node, &target).await;
                    made.map_err(|error| failure(&error))?;
                }
                None => {
                    let copied =
                        self.mirror(member, (&status.node, &target), false, &report.progress);
                    copied.await.map_err(|error| failure(&error))?;
                }
            }
        }

        match request.action {
            Action::Move | Action::Restore => return Ok(self.check_budgets(facts).await),
            // The node may have joined again, or someone may have put the directory back.
            Action::RecoverIfLost
                if self.nodes.get(&Key::cluster(facts.volume.node())).is_some() =>
            {
                self.ensure_all_lost(facts).await.map_err(|outcome| match outcome {
                    Outcome::Waiting(why) => Outcome::Interrupted(why),
                    other => other,
                })?;
            }
            Action::Recover | Action::RecoverIfLost => {}
        }
        self.record_restores(&status).await;
        Ok(Outcome::Done)
    }

    /// Copies the last changes, once the node confirms that no pod uses the volumes.
    async fn copy_last(&self, facts: &Facts, progress: &Mutex<Progress>) -> TaskResult<Outcome> {
        let (_, status) = request_and_status(&facts.volume);
        // A pod that was deleted by force runs on for a moment without its object.
        for directory in Vec::from_iter(facts.group.iter().filter_map(|it| it.directory.as_ref())) {
            let found = self.directories.status(&directory.node, name_of(&directory.path)).await;
            if let Some(pod) = found.map_err(|error| failure(&error))?.pods.first() {
                return Ok(Outcome::Waiting(format!("pod {pod} is still stopping")));
            }
        }

        for (member, transfer) in facts.group.iter().zip(&status.transfers) {
            if transfer.backup.is_none() {
                let target = self.target(transfer);
                let copied = self.mirror(member, (&status.node, &target), true, progress).await;
                copied.map_err(|error| failure(&error))?;
            }
        }

        self.record_restores(&status).await;
        Ok(Outcome::Done)
    }

    /// Creates an empty directory with the owner and mode of a new volume.
    async fn make_empty(&self, node: &str, target: &Target) -> volume_files::Result<()> {
        let now = Time { seconds: Timestamp::now().as_second(), nanoseconds: 0 };
        let root = Entry {
            path: Vec::new(),
            kind: Kind::Directory,
            uid: 0,
            gid: 0,
            mode: 0o777,
            modified: now,
            accessed: now,
            attributes: BTreeMap::new(),
        };

        let mut sink = self.directories.sink(node, target).await?;
        sink.begin(Listing::new(vec![root], Some(State::default()))?.into()).await?;
        sink.commit().await
    }

    fn target(&self, transfer: &Transfer) -> Target {
        let size = self.enforced_size(&transfer.volume);
        Target { directory: name_of(&transfer.path).to_owned(), size }
    }

    /// Copies the volume's present directory to one of `node`. Only the last copy makes them equal.
    async fn mirror(
        &self,
        volume: &Volume,
        (node, target): (&str, &Target),
        is_last: bool,
        progress: &Mutex<Progress>,
    ) -> volume_files::Result<()> {
        let present = volume.directory.clone().unwrap_or_default();
        let pause = volume_files::limits::PAUSE_DEFAULT;
        let report = |now| *progress.lock() = now;

        for _ in 0..EARLY_ROUNDS_MAX {
            // Open a new source each time, since a source freezes the pods in its second round.
            let source = self.directories.source(&present.node, name_of(&present.path), pause);
            let mut source = source.await?;
            let mut sink = self.directories.sink(node, target).await?;
            if is_last {
                return volume_files::copy(&mut *source, &mut *sink, &report).await.map(drop);
            }

            volume_files::precopy(&mut *source, &mut *sink, &report).await?;
            if progress.lock().bytes_total <= SMALL_BYTES {
                break;
            }
        }
        Ok(())
    }

    async fn restore(
        &self,
        backup: &Backup,
        mut source: Patient<'_>,
        (node, target): (&str, &Target),
        progress: &Mutex<Progress>,
    ) -> TaskResult<()> {
        let copied = async {
            let mut sink = self.directories.sink(node, target).await?;
            volume_files::copy(&mut source, &mut *sink, &|now| *progress.lock() = now).await
        };
        let copied = copied.await;
        source.restore.close().await;

        if let Some(error) = source.failure {
            return Err(restore_failure(backup, error));
        }
        copied.map(drop).map_err(|error| failure(&error.context(describe(backup))))
    }
}

fn describe(backup: &Backup) -> String {
    format!("backup {:.8} of {}", backup.version, backup.time)
}

/// The last part of a directory's path, by which its node knows it.
pub(crate) fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The outcome of an error in reading the backups. Only damage is final at once.
pub(crate) fn backup_failure(error: &anyhow::Error) -> Outcome {
    let why = format!("{error:#}");
    if error.is::<Damaged>() {
        Outcome::Failed(why)
    } else if bucket::is_passing(error) {
        Outcome::Interrupted(why)
    } else {
        Outcome::Errored(why)
    }
}

/// The outcome of an error in reading this one backup. An older one may be sound.
pub(crate) fn restore_failure(backup: &Backup, error: anyhow::Error) -> Outcome {
    match backup_failure(&error.context(describe(backup))) {
        Outcome::Failed(cause) => {
            let found = api::time::seconds(Timestamp::now());
            Outcome::Damaged(Damage { time: backup.time.clone(), found, cause })
        }
        outcome => outcome,
    }
}

/// The outcome of a failed copy: final if another attempt would fail too.
fn failure(error: &volume_files::Error) -> Outcome {
    let why = error.to_string();
    match error.kind {
        ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::TooLarge | ErrorKind::Invalid => {
            Outcome::Failed(why)
        }
        ErrorKind::NoSpace => Outcome::DiskFull(why),
        ErrorKind::Unavailable | ErrorKind::InUse => Outcome::Interrupted(why),
        ErrorKind::PauseExceeded | ErrorKind::Other => Outcome::Errored(why),
    }
}

/// The volume's request and status. The plan runs a copy only for a volume that has both, and whose
/// transfers are those of its group.
fn request_and_status(volume: &Volume) -> (Request, Status) {
    (volume.request.clone().unwrap_or_default(), volume.status.clone().unwrap_or_default())
}
