//! What a restore reads: one snapshot, or a folder with snapshots and the store's changes.
//!
//! | a folder has | the store comes from | keys and settings come from |
//! |---|---|---|
//! | snapshots | the newest at or before the moment | the same |
//! | changes too | the changes, up to the moment | the newest snapshot of that cluster |
//!
//! The newest keys are taken for an earlier moment too, so that no revoked key comes back.

use std::fs::File;
use std::io::Seek as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

use backup_state::archive::{self, Manifest, time_in_name};
use backup_state::catalog::{self, Heartbeat};
use bucket::encryption::{self, Passphrase};
use bucket::{Listed, Location};
use flags::snapshots::{Places, SnapshotFlags};
use host::absolute;
use store::image::{self, Image};
use volume_copies::backup::Place;

use crate::backup::changes::{Target, Wanted};
use crate::backup::timelines::{Choice, Timelines};

/// A snapshot that has been checked whole, and the changes that go with it.
pub(crate) struct Source {
    pub(crate) snapshot: Snapshot,
    pub(crate) folder: Folder,
    /// Where the volumes and the catalog are.
    pub(crate) volumes: Place,
    /// All timelines in that place.
    pub(crate) timelines: Timelines,
    /// The chosen timeline, unless only the restored store can tell it.
    pub(crate) catalog: Option<String>,
    /// What is to be restored of the changes; `None` if the store comes from the snapshot.
    pub(crate) changes: Option<Wanted>,
    /// Whether the newest of everything is asked for, and not one moment.
    pub(crate) is_newest: bool,
}

/// A file that has been checked whole.
pub(crate) struct Snapshot {
    file: File,
    passphrase: Option<Passphrase>,
    /// The file's path or URL.
    pub(crate) location: String,
    /// The snapshot's manifest; `None` for a file of `etcdctl`.
    pub(crate) manifest: Option<Manifest>,
}

/// A folder on a disk or in a bucket.
pub(crate) struct Folder {
    pub(crate) place: Place,
    /// The snapshots of the chosen cluster, oldest first; none if the user has named one.
    pub(crate) snapshots: Vec<Listed>,
    /// Where downloads go.
    disk: PathBuf,
}

impl Source {
    /// Finds what the user has named, here, among the snapshots of `data_dir` or in S3. Downloads
    /// go to the file system of `disk`.
    pub(crate) async fn find(
        given: &Path,
        wanted: Wanted,
        flags: &SnapshotFlags,
        data_dir: &Path,
        disk: &Path,
    ) -> anyhow::Result<Self> {
        let places = &flags.places;
        let read_folder = async || {
            Folder::read(places.place_in(places.location_at(given)?, data_dir)?, disk).await
        };

        let text = given.to_string_lossy();
        let (location, name) = if let Some(url) = text.strip_prefix("s3://") {
            let object = url.rsplit_once('/').filter(|(_, name)| !name.is_empty());
            if !url.ends_with(archive::EXTENSION) || object.is_none() {
                let folder = read_folder().await?;
                // An object of any name may be a snapshot, such as one of `etcdctl`.
                if !folder.snapshots.is_empty() || object.is_none() || !wanted.is_newest() {
                    return Self::in_folder(folder, wanted).await;
                }
            }
            let (folder, name) = object.unwrap_or_default();
            (places.location_at(Path::new(&format!("s3://{folder}")))?, name.to_owned())
        } else if given.is_dir() || text.ends_with('/') {
            let folder = read_folder().await?;
            return Self::in_folder(folder, wanted).await;
        } else {
            locate_file(given, places, data_dir)?
        };
        ensure!(
            wanted.is_newest(),
            "a snapshot holds one moment; for --time and --revision name its folder"
        );

        // A local file may be a copy, or the twin of one in S3, so its volumes are where backups go.
        let is_local = matches!(location, Location::Folder(_));
        let place = patient(places.place_in(location, data_dir)?);
        let configured =
            if is_local && flags.has_place() { places.place(data_dir).ok() } else { None };
        let volumes = configured.unwrap_or_else(|| place.clone());
        let folder = Folder { place, snapshots: Vec::new(), disk: disk.to_owned() };
        let snapshot = folder.open(&name).await?;

        // A single file can do without the timelines, which the user may not be allowed to list.
        let timelines = Timelines::read(&volumes).await.unwrap_or_default();
        Ok(Self {
            snapshot,
            folder,
            volumes,
            timelines,
            catalog: None,
            changes: None,
            is_newest: false,
        })
    }

