//! The catalog: which versions of objects, volumes and pushed images a backup place holds.
//!
//! ```text
//!  in the store, below the place's id          in the place, below timelines/NAME/
//!    head               the last heartbeat  ─▶   heartbeats/SEQUENCE
//!    entries/…/SEQUENCE one for each version ◀─  catalog/SEQUENCE-ID
//! ```
//!
//! A cluster reads its catalog from its store, and a restore reads the mirror in the place. An entry
//! is written after its data and to the mirror first, so the store never lists more than a restore
//! would find.
//!
//! A *timeline* is the catalog of one cluster. Whatever identifies a cluster can be cloned, so
//! ownership is proved anew with each change: the cluster records its next heartbeat, with a random
//! token, in its store, and then creates the file of that sequence number. Of two copies only one
//! can. The other is [`Fenced`], and forks a timeline of its own, which inherits the entries.
//!
//! Buckets charge for writes and listings, and a tenth of that for reads. So ownership is checked
//! before each write by reading two heartbeats, and an idle cluster only [ticks](Catalog::tick).
//!
//! A timeline deletes only data that it has written, and that no other timeline lists.

mod entry;
mod sets;
mod heartbeat;
pub mod retention;
mod stored;
mod mirror;

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use base::entropy;
use jiff::Timestamp;

pub use self::entry::{Content, Entry, Files, IMAGES, Origin, Snapshot, snapshots, versions};
pub use self::heartbeat::{
    HEAD_START_MAX, HEARTBEAT_INTERVAL, Heartbeat, Positions, TICK_INTERVAL,
};
pub use self::mirror::{Mirror, TIMELINES};
pub use self::sets::{Version, newest_for, restorable};
use self::stored::{Head, Phase};
pub use self::stored::{RestoredFrom, Stored};

/// Compare-and-swaps of the head that one operation may lose to the cluster's other writers.
const ATTEMPTS_MAX: usize = 200;

/// The timeline is no longer this cluster's to write.
#[derive(Debug, thiserror::Error)]
#[error("timeline {0} was removed, or another copy of this cluster has continued it")]
pub struct Fenced(String);

/// A cluster's timeline in one place, open for writing. Cheap to clone.
#[derive(Clone)]
pub struct Catalog {
    pub timeline: String,
    pub stored: Stored,
    pub mirror: Mirror,
}

impl Catalog {
    /// Continues the timeline that was [begun](Stored::begin) in the store, or forks it if it is
    /// fenced. It also forks the timeline `copied`, from whose owner this machine was cloned.
    #[tasks::boxed]
    pub async fn open(
        stored: Stored,
        mirror: Mirror,
        copied: Option<&str>,
    ) -> anyhow::Result<Self> {
        let mut catalog = Self { timeline: String::new(), stored, mirror };
        for _ in 0..ATTEMPTS_MAX {
            let head = catalog.stored.head().await?.context("no timeline was begun")?;
            catalog.timeline.clone_from(&head.heartbeat.timeline);

            let owned = if copied == Some(&catalog.timeline) {
                Err(catalog.fenced())
            } else if head.phase == Phase::New {
                catalog.publish(&head).await
            } else {
                // A lost file may have left a gap after our heartbeat, which only a listing shows.
                catalog.check_by_listing(&head).await.map(drop)
            };
            match owned {
                Err(error) if error.is::<Fenced>() => catalog.fork(&head).await?,
                owned => return owned.map(|()| catalog),
            }
        }
        bail!("the timeline of the backups keeps changing")
    }

    /// Fails with [`Fenced`] unless the timeline is still ours. It writes nothing, so a full disk
    /// can be pruned.
    #[tasks::boxed]
    pub async fn ensure_owned(&self) -> anyhow::Result<()> {
        self.check(&self.head().await?).await.map(drop)
    }

    /// Writes the next heartbeat, edited by `change`. Returns it with the store's revision.
    #[tasks::boxed]
    pub async fn advance(
        &self,
        change: &(dyn Fn(&mut Heartbeat) + Sync),
    ) -> anyhow::Result<(Heartbeat, i64)> {
        for _ in 0..ATTEMPTS_MAX {
            // Any writer finishes the step of one that has crashed or is slow.
            let head = self.head().await?;
            if head.phase != Phase::Published {
                self.publish(&head).await?;
                continue;
            }

            let mut next = head.heartbeat.next(token()?, Timestamp::now());
            change(&mut next);
            if let Some(next) = self.stored.swap_head(head.revision, next, Phase::Recorded).await? {
                self.publish(&next).await?;
                if next.heartbeat.has_news_for(&head.heartbeat) {
                    self.mirror.keep_milestone(&next.heartbeat).await?;
                }
                return Ok((next.heartbeat, next.revision));
            }
        }
        bail!("the catalog of the backups is too busy")
    }

