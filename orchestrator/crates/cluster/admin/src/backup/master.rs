//! Applies the backup settings to this master: its folders, its disk, and its client of the nodes.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;

use backup_state::archive::Manifest;
use backup_state::catalog::{Catalog, Content, Entry, Origin, RestoredFrom, Snapshot};
use backup_state::folder::Output;
use base::disk::Disk;
use bucket::Location;
use flags::snapshots::{Places, Settings, SnapshotFlags};
use host::data_dir::{self, DataDir};
use host::node_name;
use kubelet::eviction::{Amount, Policy, Signal};
use registry::Registry;
use store_client::{Range, Store};
use tasks::Tasks;
use volume_copies::backup::{Backups, KnownPlace, Place, Sources};
use volume_copies::client::Nodes;

use crate::backup::{contents, print};
use crate::datastore::maintenance::Target;
use crate::datastore::reserve;
use crate::members::admin_client;

/// The time that a command gets to send its last Events.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A master, as `up` or a command on it sees it.
#[derive(Clone)]
pub(crate) struct Master {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// The backup settings in effect.
    pub(crate) flags: SnapshotFlags,
    pub(crate) is_store_remote: bool,
    /// The node's eviction thresholds for free bytes on its disks.
    pub(crate) thresholds: Vec<Amount>,
}

impl Master {
    /// The master that a command runs on. It does not know the node's flags, and takes their defaults.
    pub(crate) fn of_command(target: &Target, places: &Places) -> anyhow::Result<Self> {
        let data_dir = target.data_dir()?;
        let host = host::name()?;
        Ok(Self {
            name: node_name::resolve(None, &data_dir, &host).unwrap_or(host),
            flags: SnapshotFlags::of_command(places, &data_dir)?,
            is_store_remote: target.is_remote(),
            thresholds: disk_thresholds(&Policy::default()),
            data_dir,
        })
    }

    pub(crate) fn is_up_running(&self) -> bool {
        matches!(DataDir::open(&self.data_dir), Err(data_dir::Error::InUse { .. }))
    }

    /// The master's own folder of snapshots, which needs no credentials.
    pub(crate) fn folder(&self) -> anyhow::Result<PathBuf> {
        own_folder(&self.flags.places, &self.data_dir)
    }

    /// The master's own folder as a backup place, with the cluster's passphrase.
    pub(crate) fn local_place(&self) -> anyhow::Result<Place> {
        self.flags.places.place_in(Location::folder(self.folder()?), &self.data_dir)
    }

    /// The master's backups, without a client of the nodes; `None` if they are off.
    pub(crate) fn backups(&self, store: &Store) -> anyhow::Result<Option<Backups>> {
        if !self.flags.has_place() {
            return Ok(None);
        }

        let snapshot_folder = self.folder()?;
        ensure_outlives_node(&snapshot_folder)?;

        // The folder may not exist yet.
        let device = |path: &Path| path.ancestors().find_map(|it| Some(it.metadata().ok()?.dev()));
        Ok(Some(Backups {
            is_on_own_disk: !self.flags.places.has_s3()
                && device(&snapshot_folder) == device(&self.data_dir),
            place: self.flags.places.place(&self.data_dir)?,
            policy: self.flags.policy(self.is_store_remote)?,
            master: self.name.clone(),
            data_dir: self.data_dir.clone(),
            images_folder: self.data_dir.join(data_dir::PUSHED_IMAGES),
            spare_bytes: self.spare_bytes(&snapshot_folder),
            snapshot_folder,
            registry: Registry::new(store.clone(), registry::Config::default()),
            running: None,
        }))
    }

    /// The backups of a command beside `up`, whose API server leads to the nodes.
    pub(crate) fn backups_beside_up(
        &self,
        store: &Store,
        tasks: &Tasks,
    ) -> anyhow::Result<Option<Backups>> {
        let mut backups = self.backups(store)?;
        if let Some(backups) = backups.as_mut().filter(|it| it.policy.has_volumes) {
            let server =
                data_dir::api_address(&self.data_dir).context("the API server has not started")?;
            let client = admin_client(&self.data_dir, server.to_string(), tasks)?;
            let context = controller_runtime::Context::over_api(client.clone(), tasks, tasks);
            backups.running = Some((context, Nodes::through(client)));
        }
        Ok(backups)
    }

    /// The places in which the master finds versions to restore.
    pub(crate) async fn sources(
        &self,
        store: &Store,
        backups: anyhow::Result<Option<Backups>>,
    ) -> anyhow::Result<Sources> {
        let describe = |error: anyhow::Error| format!("{error:#}");
        let places = self.flags.places.clone();
        let data_dir = self.data_dir.clone();
        let place_at =
            move |url: &str| places.place_in(places.location_at(url.as_ref())?, &data_dir);
        let restored_from = RestoredFrom::read(store)
            .await?
            .map(|source| (place_at(&source.url).map_err(describe), source.place_id));
        Ok(Sources {
            store: store.clone(),
            backups: backups.map_err(describe).transpose(),
            restored_from,
            place_at: Arc::new(place_at),
            catalog: None,
        })
    }

    /// The manifest of a snapshot that is saved now. Its read is linearizable: a member that is cut
    /// off would save old data, and retention would then remove newer ones.
    pub(crate) async fn manifest(&self, store: &Store) -> anyhow::Result<Manifest> {
        let mut manifest = Manifest::new(&self.name, self.is_store_remote, Timestamp::now());
        manifest.revision = store.range(&Range::key(registry::key::FORMAT)).await?.revision;
        Ok(manifest)
    }