    /// Chooses the timeline, snapshot and changes in `folder` that hold the `wanted` moment.
    pub(crate) async fn in_folder(mut folder: Folder, wanted: Wanted) -> anyhow::Result<Self> {
        let url = folder.place.url();
        ensure!(!folder.snapshots.is_empty(), "there is no snapshot in {url}");
        let timelines = Timelines::read(&folder.place).await?;
        let Choice { catalog, changes } = timelines.choose(&wanted)?;

        // Narrow the folder's snapshots down to those of the chosen cluster.
        let mut unlisted = timelines.unlisted.clone();
        if let Some(catalog) = catalog {
            // What the cluster has saved before it had a catalog comes first.
            unlisted.retain(|file| changes.is_some() || file.created >= catalog.founded);
            let mut own = [unlisted, folder.listed_by(catalog).await?].concat();
            // A successor has the newest keys.
            if let Some(successor) = timelines.newest().filter(|newest| *newest != catalog)
                && changes.is_some()
                && wanted.target != Target::Newest
            {
                own.extend(folder.listed_by(successor).await?);
            }
            folder.snapshots = own;
        } else if !unlisted.is_empty() {
            folder.snapshots.retain(|file| changes.is_some() && !unlisted.contains(file));
            folder.snapshots.extend(unlisted);
        }

        let newest = folder
            .snapshots
            .last()
            .with_context(|| format!("that timeline has no snapshot in {url}"))?;
        let is_newest = wanted.target == Target::Newest;
        let listed = match wanted.target {
            _ if changes.is_some() || is_newest => newest,
            Target::Time(time) => {
                let first = folder.snapshots[0].created;
                let earlier = folder.snapshots.iter().rfind(|it| it.created <= time);
                earlier.with_context(|| format!("its first snapshot is of {first}"))?
            }
            _ => bail!("{url} has no continuous backup; name a snapshot or a time"),
        };

        let snapshot = match folder.open(&listed.name).await {
            Err(error) if encryption::is_passphrase_error(&error) => return Err(error),
            opened => opened.with_context(|| {
                format!(
                    "cannot use {}; move it away to restore from the previous snapshot",
                    listed.location
                )
            })?,
        };

        let is_certain = changes.as_ref().is_none_or(|changes| changes.timeline.is_some());
        let catalog = if is_certain { catalog.map(|it| it.timeline.clone()) } else { None };
        Ok(Self {
            snapshot,
            volumes: folder.place.clone(),
            folder,
            timelines,
            catalog,
            changes,
            is_newest,
        })
    }
}

/// Makes the reads of `place` wait out the outages of its bucket, and say so.
fn patient(mut place: Place) -> Place {
    place.location = place.location.patient(|line| {
        // A closed terminal is no reason to give up a restore.
        let _ = super::print(&format!("Waiting: {line}."));
    });
    place
}

/// The folder and the name of a snapshot that is given by its path, or as `snapshot ls` shows it.
fn locate_file(
    given: &Path,
    places: &Places,
    data_dir: &Path,
) -> anyhow::Result<(Location, String)> {
    let own = super::master::own_folder(places, data_dir)?;
    let Some(path) = [absolute(given)?, own.join(given)].into_iter().find(|path| path.exists())
    else {
        let bucket = places.bucket()?.with_context(|| {
            format!(
                "there is no such file, here or in {}; see `{}`",
                own.display(),
                advice::command!("snapshot ls")
            )
        })?;
        return Ok((bucket.into(), given.to_string_lossy().into_owned()));
    };
    match (path.parent(), path.file_name()) {
        (Some(folder), Some(name)) if path.is_file() => {
            Ok((Location::folder(folder), name.to_string_lossy().into_owned()))
        }
        _ => bail!("{} is not a regular file", path.display()),
    }
}

