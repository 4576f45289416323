//! Unpacks the objects of one moment of a running cluster's backups into a store beside it.
//!
//! Unlike a restore it never asks for a timeline, since the cluster knows its own and their
//! ancestors. Where the changes do not hold the moment, it takes the last one before.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use tokio::runtime::Handle;

use api::Key;
use api::kinds::NAMESPACE;
use backup_state::archive;
use backup_state::catalog::{self, Heartbeat};
use base::disk::Disk;
use host::data_dir::{PKI, STORE};
use registry::Registry;
use store::backup::{Timeline, Window};
use store_client::Store;
use volume_copies::backup::{Place, Sources};

use crate::backup::changes::{self, Target, Wanted};
use crate::backup::master::Master;
use crate::backup::source::Folder;
use crate::backup::{contents, stage};
use crate::datastore::secrets_encrypt::{self, key_file};

/// The snapshots that are searched for the keys of the moment's Secrets.
const KEY_SNAPSHOTS_MAX: usize = 8;

/// No backup has a moment up to the time.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotHeld(String);

/// A moment whose store is in a folder, as in a data directory.
pub(crate) struct Unpacked {
    pub(crate) time: Timestamp,
    place: Place,
    /// The cluster's snapshots in that place.
    snapshots: Vec<Span>,
    dir: PathBuf,
}

/// A time during which one file or one timeline of changes holds every moment.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Span {
    first: Timestamp,
    last: Timestamp,
    data: Data,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Data {
    Snapshot { name: String },
    Changes { timeline: String },
}

/// Makes a store in `dir` from the last moment up to `at` that any of the places holds.
pub(crate) async fn unpack(
    master: &Master,
    sources: &Sources,
    places: &[Place],
    at: Timestamp,
    dir: &Path,
) -> anyhow::Result<Unpacked> {
    let (place, spans) = find_place(sources, places, at).await?;
    let (span, time) = last_up_to(&spans, at).expect("the place was chosen for holding one");

    ensure_room(master, &sources.store).await?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir.join(PKI))?;
    match &span.data {
        Data::Changes { timeline } => {
            let wanted = Wanted { target: Target::Time(time), timeline: Some(timeline.clone()) };
            changes::restore(&place, &wanted, &dir.join(STORE), "moment", 0).await?;
        }
        Data::Snapshot { name } => {
            let files = unpack_snapshot(&place, name, dir).await?;
            let dir = dir.to_owned();
            tasks::run_blocking(move || {
                stage::import(&files.join(archive::STORE), &dir, &dir, 0)?;
                anyhow::Ok(fs::remove_dir_all(files)?)
            })
            .await?;
        }
    }
    key_file(dir).add_missing(&*key_file(&master.data_dir).load()?)?;

    let is_snapshot = |span: &Span| matches!(span.data, Data::Snapshot { .. });
    let snapshots = spans.into_iter().filter(is_snapshot).collect();
    Ok(Unpacked { time, place, snapshots, dir: dir.to_owned() })
}

impl Unpacked {
    pub(crate) fn location(&self) -> String {
        self.place.url()
    }

    /// Checks that the unpacked `store` is of the same cluster as the `live` one, and finds the keys
    /// of its Secrets. Returns its revision.
    #[tasks::boxed]
    pub(crate) async fn complete(&self, store: &Store, live: &Store) -> anyhow::Result<i64> {
        let registry = |store: &Store| Registry::new(store.clone(), registry::Config::default());
        let system = Key::cluster("kube-system");
        let then = registry(store).find(&NAMESPACE, &system).await?;
        let now = registry(live).get(&NAMESPACE, &system).await?;
        ensure!(
            then.is_some_and(|then| then.uid() == now.uid()),
            "{} holds another cluster; `up --restore-from` makes a copy of that",
            self.location()
        );

        // Keys that were retired since are in the snapshots of that time.
        let mut nearest: Vec<&Span> = self.snapshots.iter().collect();
        nearest.sort_by_key(|span| span.first.duration_since(self.time).abs());
        let mut nearest = nearest.into_iter().take(KEY_SNAPSHOTS_MAX);
        while let Some(error) = secrets_encrypt::census(store, &self.dir).await?.first_error {
            let Some(Span { data: Data::Snapshot { name }, .. }) = nearest.next() else {
                return Err(error);
            };
            let files = unpack_snapshot(&self.place, name, &self.dir).await?;
            key_file(&self.dir).add_missing(&*key_file(&files.join(contents::DATA)).load()?)?;
            tokio::fs::remove_dir_all(files).await?;
        }
        Ok(registry(store).newest_revision().await?)
    }
}

