//! Passes over the versions of volumes that the source of a restore lists, but does not hold whole.
//!
//! A copy that is made while the cluster runs may have an entry of the catalog, and have missed its
//! data. Only indexes and trees are read here, so damage inside a file shows when it is restored.

use std::collections::{BTreeMap, BTreeSet};

use backup_state::catalog::{self, Entry, Files, IMAGES, RestoredFrom, Stored};
use store_client::Store;
use volume_copies::backup::{Damaged, Place, Repositories};

use crate::backup::inherit::Cutoff;

/// The versions that come back.
pub(crate) struct Chosen {
    /// The id of the version that each volume gets.
    pub(crate) versions: BTreeMap<String, String>,
    /// A line for each volume that gets an earlier version than was asked for.
    pub(crate) passed_over: Vec<String>,
    /// The volumes without any whole version. They wait for the wanted one, whose files may return.
    pub(crate) incomplete: BTreeSet<String>,
}

/// Chooses the newest whole version of each volume up to `cutoff`, and marks the newer ones as
/// missing in the restored `store`.
pub(crate) async fn choose(
    store: &Store,
    place: &Place,
    cutoff: &Cutoff,
    entries: &[Entry],
) -> anyhow::Result<Chosen> {
    let wanted = cutoff.versions(entries);
    let mut marked = entries.to_vec();
    // A place that fails proves nothing about a version. The volumes wait for it.
    if mark_missing(store, place, cutoff, &mut marked).await.is_err() {
        return Ok(Chosen {
            versions: wanted,
            passed_over: Vec::new(),
            incomplete: BTreeSet::new(),
        });
    }

    let whole = cutoff.versions(&marked);
    let incomplete = wanted.keys().filter(|volume| !whole.contains_key(*volume)).cloned().collect();
    let mut versions = wanted.clone();
    versions.extend(whole);
    let is_replaced = |files: &Files| versions.get(&files.volume) != wanted.get(&files.volume);

    let mut passed_over = BTreeMap::new();
    let mut missing = Vec::new();
    for (entry, files) in catalog::versions(&marked).filter(|(_, files)| is_replaced(files)) {
        if entry.missing_since.is_some() {
            missing.push(entry.clone());
        } else if versions.get(&files.volume) == Some(&files.id) {
            let title = files.claim.as_ref().unwrap_or(&files.volume);
            let text = format!(
                "{title} gets version {:.8} of {:.0}, as a newer backup is missing or damaged in {}",
                files.id,
                entry.time,
                place.url()
            );
            passed_over.entry(&files.volume).or_insert(text);
        }
    }

    if let Some(place_id) = RestoredFrom::read(store).await?.and_then(|it| it.place_id) {
        Stored::new(store, &place_id).put_entries(&missing).await?;
    }
    let passed_over = passed_over.into_values().collect();
    Ok(Chosen { versions, passed_over, incomplete })
}

/// Marks versions as missing until `cutoff` chooses only whole ones.
async fn mark_missing(
    store: &Store,
    place: &Place,
    cutoff: &Cutoff,
    entries: &mut [Entry],
) -> anyhow::Result<()> {
    if catalog::versions(entries).next().is_none() {
        return Ok(());
    }

    let repositories = place.repositories(store).await?;
    let mut checked = BTreeSet::new();
    loop {
        // The images are gathered from all versions that have parts of them.
        let chosen = cutoff.versions(entries);
        let mut missing = BTreeSet::new();
        for (_, files) in catalog::versions(entries).filter(|(_, files)| files.volume != IMAGES) {
            if chosen.get(&files.volume) == Some(&files.id)
                && checked.insert(files.id.clone())
                && !is_whole(&repositories, files).await?
            {
                missing.insert(files.id.clone());
            }
        }
        if missing.is_empty() {
            return Ok(());
        }

        // The restored timeline goes on from about the age of the last entry.
        let age = entries.iter().map(|entry| entry.age).max();
        for entry in entries.iter_mut().filter(|entry| missing.contains(&entry.data_id())) {
            entry.missing_since = age;
        }
    }
}

async fn is_whole(repositories: &Repositories, files: &Files) -> anyhow::Result<bool> {
    let open = async {
        let Some(repository) = repositories.find(&files.repository).await? else {
            return Ok(false);
        };
        if !repository.version_ids().await?.contains(&files.id) {
            return Ok(false);
        }
        repository.read_only().restore(&files.id).await?.close().await;
        anyhow::Ok(true)
    };
    match open.await {
        Err(error) if error.is::<Damaged>() => Ok(false),
        opened => opened,
    }
}
