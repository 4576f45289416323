//! restic's locks: files that announce who works in a repository.
//!
//! | work | lock | refused by |
//! |---|---|---|
//! | backup, check | shared | an exclusive lock |
//! | forget, prune | exclusive | any lock |
//! | restore | shared, if it can be written | nothing |
//!
//! A holder writes its lock and then looks for others, so of two that race at least one sees the
//! other. It renews the lock while it works, and stops before others would take it for stale.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use jiff::{SignedDuration, Timestamp};
use nix::errno::Errno;
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::Repository;
use crate::encoding::{Id, Time};
use crate::files::{Damaged, FileType};

const RENEWAL: Duration = Duration::from_mins(5);
/// A holder stops at the first age, and others ignore its lock from the second, as restic does.
const VALID_FOR: SignedDuration = SignedDuration::from_mins(20);
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(30);

/// The tokens of the locks that this process holds. Its other locks are left from work that was
/// cancelled, or from an earlier process with the same id.
static HELD: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// Another's lock stands in the way.
#[derive(Debug, thiserror::Error)]
#[error(
    "{repository} is locked by process {pid} on {host} since {since:.0}; if that has ended, the \
     lock expires within 30 minutes"
)]
pub struct Locked {
    repository: String,
    host: String,
    pid: i32,
    since: Timestamp,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct LockFile {
    time: Time,
    exclusive: bool,
    hostname: String,
    username: String,
    pid: i32,
    /// Ours; restic ignores it.
    token: u64,
}

impl LockFile {
    fn is_stale(&self, own: &Self) -> bool {
        let has_ended = || match self.pid {
            pid if pid == own.pid => !HELD.lock().contains(&self.token),
            pid => pid > 0 && nix::sys::signal::kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH),
        };
        own.time.0.duration_since(self.time.0) > STALE_AFTER
            || (self.hostname == own.hostname && has_ended())
    }
}

/// A held lock. If it is dropped and not released, its file stays until it is found stale.
pub(crate) struct Lock {
    repository: Repository,
    token: u64,
    /// Its newest file, and when that was written.
    current: Arc<Mutex<Option<(Id, Timestamp)>>>,
    renewal: JoinSet<()>,
}

impl Lock {
    /// Takes a lock, unless another stands in the way.
    pub(crate) async fn acquire(repository: &Repository, exclusive: bool) -> anyhow::Result<Self> {
        let (lock, own) = Self::write(repository, exclusive).await?;
        if let Err(error) = ensure_no_conflict(repository, &own).await {
            lock.release().await;
            return Err(error);
        }
        Ok(lock)
    }

    /// Takes a shared lock, whatever others there are.
    pub(crate) async fn announce(repository: &Repository) -> anyhow::Result<Self> {
        Ok(Self::write(repository, false).await?.0)
    }

    async fn write(repository: &Repository, exclusive: bool) -> anyhow::Result<(Self, LockFile)> {
        let own = LockFile {
            time: Time(Timestamp::now()),
            exclusive,
            hostname: nix::unistd::gethostname()?.to_string_lossy().into_owned(),
            username: "orchestrator".into(),
            pid: Pid::this().as_raw(),
            token: rand::random(),
        };
        HELD.lock().push(own.token);
        let mut lock = Self {
            repository: repository.clone(),
            token: own.token,
            current: Arc::default(),
            renewal: JoinSet::new(),
        };
        let id = repository.save_json(FileType::Lock, &serde_json::to_vec(&own)?).await?;
        *lock.current.lock() = Some((id, own.time.0));
        lock.renewal.spawn(renew(repository.clone(), own.clone(), Arc::clone(&lock.current)));
        Ok((lock, own))
    }

    /// Fails if others may have taken the lock for stale.
    pub(crate) fn ensure_valid(&self) -> anyhow::Result<()> {
        let is_valid = self.current.lock().is_some_and(|(_, at)| is_recent(at));
        ensure!(is_valid, "the lock of {} could not be renewed in time", self.repository.url());
        Ok(())
    }

    pub(crate) async fn release(mut self) {
        self.renewal.shutdown().await;
        let Some((id, _)) = self.current.lock().take() else { return };
        if let Err(error) = self.repository.files.delete(&FileType::Lock.path(id)).await {
            logging::debug!("a lock is left to expire: {error:#}");
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        HELD.lock().retain(|token| *token != self.token);
    }
}

fn is_recent(written: Timestamp) -> bool {
    Timestamp::now().duration_since(written) < VALID_FOR
}

async fn renew(
    repository: Repository,
    mut own: LockFile,
    current: Arc<Mutex<Option<(Id, Timestamp)>>>,
) {
    loop {
        tokio::time::sleep(RENEWAL).await;
        own.time = Time(Timestamp::now());
        let Ok(text) = serde_json::to_vec(&own) else { return };
        let Ok(new) = repository.save_json(FileType::Lock, &text).await else { continue };
        // A lock that has lapsed stays so: a prune may have run meanwhile.
        let Some((old, _)) = current.lock().filter(|(_, at)| is_recent(*at)) else { return };
        *current.lock() = Some((new, own.time.0));
        let _ = repository.files.delete(&FileType::Lock.path(old)).await;
    }
}

/// Also removes the stale locks.
async fn ensure_no_conflict(repository: &Repository, own: &LockFile) -> anyhow::Result<()> {
    // A lock that vanishes after the listing may have been renewed under another name.
    for _ in 0..5 {
        let mut has_changed = false;
        for id in repository.files.list(FileType::Lock).await?.into_keys() {
            let other = match repository.load_json::<LockFile>(FileType::Lock, id).await {
                Ok(Some(other)) => other,
                Ok(None) => {
                    has_changed = true;
                    continue;
                }
                Err(error) if error.is::<Damaged>() => continue,
                Err(error) => return Err(error),
            };
            if other.is_stale(own) {
                let _ = repository.files.delete(&FileType::Lock.path(id)).await;
            } else if other.token != own.token && (own.exclusive || other.exclusive) {
                let LockFile { hostname: host, pid, time: Time(since), .. } = other;
                return Err(Locked { repository: repository.url(), host, pid, since }.into());
            }
        }
        if !has_changed {
            return Ok(());
        }
    }
    anyhow::bail!("the locks of {} keep changing", repository.url())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_stale_when_it_is_old_or_its_process_has_ended() {
        let lock = |host: &str, pid, minute: i64| LockFile {
            time: Time(Timestamp::from_second(minute * 60).expect("in range")),
            hostname: host.into(),
            pid,
            ..LockFile::default()
        };
        let own = lock("a", Pid::this().as_raw(), 100);
        let (running, ended) = (Pid::parent().as_raw(), i32::MAX);
        assert!(!lock("b", ended, 71).is_stale(&own) && lock("b", ended, 69).is_stale(&own));
        assert!(!lock("a", running, 99).is_stale(&own) && lock("a", ended, 99).is_stale(&own));
        assert!(lock("a", own.pid, 99).is_stale(&own), "this process does not hold it");
    }
}
