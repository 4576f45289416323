//! An image, as the contents of a fresh store.
//!
//! What etcd's restore does: the history, leases, alarms, users and roles are taken, the members
//! are not, for the store begins a cluster of its own; who its members are is said beside
//! the image. The history keeps its revisions, so watchers and clients find what they knew; compacted
//! revisions stay compacted.
//!
//! Everything is read through [`super::read`], and every version is checked against what the store
//! relies on before it is loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use store_engine::{
    command::{Alarm, KeyValue, LeaseId, Permission, Revision, User},
    engine::{Identity, LoadedFacts, Loader, Storage},
    fault::Fault,
    machine::{auth::Auth, rows::Version},
    wal::LogId,
};
use store_raft as raft;

use super::{
    read::{Entry, Image, ReadError, Source},
    schema::{self, Bucket, Lease, REVISION_MAX, Stored, StoredMember, fact},
    summary::{Compaction, SummaryError, compaction},
    wire::Malformed,
};

/// A file has no history of leases. One that had ended when the file was saved gets this time, or
/// the keys that it had at an earlier revision would stay for ever.
const ENDED_LEASE_SECONDS: i64 = 60;

/// What to do with a file beside reading it.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The cluster that begins with the new store. Without one its first start says it.
    pub cluster: Option<NewCluster>,
    /// Adds this to the newest revision and marks all before as compacted, so that no client ever
    /// sees a revision twice; 0 leaves revisions as they are.
    pub bump_revision: u64,
}

/// The cluster that begins with an image.
///
/// The image counts as a Raft snapshot, with no log before it. So a member that is added later is sent
/// the data, and does not replay a log onto an empty store.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Its voters, with their peer URLs.
    pub voters: BTreeMap<u64, Vec<String>>,
    /// The log position of the snapshot.
    pub at: LogId,
}

impl NewCluster {
    /// The position of a restored backup, which is the same on all members.
    pub const RESTORED: LogId = LogId { term: 1, index: 1 };
}

/// What was loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    pub revision: i64,
    pub compacted: i64,
    pub versions: u64,
    pub leases: usize,
}