    /// Checks that the timeline is ours, and raises its age to `age`. That reaches only the store,
    /// unless a heartbeat is due.
    #[tasks::boxed]
    pub async fn tick(&self, age: u64) -> anyhow::Result<()> {
        let head = self.head().await?;
        let published = self.check(&head).await?;

        // The maximum keeps several masters from counting the same seconds twice.
        let raise = |heartbeat: &mut Heartbeat| heartbeat.age = heartbeat.age.max(age);
        let mut own = head.heartbeat;
        raise(&mut own);

        // A heartbeat after the superseded one shows a later restore that the other cluster is a
        // drill, and not our recovery.
        let is_recent = published.is_some_and(|it| own.since(it.age) < HEARTBEAT_INTERVAL);
        if !is_recent || self.mirror.is_superseded(&own).await? {
            return self.advance(&raise).await.map(drop);
        }

        // The writer that wins the swap may not have raised the age, which only delays retention.
        self.stored.swap_head(head.revision, own, head.phase).await.map(drop)
    }

    /// Lists data that are durable in the place, under the next sequence number.
    #[tasks::boxed]
    pub async fn add(&self, mut entry: Entry) -> anyhow::Result<Entry> {
        let is_snapshot = entry.snapshot().is_some_and(Snapshot::is_in_place);
        let (heartbeat, revision) = self.advance(&|next| next.has_snapshot |= is_snapshot).await?;
        entry.sequence = heartbeat.sequence;
        entry.age = heartbeat.age;
        if entry.files().is_some() {
            entry.revision = revision;
        }

        self.mirror.put_entry(&self.timeline, &entry).await?;
        self.mirror.ensure_mounted().await?;
        self.stored.put_entries(std::slice::from_ref(&entry)).await?;
        Ok(entry)
    }

    /// Takes an entry off the list. Its data are the caller's to delete.
    #[tasks::boxed]
    pub async fn remove(&self, entry: &Entry) -> anyhow::Result<()> {
        // On an unmounted disk the deletion finds no file and succeeds. If the store then forgot
        // the entry, `synchronize` would bring it back without its data.
        self.mirror.delete_entry(&self.timeline, entry).await?;
        self.mirror.ensure_mounted().await?;
        self.stored.delete_entry(entry).await
    }

    /// Writes again the entries that the mirror or the store has lost, and the last milestone.
    #[tasks::boxed]
    pub async fn synchronize(&self) -> anyhow::Result<()> {
        if let Some(published) = self.check(&self.head().await?).await? {
            self.mirror.keep_milestone(&published).await?;
        }
        self.exchange_entries().await
    }

    /// The [`Entry::data_id`] of everything that the other timelines of the place list.
    #[tasks::boxed]
    pub async fn listed_by_others(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for timeline in self.mirror.timelines().await? {
            if timeline != self.timeline {
                ids.extend(self.mirror.data_ids(&timeline).await?);
            }
        }
        Ok(ids)
    }

    async fn head(&self) -> anyhow::Result<Head> {
        let head = self.stored.head().await?;
        head.filter(|head| head.heartbeat.timeline == self.timeline).ok_or_else(|| self.fenced())
    }

    /// Copies the entries that the mirror or the store lacks from the other.
    async fn exchange_entries(&self) -> anyhow::Result<()> {
        let entries = self.stored.entries().await?;
        let mut only_mirrored = self.mirror.entry_names(&self.timeline).await?;
        for entry in &entries {
            if !only_mirrored.remove(&entry.file_name()) {
                self.mirror.put_entry(&self.timeline, entry).await?;
            }
        }

        // Their writer has crashed between its two writes.
        let unlisted = self.mirror.read_entries(&self.timeline, only_mirrored).await?;
        self.stored.put_entries(&unlisted).await
    }