impl Snapshot {
    /// Verifies the checksums of an archive, or of a file of `etcdctl snapshot save`.
    fn check(
        mut file: File,
        location: String,
        passphrase: Option<Passphrase>,
    ) -> anyhow::Result<Self> {
        file.rewind()?;
        if archive::is_archive(&file) {
            let manifest =
                Some(archive::verify(&mut encryption::decrypt(passphrase.as_ref(), &file)?)?);
            return Ok(Self { file, passphrase, location, manifest });
        }

        let image = match Image::open(file.try_clone()?) {
            Err(image::ReadError::NoMeta) => {
                bail!("it is not a snapshot of orchestrator or of etcd")
            }
            image => image?,
        };
        ensure!(
            image.digest().is_some(),
            "it lacks the checksum that `etcdctl snapshot save` adds"
        );
        image::check_digest(&image)?;
        Ok(Self { file, passphrase, location, manifest: None })
    }

    /// Writes the snapshot's store and other files into `dir`, which must not exist.
    pub(crate) fn unpack(&mut self, dir: &Path) -> anyhow::Result<()> {
        self.file.rewind()?;
        if self.manifest.is_some() {
            archive::unpack(&mut encryption::decrypt(self.passphrase.as_ref(), &self.file)?, dir)?;
        } else {
            std::fs::create_dir(dir)?;
            std::io::copy(&mut self.file, &mut File::create(dir.join(archive::STORE))?)?;
        }
        Ok(())
    }
}

impl Folder {
    /// Lists the snapshots in `place`. They will be downloaded to the file system of `disk`.
    pub(crate) async fn read(place: Place, disk: &Path) -> anyhow::Result<Self> {
        let place = patient(place);
        Ok(Self { snapshots: snapshots(&place.location).await?, place, disk: disk.to_owned() })
    }

    /// Opens or downloads one of the folder's snapshots, and checks it.
    pub(crate) async fn open(&self, name: &str) -> anyhow::Result<Snapshot> {
        let url = self.place.location.url(name);
        let file = match &self.place.location {
            Location::Folder(_) => {
                File::open(&url).with_context(|| format!("cannot read {url}"))?
            }
            Location::S3(bucket) => {
                let unwritable = || format!("cannot write to {}", self.disk.display());
                let mut file = tempfile::tempfile_in(&self.disk).with_context(unwritable)?;
                bucket.download(name, &mut file).await?;
                file
            }
        };
        Snapshot::check(file, url, self.place.reading_passphrase()?)
    }

    /// The snapshots that a catalog lists, in its order.
    async fn listed_by(&self, catalog: &Heartbeat) -> anyhow::Result<Vec<Listed>> {
        let entries = self.place.mirror()?.entries(&catalog.timeline).await?;
        // Listed again: a live cluster may have replaced a snapshot since.
        let files = snapshots(&self.place.location).await?;
        let present = catalog::snapshots(&entries).into_iter().filter_map(|(entry, snapshot)| {
            let file = files.iter().find(|file| file.name == snapshot.name)?;
            Some(Listed { created: entry.time, ..file.clone() })
        });
        Ok(present.collect())
    }
}

/// The snapshots in a folder, damaged ones too, oldest first.
pub(crate) async fn snapshots(location: &Location) -> anyhow::Result<Vec<Listed>> {
    let mut files = location.list().await?;
    files.retain(|file| file.name.ends_with(archive::EXTENSION));

    // The file's own time decides within a second. It changes when the folder is copied.
    files.sort_by_key(|file| (time_in_name(&file.name).unwrap_or(file.created), file.created));
    for file in &mut files {
        file.created = time_in_name(&file.name).unwrap_or(file.created);
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[tokio::test]
    async fn snapshots_are_ordered_by_the_time_in_their_names() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let name = |base, second| {
            Manifest::new("n-1", false, Timestamp::from_second(second)?).file_name(base)
        };
        let [first, second] = [name("z", 100)?, name("a", 200)?];
        for file in ["by-hand.tar.zst", "notes.txt", &second, &first] {
            std::fs::write(dir.path().join(file), "")?;
        }
        let listed = snapshots(&Location::folder(dir.path())).await?;
        let names = Vec::from_iter(listed.iter().map(|file| file.name.as_str()));
        assert_eq!(names, [&first, &second, "by-hand.tar.zst"]);
        assert_eq!(listed[0].created.as_second(), 100);
        Ok(())
    }
}
