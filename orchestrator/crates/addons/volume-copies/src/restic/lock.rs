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
//!
//! Wall clocks can be wrong, so a live lock may look stale to another process. That process deletes
//! the lock's file before it goes on, and the holder looks for its file before each step that
//! cannot be undone ([`Lock::confirm`]).
//!
//! A bucket may refuse deletions. There a file of the same name in `unlocked/`, which restic does
//! not know, stands for the deletion of a lock until the bucket allows it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use jiff::Timestamp;
use nix::errno::Errno;
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::restic::Repository;
use crate::restic::encoding::{Id, Time};
use crate::restic::files::{Damaged, FileType};

const USERNAME: &str = "orchestrator";
/// The folder that names the locks which have ended, but could not be deleted.
const UNLOCKED: &str = "unlocked";
/// The most such locks that are deleted when one is taken.
const SWEPT_MAX: usize = 16;
const RENEWAL: Duration = Duration::from_mins(5);
/// The age of its lock at which a holder stops working.
const VALID_FOR: Duration = Duration::from_mins(20);
/// The age from which others ignore a lock, as in restic.
const STALE_AFTER: Duration = Duration::from_mins(30);

/// The tokens of the locks that this process holds. Its other locks are left from work that was
/// cancelled, or from an earlier process with the same id.
static HELD: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// When this process first saw each lock file that is dated in the future.
static FIRST_SEEN: Mutex<VecDeque<(Id, Instant)>> = Mutex::new(VecDeque::new());
const FIRST_SEEN_MAX: usize = 4096;

/// Another's lock stands in the way.
#[derive(Debug, thiserror::Error)]
#[error(
    "{repository} is locked by process {pid} on {host} since {since:.0}; if that has ended, the \
     lock expires within 30 minutes"
)]
/// The error when another holder's lock conflicts with the one that is asked for.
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
    /// A random id of the holder, which stays the same across renewals. restic ignores this field.
    token: u64,
}

impl LockFile {
    /// The age of the lock file `id`. One that is dated in the future ages from when it was first
    /// seen; a live holder replaces it before that makes it stale.
    fn age(&self, id: Id, wall_clock: Timestamp, now: Instant) -> Duration {
        let mut first_seen = FIRST_SEEN.lock();
        if let Some((_, seen)) = first_seen.iter().find(|(known, _)| *known == id) {
            return now.duration_since(*seen);
        }
        Duration::try_from(wall_clock.duration_since(self.time.0)).unwrap_or_else(|_| {
            first_seen.push_front((id, now));
            first_seen.truncate(FIRST_SEEN_MAX);
            Duration::ZERO
        })
    }

    /// Whether the lock is too old, or its process on this machine has ended.
    fn is_stale(&self, own: &Self, age: Duration) -> bool {
        if HELD.lock().contains(&self.token) {
            return false;
        }
        let has_ended = || match self.pid {
            pid if pid == own.pid => true,
            pid => pid > 0 && nix::sys::signal::kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH),
        };
        age > STALE_AFTER || (self.hostname == own.hostname && has_ended())
    }
}

/// A held lock. If it is dropped and not released, its file stays until it is found stale.
pub(crate) struct Lock {
    repository: Repository,
    token: u64,
    /// The lock's newest file, and when that was written.
    current: Arc<Mutex<Option<(Id, Instant)>>>,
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

