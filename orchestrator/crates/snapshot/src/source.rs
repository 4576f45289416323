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
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::changes::{self, Target, Wanted};
use backup::archive::{self, Manifest};
use bucket::{Listed, Location};
use flags::snapshots::Places;
use host::absolute;
use store::backup::Timeline;
use store::image::{self, Image};
use volume_backup::Place;

/// A snapshot that has been checked whole, and the changes that go with it.
pub(crate) struct Source {
    pub(crate) snapshot: Snapshot,
    pub(crate) folder: Folder,
    /// Those of the folder's continuous backup.
    pub(crate) timelines: Vec<Timeline>,
    /// What is to be restored of them; `None` if the store comes from the snapshot.
    pub(crate) changes: Option<Wanted>,
}

/// A file that has been checked whole.
pub(crate) struct Snapshot {
    pub(crate) file: File,
    /// Its path or URL.
    pub(crate) location: String,
    /// A file of `etcdctl` has none.
    pub(crate) manifest: Option<Manifest>,
}

/// A folder on a disk or in a bucket.
pub(crate) struct Folder {
    pub(crate) location: Location,
    /// Oldest first; none if the user has named one.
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
        places: &Places,
        data_dir: &Path,
        disk: &Path,
    ) -> anyhow::Result<Self> {
        let text = given.to_string_lossy();
        let (location, name) = if let Some(url) = text.strip_prefix("s3://") {
            let object = url.rsplit_once('/').filter(|(_, name)| !name.is_empty());
            if !url.ends_with(archive::EXTENSION) || object.is_none() {
                let folder = Folder::read(places.location_at(given)?, disk).await?;
                // An object of any name may be a snapshot, such as one of `etcdctl`.
                if !folder.snapshots.is_empty() || object.is_none() || !wanted.is_newest() {
                    return Self::in_folder(folder, wanted).await;
                }
            }
            let (folder, name) = object.unwrap_or_default();
            (places.location_at(Path::new(&format!("s3://{folder}")))?, name.to_owned())
        } else if given.is_dir() {
            let folder = Folder::read(places.location_at(given)?, disk).await?;
            return Self::in_folder(folder, wanted).await;
        } else {
            locate_file(given, places, data_dir)?
        };
        ensure!(
            wanted.is_newest(),
            "a snapshot holds one moment; for --time and --revision name its folder"
        );
        let folder = Folder { location, snapshots: Vec::new(), disk: disk.to_owned() };
        let snapshot = folder.open(&name).await?;
        // They only show which revisions were given out, and the user may not be allowed to list.
        let timelines = changes::timelines(&folder.location).await.unwrap_or_default();
        Ok(Self { snapshot, folder, timelines, changes: None })
    }

    /// Backups of volumes are beside the snapshots. A single file may be a copy, or the local one of
    /// a snapshot in S3, so for that the flags count.
    pub(crate) fn volume_place(&self, places: &Places, data_dir: &Path) -> anyhow::Result<Place> {
        let Folder { location, snapshots, .. } = &self.folder;
        let is_local_file = snapshots.is_empty() && matches!(location, Location::Folder(_));
        let configured = if is_local_file { places.volume_place(data_dir)? } else { None };
        configured.map_or_else(|| places.volume_place_in(location.clone(), data_dir), Ok)
    }

    /// Chooses what holds the moment.
    pub(crate) async fn in_folder(folder: Folder, wanted: Wanted) -> anyhow::Result<Self> {
        let url = folder.location.url("");
        let newest = folder.snapshots.last();
        let newest = newest.with_context(|| format!("there is no snapshot in {url}"))?;
        let timelines = changes::timelines(&folder.location).await?;
        // A first upload that was cut short holds nothing. Damage is for the restore to name.
        let has_changes =
            timelines.iter().any(|it| !it.windows.is_empty() || !it.problems.is_empty());
        let listed = match wanted.target {
            _ if has_changes || wanted.is_newest() => newest,
            Target::Time(time) if wanted.timeline.is_none() => {
                let mut earlier = folder.snapshots.iter().filter(|it| it.created <= time);
                let first = folder.snapshots[0].created;
                earlier.next_back().with_context(|| format!("its first snapshot is of {first}"))?
            }
            _ => bail!("{url} has no continuous backup; name a snapshot or a time"),
        };
        let snapshot = folder.open(&listed.name).await.with_context(|| {
            format!("cannot use {}; move it away to have the one before it taken", listed.location)
        })?;
        Ok(Self { snapshot, folder, timelines, changes: has_changes.then_some(wanted) })
    }
}

/// The folder and the name of a snapshot that is given by its path, or as `snapshot ls` shows it.
fn locate_file(
    given: &Path,
    places: &Places,
    data_dir: &Path,
) -> anyhow::Result<(Location, String)> {
    let own = places.folder(data_dir)?;
    let Some(path) = [absolute(given)?, own.join(given)].into_iter().find(|path| path.exists())
    else {
        let bucket = places.bucket()?.with_context(|| {
            format!("there is no such file, here or in {}; see `snapshot ls`", own.display())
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
    fn check(mut file: File, location: String) -> anyhow::Result<Self> {
        file.rewind()?;
        if archive::is_compressed(&file) {
            let manifest = Some(archive::verify(&mut file)?);
            return Ok(Self { file, location, manifest });
        }
        let image = match Image::open(file.try_clone()?) {
            Err(image::ReadError::NoMeta) => bail!("it is no snapshot of orchestrator or of etcd"),
            image => image?,
        };
        ensure!(
            image.digest().is_some(),
            "it lacks the checksum that `etcdctl snapshot save` adds"
        );
        image::check_digest(&image)?;
        Ok(Self { file, location, manifest: None })
    }

    /// Writes its store and its other files into `dir`, which must not exist.
    pub(crate) fn unpack(&mut self, dir: &Path) -> anyhow::Result<()> {
        self.file.rewind()?;
        if self.manifest.is_some() {
            archive::unpack(&mut self.file, dir)?;
        } else {
            std::fs::create_dir(dir)?;
            std::io::copy(&mut self.file, &mut File::create(dir.join(archive::STORE))?)?;
        }
        Ok(())
    }
}

impl Folder {
    /// Lists it. Its snapshots will be downloaded to the file system of `disk`.
    pub(crate) async fn read(location: Location, disk: &Path) -> anyhow::Result<Self> {
        Ok(Self { snapshots: snapshots(&location).await?, location, disk: disk.to_owned() })
    }

    /// Gets one of its snapshots, and checks it.
    pub(crate) async fn open(&self, name: &str) -> anyhow::Result<Snapshot> {
        let url = self.location.url(name);
        let file = match &self.location {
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
        Snapshot::check(file, url)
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

/// The time in a name of [`Manifest::file_name`].
fn time_in_name(name: &str) -> Option<Timestamp> {
    let time = DateTime::strptime("%Y%m%dT%H%M%SZ", name.rsplit('-').nth(1)?).ok()?;
    TimeZone::UTC.to_timestamp(time).ok()
}

#[cfg(test)]
mod tests {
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
