//! Opens the cluster's timeline in a place.

use std::io;
use std::path::Path;

use anyhow::Context as _;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use api::Key;
use api::kinds::NAMESPACE;
use backup_state::catalog::{self, Catalog, Heartbeat, Mirror, RestoredFrom, Stored};
use bucket::Location;
use bucket::encryption::is_passphrase_error;

use crate::backup::lock::{Lock, Subject};
use crate::backup::{Backups, Protection, Refused, Report, keys, unlisted};

const FILE: &str = "backup-place.json";

/// What a master has last seen of its backup place. It is in the data directory, and in no snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KnownPlace {
    url: String,
    pub place_id: String,
    pub timeline: String,
    /// The [`base::file::identity`] of the data directory, which differs in most clones.
    disk: String,
}

impl KnownPlace {
    /// Reads the record; `None` unless `up` on this data directory last wrote to the place at
    /// `url`. A reader of backups can do without a damaged record; [`Backups::open`] refuses it.
    pub fn at(data_dir: &Path, url: &str) -> Option<Self> {
        Self::read(data_dir).ok()?.filter(|known| known.url == url)
    }

    /// Only this record tells a clone from its original, and an unmounted disk from a new folder.
    fn read(data_dir: &Path) -> Result<Option<Self>, Refused> {
        let path = data_dir.join(FILE);
        let known = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        known.map(Some).map_err(|error| {
            Refused(format!(
                "cannot read {} ({error}); remove it if the backups' disk is mounted and this \
                 machine is no clone",
                path.display()
            ))
        })
    }
}

impl Backups {
    /// Opens the cluster's timeline for writing, and begins one if it owns none in the place.
    #[tasks::boxed]
    pub async fn open(&self) -> anyhow::Result<Catalog> {
        let known = KnownPlace::read(&self.data_dir)?;
        let (stored, mirror) = self.reach().await?;
        if stored.heartbeat().await?.is_none() {
            let store = self.registry.store();
            let lock = Lock::acquire(store, &stored.place_id, Subject::Beginning).await?;
            let begun = self.begin(&stored).await;
            lock.release().await;
            begun?;
        }

        // A cloned data directory still names the original's timeline, which it must not write to.
        let disk = base::file::identity(&self.data_dir)?;
        let original = known.filter(|known| known.disk != disk);
        let original_timeline = original.as_ref().map(|known| known.timeline.as_str());
        match Catalog::open(stored, mirror, original_timeline).await {
            // Nothing in clear may join an encrypted timeline.
            Err(error) if is_passphrase_error(&error) => Err(Refused(format!("{error:#}")).into()),
            opened => opened,
        }
    }

    /// [`Self::open`] for a command, whose flags may name a copy of the cluster's place. The two
    /// have one catalog, which would then list versions that only the copy has.
    #[tasks::boxed]
    pub async fn open_for_command(&self) -> anyhow::Result<Catalog> {
        let url = self.place.url();
        let resolved = |url: &str| std::fs::canonicalize(url).unwrap_or_else(|_| url.into());
        if let Some(known) = KnownPlace::read(&self.data_dir)?
            && resolved(&known.url) != resolved(&url)
            && self.place.mirror()?.place_id().await? == Some(known.place_id)
        {
            return Err(Refused(format!(
                "{url} is a copy of {}; name a new folder, or move the backups with `up --backup-url`",
                known.url
            ))
            .into());
        }

        // If this has begun a timeline, the next command must find it before `up` has noticed.
        let catalog = self.open().await?;
        if KnownPlace::at(&self.data_dir, &url).is_some() {
            self.remember(&catalog)?;
        }
        Ok(catalog)
    }

    /// Accepts that the folder has lost its content for good, or that another timeline has newer data.
    #[tasks::boxed]
    pub async fn begin_anew(&self) -> anyhow::Result<()> {
        self.place.mirror()?.create_place_id(None).await?;
        self.open_for_command().await?.advance(&|next| next.overtaken_by = None).await.map(drop)
    }

    /// The catalog of the place, once this master has reached it and may write there.
    pub(super) async fn reach(&self) -> anyhow::Result<(Stored, Mirror)> {
        // Every snapshot from now on must hold the secret.
        let store = self.registry.store();
        keys::secret(store).await?;

        let mirror = Mirror::new(&self.place.location, self.place.writing_passphrase()?);
        let stored = Stored::new(store, &self.identify(&mirror).await?);
        if self.place.protection == Protection::Everything {
            self.place.writable_repositories(store).await?;
        }
        Ok((stored, mirror))
    }

