//! Reads and writes the records in the store. `registry::key` has their layout.
//!
//! Records lie below the uid of their namespace, so a later namespace of the same name has none.
//!
//! A manifest must not be added while one of its blobs is removed. So a removal compares that nothing
//! was written in its repository since it has read, and an addition that nothing was removed in its
//! namespace. Additions do not conflict with each other.

use std::collections::BTreeMap;

use crate::ImageRegistry;
use crate::contents::{Contents, ManifestRecord, Name};
use crate::digest::Digest;
use crate::limits::{BYTES_ANNOTATION, NAMESPACE_BYTES, RECORD_BYTES_MAX};
use crate::respond::Error;
use crate::route::RepositoryPath;
use api::kinds::NAMESPACE;
use api::{Key, Quantity};
use base::size;
use registry::key;
use store_client::{Entry, Range, Txn};

/// Below etcd's limit on the operations of a transaction.
const OPERATIONS_MAX: usize = 100;

/// A namespace that exists.
#[derive(Debug, Clone)]
pub(crate) struct Namespace {
    pub(crate) name: String,
    /// Of its records.
    pub(crate) prefix: String,
    pub(crate) is_terminating: bool,
    /// The value of [`BYTES_ANNOTATION`].
    limit: Option<String>,
}

impl Namespace {
    /// The bytes of content that it may have.
    pub(crate) fn bytes_max(&self) -> Result<u64, Error> {
        let Some(limit) = &self.limit else { return Ok(NAMESPACE_BYTES) };
        Quantity::parse(limit).and_then(|bytes| bytes.units().try_into().ok()).ok_or_else(|| {
            let name = &self.name;
            Error::denied(format!(
                "namespace {name}: {BYTES_ANNOTATION} is not a size such as 20Gi"
            ))
        })
    }

    /// Refuses one more record, if its records have so many bytes.
    pub(crate) fn check_records(&self, bytes: usize) -> Result<(), Error> {
        if bytes < RECORD_BYTES_MAX {
            return Ok(());
        }
        Err(Error::denied(format!(
            "namespace {} has too many images: remove some with `{}`",
            self.name,
            advice::for_client!("image pushed rm NAME -n {}", self.name)
        )))
    }

    /// Refuses content of so many bytes in all.
    pub(crate) fn check_bytes(&self, bytes: u64) -> Result<(), Error> {
        let limit = self.bytes_max()?;
        if bytes <= limit {
            return Ok(());
        }
        Err(Error::denied(format!(
            "the images of namespace {} would exceed {}: have the namespace annotated with a \
             higher {BYTES_ANNOTATION}, or remove some with `{}`",
            self.name,
            size::binary(limit),
            advice::for_client!("image pushed rm NAME -n {}", self.name)
        )))
    }
}

/// A repository in a namespace that exists. It need not have records.
#[derive(Debug)]
pub(crate) struct Repository {
    pub(crate) path: RepositoryPath,
    pub(crate) namespace: Namespace,
}

impl Repository {
    /// The prefix of its records.
    pub(crate) fn prefix(&self) -> String {
        key::image_repository(&self.namespace.prefix, &self.path.name)
    }

    pub(crate) fn key(&self, name: &Name) -> String {
        record_key(&self.prefix(), name)
    }
}

pub(crate) fn record_key(repository_prefix: &str, name: &Name) -> String {
    let (table, name) = name.parts();
    key::image_record(repository_prefix, table, name)
}

/// The records below a prefix, at one revision.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// By name.
    pub(crate) repositories: BTreeMap<String, Contents>,
    pub(crate) revision: i64,
    pub(crate) record_bytes: usize,
}

impl Snapshot {
    /// Fails for a record that cannot be read: nothing may be removed on the word of the others.
    pub(crate) fn of(entries: &[Entry], revision: i64) -> Result<Self, Error> {
        let mut snapshot = Self { revision, ..Self::default() };
        for entry in entries {
            snapshot.record_bytes += entry.key.len() + entry.value.len();
            let Some((repository, table, name)) = key::parse_image_record(&entry.key) else {
                continue;
            };
            let contents = snapshot.repositories.entry(repository.to_owned()).or_default();
            let value = String::from_utf8_lossy(&entry.value);
            contents
                .add(table, name, &value, entry.mod_revision)
                .ok_or_else(|| unreadable(entry))?;
        }
        Ok(snapshot)
    }

    /// The size of each different piece of content.
    pub(crate) fn content(&self) -> BTreeMap<Digest, u64> {
        let all = self.repositories.values().flat_map(Contents::content);
        all.map(|blob| (blob.digest, blob.size)).collect()
    }
}

fn unreadable(entry: &Entry) -> Error {
    Error::internal(format!("{} in the store cannot be read", String::from_utf8_lossy(&entry.key)))
}

