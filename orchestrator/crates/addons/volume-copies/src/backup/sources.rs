//! Finds and reads the versions that a cluster can restore: those in the place of its backups, and
//! those in the place that it was restored from. A request may name [another](Sources::at).

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use jiff::Timestamp;

use backup_state::catalog::{self, Content, Entry, Files, Origin, Stored, TIMELINES};
use store_client::Store;

use crate::backup::place::VOLUMES;
use crate::backup::volume::Volume;
use crate::backup::{Backups, Facts, KnownPlace, Place, Repositories};
use crate::restic::{Repository, Restore};

/// The places that one master can restore from. An `Err` says why it cannot use a place.
#[derive(Clone)]
pub struct Sources {
    pub store: Store,
    /// The master's own backups; `None` if they are off.
    pub backups: Option<Result<Backups, String>>,
    /// The source of the last restore, with its [id](catalog::RestoredFrom::place_id).
    pub restored_from: Option<(Result<Place, String>, Option<String>)>,
    pub place_at: Arc<PlaceAt>,
    /// The entries of a place that a request has named. Otherwise the store has them.
    pub catalog: Option<Vec<Entry>>,
}

/// The place at a URL, with this master's credentials and passphrase.
pub(crate) type PlaceAt = dyn Fn(&str) -> anyhow::Result<Place> + Send + Sync;

impl Sources {
    pub fn is_empty(&self) -> bool {
        self.backups.is_none() && self.restored_from.is_none()
    }

    /// The versions of volumes and images, oldest first.
    #[tasks::boxed]
    pub async fn entries(&self) -> anyhow::Result<Vec<Entry>> {
        if let Some(entries) = &self.catalog {
            return Ok(entries.clone());
        }

        let mut own = Vec::new();
        if let Some(backups) = &self.backups {
            let backups = usable(backups)?;
            own = match self.own_catalog(backups).await? {
                Some(stored) if stored.heartbeat().await?.is_some() => stored.entries().await?,
                _ => backups.place.unlisted_entries(&self.store).await?,
            };
        }

        let mut entries = match &self.restored_from {
            None => Vec::new(),
            Some((_, Some(place_id))) => Stored::new(&self.store, place_id).entries().await?,
            Some((place, None)) => {
                match async { usable(place)?.unlisted_entries(&self.store).await }.await {
                    // That place may be long gone, and has only what is older.
                    Err(_) if catalog::versions(&own).next().is_some() => Vec::new(),
                    unlisted => unlisted?,
                }
            }
        };

        let own_ids = BTreeSet::from_iter(own.iter().map(Entry::data_id));
        entries.retain(|entry| !own_ids.contains(&entry.data_id()));
        entries.extend(own);
        entries.retain(|entry| entry.files().is_some());
        Ok(entries)
    }

    /// The name of the directory that a volume had last, by the catalog of the restore's source.
    #[tasks::boxed]
    pub(crate) async fn last_directory(&self, volume: &str) -> anyhow::Result<Option<String>> {
        let Some((_, Some(place_id))) = &self.restored_from else { return Ok(None) };
        let entries = Stored::new(&self.store, place_id).entries_of(volume).await?;
        Ok(catalog::versions(&entries).next_back().map(|(_, files)| files.source.clone()))
    }

    /// The repositories in the source of the last restore that hold nothing but the past: backups
    /// now go to another place, which has every volume.
    #[tasks::boxed]
    pub async fn superseded_repositories(&self) -> anyhow::Result<BTreeSet<String>> {
        let Some(Ok(backups)) = &self.backups else { return Ok(BTreeSet::new()) };
        let Some(own) = self.own_catalog(backups).await? else { return Ok(BTreeSet::new()) };

        let facts = Facts::read(&backups.registry, Some(&own.place_id)).await?;
        let newest = facts.newest();
        let is_saved = |volume: &Volume| volume.is_excluded || newest.contains_key(&*volume.name);
        if !facts.are_images_saved() || !facts.volumes.iter().all(is_saved) {
            return Ok(BTreeSet::new());
        }

        let repositories = |entries: &[Entry]| {
            BTreeSet::from_iter(catalog::versions(entries).map(|(_, it)| it.repository.clone()))
        };
        Ok(&repositories(&self.entries().await?) - &repositories(&facts.entries))
    }

