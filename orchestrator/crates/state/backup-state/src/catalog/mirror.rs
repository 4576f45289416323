//! The copies of the catalogs in a backup place, which a restore reads when the store is lost.
//!
//! | below `timelines/` | holds | is deleted |
//! |---|---|---|
//! | `place-id` | a random id | never |
//! | `NAME/heartbeats/SEQUENCE` | the proof of who owns the timeline | soon, oldest first |
//! | `NAME/milestones/SEQUENCE` | a copy of each heartbeat that had news for a restore | never |
//! | `NAME/catalog/SEQUENCE-ID` | an entry | with its data |
//! | `NAME.superseded-at-SEQUENCE` | a restored cluster's question whether `NAME` still runs | never |
//!
//! Each name is written once, and no write waits for a deletion, so the bucket may refuse both
//! overwrites and deletions. A restore can do without the heartbeats, which a slow copy misses.

use std::collections::BTreeSet;
use std::io;

use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::heartbeat::FORMAT;
use super::{Entry, Heartbeat, Positions, token};
use bucket::Location;
use bucket::encryption::{self, Passphrase};

/// The folder of the timelines in a place.
pub const TIMELINES: &str = "timelines";
/// Holds a random id. It is never encrypted, as clusters with other passphrases share it.
const ID_FILE: &str = "place-id";
/// The heartbeats that a sweep leaves, and the number between two sweeps.
const HEARTBEATS_KEPT: usize = 16;
/// The most heartbeats that one sweep deletes. Many are left when a bucket's lock has just ended.
const SWEPT_MAX: usize = 4 * HEARTBEATS_KEPT;
const READS_AT_ONCE: usize = 16;

/// The timelines in one place. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Mirror {
    root: Location,
    passphrase: Option<Passphrase>,
}

impl Mirror {
    pub fn new(place: &Location, passphrase: Option<Passphrase>) -> Self {
        Self { root: place.below(TIMELINES), passphrase }
    }

    /// The id of the place; `None` if no cluster has begun a timeline there.
    #[tasks::boxed]
    pub async fn place_id(&self) -> anyhow::Result<Option<String>> {
        let Some(text) = self.root.get(ID_FILE).await? else { return Ok(None) };
        let id = text.trim_ascii();
        let is_sound = id.len() == 32 && id.iter().all(u8::is_ascii_hexdigit);
        ensure!(is_sound, "{} is damaged; delete it", self.root.url(ID_FILE));
        Ok(Some(String::from_utf8_lossy(id).into_owned()))
    }

    /// Fails if the place is a folder without its id. A write that was under way when the disk was
    /// unmounted has landed beneath the mount point, and the timeline must not go on from there.
    pub(super) async fn ensure_mounted(&self) -> anyhow::Result<()> {
        ensure!(
            !matches!(self.root, Location::Folder(_)) || self.place_id().await?.is_some(),
            "{} has vanished; mount its disk again",
            self.root.url(ID_FILE)
        );
        Ok(())
    }

    /// Gives the place its `former` id or a new one, unless it has one. Returns the id that it has.
    #[tasks::boxed]
    pub async fn create_place_id(&self, former: Option<String>) -> anyhow::Result<String> {
        self.root.create(ID_FILE, former.map_or_else(token, Ok)?.into()).await?;
        self.place_id().await?.with_context(|| format!("{} has vanished", self.root.url(ID_FILE)))
    }

    /// The names of all timelines, also of those without a heartbeat yet.
    pub async fn timelines(&self) -> anyhow::Result<Vec<String>> {
        self.root.folders().await
    }

    /// The sequence numbers of a timeline's last few heartbeats, ascending.
    #[tasks::boxed]
    pub async fn heartbeat_sequences(&self, timeline: &str) -> anyhow::Result<Vec<u64>> {
        sequences(&self.heartbeats(timeline)).await
    }

    /// The newest heartbeat of a timeline that can be read.
    #[tasks::boxed]
    pub async fn heartbeat(&self, timeline: &str) -> anyhow::Result<Heartbeat> {
        self.find_heartbeat(timeline).await?.with_context(|| {
            format!("the files in {} are missing or damaged", self.heartbeats(timeline).url(""))
        })
    }

    /// The newest heartbeat of a timeline that can be read, or else one that is rebuilt from its
    /// other files. Returns `None` if none of them shows that the timeline has begun.
    #[tasks::boxed]
    pub async fn find_heartbeat(&self, timeline: &str) -> anyhow::Result<Option<Heartbeat>> {
        if let Some(heartbeat) = self.last_heartbeat(timeline).await? {
            return Ok(Some(heartbeat));
        }
        let milestone = newest(&self.milestones(timeline)).await?;
        Ok(Heartbeat::rebuild(timeline, milestone, &self.entries(timeline).await?))
    }

