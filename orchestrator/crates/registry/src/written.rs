//! The entries that this process wrote last, so that the next write of an object needs no read.
//!
//! Such an entry is only a guess, as the `cachedExistingObject` of upstream's `GuaranteedUpdate`:
//! another process may have written since. A write's compare-and-swap finds that out. A result that
//! involves no write, such as an error or an unchanged object, is checked against the store.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Registry, key};
use api::{Key, Kind, Object, Status};
use store_client::Entry;

/// Bytes of each of the two generations: the Leases of 5,000 nodes fit.
const GENERATION_BYTES: usize = 6 << 20;
/// How long a generation takes entries. Only age removes those of objects that others delete.
const GENERATION_TIME: Duration = Duration::from_mins(1);
/// Beside the work on a larger object, its read costs little.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// What an entry takes besides its key and value.
const OVERHEAD_BYTES: usize = 128;

/// Values and their revisions, by key.
type Generation = HashMap<String, (Bytes, i64)>;

#[derive(Default)]
pub(super) struct LastWritten(Mutex<Generations>);

/// When the newer generation is full or its time is over, it replaces the older.
#[derive(Default)]
struct Generations {
    newer: Generation,
    older: Generation,
    newer_bytes: usize,
    newer_until: Option<Instant>,
}

impl LastWritten {
    /// Keeps a value that has no lease.
    pub(super) fn put(&self, path: String, value: &[u8], revision: i64) {
        self.put_at(Instant::now(), path, value, revision);
    }

    fn put_at(&self, now: Instant, path: String, value: &[u8], revision: i64) {
        self.take(&path);
        if value.len() > VALUE_BYTES_MAX {
            return;
        }
        let value = Bytes::copy_from_slice(value);
        let mut all = self.0.lock();
        if all.newer_bytes > GENERATION_BYTES || all.newer_until.is_none_or(|end| end <= now) {
            (all.older, all.newer_bytes) = (std::mem::take(&mut all.newer), 0);
            all.newer_until = Some(now + GENERATION_TIME);
        }
        all.newer_bytes += size(&path, &value);
        all.newer.insert(path, (value, revision));
    }

    /// Removes and returns an entry, which lacks `create_revision` and `version`. So a guess is used
    /// once: of racing writers, all but the first read the store.
    pub(super) fn take(&self, path: &str) -> Option<Entry> {
        let mut all = self.0.lock();
        let newer = all.newer.remove_entry(path);
        all.newer_bytes -= newer.as_ref().map_or(0, |(_, (value, _))| size(path, value));
        let (key, (value, mod_revision)) = newer.or_else(|| all.older.remove_entry(path))?;
        Some(Entry {
            key: key.into(),
            value,
            mod_revision,
            create_revision: 0,
            version: 0,
            lease: 0,
        })
    }
}

fn size(path: &str, value: &[u8]) -> usize {
    path.len() + value.len() + OVERHEAD_BYTES
}

/// Without the values, which may be secret.
impl std::fmt::Debug for LastWritten {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("LastWritten").finish_non_exhaustive()
    }
}

/// The revision of the entry from which a write began, if that was not read from the store.
#[derive(Clone, Copy)]
#[must_use]
pub(super) struct Guess(Option<i64>);

impl Registry {
    /// The entry from which a write begins. Its result must go to [`Self::check_guess`].
    pub(super) async fn guess_entry(
        &self,
        kind: &Kind,
        key: &Key,
    ) -> Result<(Guess, Entry), Status> {
        super::check_scope(kind, key)?;
        match self.shared.last_written.take(&key::object(kind, key)) {
            Some(entry) => Ok((Guess(Some(entry.mod_revision)), entry)),
            None => Ok((Guess(None), self.entry(kind, key).await?)),
        }
    }

    /// The current entry, if `result` rests on a wrong guess and the write must be repeated.
    pub(super) async fn check_guess(
        &self,
        kind: &Kind,
        key: &Key,
        guess: Guess,
        result: Result<&Object, &Status>,
    ) -> Result<Option<Entry>, Status> {
        let Guess(Some(guessed)) = guess else { return Ok(None) };
        let may_have_written = match result {
            Ok(object) => object.resource_version() != Some(guessed),
            Err(status) => status.code >= 500,
        };
        if may_have_written {
            return Ok(None);
        }
        Ok(Some(self.entry(kind, key).await?).filter(|entry| entry.mod_revision != guessed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_keys_displace_an_entry_and_rewrites_of_one_do_not() {
        let (written, value) = (LastWritten::default(), vec![0; VALUE_BYTES_MAX]);
        let many = 0..3 * GENERATION_BYTES / VALUE_BYTES_MAX;
        written.put("a".into(), b"1", 1);
        written.put("b".into(), b"2", 2);
        many.clone().for_each(|_| written.put("c".into(), &value, 3));
        assert_eq!(written.take("a").map(|entry| entry.mod_revision), Some(1));
        assert_eq!(written.take("a"), None);
        many.for_each(|nth| written.put(nth.to_string(), &value, 4));
        assert_eq!(written.take("b"), None);
    }

    #[test]
    fn an_entry_expires_after_two_generations() {
        let (written, start) = (LastWritten::default(), Instant::now());
        let paths = ["a", "b", "c", "d", "e"];
        for (halves, path) in (0_u32..).zip(paths) {
            written.put_at(start + GENERATION_TIME / 2 * halves, path.into(), b"1", 1);
        }
        let kept = paths.map(|path| written.take(path).is_some());
        assert_eq!(kept, [false, false, true, true, true]);
    }
}
