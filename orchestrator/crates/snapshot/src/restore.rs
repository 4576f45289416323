//! `orchestrator snapshot restore`.
//!
//! The snapshot is checked whole before anything is written. The new store is then built beside the
//! old one, started once and inspected, and only then swapped in. Of the old machine's record only
//! the address ranges are taken: certificates follow this machine's names at the next start.
//!
//! The new store has one member and a new cluster id, which keeps the former members out.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;

use crate::Restore;
use crate::contents::{self, NODE_NAME};
use crate::settings::{self, Setting};
use api::kinds::PERSISTENT_VOLUME;
use backup::archive::{self, Manifest};
use cluster_store::maintenance::{self, take};
use cluster_store::member_file::{MemberFile, MemberState};
use cluster_store::secrets_encrypt;
use host::data_dir::{PKI, STORE};
use host::record::{NodeTrace, Record};
use host::swap::{self, Staging, ensure_replaceable};
use host::{absolute, node_name};
use join::{Membership, Role};
use store::image::{self, Image};
use store_client::{Range, Store};

/// A week of writes at 1500 a second.
const BUMP_MIN: i64 = 1_000_000_000;

pub(crate) const OTHER_MASTERS: &str = "Do not repeat this on the other masters: there, stop `up`, \
    run `orchestrator node rejoin` and start it again. Retire those that are lost with \
    `orchestrator node remove NAME`.";
const ROTATED_SINCE: &str = "The keys were rotated after the snapshot, and the new ones stay. The \
    snapshot brings back its machines and tokens: remove the machines that you had removed, and run \
    `orchestrator certificate rotate-ca`.";
const OTHER_MACHINES: &str = "If no master is at its former address, start each other machine once \
    with `--join https://HOST:6443` and no token; its pods keep running. A machine that joined after \
    the snapshot must join again.";

pub(crate) async fn run(args: &Restore) -> anyhow::Result<()> {
    let dir = absolute(&args.data.data_dir)?;
    let is_ours = dir.join("format").try_exists();
    let is_ours = is_ours.map_err(|error| maintenance::unreadable(&dir, error))?;
    let held = is_ours.then(|| take(&dir)).transpose()?;
    maintenance::ensure_owner(&dir)?;
    let is_occupied = is_ours && [STORE, PKI].iter().any(|name| dir.join(name).exists());
    let was_remote = is_occupied && !maintenance::uses_embedded_store(&dir);

    let nothing_changed =
        || format!("cannot restore {}, and nothing was changed", args.snapshot.display());
    let mut file = Box::pin(open(args, &dir)).await.with_context(nothing_changed)?;
    let manifest = verify(&mut file, is_occupied).with_context(nothing_changed)?;
    ensure!(
        !(is_occupied || maintenance::is_node(&dir)) || args.force,
        "{} holds a cluster; --force replaces it, and keeps its store and keys in a folder there",
        dir.display()
    );
    let _held = held.map_or_else(|| take(&dir), Ok)?;
    let staging = Staging::new(&dir)?;
    let staged = Box::pin(stage(args, &dir, &staging, file, manifest.as_ref())).await;
    let Staged { mut notes, settings } = staged.with_context(nothing_changed)?;
    let aside = staging.commit()?;
    maintenance::record_store(&dir, false)?;
    // For the user to copy volumes into. It may be there already.
    let _ = fs::create_dir(dir.join("storage"));

    let what = manifest.as_ref().map_or_else(
        || "the store".to_owned(),
        |manifest| format!("the cluster of {} as of {}", manifest.node, manifest.created()),
    );
    notes.insert(0, format!("Restored {what} into {}.", dir.display()));
    notes.extend(aside.map(|aside| format!("What it replaced is kept in {}.", aside.display())));
    notes.extend(settings.iter().map(|setting| setting.place(&dir)));
    if was_remote || manifest.is_some_and(|manifest| manifest.remote_store) {
        let note = "The data are now in the embedded store: start without --store-endpoints.";
        notes.push(note.to_owned());
    }
    notes.push("Start the cluster with `orchestrator up`, or with its service.".to_owned());
    Ok(writeln!(std::io::stdout(), "{}", base::text::printable_lines(&notes.join("\n")))?)
}

/// Finds the snapshot: as a file, in the folder, or in S3.
async fn open(args: &Restore, dir: &Path) -> anyhow::Result<File> {
    let mut places = args.places.clone();
    let given = args.snapshot.to_string_lossy();
    let folder = places.folder(dir)?;
    let mut name = &*given;
    if let Some(url) = given.strip_prefix("s3://") {
        let (bucket, key) = url.split_once('/').context("a URL is s3://BUCKET/KEY")?;
        let (prefix, last) = key.rsplit_once('/').unwrap_or(("", key));
        places.etcd_s3 = true;
        name = last;
        places.etcd_s3_bucket = Some(bucket.into());
        places.etcd_s3_folder = Some(prefix.into());
    } else if let Some(path) =
        [args.snapshot.clone(), folder.join(&args.snapshot)].into_iter().find(|path| path.exists())
    {
        ensure!(path.is_file(), "{} is not a regular file", path.display());
        return Ok(File::open(path)?);
    }
    let bucket = places.bucket()?.with_context(|| {
        format!("there is no such file, here or in {}; see `snapshot ls`", folder.display())
    })?;
    // On the disk of the data directory, for /tmp may be memory.
    let disk = dir.ancestors().find(|path| path.is_dir()).unwrap_or(dir);
    let file = tempfile::tempfile_in(disk);
    let mut file = file.with_context(|| format!("cannot write to {}", disk.display()))?;
    bucket.download(name, &mut file).await?;
    Ok(file)
}