/// The first of the places that holds the last moment up to `at`, with all that it holds.
async fn find_place(
    sources: &Sources,
    places: &[Place],
    at: Timestamp,
) -> anyhow::Result<(Place, Vec<Span>)> {
    let mut held = Vec::new();
    for place in places {
        let spans = spans(sources, place).await?;
        // The places come newest first, so a later one has only earlier moments.
        if last_up_to(&spans, at).is_some() {
            return Ok((place.clone(), spans));
        }
        held.push(match spans.iter().map(|span| span.first).min() {
            Some(first) => format!("the backups in {} begin at {first:.0}", place.url()),
            None => format!("{} has no backup of this cluster", place.url()),
        });
    }

    if held.is_empty() {
        held.push("backups are off".to_owned());
    }
    bail!(NotHeld(held.join("; ")))
}

/// All that a place holds of the cluster's objects.
async fn spans(sources: &Sources, place: &Place) -> anyhow::Result<Vec<Span>> {
    let lineage = sources.lineage(place).await?;
    let mut spans = spans_of_changes(&lineage.timelines, &changes::timelines(place).await?);

    let Some(own) = lineage.timelines.first() else { return Ok(spans) };
    // Their times are whole seconds, and of those in one second the newest has to win.
    for (entry, snapshot) in catalog::snapshots(&lineage.entries).into_iter().rev() {
        let is_in_past = entry.timeline == own.timeline || Some(entry.time) <= own.began();
        if is_in_past && entry.missing_since.is_none() {
            let data = Data::Snapshot { name: snapshot.name.clone() };
            spans.push(Span { first: entry.time, last: entry.time, data });
        }
    }
    Ok(spans)
}

/// The windows of the changes of a lineage, which comes newest first. An ancestor counts only until
/// its child began: what it has done since, as beside a drill, is not this cluster's past.
fn spans_of_changes(lineage: &[Heartbeat], changes: &[Timeline]) -> Vec<Span> {
    let mut spans = Vec::new();
    let mut until = Timestamp::MAX;
    for catalog in lineage {
        for timeline in changes.iter().filter(|it| catalog.changes.contains(&it.name)) {
            for Window { first, last } in &timeline.windows {
                if first.time <= until {
                    let data = Data::Changes { timeline: timeline.name.clone() };
                    spans.push(Span { first: first.time, last: last.time.min(until), data });
                }
            }
        }
        until = catalog.began().unwrap_or(until);
    }
    spans
}

/// The last moment up to `at`, and the first of the spans that hold it.
fn last_up_to(spans: &[Span], at: Timestamp) -> Option<(&Span, Timestamp)> {
    let begun = spans.iter().rev().filter(|span| span.first <= at);
    begun.map(|span| (span, span.last.min(at))).max_by_key(|(_, time)| *time)
}

/// Refuses if the copy would make the node evict pods, or take the room of the live store.
async fn ensure_room(master: &Master, live: &Store) -> anyhow::Result<()> {
    // A snapshot's file and the store that is made of it exist side by side.
    let copy_bytes = 2 * live.status().await?.db_size.unsigned_abs();
    let needed = copy_bytes + master.spare_bytes(&master.data_dir);
    let room = Disk::of(&master.data_dir)?.room_bytes();
    ensure!(
        room >= needed,
        "master {} needs {} more free space in {}",
        master.name,
        base::size::decimal_rounded(needed.saturating_sub(room)),
        master.data_dir.display()
    );
    Ok(())
}

/// Writes the files of a snapshot into a new folder in `dir`, and returns that.
async fn unpack_snapshot(place: &Place, name: &str, dir: &Path) -> anyhow::Result<PathBuf> {
    let folder = Folder::read(place.clone(), dir).await?;
    let name = name.to_owned();
    let files = dir.join("snapshot");
    // Checking and unpacking read the whole file.
    tasks::run_blocking(move || {
        let opened = Handle::current().block_on(folder.open(&name));
        let url = folder.place.location.url(&name);
        opened.with_context(|| format!("cannot use {url}"))?.unpack(&files)?;
        Ok(files)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_changes_give_the_moment_itself_and_otherwise_the_last_one_before() {
        let changes = |first, last| Span {
            first: at(first),
            last: at(last),
            data: Data::Changes { timeline: "t".into() },
        };
        let snapshot = |time| Span {
            first: at(time),
            last: at(time),
            data: Data::Snapshot { name: "s".into() },
        };
        let spans = [changes(20, 30), changes(50, 60), snapshot(10), snapshot(25), snapshot(40)];

        for (asked, expected) in [
            (9, None),
            (15, Some((2, 10))),
            (25, Some((0, 25))),
            (35, Some((0, 30))),
            (45, Some((4, 40))),
            (99, Some((1, 60))),
        ] {
            let expected = expected.map(|(nth, time)| (&spans[nth], at(time)));
            assert_eq!(last_up_to(&spans, at(asked)), expected, "{asked}");
        }
    }
}
