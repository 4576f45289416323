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
/// Up to this size most of a value is metadata, which every write parses.
const DECODED_VALUE_BYTES_MAX: usize = 1200;
/// A fuller generation takes no decoded objects, so that they leave room for values.
const DECODED_BYTES_MAX: usize = GENERATION_BYTES / 4;

type Generation = HashMap<String, Version>;

/// What was written to one key.
pub(super) struct Version {
    value: Stored,
    revision: i64,
    /// The value as a normalized object.
    decoded: Option<Object>,
    /// The memory that it takes.
    bytes: usize,
}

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
        if value.as_str().len() > VALUE_BYTES_MAX {
            self.take(&path);
            return;
        }

        let mut all = self.0.lock();
        if all.newer_bytes > GENERATION_BYTES || all.newer_until.is_none_or(|end| end <= now) {
            all.older = std::mem::take(&mut all.newer);
            all.newer_bytes = 0;
            all.newer_until = Some(now + GENERATION_TIME);
        }

        let bytes = path.len() + value.as_str().len() + OVERHEAD_BYTES;
        all.older.remove(&path);
        let replaced = all.newer.insert(path, Version { value, revision, decoded: None, bytes });
        all.newer_bytes += bytes;
        all.newer_bytes -= replaced.map_or(0, |version| version.bytes);
    }

    /// Spares the next update of a small object the decoding. `old` is the normalized object of the
    /// entry that `new` has replaced.
    pub(super) fn keep_decoded(&self, replaced: &Entry, old: Object, new: &Object) {
        if replaced.value.len() > DECODED_VALUE_BYTES_MAX {
            return;
        }
        // A dry run keeps the revision.
        let revision = new.resource_version().filter(|revision| *revision != replaced.mod_revision);
        let Ok(path) = std::str::from_utf8(&replaced.key) else { return };
        let Some(decoded) = Stored::recycle(old, new) else { return };
        let bytes = decoded.parsed_bytes();

        let mut all = self.0.lock();
        if all.newer_bytes + bytes <= DECODED_BYTES_MAX
            && let Some(version) = all.newer.get_mut(path)
            && Some(version.revision) == revision
            && version.value.as_str().len() <= DECODED_VALUE_BYTES_MAX
        {
            version.decoded = Some(decoded);
            version.bytes += bytes;
            all.newer_bytes += bytes;
        }
    }

    /// Removes and returns an entry. So a guess is used once: of racing writers, all but the first
    /// read the store.
    pub(super) fn take(&self, path: &str) -> Option<Version> {
        let mut all = self.0.lock();
        let newer = all.newer.remove(path);
        all.newer_bytes -= newer.as_ref().map_or(0, |version| version.bytes);
        newer.or_else(|| all.older.remove(path))
    }

    fn peek(&self, path: &str) -> Option<Stored> {
        let all = self.0.lock();
        all.newer.get(path).or_else(|| all.older.get(path)).map(|version| version.value.clone())
    }
}

/// Leaves out the values, which may be secret.
impl std::fmt::Debug for LastWritten {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("LastWritten").finish_non_exhaustive()
    }
}

/// The value and the revision from which a write began, if they were not read from the store.
#[must_use]
pub(super) struct Guess(Option<Version>);

impl Guess {
    /// The normalized object of the guessed entry, if it was kept.
    pub(super) fn take_decoded(&mut self) -> Option<Object> {
        self.0.as_mut()?.decoded.take()
    }

    /// The object of an entry, with its parts unparsed where that pays.
    pub(super) fn decode(&self, kind: &Kind, entry: &Entry) -> Result<Object, Status> {
        let object = match &self.0 {
            // The schema and the rules of a custom resource read all of it anyway.
            _ if kind.scheme().custom_resource().is_some() => None,
            Some(version) if version.revision == entry.mod_revision => version.value.to_object(),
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
        let Some(version) = self.shared.last_written.take(&path) else {
            return Ok((Guess(None), self.entry(kind, key).await?));
        };

        let key = path.into();
        let value = Bytes::from_owner(version.value.clone());
        let mod_revision = version.revision;
        let entry = Entry { key, value, mod_revision, create_revision: 0, version: 0, lease: 0 };
        Ok((Guess(Some(version)), entry))
    }

    /// The current entry, if `result` rests on a wrong guess and the write must be repeated.
    pub(super) async fn check_guess(
        &self,
        kind: &Kind,
        key: &Key,
        guess: &Guess,
        result: Result<&Object, &Status>,
    ) -> Result<Option<Entry>, Status> {
        let Guess(Some(Version { revision: guessed, .. })) = *guess else { return Ok(None) };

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
        assert_eq!(written.take("a").map(|version| version.revision), Some(1));
        assert!(written.take("a").is_none());
        many.for_each(|nth| written.put(nth.to_string(), value.clone(), 4));
        assert!(written.take("b").is_none());
    }

    #[test]
    fn a_decoded_object_is_kept_only_if_it_is_what_was_stored() {
        let object = |name: &str, spec: i64, revision: i64| {
            let value = serde_json::json!({"metadata": {"name": name}, "spec": spec});
            let mut object = Object::from_value(value).expect("an object");
            object.set_resource_version(revision);
            object.share_defaulted();
            object
        };
        let (key, value) = (Bytes::from("a"), Bytes::new());
        let replaced =
            Entry { key, value, mod_revision: 1, create_revision: 0, version: 0, lease: 0 };
        let kept = |new: Object, last_revision: i64| {
            let written = LastWritten::default();
            written.put("a".into(), Stored::of(&new), last_revision);
            written.keep_decoded(&replaced, object("a", 0, 1), &new);
            written.take("a").and_then(|version| version.decoded)
        };

        assert_eq!(kept(object("a", 7, 2), 2), Some(object("a", 7, 2)));
        assert_eq!(kept(object("b", 7, 2), 2), None, "other metadata");
        assert_eq!(kept(object("a", 7, 2), 3), None, "written again");
        assert_eq!(kept(object("a", 7, 1), 1), None, "a dry run");

        let mut grown = object("a", 7, 2);
        grown.set("/spec", "x".repeat(DECODED_VALUE_BYTES_MAX));
        grown.share_defaulted();
        assert_eq!(kept(grown, 2), None, "no longer small");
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