/// The beginning of every transaction that adds records.
pub(crate) fn write() -> Txn {
    Txn::new().put(key::IMAGES_IN_USE, "")
}

/// The same for records that refer to others, which were read at `revision`.
pub(crate) fn write_unless_removed(namespace: &Namespace, revision: i64) -> Txn {
    write().when_none_after(&key::images_removed(&namespace.prefix), revision)
}

impl ImageRegistry {
    pub(crate) async fn namespace(&self, name: &str) -> Result<Option<Namespace>, Error> {
        let found = self.objects.find(&NAMESPACE, &Key::cluster(name)).await?;
        Ok(found.map(|object| Namespace {
            name: name.to_owned(),
            prefix: key::images_of(name, object.uid()),
            is_terminating: object.is_deleting(),
            limit: object.annotation(BYTES_ANNOTATION).map(str::to_owned),
        }))
    }

    /// The records of a namespace, or of a repository.
    #[tasks::boxed]
    pub(crate) async fn snapshot(&self, prefix: &str) -> Result<Snapshot, Error> {
        let found = self.objects.store().range(&Range::prefix(prefix.to_owned())).await?;
        Snapshot::of(&found.entries, found.revision)
    }

    /// The records of a repository, and the revision at which they were read.
    pub(crate) async fn contents(&self, repository: &Repository) -> Result<(Contents, i64), Error> {
        let mut snapshot = self.snapshot(&repository.prefix()).await?;
        let contents = snapshot.repositories.remove(&repository.path.name).unwrap_or_default();
        Ok((contents, snapshot.revision))
    }

    /// [`Self::contents`], but records other than these may be left out.
    #[tasks::boxed]
    pub(crate) async fn contents_with(
        &self,
        repository: &Repository,
        names: Vec<Name>,
    ) -> Result<(Contents, i64), Error> {
        if !(1..=OPERATIONS_MAX).contains(&names.len()) {
            return self.contents(repository).await;
        }
        let reads =
            names.iter().fold(Txn::new(), |txn, name| txn.read(&Range::key(repository.key(name))));
        let found = self.objects.store().txn(reads).await?;
        let mut snapshot = Snapshot::of(&found.reads.concat(), found.revision)?;
        Ok((
            snapshot.repositories.remove(&repository.path.name).unwrap_or_default(),
            found.revision,
        ))
    }

    /// One record, alone in its [`Contents`].
    #[tasks::boxed]
    async fn record(&self, repository: &Repository, name: &Name) -> Result<Contents, Error> {
        let entry = self.objects.store().get(repository.key(name)).await?;
        let mut snapshot = Snapshot::of(entry.as_slice(), 0)?;
        Ok(snapshot.repositories.remove(&repository.path.name).unwrap_or_default())
    }

    pub(crate) async fn tag(&self, of: &Repository, tag: &str) -> Result<Option<Digest>, Error> {
        Ok(self.record(of, &Name::Tag(tag.to_owned())).await?.tags.remove(tag))
    }

    pub(crate) async fn manifest(
        &self,
        of: &Repository,
        digest: &Digest,
    ) -> Result<Option<ManifestRecord>, Error> {
        Ok(self.record(of, &Name::Manifest(digest.clone())).await?.manifests.remove(digest))
    }

    pub(crate) async fn blob_size(
        &self,
        of: &Repository,
        digest: &Digest,
    ) -> Result<Option<u64>, Error> {
        Ok(self.record(of, &Name::Blob(digest.clone())).await?.blobs.remove(digest))
    }

    /// Removes records of a repository that was read at `revision`. Returns whether all are gone;
    /// it stops when the repository is written.
    #[tasks::boxed]
    pub(crate) async fn remove(
        &self,
        namespace: &Namespace,
        repository: &str,
        names: &[Name],
        revision: i64,
    ) -> Result<bool, Error> {
        let prefix = key::image_repository(&namespace.prefix, repository);
        for some in names.chunks(OPERATIONS_MAX) {
            let txn = Txn::new()
                .when_none_after(&prefix, revision)
                .put(key::images_removed(&namespace.prefix), "");
            let txn = some.iter().fold(txn, |txn, name| txn.delete(record_key(&prefix, name)));
            if !self.objects.store().txn(self.objects.stamped(txn)).await?.succeeded {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes some of the records of a namespace that is gone. Returns whether there were any.
    #[tasks::boxed]
    pub(crate) async fn remove_orphans(&self, prefix: &str) -> Result<bool, Error> {
        let limit = i64::try_from(OPERATIONS_MAX).expect("it is small");
        let range = Range { limit, keys_only: true, ..Range::prefix(prefix.to_owned()) };
        let entries = self.objects.store().range(&range).await?.entries;
        let txn = entries.into_iter().fold(Txn::new(), |txn, entry| txn.delete(entry.key));
        Ok(self.objects.store().txn(txn).await?.deleted > 0)
    }
}