/// Checks all of the file. Returns its manifest; a file of `etcdctl` has none.
fn verify(file: &mut File, has_cluster: bool) -> anyhow::Result<Option<Manifest>> {
    if archive::is_compressed(file) {
        file.rewind()?;
        return archive::verify(file).map(Some);
    }
    let image = match Image::open(file.try_clone()?) {
        Err(image::ReadError::NoMeta) => bail!("it is no snapshot of orchestrator or of etcd"),
        image => image?,
    };
    ensure!(image.digest().is_some(), "it lacks the checksum that `etcdctl snapshot save` adds");
    image::check_digest(&image)?;
    ensure!(
        has_cluster,
        "it holds a store without keys and address ranges, so it needs the data directory of its \
         cluster; a file of `orchestrator snapshot save` needs none"
    );
    Ok(None)
}

/// What is left to do and to say after the swap.
struct Staged {
    notes: Vec<String>,
    settings: Vec<Setting>,
}

/// Prepares the new entries of the data directory.
async fn stage(
    args: &Restore,
    dir: &Path,
    staging: &Staging,
    mut file: File,
    manifest: Option<&Manifest>,
) -> anyhow::Result<Staged> {
    let is_archive = manifest.is_some();
    ensure_replaceable(dir, if is_archive { &[STORE, PKI] } else { &[STORE] })?;
    let new = staging.dir();
    let scratch = staging.scratch();
    let mut staged = Staged { notes: Vec::new(), settings: Vec::new() };
    file.rewind()?;
    if let Some(manifest) = manifest {
        archive::unpack(&mut file, &scratch)?;
        stage_data(&scratch.join(contents::DATA), &new, dir, &manifest.node)?;
        staged.notes = spare_user_folders(&new, dir)?;
        if pki::rotation::keep_newer(&dir.join(PKI), &new.join(PKI))? {
            staged.notes.push(ROTATED_SINCE.to_owned());
        }
        staged.settings = settings::read(&scratch, &args.settings)?;
    } else {
        fs::create_dir(&scratch)?;
        std::io::copy(&mut file, &mut File::create(scratch.join(archive::STORE))?)?;
    }
    import(&scratch.join(archive::STORE), &new, dir)?;
    let keys_in = if is_archive { new.as_path() } else { dir };
    let inspected = maintenance::with_stopped_store(new.join(STORE), async |store| {
        let namespaces = Range { count_only: true, ..Range::prefix(registry::key::NAMESPACES) };
        ensure!(store.range(&namespaces).await?.count > 0, "its store holds no cluster");
        let census = secrets_encrypt::census(store, keys_in).await?;
        if let Some(error) = census.first_error.filter(|_| !args.allow_unreadable_secrets) {
            bail!("{error:#}; --allow-unreadable-secrets restores the rest");
        }
        let mut notes = volumes(store, dir).await?;
        notes.extend(Box::pin(machines(store, &new, dir)).await?);
        Ok(notes)
    });
    staged.notes.extend(Box::pin(inspected).await?);
    Ok(staged)
}

/// Moves the snapshot's part of a data directory to `new`, with a record for this machine.
fn stage_data(unpacked: &Path, new: &Path, dir: &Path, node: &str) -> anyhow::Result<()> {
    ensure!(unpacked.join(PKI).is_dir(), "it holds no keys");
    for name in contents::OF_DATA_DIR.into_iter().filter(|name| unpacked.join(name).exists()) {
        fs::rename(unpacked.join(name), new.join(name))?;
    }
    if let Some(saved) = Record::read(new)? {
        // Earlier releases have no such file.
        if saved.node.is_some() && !new.join(NODE_NAME).exists() {
            node_name::record(new, node)?;
        }
        let ranges = saved.ranges();
        // `down` finds what an earlier cluster left on this machine by the rest of its record.
        let here = Record::read(dir).ok().flatten().unwrap_or_default();
        let has_pods = fs::read_dir(dir.join("pods")).is_ok_and(|mut pods| pods.next().is_some());
        ensure!(
            !has_pods || here.ranges() == ranges,
            "pods of a cluster with other address ranges are here; run `orchestrator down` first"
        );
        let node = here.node.map(|node| NodeTrace {
            cluster_cidr: ranges.cluster,
            service_cidr: ranges.service,
            ..node
        });
        Record { ranges: Some(ranges), node, ..here }.write(new)?;
    }
    Ok(())
}

