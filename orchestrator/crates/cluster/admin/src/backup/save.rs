//! `orchestrator snapshot save`: first the volumes and images, then the snapshot that names their
//! versions. Whatever fails, the snapshot is saved if it can be.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::{StreamExt as _, stream};

use backup_state::archive::{self, EXTENSION, Manifest};
use backup_state::catalog::{Catalog, IMAGES, Origin, Snapshot};
use base::size;
use bucket::Location;
use host::absolute;
use store_client::Store;
use tasks::Tasks;
use volume_copies::backup::volume::Volume;
use volume_copies::backup::{Backups, Facts, Refused, Saved};

use crate::backup::master::{self, Master, list_snapshot};
use crate::backup::{Save, print};
use crate::datastore::maintenance;

const SETS_AT_ONCE: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The volumes of a set, by name, as messages call them.
type Titles = BTreeMap<String, String>;

/// One run of the command.
struct Saving<'a> {
    args: &'a Save,
    master: &'a Master,
    store: &'a Store,
    /// Beside `up`, the maintenance lock is taken only while the file is written.
    is_beside_up: bool,
}

pub(crate) async fn run(args: &Save) -> anyhow::Result<()> {
    warn_if_cluster_is_meant(args)?;
    let master = &Master::of_command(&args.target, &args.places)?;
    let in_effect = &master.flags.places;
    let unused_bucket = args.places.unused_bucket(in_effect);
    let unused_retention = args.places.unused_retention(&master.flags);
    for warning in unused_bucket.into_iter().chain(unused_retention) {
        print(&format!("warning: {warning}"))?;
    }

    if !master.is_up_running() {
        let saved = args.target.with_store(async |store| {
            Box::pin(Saving { args, master, store, is_beside_up: false }.run(master.backups(store)))
                .await
        });
        return Box::pin(saved).await;
    }

    let tasks = Tasks::new();
    let store = &args.target.connect().await?;
    let backups = master.backups_beside_up(store, &tasks);
    let saved = Box::pin(Saving { args, master, store, is_beside_up: true }.run(backups)).await;
    master::stop(&tasks).await;
    saved
}

/// Most other commands choose a cluster by `--name`.
fn warn_if_cluster_is_meant(args: &Save) -> anyhow::Result<()> {
    if let Some(named) = host::named::all().iter().find(|dir| dir.ends_with(&args.name))
        && args.target.data_dir().ok().as_ref() != Some(named)
    {
        print(&format!(
            "warning: --name names the snapshot; to save the cluster {}, give --data-dir {}",
            args.name,
            named.display()
        ))?;
    }
    Ok(())
}