    /// The highest sequence number in the names of a timeline's files. It needs no passphrase.
    #[tasks::boxed]
    pub async fn position(&self, timeline: &str) -> anyhow::Result<Option<u64>> {
        if let Some(last) = self.heartbeat_sequences(timeline).await?.pop() {
            return Ok(Some(last));
        }
        let milestone = sequences(&self.milestones(timeline)).await?.pop();
        Ok(milestone.max(self.last_entry_sequence(timeline).await?))
    }

    /// All entries of a timeline, by sequence number.
    #[tasks::boxed]
    pub async fn entries(&self, timeline: &str) -> anyhow::Result<Vec<Entry>> {
        self.read_entries(timeline, self.entry_names(timeline).await?).await
    }

    /// The [`Entry::data_id`] of each entry of a timeline. No file is read.
    #[tasks::boxed]
    pub async fn data_ids(&self, timeline: &str) -> anyhow::Result<BTreeSet<String>> {
        let names = self.entry_names(timeline).await?;
        Ok(names.iter().filter_map(|name| Some(name.split_once('-')?.1.to_owned())).collect())
    }

    /// `None` if its file is gone or damaged.
    pub(super) async fn heartbeat_at(
        &self,
        timeline: &str,
        sequence: u64,
    ) -> anyhow::Result<Option<Heartbeat>> {
        read_heartbeat(&self.heartbeats(timeline), sequence).await
    }

    /// The newest of the heartbeats that can be read.
    pub(super) async fn last_heartbeat(&self, timeline: &str) -> anyhow::Result<Option<Heartbeat>> {
        newest(&self.heartbeats(timeline)).await
    }

    /// Whether a heartbeat has a file, be it damaged.
    pub(super) async fn has_heartbeat(
        &self,
        timeline: &str,
        sequence: u64,
    ) -> anyhow::Result<bool> {
        match self.heartbeats(timeline).get(&file_name(sequence)).await {
            Err(error) if is_damage(&error) => Ok(true),
            file => Ok(file?.is_some()),
        }
    }

    /// Returns false if a heartbeat with this sequence number exists.
    pub(super) async fn create_heartbeat(&self, heartbeat: &Heartbeat) -> anyhow::Result<bool> {
        let folder = self.heartbeats(&heartbeat.timeline);
        folder.create(&file_name(heartbeat.sequence), encode(heartbeat)?.into()).await
    }

    /// Deletes old heartbeats if it is the turn of `last`. It goes from the oldest, and stops at the
    /// first failure: a gap would make an older copy of the cluster take its heartbeat for the last.
    pub(super) async fn sweep_heartbeats(&self, last: &Heartbeat) -> anyhow::Result<()> {
        if !last.sequence.is_multiple_of(HEARTBEATS_KEPT as u64) {
            return Ok(());
        }

        let folder = self.heartbeats(&last.timeline);
        let all = sequences(&folder).await?;
        for sequence in &all[..all.len().saturating_sub(HEARTBEATS_KEPT).min(SWEPT_MAX)] {
            folder.delete(&file_name(*sequence)).await?;
        }
        Ok(())
    }

    /// Keeps a published heartbeat as a milestone, if it has news for the last one.
    pub(super) async fn keep_milestone(&self, heartbeat: &Heartbeat) -> anyhow::Result<()> {
        let folder = self.milestones(&heartbeat.timeline);
        let is_outdated =
            |last: Heartbeat| last.sequence < heartbeat.sequence && heartbeat.has_news_for(&last);
        if newest(&folder).await?.is_none_or(is_outdated) {
            folder.create(&file_name(heartbeat.sequence), encode(heartbeat)?.into()).await?;
        }
        Ok(())
    }

    /// Tells the timelines here that a restored cluster takes them to have ended at `positions`.
    pub(super) async fn mark_superseded(&self, positions: &Positions) -> anyhow::Result<()> {
        for timeline in self.timelines().await? {
            if let Some(position) = positions.get(&timeline) {
                self.root.create(&superseded_name(&timeline, *position), "\n".into()).await?;
            }
        }
        Ok(())
    }

    /// Whether a restored cluster takes this heartbeat for the last of its timeline.
    pub(super) async fn is_superseded(&self, heartbeat: &Heartbeat) -> anyhow::Result<bool> {
        let name = superseded_name(&heartbeat.timeline, heartbeat.sequence);
        Ok(self.root.get(&name).await?.is_some())
    }