/// Renames the staged folders whose place is taken by a mount point or a link. Returns a note each.
fn spare_user_folders(new: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let is_in_the_way = |name: &&str| new.join(name).exists() && swap::is_elsewhere(dir, name);
    let renamed = contents::USER_FOLDERS.into_iter().filter(is_in_the_way).map(|name| {
        let beside = format!("{name}.restored");
        fs::rename(new.join(name), new.join(&beside))?;
        Ok(format!(
            "{} is a mount point or a link, and stays; the snapshot's is beside it as {beside}.",
            dir.join(name).display()
        ))
    });
    renamed.collect()
}

/// Leaves a master of the same cluster its own name and pod range, whichever master saved the
/// snapshot. Says what becomes of the other machines.
async fn machines(store: &Store, new: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let all = join::bindings(store).await?;
    let masters = join::masters(store).await?;
    let read = |path: &Path| fs::read_to_string(path).ok();
    let ca_key = |dir: &Path| read(&dir.join(PKI).join("ca.key"));
    let name = read(&dir.join(NODE_NAME)).unwrap_or_default();
    if ca_key(dir) == ca_key(new) && masters.iter().any(|master| master == name.trim()) {
        for path in
            contents::IDENTITY.map(|name| new.join(name)).iter().filter(|path| path.exists())
        {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
    } else if let Ok(Some(here)) = Membership::read(dir)
        && new.join(PKI).exists()
        && Membership::read(new)?.is_none()
    {
        // An earlier release saved none, and this one must not impose its cluster's ranges.
        Membership { role: Role::Master, joined_at: None, masters: Vec::new(), ..here }
            .write(new)?;
    }
    let notes = [(masters.len() > 1, OTHER_MASTERS), (all.len() > 1, OTHER_MACHINES)];
    Ok(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect())
}

/// Builds a store of one member in `new`, for the data directory `dir`. Its revision is raised and all
/// history marked compacted: a client that knows a resourceVersion from before is told to list again.
pub(crate) fn import(snapshot: &Path, new: &Path, dir: &Path) -> anyhow::Result<()> {
    let revision = image::status(&Image::open(File::open(snapshot)?)?)?.revision;
    let bump = format!("--bump-revision={}", bump(revision, Timestamp::now()));
    let token = format!("--initial-cluster-token={}", uuid::Uuid::new_v4());
    let words = ["store", "snapshot", "restore", "--mark-compacted", &bump, &token, "--data-dir"];
    let words = words.map(OsString::from).into_iter();
    let words = words.chain([new.join(STORE).into(), snapshot.into()]);
    // It prints its own progress and errors.
    let outcome = store::offline::dispatch(words);
    ensure!(outcome == Some(ExitCode::SUCCESS), "its store cannot be loaded");
    // The former masters may be restored too, as is the custom with etcd. Only one may go on.
    let former = MemberFile::read(dir).unwrap_or_default();
    MemberFile { state: MemberState::Alone, ..former }.write(new)
}

/// How far the revision is raised. A fixed amount would give out the same revisions again when one
/// snapshot is restored twice, so it rises to the clock's microseconds, which no store outruns.
fn bump(revision: i64, now: Timestamp) -> i64 {
    (now.as_microsecond() - revision).max(BUMP_MIN)
}

/// Says what becomes of the PersistentVolumes.
async fn volumes(store: &Store, dir: &Path) -> anyhow::Result<Vec<String>> {
    let all = store.range(&Range::prefix(registry::key::prefix(&PERSISTENT_VOLUME, None))).await?;
    let missing = all.entries.iter().filter_map(|entry| {
        let volume = registry::codec::decode(entry).ok()?;
        let recorded = Path::new(volume.get("/spec/local/path")?.as_str()?);
        let moved = kubelet::locate_volume(dir, &volume.key().name, recorded);
        let path = moved.as_deref().unwrap_or(recorded);
        (!path.exists()).then(|| format!("  {}", path.display()))
    });
    let missing: Vec<String> = missing.collect();
    let mut notes = vec!["Volumes are not included in a snapshot, nor are images.".to_owned()];
    if all.count > 0 {
        notes.push(format!(
            "Its PersistentVolumes ({}) keep their claims, and show whatever their disks hold now.",
            all.count
        ));
    }
    if !missing.is_empty() {
        notes.push(format!(
            "Directories of volumes are missing ({}). Before you start the cluster, copy each back \
             with `cp -a`, or make it empty with `mkdir -p -m 777`. A pod waits, with the event \
             FailedMount, only until its directory exists, not until the copy is whole:",
            missing.len()
        ));
        notes.extend(missing);
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_restore_goes_beyond_the_first_and_a_wrong_clock_still_raises() {
        let first: Timestamp = "2030-01-01T00:00:00Z".parse().expect("valid");
        let second = first + jiff::SignedDuration::from_secs(1);
        assert_eq!(bump(500, second) - bump(500, first), 1_000_000);
        assert_eq!(bump(500, Timestamp::UNIX_EPOCH), BUMP_MIN);
    }
}