impl Saving<'_> {
    async fn run(&self, backups: anyhow::Result<Option<Backups>>) -> anyhow::Result<()> {
        let manifest = self.master.manifest(self.store).await?;
        let path = self.destination(&manifest)?;
        let backups = match backups {
            // The credentials of the cluster's place may be in the environment of `up` alone.
            Err(error) if !self.args.places.has_s3() && !self.args.places.has_backup_url() => {
                let warning = format!("warning: the snapshot stays on this machine: {error:#}");
                print(&advice::with_missing_flags(&warning))?;
                None
            }
            backups => backups?,
        };
        let Some(backups) = &backups else {
            ensure!(!self.args.begin_anew, "--begin-anew: backups are off; give --backup-url");
            self.write(&manifest, &path).await?;
            return self.print_caution(false);
        };

        if self.args.begin_anew {
            backups.begin_anew().await?;
        }
        let catalog = match backups.open_for_command().await {
            Err(error) if error.is::<Refused>() && self.goes_to_place(&path)? => return Err(error),
            catalog => catalog,
        };

        let mut failures = Vec::new();
        if backups.policy.has_volumes {
            failures = self.save_volumes(backups, &catalog).await?;
        }

        match &catalog {
            Ok(catalog) => {
                let no_pruning = backups.suspend_pruning(catalog).await?;
                let saved = self.save_listed(backups, catalog, &path).await;
                no_pruning.release().await;
                saved?;
                master::prune_unless_up_does(backups, catalog).await?;
            }
            Err(error) => {
                self.write(&manifest, &path).await?;
                upload(backups, &path, name_in_bucket(&path, "")).await?;
                let warning =
                    format!("warning: the catalog does not list this snapshot: {error:#}");
                print(&advice::with_missing_flags(&warning))?;
            }
        }

        self.print_caution(backups.policy.has_volumes)?;
        ensure!(failures.is_empty(), "the snapshot is saved, but {}", failures.join("; "));
        Ok(())
    }

    /// Saves the volumes and the images, and returns a phrase for each that has failed.
    async fn save_volumes(
        &self,
        backups: &Backups,
        catalog: &anyhow::Result<Catalog>,
    ) -> anyhow::Result<Vec<String>> {
        let place_id = catalog.as_ref().ok().map(|catalog| catalog.stored.place_id.as_str());
        let facts = Facts::read(&backups.registry, place_id).await?;
        let newest = facts.newest();

        let mut sets = facts.sets();
        let waits = |it: &&Volume| it.is_in_transfer && newest.contains_key(&*it.name);
        for volume in sets.extract_if(.., |set| set.iter().all(waits)).flatten() {
            print(&format!(
                "{}: skipped, as it waits for a move or restore; its last version is in timeline {}",
                volume.title(),
                newest[&*volume.name].0.timeline
            ))?;
        }

        let mut sets: Vec<_> = sets.iter().map(|set| titles_of(set)).collect();
        if !self.is_beside_up && !sets.is_empty() {
            print(
                "warning: `up` is stopped, so the snapshot names the last versions of the volumes",
            )?;
            sets.clear();
        }
        if !facts.blobs.is_empty() {
            sets.push(Titles::from([(IMAGES.to_owned(), IMAGES.to_owned())]));
        }

        let saves = stream::iter(&sets).map(async |set| {
            let saved = match catalog {
                Ok(catalog) => save_set(backups, catalog, set, Origin::Snapshot).await,
                Err(error) => Err(anyhow::anyhow!("{error:#}")),
            };
            (set, saved)
        });
        let mut saves = saves.buffer_unordered(SETS_AT_ONCE);
        let mut failures = Vec::new();
        while let Some((set, saved)) = saves.next().await {
            let Err(error) = saved else { continue };
            for (name, title) in set {
                let last = newest.get(&**name).map(|(entry, files)| {
                    format!("; its last version is {:.8} of {:.0}", files.id, entry.time)
                });
                print(&format!("{title} FAILED: {error:#}{}", last.unwrap_or_default()))?;
                failures.push(format!("{title} is not backed up"));
            }
        }
        Ok(failures)
    }

    /// Saves the snapshot with the newest versions, and lists each copy of it.
    async fn save_listed(
        &self,
        backups: &Backups,
        catalog: &Catalog,
        path: &Path,
    ) -> anyhow::Result<()> {
        let facts = Facts::read(&backups.registry, Some(&catalog.stored.place_id)).await?;
        let mut manifest = self.master.manifest(self.store).await?;
        manifest.volumes = facts.versions_for_snapshot();

        // A drill or a clone runs the same scripts, and must not write over the original's file.
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let has_s3 = self.master.flags.places.has_s3();
        let is_in_place = !has_s3 && name.ends_with(EXTENSION) && self.goes_to_place(path)?;
        let id = Snapshot::data_id(&name_in_bucket(path, ""));
        let is_own =
            facts.entries.iter().any(|it| it.timeline == catalog.timeline && it.data_id() == id);
        let is_taken = !is_own && catalog.listed_by_others().await?.contains(&id);
        ensure!(
            !(is_taken && is_in_place && path.try_exists()?),
            "{} belongs to another timeline; choose another name",
            path.display()
        );
        let suffix = if is_taken {
            format!(".{}", catalog.timeline.replace('-', "."))
        } else {
            String::new()
        };

        self.write(&manifest, path).await?;
        let uploaded = upload(backups, path, name_in_bucket(path, &suffix)).await?;

        if let Some(name) = uploaded {
            let in_bucket = Snapshot { name, path: None, ..Snapshot::default() };
            list_snapshot(catalog, Origin::Snapshot, &manifest, in_bucket).await?;
        }
        let path = if is_in_place { None } else { Some(path.to_owned()) };
        let local = Snapshot { name, path, ..Snapshot::default() };
        list_snapshot(catalog, Origin::Snapshot, &manifest, local).await?;
        Ok(())
    }

    async fn write(&self, manifest: &Manifest, path: &Path) -> anyhow::Result<()> {
        let Self { args, master, store, .. } = self;
        let _lock =
            if self.is_beside_up { Some(maintenance::lock(&master.data_dir).await?) } else { None };
        let size = master.write_snapshot(store, &args.settings, manifest, path, false).await?;
        print(&format!("saved {} ({})", path.display(), size::decimal_whole(size)))
    }

    fn goes_to_place(&self, path: &Path) -> anyhow::Result<bool> {
        Ok(self.master.flags.places.has_s3() || path.parent() == Some(&self.master.folder()?))
    }

    fn print_caution(&self, has_volumes: bool) -> anyhow::Result<()> {
        let caution = match self.master.local_place()?.writing_passphrase()? {
            Some(_) => "It is encrypted, and lost without the passphrase.",
            None => "It holds the cluster's keys, so keep it private.",
        };
        print(&format!("{caution}{}", if has_volumes { "" } else { " Volumes are not included." }))
    }

    /// The path of the file to write. An existing file must be empty, or a snapshot.
    fn destination(&self, manifest: &Manifest) -> anyhow::Result<PathBuf> {
        let is_folder =
            |path: &Path| path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/");
        let folder = match &self.args.file {
            None => self.master.folder()?,
            Some(url) if url.starts_with("s3:") => {
                bail!("to save in S3, give --backup-url s3://BUCKET/FOLDER")
            }
            Some(dash) if dash.as_os_str() == "-" => {
                bail!("a snapshot is not written to standard output; name a file")
            }
            Some(folder) if is_folder(folder) => absolute(folder)?,
            Some(file) => {
                // An empty file is what `mktemp` makes.
                let passphrase = self.master.local_place()?.reading_passphrase()?;
                let is_replaceable = |found: std::fs::Metadata| {
                    found.is_file()
                        && (found.len() == 0
                            || archive::manifest(file, passphrase.as_ref()).is_ok())
                };
                ensure!(
                    file.symlink_metadata().ok().is_none_or(is_replaceable),
                    "{} exists and is not a snapshot; choose another name",
                    file.display()
                );
                return absolute(file);
            }
        };
        Ok(folder.join(manifest.file_name(&self.args.name)?))
    }
}