    /// A version as a source of files.
    #[tasks::boxed]
    pub(crate) async fn read(&self, folder: &str, id: &str) -> anyhow::Result<Restore> {
        self.find(folder, id).await?.1.restore(id).await
    }

    /// The repository in `folder` of the first place that has a version whose id begins with `id`.
    #[tasks::boxed]
    pub async fn find(&self, folder: &str, id: &str) -> anyhow::Result<(Repositories, Repository)> {
        // A request of version 0.2.0 names only the volume.
        let folder = if folder.contains('/') { folder } else { &format!("{VOLUMES}/{folder}") };

        // Try the likelier place first: its error is the one that is reported.
        let own = self.backups.iter().map(|backups| Ok(&usable(backups)?.place));
        let restored_from = self.restored_from.iter().map(|(place, _)| usable(place));
        let is_own = self.is_own(folder);
        let mut places = Vec::from_iter(own.chain(restored_from));
        if !is_own {
            places.reverse();
        }

        let mut failure = None;
        for place in places {
            let open = async {
                let repositories = place?.repositories(&self.store).await?;
                let repository = repositories.open(folder).await?;
                let is_there =
                    repository.version_ids().await?.iter().any(|found| found.starts_with(id));
                let hint =
                    "; if the cluster that saved it still runs, it has pruned it: restore anew";
                let hint = if is_own { "" } else { hint };
                anyhow::ensure!(is_there, "{} has lost version {id:.8}{hint}", repository.url());
                // Not even a lock is written into another timeline.
                Ok((repositories, if is_own { repository } else { repository.read_only() }))
            };
            match open.await {
                Ok(found) => return Ok(found),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| anyhow!("backups are off")))
    }

    /// Lists a version again, as the newest of the volume that is about to get it. A disaster before
    /// the next backup then does not undo the restore. `restored` has the version's id, and the
    /// volume with its claim and its new directory.
    #[tasks::boxed]
    pub(crate) async fn record_restore(&self, restored: Files) -> anyhow::Result<()> {
        let Some(backups) = &self.backups else { return Ok(()) };
        let backups = usable(backups)?;
        let catalog = backups.open().await?;
        let entries = catalog.stored.entries().await?;
        let listed = catalog::versions(&entries).rfind(|(_, files)| files.id == restored.id);
        let Some((entry, files)) = listed else { return Ok(()) };

        let files = Files { repository: files.repository.clone(), bytes: files.bytes, ..restored };
        let content = Content::Files(files);
        catalog
            .add(Entry::new(&entry.timeline, Origin::Restore, Timestamp::now(), content))
            .await?;
        Ok(())
    }

    /// The store's catalog of the backup place, which is found even while the place is unreachable.
    async fn own_catalog(&self, backups: &Backups) -> anyhow::Result<Option<Stored>> {
        let known = KnownPlace::at(&backups.data_dir, &backups.place.url());
        let place_id = match (backups.place.mirror()?.place_id().await, known) {
            (Ok(None) | Err(_), Some(known)) => Some(known.place_id),
            (found, _) => found.context("cannot read the backups")?,
        };
        Ok(place_id.map(|place_id| Stored::new(&self.store, &place_id)))
    }

    /// Whether the repository in `folder` is of the timeline that this master writes.
    fn is_own(&self, folder: &str) -> bool {
        let Some(Ok(backups)) = &self.backups else { return false };
        let known = KnownPlace::at(&backups.data_dir, &backups.place.url());
        match folder.strip_prefix(TIMELINES) {
            Some(rest) => known.is_some_and(|it| rest.starts_with(&format!("/{}/", it.timeline))),
            None => self.restored_from.is_none(),
        }
    }
}

pub(super) fn usable<T>(configured: &Result<T, String>) -> anyhow::Result<&T> {
    configured.as_ref().map_err(|why| anyhow!("{why}"))
}