    /// Writes a snapshot, and returns its size. The caller holds the maintenance lock. With
    /// `leaves_room`, it takes none of the room that keeps pods from being evicted.
    #[tasks::boxed]
    pub(crate) async fn write_snapshot(
        &self,
        store: &Store,
        settings: &Settings,
        manifest: &Manifest,
        path: &Path,
        leaves_room: bool,
    ) -> anyhow::Result<u64> {
        let this = self.clone();
        let settings = settings.clone();
        let path = path.to_owned();
        let gather = move || {
            ensure_outlives_node(path.parent().unwrap_or(&path))?;
            let spare_bytes = if leaves_room { this.spare_bytes(&path) } else { 0 };
            let passphrase = this.local_place()?.writing_passphrase()?;
            let files = contents::files(&this.data_dir, &settings)?;
            anyhow::Ok((files, Output { path, spare_bytes, passphrase }))
        };
        let (files, output) = tokio::task::spawn_blocking(gather).await??;

        backup_state::folder::save(store, manifest.clone(), files, output).await
    }

    /// The bytes that backups in `folder` must leave free: none, unless it is on the cluster's disk.
    pub(crate) fn spare_bytes(&self, folder: &Path) -> u64 {
        let size = |path: &Path| {
            let disk = path.ancestors().find_map(|path| Disk::of(path).ok())?;
            Some(disk.size_bytes)
        };

        // Disks are compared by size, since the subvolumes of one btrfs differ in device number.
        let Some(size) = size(&self.data_dir).filter(|own| size(folder) == Some(*own)) else {
            return 0;
        };

        let threshold = self.thresholds.iter().map(|amount| amount.of(size.cast_signed())).max();
        threshold.map_or(0, i64::unsigned_abs) + reserve::bytes_wanted(&self.data_dir)
    }
}

/// A master's folder of snapshots. Beside a bucket it holds only copies, so the default folder
/// replaces one that the node cannot use, and backups go on.
pub(crate) fn own_folder(places: &Places, data_dir: &Path) -> anyhow::Result<PathBuf> {
    choose_folder(places, data_dir, |folder| ensure_outlives_node(folder).is_ok())
}

fn choose_folder(
    places: &Places,
    data_dir: &Path,
    is_usable: fn(&Path) -> bool,
) -> anyhow::Result<PathBuf> {
    let named = places.folder(data_dir)?;
    if places.has_s3() && !is_usable(&named) {
        Places::default().folder(data_dir)
    } else {
        Ok(named)
    }
}

/// Refuses a folder in the node's memory. The check of the flags misses a folder that the cluster
/// remembers, or has from a restore.
fn ensure_outlives_node(folder: &Path) -> anyhow::Result<()> {
    if host::user::entered_cluster().is_some() { rootless::ensure_shared(folder) } else { Ok(()) }
}

pub(crate) fn disk_thresholds(policy: &Policy) -> Vec<Amount> {
    let soft = policy.soft.iter().map(|(signal, (amount, _))| (signal, amount));
    let all = policy.hard.iter().chain(soft);
    let of_disks = all.filter(|(signal, _)| matches!(signal, Signal::NodeFs | Signal::ImageFs));
    of_disks.map(|(_, amount)| *amount).collect()
}

/// Lists a snapshot file in the catalog, in place of any earlier file of that name. `file` has its
/// name, and its path unless it is in the place.
pub(crate) async fn list_snapshot(
    catalog: &Catalog,
    origin: Origin,
    manifest: &Manifest,
    file: Snapshot,
) -> anyhow::Result<()> {
    let file =
        Snapshot { master: manifest.node.clone(), volumes: manifest.volumes.clone(), ..file };
    let entry = Entry::new(&catalog.timeline, origin, manifest.created(), Content::Snapshot(file));
    let entry = catalog.add(Entry { revision: manifest.revision, ..entry }).await?;

    for earlier in catalog.stored.snapshot_entries().await? {
        if earlier.sequence < entry.sequence && earlier.data_id() == entry.data_id() {
            catalog.remove(&earlier).await?;
        }
    }
    Ok(())
}

/// Prunes a place that only commands write to. `up` prunes the cluster's own.
pub(crate) async fn prune_unless_up_does(
    backups: &Backups,
    catalog: &Catalog,
) -> anyhow::Result<()> {
    if KnownPlace::at(&backups.data_dir, &backups.place.url()).is_none()
        && let Err(error) = backups.prune(catalog).await
    {
        print(&format!("warning: cannot delete old versions: {error:#}"))?;
    }
    Ok(())
}

/// Ends the tasks of a command.
pub(crate) async fn stop(tasks: &Tasks) {
    tasks.stop();
    let _ = tasks.wait(STOP_TIMEOUT).await;
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn only_beside_a_bucket_is_an_unusable_folder_replaced() {
        for (flags, expected) in [
            ("up --etcd-snapshot-dir=/run/a --etcd-s3", "/data/snapshots"),
            ("up --etcd-snapshot-dir=/mnt/a --etcd-s3", "/mnt/a"),
            ("up --etcd-snapshot-dir=/run/a", "/run/a"),
        ] {
            let grammar = SnapshotFlags::augment_args(clap::Command::new("up"));
            let matches = grammar.try_get_matches_from(flags.split(' ')).expect(flags);
            let places = SnapshotFlags::from_arg_matches(&matches).expect(flags).places;
            let chosen = choose_folder(&places, Path::new("/data"), |it| !it.starts_with("/run"));
            assert_eq!(chosen.expect(flags), Path::new(expected));
        }
    }
}
