//! The catalogs in the cluster's store.
//!
//! There is one for each place that the cluster has written to, under the place's id. Masters that
//! share a bucket therefore share a catalog, and masters with folders of their own do not.

use std::collections::BTreeMap;

use anyhow::Context as _;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Entry, Heartbeat, Positions, token};
use crate::records::{self, ROOT};
use store_client::{Store, Txn};

/// Entries in one transaction, which keeps it below the store's limits.
const BATCH: usize = 8;

/// The last heartbeat that the cluster has decided on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) heartbeat: Heartbeat,
    pub(super) phase: Phase,
    /// The revision of its key, for a compare-and-swap.
    #[serde(skip)]
    pub(super) revision: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// It is the first of its timeline, which the place may not have yet.
    New,
    /// The place has the heartbeat before it.
    Recorded,
    Published,
}

/// The catalog of one place. Reading it needs no access to that place.
#[derive(Clone)]
pub struct Stored {
    store: Store,
    pub place_id: String,
}

impl Stored {
    pub fn new(store: &Store, place_id: &str) -> Self {
        Self { store: store.clone(), place_id: place_id.to_owned() }
    }

    /// Makes every catalog of a restored store the beginning of a new timeline.
    #[tasks::boxed]
    pub async fn fork_all(store: &Store) -> anyhow::Result<()> {
        for place_id in records::list::<Head>(store, &format!("{ROOT}heads/")).await?.keys() {
            let stored = Self::new(store, place_id);
            let head = stored.head().await?.context("it was just listed")?;
            let child = head.heartbeat.child(token()?, Timestamp::now());
            stored.swap_head(head.revision, child, Phase::New).await?;
        }
        Ok(())
    }

    /// Replaces the catalog by a new timeline with these entries. No other writer may be active.
    #[tasks::boxed]
    pub async fn begin(&self, mut first: Heartbeat, entries: &[Entry]) -> anyhow::Result<()> {
        for batch in self.entries().await?.chunks(BATCH) {
            let keys = batch.iter().map(|entry| self.entry_key(entry));
            self.store.txn(keys.fold(Txn::new(), Txn::delete)).await?;
        }
        self.put_entries(entries).await?;

        first.sequence = entries.iter().map(|it| it.sequence + 1).fold(first.sequence, u64::max);
        let head = Head { heartbeat: first, phase: Phase::New, revision: 0 };
        records::put(&self.store, &self.head_key(), &head).await
    }

    /// The last heartbeat; `None` if no timeline was begun.
    #[tasks::boxed]
    pub async fn heartbeat(&self) -> anyhow::Result<Option<Heartbeat>> {
        Ok(self.head().await?.map(|head| head.heartbeat))
    }

    /// All entries, by sequence number.
    pub async fn entries(&self) -> anyhow::Result<Vec<Entry>> {
        self.entries_below("").await
    }

    /// The entries of one PersistentVolume, or of the images, by sequence number.
    pub async fn entries_of(&self, volume: &str) -> anyhow::Result<Vec<Entry>> {
        self.entries_below(&format!("files/{volume}/")).await
    }

    /// The entries of the snapshots, by sequence number.
    pub async fn snapshot_entries(&self) -> anyhow::Result<Vec<Entry>> {
        self.entries_below("snapshots/").await
    }

    /// Writes entries that the mirror has already.
    #[tasks::boxed]
    pub async fn put_entries(&self, entries: &[Entry]) -> anyhow::Result<()> {
        for batch in entries.chunks(BATCH) {
            let mut txn = Txn::new();
            for entry in batch {
                txn = txn.put(self.entry_key(entry), serde_json::to_vec(entry)?);
            }
            self.store.txn(txn).await?;
        }
        Ok(())
    }

    /// For each deleted PersistentVolume that has versions, the age at which it was found gone.
    #[tasks::boxed]
    pub async fn deletions(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        Ok(records::get(&self.store, &self.deletions_key()).await?.0.unwrap_or_default())
    }

    #[tasks::boxed]
    pub async fn put_deletions(&self, deletions: &BTreeMap<String, u64>) -> anyhow::Result<()> {
        records::put(&self.store, &self.deletions_key(), deletions).await
    }

    pub(super) async fn delete_entry(&self, entry: &Entry) -> anyhow::Result<()> {
        self.store.txn(Txn::new().delete(self.entry_key(entry))).await?;
        Ok(())
    }

    pub(super) async fn head(&self) -> anyhow::Result<Option<Head>> {
        let (head, revision) = records::get(&self.store, &self.head_key()).await?;
        Ok(head.map(|head| Head { revision, ..head }))
    }

    /// Replaces the head that was read at `revision`; `None` if it has changed since.
    pub(super) async fn swap_head(
        &self,
        revision: i64,
        heartbeat: Heartbeat,
        phase: Phase,
    ) -> anyhow::Result<Option<Head>> {
        let head = Head { heartbeat, phase, revision };
        let swapped = records::swap(&self.store, &self.head_key(), revision, &head).await?;
        Ok(swapped.map(|revision| Head { revision, ..head }))
    }

    #[tasks::boxed]
    async fn entries_below(&self, folder: &str) -> anyhow::Result<Vec<Entry>> {
        let prefix = format!("{ROOT}entries/{}/{folder}", self.place_id);
        let by_key = records::list::<Entry>(&self.store, &prefix).await?;
        let mut entries = Vec::from_iter(by_key.into_values());
        entries.sort_by_key(|entry| entry.sequence);
        Ok(entries)
    }

    fn head_key(&self) -> String {
        format!("{ROOT}heads/{}", self.place_id)
    }

    fn deletions_key(&self) -> String {
        format!("{ROOT}deletions/{}", self.place_id)
    }

    fn entry_key(&self, entry: &Entry) -> String {
        let folder = match entry.files() {
            Some(files) => format!("files/{}", files.volume),
            None => "snapshots".to_owned(),
        };
        format!("{ROOT}entries/{}/{folder}/{:020}", self.place_id, entry.sequence)
    }
}

/// The source of the cluster's last restore. Volumes and images come back from there, wherever new
/// backups go.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredFrom {
    /// A path, or `s3://BUCKET/FOLDER`.
    pub url: String,
    /// `None` if the place had no catalog of this cluster, as when version 0.2.0 has written it.
    pub place_id: Option<String>,
    /// See [`Heartbeat::supersedes`].
    pub supersedes: Positions,
}

impl RestoredFrom {
    #[tasks::boxed]
    pub async fn read(store: &Store) -> anyhow::Result<Option<Self>> {
        Ok(records::get(store, &Self::key()).await?.0)
    }

    #[tasks::boxed]
    pub async fn write(&self, store: &Store) -> anyhow::Result<()> {
        records::put(store, &Self::key(), self).await
    }

    fn key() -> String {
        format!("{ROOT}restored-from")
    }
}