/// Why a file was not loaded. What had been written of the new store is worthless then.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("snapshot missing hash but --skip-hash-check=false")]
    NoDigest,
    #[error("expected sha256 {expected}, got {found}: the file was damaged after it was saved")]
    Digest { expected: String, found: String },
    #[error("the file has a malformed entry in the bucket `{bucket}`")]
    Entry { bucket: String },
    #[error("the file cannot be imported at revision {revision}: {what}")]
    Version { revision: i64, what: &'static str },
    #[error("the new store cannot be written")]
    Store(#[from] Fault),
}

impl From<SummaryError> for ImportError {
    fn from(error: SummaryError) -> Self {
        match error {
            SummaryError::Read(error) => Self::Read(error),
            _ => Self::Entry { bucket: "meta".to_owned() },
        }
    }
}

/// Compares a file with the digest that follows it.
pub fn check_digest(image: &Image<impl Source>) -> Result<(), ImportError> {
    let expected = image.digest().ok_or(ImportError::NoDigest)?;
    let mut digest = Sha256::new();
    image.bytes(&mut |bytes| {
        digest.update(bytes);
        Ok::<(), ImportError>(())
    })?;
    let found: [u8; 32] = digest.finalize().into();
    if found == expected {
        return Ok(());
    }
    Err(ImportError::Digest { expected: hex::encode(expected), found: hex::encode(found) })
}

/// The small buckets of a file.
#[derive(Clone, Debug, Default)]
pub struct SmallBuckets {
    pub(crate) leases: BTreeMap<LeaseId, (i64, i64)>,
    pub(crate) alarms: BTreeSet<Alarm>,
    pub(crate) members: Vec<StoredMember>,
    /// The voters of Raft's own configuration, which etcd stores since 3.5.
    voters: Vec<u64>,
    /// As in `3.5.0`.
    cluster_version: String,
    auth_enabled: bool,
    auth_revision: u64,
    users: Vec<User>,
    roles: Vec<(String, Vec<Permission>)>,
    /// The last entry of etcd's log that is in it.
    pub consistent_index: u64,
    pub term: u64,
}

impl SmallBuckets {
    #[doc(hidden)]
    pub fn alarms(&self) -> &BTreeSet<Alarm> {
        &self.alarms
    }

    /// Reads everything but the versions.
    pub fn read(image: &Image<impl Source>) -> Result<Self, ImportError> {
        let mut small = Self::default();
        for bucket in Bucket::ALL.iter().filter(|bucket| **bucket != Bucket::KEY) {
            image.walk_only(bucket, &mut |entry: &Entry<'_>| {
                let (Some(value), [_]) = (entry.value, entry.path) else { return Ok(()) };
                small.add(bucket, entry.key, value)
            })?;
        }
        Ok(small)
    }

    /// Takes an item of a bucket.
    pub(crate) fn add(
        &mut self,
        bucket: &[u8],
        key: &[u8],
        value: &[u8],
    ) -> Result<(), ImportError> {
        self.take(bucket, key, value).map_err(|Malformed| ImportError::Entry {
            bucket: String::from_utf8_lossy(bucket).into_owned(),
        })
    }

    #[doc(hidden)]
    #[must_use]
    pub fn auth(&self) -> Auth {
        // etcd counts changes from one; a file of an old version may hold no number.
        let revision = self.auth_revision.max(1);
        Auth::restore(self.auth_enabled, revision, self.users.clone(), self.roles.clone())
    }

    /// The second number of the cluster's version; 0 if it has none yet.
    #[doc(hidden)]
    #[must_use]
    pub fn minor_version(&self) -> u32 {
        self.cluster_version.split('.').nth(1).and_then(|minor| minor.parse().ok()).unwrap_or(0)
    }

    /// The metadata of the new store.
    pub(crate) fn into_facts(
        self,
        revision: Revision,
        is_swept: bool,
        cluster: Option<NewCluster>,
    ) -> LoadedFacts {
        let auth = self.auth();
        let applied = cluster.as_ref().map(|cluster| cluster.at.index);
        let raft = cluster
            .map_or_else(Bytes::new, |cluster| raft::bootstrap_state(cluster.voters, cluster.at));
        LoadedFacts {
            revision,
            is_swept,
            leases: self.leases,
            alarms: self.alarms,
            auth,
            raft,
            applied,
        }
    }

    fn take(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        match bucket {
            Bucket::LEASE => {
                let (id, ttl, remaining): Lease = schema::read_lease(value)?;
                self.leases.insert(id, (ttl, remaining));
            }
            Bucket::ALARM => self.alarms.extend(schema::read_alarm(key)?),
            Bucket::MEMBERS => self.members.push(schema::read_member(value)?),
            Bucket::CLUSTER if key == fact::CLUSTER_VERSION => {
                self.cluster_version = String::from_utf8_lossy(value).into_owned();
            }
            Bucket::AUTH_USERS => self.users.push(schema::read_user(value)?),
            Bucket::AUTH_ROLES => self.roles.push(schema::read_role(value)?),
            Bucket::AUTH if key == fact::AUTH_ENABLED => self.auth_enabled = value == [1],
            Bucket::AUTH if key == fact::AUTH_REVISION => {
                self.auth_revision = schema::read_number(value)?;
            }
            Bucket::META if key == fact::CONSISTENT_INDEX => {
                self.consistent_index = schema::read_number(value)?;
            }
            Bucket::META if key == fact::TERM => self.term = schema::read_number(value)?,
            Bucket::META if key == fact::CONF_STATE => self.voters = schema::read_voters(value),
            _ => {}
        }
        Ok(())
    }

    /// The members that the file knows, with their peer URLs. Raft may have others: a restore can leave
    /// those of the old cluster.
    #[must_use]
    pub fn peer_urls(&self) -> BTreeMap<u64, Vec<String>> {
        self.members
            .iter()
            .map(|member| (member.attributes.id.0, member.peer_urls.clone()))
            .collect()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn name_of(&self, member: u64) -> Option<&str> {
        let mut all = self.members.iter().map(|member| &member.attributes);
        all.find(|found| found.id.0 == member).map(|found| found.name.as_str())
    }

    /// Whether one of them is a learner.
    #[must_use]
    pub fn has_learner(&self) -> bool {
        // etcd 3.5.1 to 3.5.19 leave the mark on a promoted member (etcd-io/etcd#19557). Raft's
        // configuration alone is not enough either: after a restore it is that of the old cluster.
        let mut marked = self.members.iter().filter(|member| member.is_learner);
        marked.any(|member| !self.voters.contains(&member.attributes.id.0))
    }

    /// The member that the file is of, if it was the only one: its id and name.
    #[must_use]
    pub fn only_member(&self) -> Option<(u64, &str)> {
        match &self.members[..] {
            [only] => {
                let attributes = &only.attributes;
                Some((attributes.id.0, &attributes.name))
            }
            _ => None,
        }
    }
}

/// Loads a file into a fresh store. `progress` is called now and then with the number of versions.
pub fn import(
    image: &Image<impl Source>,
    storage: Storage,
    identity: Identity,
    options: Options,
    progress: &mut dyn FnMut(u64),
) -> Result<Imported, ImportError> {
    import_until(image, storage, identity, options, None, progress)
}

/// The revisions whose keys a file can give.
pub fn revisions(image: &Image<impl Source>) -> Result<RangeInclusive<i64>, ImportError> {
    let oldest = compaction(image)?.at.0.max(Revision::FIRST.0);
    Ok(oldest..=newest(image)?.max(oldest))
}

/// [`import`] without the versions after `until`, which must be one of the file's [`revisions`].
pub fn import_until(
    image: &Image<impl Source>,
    storage: Storage,
    identity: Identity,
    options: Options,
    until: Option<i64>,
    progress: &mut dyn FnMut(u64),
) -> Result<Imported, ImportError> {
    let mut small = SmallBuckets::read(image)?;
    let bump = i64::try_from(options.bump_revision).unwrap_or(i64::MAX);
    let Compaction { at: mut compacted, is_finished: mut is_swept } = compaction(image)?;
    let mut revision = Revision(until.map_or_else(|| revisions(image).map(|all| *all.end()), Ok)?);
    if bump > 0 {
        let sum = revision.0.checked_add(bump).filter(|sum| *sum <= REVISION_MAX);
        let what = "the revision bump exceeds the largest possible revision";
        revision = Revision(sum.ok_or(ImportError::Version { revision: revision.0, what })?);
        // Which forgets versions that are still in the file.
        (is_swept, compacted) = (false, revision);
    }
    let mut loader = Loader::create(storage, identity, compacted)?;
    let mut versions = 0;
    let mut last = Version::NONE;
    image.walk_only(Bucket::KEY, &mut |entry: &Entry<'_>| {
        let (Some(value), [_]) = (entry.value, entry.path) else { return Ok(()) };
        let (at, kv) = loadable(entry.key, value, last)?;
        last = at;
        let Some(kv) = kv else { return Ok(()) };
        if until.is_some_and(|until| at.main.0 > until) {
            return Ok(());
        }
        if until.is_some() && kv.lease != LeaseId::NONE {
            small.leases.entry(kv.lease).or_insert((ENDED_LEASE_SECONDS, 0));
        }
        loader.push(at, kv)?;
        versions += 1;
        if versions % 10_000 == 0 {
            progress(versions);
        }
        Ok::<(), ImportError>(())
    })?;
    let leases = small.leases.len();
    loader.finish(small.into_facts(revision, is_swept, options.cluster))?;
    Ok(Imported { revision: revision.0, compacted: compacted.0, versions, leases })
}