/// The snapshot's name in S3. It always has the extension, by which a listing recognises snapshots.
fn name_in_bucket(path: &Path, suffix: &str) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    format!("{}{suffix}{EXTENSION}", name.trim_end_matches(EXTENSION))
}

/// Copies the snapshot to the bucket, if the place is one. Returns its name there.
async fn upload(backups: &Backups, path: &Path, name: String) -> anyhow::Result<Option<String>> {
    let Location::S3(bucket) = &backups.place.location else { return Ok(None) };
    bucket.upload(path, &name).await?;
    print(&format!("saved {}", bucket.url(&name)))?;
    Ok(Some(name))
}

fn titles_of(set: &[&Volume]) -> Titles {
    set.iter().map(|volume| (volume.name.clone(), volume.title())).collect()
}

/// Saves a volume with the others of its set, and prints their versions. Returns false if the volume
/// has just been deleted.
pub(crate) async fn save_volume(
    backups: &Backups,
    catalog: &Catalog,
    name: &str,
    origin: Origin,
) -> anyhow::Result<bool> {
    let facts = Facts::read(&backups.registry, Some(&catalog.stored.place_id)).await?;
    let mut sets = facts.sets().into_iter().map(|set| titles_of(&set));
    let Some(set) = sets.find(|set| set.contains_key(name)) else { return Ok(false) };
    let saved = save_set(backups, catalog, &set, origin).await?;
    Ok(saved.iter().any(|saved| saved.files.volume == name))
}

/// Saves one set, and prints its versions.
async fn save_set(
    backups: &Backups,
    catalog: &Catalog,
    set: &Titles,
    origin: Origin,
) -> anyhow::Result<Vec<Saved>> {
    let names: Vec<_> = set.keys().cloned().collect();
    let mut save = backups.save(catalog, &names, origin);
    let mut waited = Duration::ZERO;
    let saved = loop {
        if let Ok(saved) = tokio::time::timeout(PROGRESS_INTERVAL, &mut save).await {
            break saved?;
        }
        waited += PROGRESS_INTERVAL;
        let waited = base::duration::format(waited);
        let cause = "it is large, its pod's hook runs, or another backup of it comes first";
        for title in set.values() {
            writeln!(std::io::stderr(), "{title}: not done after {waited}; {cause}")?;
        }
    };

    for Saved { files, pause, .. } in &saved {
        print(&format!(
            "{}: version {:.8}, {} with {} new, paused for {}",
            set[&files.volume],
            files.id,
            size::decimal(files.bytes),
            size::decimal(files.bytes_added),
            base::duration::format(*pause),
        ))?;
    }
    Ok(saved)
}