    /// Leaves the timeline to another copy of the cluster, and notes if that copy has newer data.
    async fn fork(&self, head: &Head) -> anyhow::Result<()> {
        let own = &head.heartbeat;
        let theirs = self.mirror.last_heartbeat(&self.timeline).await?;
        let is_overtaken = match &theirs {
            // Heartbeats are rare, so a clone of our earlier state may have written the next one.
            Some(theirs) if theirs.age < own.age => false,
            Some(theirs) if theirs.since(own.age) > HEAD_START_MAX => true,
            _ => self.mirror.last_entry_sequence(&self.timeline).await? > Some(own.sequence),
        };

        let mut child = own.child(token()?, Timestamp::now());
        child.overtaken_by =
            if is_overtaken { Some(own.timeline.clone()) } else { own.overtaken_by.clone() };

        // If the heartbeats are merely lost, a restore must not take the parent for a rival.
        if theirs.is_none() {
            child.changes.clone_from(&own.changes);
            child.supersedes.clone_from(&own.supersedes);
            child.supersedes.insert(own.timeline.clone(), own.sequence);
        }
        self.stored.swap_head(head.revision, child, Phase::New).await.map(drop)
    }

    /// Creates the file of a heartbeat that the store has recorded.
    async fn publish(&self, head: &Head) -> anyhow::Result<()> {
        let heartbeat = &head.heartbeat;
        if self.check(head).await?.is_none() {
            // A timeline counts from its first heartbeat, so its inherited entries come before that.
            if head.phase == Phase::New {
                self.exchange_entries().await?;
                self.mirror.mark_superseded(&heartbeat.supersedes).await?;
            }
            if !self.mirror.create_heartbeat(heartbeat).await? {
                self.check(head).await?;
            }
        }
        if head.phase == Phase::New {
            self.mirror.keep_milestone(heartbeat).await?;
        }

        self.stored.swap_head(head.revision, heartbeat.clone(), Phase::Published).await?;
        // A bucket with locks refuses it, and a later sweep tries again.
        let _ = self.mirror.sweep_heartbeats(heartbeat).await;
        Ok(())
    }

    /// Fails if the place has a heartbeat that our store has not recorded. Returns the store's
    /// heartbeat as it was published; `None` if the place does not have it, or has it damaged.
    async fn check(&self, head: &Head) -> anyhow::Result<Option<Heartbeat>> {
        let own = &head.heartbeat;
        let has = |sequence| self.mirror.has_heartbeat(&self.timeline, sequence);

        // Heartbeats are deleted oldest first. So if one is absent, and then the one before it is
        // present, it has never been written.
        if !has(own.sequence + 1).await? {
            let found = self.mirror.heartbeat_at(&self.timeline, own.sequence).await?;
            let is_ours = match &found {
                Some(found) => found.token == own.token,
                None if head.phase == Phase::Recorded => {
                    !has(own.sequence).await? && has(own.sequence - 1).await?
                }
                None => false,
            };
            if is_ours {
                self.mirror.ensure_mounted().await?;
                return Ok(found);
            }
        }
        self.check_by_listing(head).await
    }

    /// As [`Self::check`], whichever files are lost.
    async fn check_by_listing(&self, head: &Head) -> anyhow::Result<Option<Heartbeat>> {
        let own = &head.heartbeat;
        let last = self.mirror.heartbeat_sequences(&self.timeline).await?.pop();
        self.mirror.ensure_mounted().await?;
        match last {
            None if head.phase == Phase::New => return Ok(None),
            Some(last) if last < own.sequence => return Ok(None),
            Some(last) if last == own.sequence => {
                match self.mirror.heartbeat_at(&self.timeline, last).await? {
                    Some(found) if found.token == own.token => return Ok(Some(found)),
                    // A damaged file proves nothing, and must not end the backups.
                    None if head.phase == Phase::Published => return Ok(None),
                    _ => {}
                }
            }
            _ => {}
        }

        // Our other writers may have gone on, which they do only after publishing this heartbeat.
        let present = self.head().await?;
        if present.heartbeat.sequence == own.sequence {
            return Err(self.fenced());
        }
        Box::pin(self.check(&present)).await?;
        Ok(Some(own.clone()))
    }

    fn fenced(&self) -> anyhow::Error {
        Fenced(self.timeline.clone()).into()
    }
}

/// A random value that no copy of this cluster draws too.
pub fn token() -> anyhow::Result<String> {
    Ok(hex::encode(entropy::bytes::<16>()?))
}

/// Serializes a time in RFC 3339.
mod rfc3339 {
    use jiff::Timestamp;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Timestamp, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(time)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}