/// A checked [`version`] as the loader takes it; `None` for an item that only marks a revision.
pub(crate) fn loadable(
    key: &[u8],
    value: &[u8],
    last: Version,
) -> Result<(Version, Option<KeyValue>), ImportError> {
    let (at, is_tombstone, stored) = version(key, value, last)?;
    if is_revision_mark(&stored) {
        return Ok((at, None));
    }
    let mut kv = stored.owned();
    if is_tombstone {
        (kv.version, kv.create, kv.lease) = (0, Revision(0), LeaseId::NONE);
    }
    Ok((at, Some(kv)))
}

/// A restore that raised the revision leaves an empty pair at the new one.
fn is_revision_mark(stored: &Stored<'_>) -> bool {
    stored.key.is_empty()
}

fn newest(image: &Image<impl Source>) -> Result<i64, ImportError> {
    let mut newest = 0;
    image.walk_only(Bucket::KEY, &mut |entry: &Entry<'_>| {
        let (Some(_), [_]) = (entry.value, entry.path) else { return Ok(()) };
        let what = "malformed revision key";
        let read = schema::read_revision_key(entry.key);
        newest = read.map_err(|_| ImportError::Version { revision: newest, what })?.0.main.0;
        Ok::<(), ImportError>(())
    })?;
    Ok(newest)
}

/// Reads a version and checks what the store relies on.
pub(crate) fn version<'a>(
    key: &[u8],
    value: &'a [u8],
    last: Version,
) -> Result<(Version, bool, Stored<'a>), ImportError> {
    let wrong = |what| ImportError::Version { revision: last.main.0, what };
    let (at, is_tombstone) =
        schema::read_revision_key(key).map_err(|_| wrong("malformed revision key"))?;
    let wrong = |what| Err(ImportError::Version { revision: at.main.0, what });
    let Ok(stored) = schema::read_stored(value) else { return wrong("malformed key-value record") };
    if at <= last {
        return wrong("the revisions are not in ascending order");
    }
    if is_tombstone && stored.key.is_empty() {
        return wrong("a tombstone has an empty key");
    }
    if is_tombstone || is_revision_mark(&stored) {
        return Ok((at, is_tombstone, stored));
    }
    let main = at.main.0;
    if stored.modified != main || stored.create < 1 || stored.create > main || stored.version < 1 {
        return wrong("a key has an invalid create_revision, mod_revision or version");
    }
    Ok((at, is_tombstone, stored))
}