    /// Writes a lock file and starts its renewal, without looking for other locks.
    async fn write(repository: &Repository, exclusive: bool) -> anyhow::Result<(Self, LockFile)> {
        let own = LockFile {
            time: Time(Timestamp::now()),
            exclusive,
            hostname: nix::unistd::gethostname()?.to_string_lossy().into_owned(),
            username: USERNAME.into(),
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

        let written = Instant::now();
        let id = repository.save_json(FileType::Lock, &serde_json::to_vec(&own)?).await?;
        *lock.current.lock() = Some((id, written));
        lock.renewal.spawn(renew(repository.clone(), own.clone(), Arc::clone(&lock.current)));
        Ok((lock, own))
    }

    /// Fails if others may have taken the lock for stale.
    pub(crate) fn ensure_valid(&self) -> anyhow::Result<()> {
        let is_valid = self.current.lock().is_some_and(|(_, at)| is_recent(at));
        ensure!(is_valid, "the lock of {} could not be renewed in time", self.repository.url());
        Ok(())
    }

    /// As [`Self::ensure_valid`], and also fails if another process has broken the lock.
    pub(crate) async fn confirm(&self) -> anyhow::Result<()> {
        loop {
            self.ensure_valid()?;
            let current = *self.current.lock();
            if let Some((id, _)) = current
                && exists(&self.repository, id).await?
            {
                return Ok(());
            }

            let was_renewed = *self.current.lock() != current;
            ensure!(
                was_renewed,
                "another process has removed the lock of {}; check the machines' clocks",
                self.repository.url()
            );
        }
    }

    pub(crate) async fn release(mut self) {
        self.renewal.shutdown().await;
        let Some((id, _)) = self.current.lock().take() else { return };
        if let Err(error) = remove(&self.repository, id).await {
            logging::debug!("a lock is left to expire: {error:#}");
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        HELD.lock().retain(|token| *token != self.token);
    }
}

impl Repository {
    /// Removes the locks of our prunes, for a caller that knows that none may run. Those of restic
    /// itself stay.
    #[tasks::boxed]
    pub async fn break_prune_locks(&self) -> anyhow::Result<()> {
        for id in list(self).await? {
            let lock = self.load_json::<LockFile>(FileType::Lock, id).await.ok().flatten();
            if lock
                .is_some_and(|lock| lock.exclusive && lock.username == USERNAME && lock.token != 0)
            {
                remove(self, id).await?;
            }
        }
        Ok(())
    }
}

fn is_recent(written: Instant) -> bool {
    written.elapsed() < VALID_FOR
}

async fn exists(repository: &Repository, id: Id) -> anyhow::Result<bool> {
    // In this order, since `list` deletes the lock before its mark.
    let files = &repository.files;
    Ok(files.get(&format!("{UNLOCKED}/{id}")).await?.is_none()
        && files.get(&FileType::Lock.path(id)).await?.is_some())
}

/// Deletes a lock, or marks it as ended if the deletion is refused.
async fn remove(repository: &Repository, id: Id) -> anyhow::Result<()> {
    let files = &repository.files;
    match files.delete(&FileType::Lock.path(id)).await {
        Err(error) if bucket::is_refusal(&error) => {
            files.put(&format!("{UNLOCKED}/{id}"), "\n".into()).await.map_err(|_| error)
        }
        deleted => deleted,
    }
}

/// The locks that have not ended. It deletes some of the others, as far as the bucket allows.
async fn list(repository: &Repository) -> anyhow::Result<Vec<Id>> {
    let files = &repository.files;
    let mut locks = files.list(FileType::Lock).await?;
    // As a rule there is only the caller's own, and a read costs less than a listing.
    if let [only] = locks.keys().copied().collect::<Vec<_>>()[..]
        && exists(repository, only).await?
    {
        return Ok(vec![only]);
    }

    let ended = files.oldest_first(UNLOCKED).await?;
    for id in &ended {
        locks.remove(id);
    }

    for id in ended.into_iter().take(SWEPT_MAX) {
        if files.delete(&FileType::Lock.path(id)).await.is_err()
            || files.delete(&format!("{UNLOCKED}/{id}")).await.is_err()
        {
            break;
        }
    }
    Ok(locks.into_keys().collect())
}

/// Replaces the lock's file with a newer one at each interval, until the lock has expired.
async fn renew(
    repository: Repository,
    mut own: LockFile,
    current: Arc<Mutex<Option<(Id, Instant)>>>,
) {
    loop {
        tokio::time::sleep(RENEWAL).await;
        let Some((old, _)) = current.lock().filter(|(_, at)| is_recent(*at)) else { return };
        let written = Instant::now();
        own.time = Time(Timestamp::now());
        let Ok(text) = serde_json::to_vec(&own) else { return };
        let Ok(new) = repository.save_json(FileType::Lock, &text).await else { continue };

        // A lock that was broken stays so: a prune may have run meanwhile.
        let obsolete = if exists(&repository, old).await.unwrap_or(false) {
            *current.lock() = Some((new, written));
            old
        } else {
            new
        };
        let _ = remove(&repository, obsolete).await;
    }
}

/// Fails with [`Locked`] if a live lock conflicts with `own`. Removes the stale locks.
async fn ensure_no_conflict(repository: &Repository, own: &LockFile) -> anyhow::Result<()> {
    // A lock that vanishes after the listing may have been renewed under another name.
    for _ in 0..5 {
        let mut has_changed = false;
        for id in list(repository).await? {
            let other = match repository.load_json::<LockFile>(FileType::Lock, id).await {
                Ok(Some(other)) => other,
                Ok(None) => {
                    has_changed = true;
                    continue;
                }
                Err(error) if error.is::<Damaged>() => continue,
                Err(error) => return Err(error),
            };

            let conflicts = other.token != own.token && (own.exclusive || other.exclusive);
            // Our clock may be wrong, so age breaks only a lock that stands in the way.
            let age =
                if conflicts { other.age(id, own.time.0, Instant::now()) } else { Duration::ZERO };
            if other.is_stale(own, age) {
                let deleted = remove(repository, id).await;
                // Its holder may be alive: it must find the file gone, and may have just renewed it.
                if conflicts {
                    deleted?;
                    has_changed = true;
                }
            } else if conflicts {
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

    fn lock(host: &str, pid: i32) -> LockFile {
        LockFile { hostname: host.into(), pid, token: rand::random(), ..LockFile::default() }
    }

    #[test]
    fn a_lock_is_stale_when_it_is_old_or_its_process_has_ended() {
        let own = lock("a", Pid::this().as_raw());
        let is_stale = |lock: LockFile, minutes| lock.is_stale(&own, Duration::from_mins(minutes));
        let running = Pid::parent().as_raw();
        let ended = i32::MAX;
        assert!(!is_stale(lock("b", ended), 29) && is_stale(lock("b", ended), 31));
        assert!(!is_stale(lock("a", running), 1) && is_stale(lock("a", ended), 1));
        assert!(is_stale(own.clone(), 1), "this process does not hold it");

        HELD.lock().push(own.token);
        assert!(!is_stale(own.clone(), 100_000), "only the clock has stepped");
    }

    #[tokio::test]
    async fn locks_end_and_are_broken_where_nothing_can_be_deleted() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let location = bucket::Location::folder(dir.path());
        let repository = Repository::open_or_create(location, "password").await?;
        *repository.files.faults.locked_folder.lock() = Some("");

        // A prune that has ended, and one that is cut off.
        Lock::acquire(&repository, true).await?.release().await;
        let cut_off = Lock::acquire(&repository, true).await?;
        assert!(Lock::acquire(&repository, false).await.is_err_and(|error| error.is::<Locked>()));

        repository.break_prune_locks().await?;
        cut_off.confirm().await.expect_err("it is broken");
        let backup = Lock::acquire(&repository, false).await?;
        backup.confirm().await?;
        backup.release().await;

        *repository.files.faults.locked_folder.lock() = None;
        Lock::acquire(&repository, true).await?.release().await;
        for folder in ["locks", UNLOCKED] {
            assert_eq!(std::fs::read_dir(dir.path().join(folder))?.count(), 0, "{folder}");
        }
        Ok(())
    }

    #[test]
    fn a_lock_from_the_future_ages_from_when_it_is_first_seen() {
        let future = LockFile { time: Time(Timestamp::MAX), ..lock("b", 1) };
        let start = Instant::now();
        let age = |file: &[u8], later| future.age(Id::of(file), Timestamp::now(), start + later);
        assert_eq!(age(b"first", Duration::ZERO), Duration::ZERO);
        assert_eq!(age(b"first", STALE_AFTER), STALE_AFTER);
        assert_eq!(age(b"renewed", STALE_AFTER), Duration::ZERO);
    }
}