    pub(super) async fn entry_names(&self, timeline: &str) -> anyhow::Result<BTreeSet<String>> {
        let names = self.catalog(timeline).list().await?.into_iter().map(|file| file.name);
        let is_entry = |name: &String| {
            name.split_once('-').is_some_and(|(sequence, id)| {
                sequence.parse::<u64>().is_ok() && id.bytes().all(|it| it.is_ascii_hexdigit())
            })
        };
        Ok(names.filter(is_entry).collect())
    }

    pub(super) async fn last_entry_sequence(&self, timeline: &str) -> anyhow::Result<Option<u64>> {
        let names = self.entry_names(timeline).await?;
        Ok(names.last().and_then(|name| name.split_once('-')?.0.parse().ok()))
    }

    /// Leaves out the entries that have expired since they were listed.
    pub(super) async fn read_entries(
        &self,
        timeline: &str,
        names: BTreeSet<String>,
    ) -> anyhow::Result<Vec<Entry>> {
        let reads = stream::iter(names).map(|name| self.read_entry(timeline, name));
        let mut reads = reads.buffered(READS_AT_ONCE);
        let mut entries = Vec::new();
        while let Some(entry) = reads.next().await {
            entries.extend(entry?);
        }
        Ok(entries)
    }

    pub(super) async fn put_entry(&self, timeline: &str, entry: &Entry) -> anyhow::Result<()> {
        self.catalog(timeline).create(&entry.file_name(), encode(entry)?.into()).await.map(drop)
    }

    pub(super) async fn delete_entry(&self, timeline: &str, entry: &Entry) -> anyhow::Result<()> {
        self.catalog(timeline).delete(&entry.file_name()).await
    }

    #[tasks::boxed]
    async fn read_entry(&self, timeline: &str, name: String) -> anyhow::Result<Option<Entry>> {
        let folder = self.catalog(timeline);
        match read(&folder, &name).await {
            Err(error) if is_damage(&error) => bail!(
                "{} is damaged; delete it: a running cluster writes it again, and a restore goes \
                 without that version",
                folder.url(&name)
            ),
            entry => entry,
        }
    }

    fn heartbeats(&self, timeline: &str) -> Location {
        self.root.below(timeline).below("heartbeats").encrypted(self.passphrase.clone())
    }

    fn milestones(&self, timeline: &str) -> Location {
        self.root.below(timeline).below("milestones").encrypted(self.passphrase.clone())
    }

    fn catalog(&self, timeline: &str) -> Location {
        self.root.below(timeline).below("catalog").encrypted(self.passphrase.clone())
    }
}

fn file_name(sequence: u64) -> String {
    format!("{sequence:020}")
}

fn superseded_name(timeline: &str, sequence: u64) -> String {
    format!("{timeline}.superseded-at-{sequence}")
}

/// The sequence numbers in a folder of heartbeats or milestones, ascending.
async fn sequences(folder: &Location) -> anyhow::Result<Vec<u64>> {
    Ok(folder.list().await?.iter().filter_map(|file| file.name.parse().ok()).collect())
}

/// The newest file that can be read in a folder of heartbeats or milestones.
async fn newest(folder: &Location) -> anyhow::Result<Option<Heartbeat>> {
    for sequence in sequences(folder).await?.into_iter().rev() {
        if let Some(heartbeat) = read_heartbeat(folder, sequence).await? {
            return Ok(Some(heartbeat));
        }
    }
    Ok(None)
}

/// `None` if its file is gone or damaged.
async fn read_heartbeat(folder: &Location, sequence: u64) -> anyhow::Result<Option<Heartbeat>> {
    match read::<Heartbeat>(folder, &file_name(sequence)).await {
        Ok(Some(heartbeat)) if heartbeat.format > FORMAT => {
            bail!("a later version of orchestrator has written {}", folder.url(""))
        }
        Err(error) if is_damage(&error) => Ok(None),
        heartbeat => heartbeat,
    }
}

/// JSON in a zstd frame, whose checksum shows damage.
fn encode(value: &impl Serialize) -> anyhow::Result<Vec<u8>> {
    let mut compressor = zstd::bulk::Compressor::new(1)?;
    compressor.include_checksum(true)?;
    Ok(compressor.compress(&serde_json::to_vec(value)?)?)
}

async fn read<T: DeserializeOwned>(folder: &Location, name: &str) -> anyhow::Result<Option<T>> {
    let Some(file) = folder.get(name).await? else { return Ok(None) };
    let decoded = zstd::decode_all(&file[..]).and_then(|json| Ok(serde_json::from_slice(&json)?));
    Ok(Some(decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?))
}

/// Whether a file was fetched and has wrong content, as opposed to a failure of the place.
fn is_damage(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    kind == Some(io::ErrorKind::InvalidData) && !encryption::is_passphrase_error(error)
}
