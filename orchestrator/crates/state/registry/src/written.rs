//! The entries that this process wrote last, so that the next write of an object needs no read.
//!
//! Such an entry is only a guess, as the `cachedExistingObject` of upstream's `GuaranteedUpdate`:
//! another process may have written since. A write's compare-and-swap finds that out. A result that
//! involves no write, such as an error or an unchanged object, is checked against the store.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Registry, codec, key, protobuf};
use api::decode::{self, Format};
use api::object::Stored;
use api::{Key, Kind, Object, Status};
use store_client::Entry;

/// Bytes of each of the two generations: the Leases of 5,000 nodes fit beside some 3,000 pods.
const GENERATION_BYTES: usize = 16 << 20;
/// How long a generation takes entries. Only age removes those of objects that others delete.
const GENERATION_TIME: Duration = Duration::from_mins(1);
/// Larger values are not kept: reading one costs little compared with processing it.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The memory that an entry takes besides its key and value.
const OVERHEAD_BYTES: usize = 256;

/// Values and their revisions, by key.
type Generation = HashMap<String, (Stored, i64)>;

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
    pub(super) fn put(&self, path: String, value: Stored, revision: i64) {
        self.put_at(Instant::now(), path, value, revision);
    }

    fn put_at(&self, now: Instant, path: String, value: Stored, revision: i64) {
        self.take(&path);
        if value.as_str().len() > VALUE_BYTES_MAX {
            return;
        }

        let mut all = self.0.lock();
        if all.newer_bytes > GENERATION_BYTES || all.newer_until.is_none_or(|end| end <= now) {
            all.older = std::mem::take(&mut all.newer);
            all.newer_bytes = 0;
            all.newer_until = Some(now + GENERATION_TIME);
        }

        all.newer_bytes += size(&path, &value);
        all.newer.insert(path, (value, revision));
    }

    /// Removes and returns an entry. So a guess is used once: of racing writers, all but the first
    /// read the store.
    pub(super) fn take(&self, path: &str) -> Option<(Stored, i64)> {
        let mut all = self.0.lock();
        let newer = all.newer.remove(path);
        all.newer_bytes -= newer.as_ref().map_or(0, |(value, _)| size(path, value));
        newer.or_else(|| all.older.remove(path))
    }

    fn peek(&self, path: &str) -> Option<Stored> {
        let all = self.0.lock();
        all.newer.get(path).or_else(|| all.older.get(path)).map(|(value, _)| value.clone())
    }
}

fn size(path: &str, value: &Stored) -> usize {
    path.len() + value.as_str().len() + OVERHEAD_BYTES
}

/// Leaves out the values, which may be secret.
impl std::fmt::Debug for LastWritten {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("LastWritten").finish_non_exhaustive()
    }
}

/// The value and the revision from which a write began, if they were not read from the store.
#[must_use]
pub(super) struct Guess(Option<(Stored, i64)>);

impl Guess {
    /// The object of an entry, with its parts unparsed where that pays.
    pub(super) fn decode(&self, kind: &Kind, entry: &Entry) -> Result<Object, Status> {
        let object = match &self.0 {
            // The schema and the rules of a custom resource read all of it anyway.
            _ if kind.scheme().custom_resource().is_some() => None,
            Some((stored, revision)) if *revision == entry.mod_revision => stored.to_object(),
            _ if super::beta_crd::matches(&entry.value) => None,
            _ => Stored::scan(&entry.value).and_then(|stored| stored.to_object()),
        };

        let Some(mut object) = object else { return codec::decode(entry) };
        object.set_resource_version(entry.mod_revision);
        Ok(object)
    }
}

impl Registry {
    /// Decodes the JSON of an update, without parsing the parts that repeat what this process has
    /// written. `None` if that is not possible, or if the body has a field twice.
    #[doc(hidden)]
    pub fn decode_update(&self, kind: &Kind, key: &Key, body: &[u8]) -> Option<Object> {
        let known = self.last_written(kind, key)?;
        Stored::scan(body)?.into_object_like(&known, &mut |rest| {
            let (value, twice) = decode::value(rest.as_bytes(), Format::Json).ok()?;
            twice.is_empty().then_some(value)
        })
    }

    /// [`Self::decode_update`] for a body in protobuf.
    #[doc(hidden)]
    pub fn decode_protobuf_update(&self, kind: &Kind, key: &Key, body: &[u8]) -> Option<Object> {
        protobuf::repeated::decode(body, self.last_written(kind, key)?.as_str())
    }

    /// What this process has written, if an update in the version of `kind` can share its parts.
    fn last_written(&self, kind: &Kind, key: &Key) -> Option<Stored> {
        if kind.scheme().custom_resource().is_some() || kind != kind.stored() {
            return None;
        }
        self.shared.last_written.peek(&key::object(kind, key))
    }

    /// The entry from which a write begins. Its result must go to [`Self::check_guess`].
    pub(super) async fn guess_entry(
        &self,
        kind: &Kind,
        key: &Key,
    ) -> Result<(Guess, Entry), Status> {
        super::check_scope(kind, key)?;
        let path = key::object(kind, key);
        let Some((stored, mod_revision)) = self.shared.last_written.take(&path) else {
            return Ok((Guess(None), self.entry(kind, key).await?));
        };

        let key = path.into();
        let value = Bytes::from_owner(stored.clone());
        let entry = Entry { key, value, mod_revision, create_revision: 0, version: 0, lease: 0 };
        Ok((Guess(Some((stored, mod_revision))), entry))
    }

    /// The current entry, if `result` rests on a wrong guess and the write must be repeated.
    pub(super) async fn check_guess(
        &self,
        kind: &Kind,
        key: &Key,
        guess: &Guess,
        result: Result<&Object, &Status>,
    ) -> Result<Option<Entry>, Status> {
        let Guess(Some((_, guessed))) = *guess else { return Ok(None) };

        // A write that may have been applied must not be repeated.
        let may_have_written = match result {
            Ok(object) => object.resource_version() != Some(guessed),
            Err(status) => status.code >= 500,
        };
        if may_have_written {
            return Ok(None);
        }

        let current = self.entry(kind, key).await?;
        Ok(if current.mod_revision == guessed { None } else { Some(current) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(bytes: usize) -> Stored {
        Stored::scan(format!(r#"{{"":"{}"}}"#, "x".repeat(bytes - 7)).as_bytes())
            .expect("canonical")
    }

    #[test]
    fn other_keys_displace_an_entry_and_rewrites_of_one_do_not() {
        let (written, value) = (LastWritten::default(), stored(VALUE_BYTES_MAX));
        let many = 0..3 * GENERATION_BYTES / VALUE_BYTES_MAX;
        written.put("a".into(), stored(8), 1);
        written.put("b".into(), stored(8), 2);
        many.clone().for_each(|_| written.put("c".into(), value.clone(), 3));
        assert_eq!(written.take("a").map(|(_, revision)| revision), Some(1));
        assert!(written.take("a").is_none());
        many.for_each(|nth| written.put(nth.to_string(), value.clone(), 4));
        assert!(written.take("b").is_none());
    }

    #[test]
    fn an_entry_expires_after_two_generations() {
        let (written, start) = (LastWritten::default(), Instant::now());
        let paths = ["a", "b", "c", "d", "e"];
        for (halves, path) in (0_u32..).zip(paths) {
            written.put_at(start + GENERATION_TIME / 2 * halves, path.into(), stored(8), 1);
        }
        let kept = paths.map(|path| written.take(path).is_some());
        assert_eq!(kept, [false, false, true, true, true]);
    }
}