    /// Records the place and the timeline as the [`KnownPlace`], if they have changed.
    pub(super) fn remember(&self, catalog: &Catalog) -> anyhow::Result<()> {
        let known = KnownPlace {
            url: self.place.url(),
            place_id: catalog.stored.place_id.clone(),
            timeline: catalog.timeline.clone(),
            disk: base::file::identity(&self.data_dir)?,
        };
        if KnownPlace::read(&self.data_dir)?.as_ref() == Some(&known) {
            return Ok(());
        }

        logging::info!(place = known.url, timeline = known.timeline, "backups go to this timeline");
        let path = self.data_dir.join(FILE);
        base::file::write_atomic(&path, &serde_json::to_vec_pretty(&known)?, 0o600)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the id of the place, and first gives a new place one.
    async fn identify(&self, mirror: &Mirror) -> anyhow::Result<String> {
        if let Some(place_id) = mirror.place_id().await? {
            return Ok(place_id);
        }
        let Some(known) = KnownPlace::at(&self.data_dir, &self.place.url()) else {
            self.ensure_first_in_place().await?;
            return mirror.create_place_id(None).await;
        };

        // If our timeline is there, only the file with the id is lost. A single heartbeat does not
        // count: it may have landed beneath the mount point just as the disk was unmounted.
        if mirror.heartbeat_sequences(&known.timeline).await?.len() > 1 {
            return mirror.create_place_id(Some(known.place_id)).await;
        }

        // A folder outside the data directory may be a mount point whose disk is missing.
        let url = known.url;
        if matches!(&self.place.location, Location::Folder(it) if !it.path().starts_with(&self.data_dir))
        {
            return Err(Refused(format!(
                "{url} has lost its backups; mount its disk again, or if they are gone for good, \
                 run `{}` on a master",
                advice::for_client!("snapshot save --begin-anew")
            ))
            .into());
        }
        logging::warn!("{url} has lost all earlier backups, and they begin anew");
        mirror.create_place_id(None).await
    }

    /// Refuses an empty place in which another master sees backups: this master lacks the mount.
    async fn ensure_first_in_place(&self) -> anyhow::Result<()> {
        if !self.policy.is_place_shared {
            return Ok(());
        }

        let url = self.place.url();

        let store = self.registry.store();
        for (master, report) in Report::read_all(store).await? {
            let has_backups =
                master != self.master && report.place == url && report.place_id.is_some();
            // A master that has left may have left its report behind.
            if has_backups && store.get(registry::key::master_binding(&master)).await?.is_some() {
                return Err(Refused(format!(
                    "{url} lacks the backups that {master} has there; all masters must mount the \
                     same folder, or reach the same bucket"
                ))
                .into());
            }
        }
        Ok(())
    }

    /// Begins the cluster's first timeline in the place, unless another master just has.
    async fn begin(&self, stored: &Stored) -> anyhow::Result<()> {
        if stored.heartbeat().await?.is_some() {
            return Ok(());
        }
        let store = self.registry.store();
        let restored_from = RestoredFrom::read(store).await?;
        let first_namespace = self.registry.find(&NAMESPACE, &Key::cluster("default")).await?;
        let mut first = Heartbeat::default().child(catalog::token()?, Timestamp::now());
        first.founded =
            first_namespace.and_then(|it| it.creation_timestamp()).unwrap_or(first.time);

        // The backups of version 0.2.0 go on under one owner. A restored cluster only reads them.
        let mut entries = self.place.unlisted_entries(store).await?;
        if let Some(restored_from) = restored_from {
            first.supersedes = restored_from.supersedes;
        } else if !entries.is_empty()
            && unlisted::claim(&self.place, store, &first.timeline).await?
        {
            entries.iter_mut().for_each(|entry| entry.timeline.clone_from(&first.timeline));
        }
        stored.begin(first, &entries).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_is_not_taken_for_a_first_start() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(KnownPlace::read(dir.path()).expect("is missing"), None);
        std::fs::write(dir.path().join(FILE), "").expect("is written");
        let Refused(why) = KnownPlace::read(dir.path()).expect_err("it is damaged");
        assert!(why.contains(FILE), "{why}");
    }
}
