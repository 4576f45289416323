//! Reads the backups of version 0.2.0, which had no catalog, as entries of one.
//!
//! ```text
//! PLACE/volumes/
//!   pvc-UID/, pushed-images/     repositories, whose tags name each version's claim and origin
//!   clusters/ID/pins/HASH        the versions that one snapshot names
//!   clusters/ID/owner            the timeline that has taken them over
//! ```

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Deserialize;

use backup_state::archive::{EXTENSION, time_in_name};
use backup_state::catalog::{Content, Entry, Files, Origin, Snapshot};
use registry::key::VOLUME_BACKUPS_IN_USE;
use store_client::Store;

use crate::backup::Place;
use crate::backup::place::{CLUSTERS, VOLUMES};
use crate::restic::{Damaged, Version, WrongPassword};

#[derive(Deserialize)]
struct Pin {
    master: String,
    path: PathBuf,
    versions: BTreeMap<String, String>,
}

/// Makes `timeline` the owner of these backups. Returns false if a copy of the cluster was first.
pub(crate) async fn claim(place: &Place, store: &Store, timeline: &str) -> anyhow::Result<bool> {
    place.cluster_folder(store).await?.create("owner", timeline.to_owned().into()).await
}

impl Place {
    /// What version 0.2.0 of the cluster in `store` has saved here, oldest first. The entries belong
    /// to no timeline.
    #[tasks::boxed]
    pub async fn unlisted_entries(&self, store: &Store) -> anyhow::Result<Vec<Entry>> {
        let mut names = self.location.below(VOLUMES).folders().await?;
        names.retain(|name| name != CLUSTERS);
        if names.is_empty() || store.get(VOLUME_BACKUPS_IN_USE).await?.is_none() {
            return Ok(Vec::new());
        }

        let repositories = self.repositories(store).await?;
        let mut entries = self.pinned_snapshots(store).await?;
        for name in names {
            match repositories.find(&format!("{VOLUMES}/{name}")).await {
                Ok(Some(repository)) => {
                    let (versions, damaged) = repository.readable_versions().await?;
                    damaged.iter().for_each(|damaged| logging::warn!("{damaged}"));
                    entries.extend(versions.into_iter().map(|version| entry_of(&name, version)));
                }
                Err(error) if error.is::<Damaged>() => logging::warn!("{error:#}"),
                Err(error) if !error.is::<WrongPassword>() => return Err(error),
                // It is empty, or another cluster's.
                Ok(None) | Err(_) => {}
            }
        }

        entries.sort_by_key(|entry| entry.time);
        (1..).zip(&mut entries).for_each(|(sequence, entry)| entry.sequence = sequence);
        Ok(entries)
    }

    /// The entries of the snapshots that pins name. They count as manual snapshots until a master's
    /// schedule lists them as its own.
    async fn pinned_snapshots(&self, store: &Store) -> anyhow::Result<Vec<Entry>> {
        let in_place = self.location.list().await?;
        let pins = self.cluster_folder(store).await?.below("pins");
        let mut entries = Vec::new();
        for file in pins.list().await? {
            let text = pins.get(&file.name).await?.unwrap_or_default();

            let Ok(Pin { master, path, versions }) = serde_json::from_slice(&text) else {
                logging::warn!("{} is damaged", file.location);
                continue;
            };

            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let name = format!("{}{EXTENSION}", name.trim_end_matches(EXTENSION));
            let time = time_in_name(&name).unwrap_or(file.created);
            let is_in_place = in_place.iter().any(|file| file.name == name);
            let path = if is_in_place { None } else { Some(path) };
            let snapshot = Snapshot { name, master, path, volumes: versions, keys: String::new() };
            entries.push(Entry::new("", Origin::Snapshot, time, Content::Snapshot(snapshot)));
        }
        Ok(entries)
    }
}

fn entry_of(volume: &str, version: Version) -> Entry {
    let tag = |name: &str| version.tags.iter().find_map(|tag| tag.strip_prefix(name));
    let known = [Origin::Snapshot, Origin::ScheduledSnapshot, Origin::Schedule, Origin::Request];
    let origin = known.into_iter().find(|origin| tag("origin=") == Some(origin.name()));
    let files = Files {
        volume: volume.to_owned(),
        claim: tag("claim=").map(str::to_owned),
        repository: format!("{VOLUMES}/{volume}"),
        id: version.id,
        source: String::new(),
        bytes: version.bytes,
        bytes_added: version.bytes_added,
        ..Files::default()
    };
    Entry::new("", origin.unwrap_or(Origin::Other), version.time, Content::Files(files))
}
