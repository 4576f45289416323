//! Whole repositories in a folder: what is kept, what a kill or damage at any place does, and what
//! the program `restic` makes of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io};

use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::tempdir;

use super::*;
use volume_files::{
    CHUNK_BYTES, Chunk, ChunkId, Digest, Entry, Kind, Listing, Sink, Source, State, Time,
};

const PASSWORD: &str = "golden";

/// The ways in which the place of a repository fails.
pub(crate) struct Faults {
    /// After so many, every write and deletion fails, as after a kill.
    writes_left: AtomicUsize,
    /// The disk is full until one of these files is deleted.
    full_while: Mutex<Vec<PathBuf>>,
    /// No file in this folder may be deleted.
    pub(crate) locked_folder: Mutex<Option<&'static str>>,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            writes_left: usize::MAX.into(),
            full_while: Mutex::default(),
            locked_folder: Mutex::default(),
        }
    }
}

impl Faults {
    pub(crate) fn ensure_room(&self) -> io::Result<()> {
        let files = self.full_while.lock();
        let is_full = !files.is_empty() && files.iter().all(|file| file.exists());
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    pub(crate) fn ensure_deletable(&self, path: &str) -> io::Result<()> {
        let is_locked = self.locked_folder.lock().is_some_and(|folder| path.starts_with(folder));
        if is_locked { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(()) }
    }

    pub(crate) fn count_write(&self) -> Result<()> {
        let less = |left: usize| left.checked_sub(1);
        let counted = self.writes_left.try_update(Ordering::SeqCst, Ordering::SeqCst, less);
        counted.map(drop).map_err(|_| anyhow::anyhow!("killed"))
    }
}

fn failing_after(dir: &Path, writes: usize) -> Files {
    let files = Files::new(Location::folder(dir));
    files.faults.writes_left.store(writes, Ordering::SeqCst);
    files
}

/// Files in memory, as either end of a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Memory {
    entries: Vec<Entry>,
    chunks: BTreeMap<Digest, Bytes>,
    is_committed: bool,
}

impl Memory {
    fn new() -> Self {
        Self { is_committed: true, ..Self::default() }.with(b"", Kind::Directory)
    }

    fn with(mut self, path: &[u8], kind: Kind) -> Self {
        let modified = Time { seconds: 1_700_000_000, nanoseconds: 123_456_789 };
        let (uid, gid, mode, attributes) = (999, 70, 0o750, BTreeMap::new());
        let (path, accessed) = (path.to_vec(), Time::default());
        self.entries.push(Entry { path, kind, uid, gid, mode, modified, accessed, attributes });
        self
    }

    fn with_file(mut self, path: &[u8], content: &[u8]) -> Self {
        let chunks = Vec::from_iter(content.chunks(CHUNK_BYTES).map(Digest::of));
        let data = content.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice);
        self.chunks.extend(chunks.iter().copied().zip(data));
        self.with(path, Kind::File { size: content.len() as u64, chunks })
    }

    fn changed(mut self, change: impl FnOnce(&mut Entry)) -> Self {
        change(self.entries.last_mut().expect("it has a root"));
        self
    }

    /// One file of noise for each seed.
    fn of_noise(seeds: impl IntoIterator<Item = u8>, bytes: usize) -> Self {
        seeds.into_iter().fold(Self::new(), |files, seed| {
            let blocks = (0..bytes / 32).map(|nth| Id::of(format!("{seed} {nth}").as_bytes()).0);
            files.with_file(format!("{seed:03}").as_bytes(), Vec::from_iter(blocks).as_flattened())
        })
    }

    fn listing(&self) -> Listing {
        Listing::new(self.entries.clone(), Some(State::default())).expect("well-formed")
    }
}

#[volume_files::async_trait]
impl Source for Memory {
    async fn list(&mut self) -> volume_files::Result<Arc<Listing>> {
        Ok(Arc::new(self.listing()))
    }

    async fn read(&mut self, ids: &[ChunkId]) -> volume_files::Result<Vec<Chunk>> {
        let listing = self.listing();
        let read = |id: &ChunkId| Ok(Chunk::new(*id, self.chunks[&listing.chunk(*id)?.0].clone()));
        ids.iter().map(read).collect()
    }
}

#[volume_files::async_trait]
impl Sink for Memory {
    async fn begin(&mut self, listing: Arc<Listing>) -> volume_files::Result<Vec<ChunkId>> {
        self.entries = listing.entries().to_vec();
        Ok(listing.chunks().map(|(id, _)| id).collect())
    }

    async fn write(&mut self, chunks: Vec<Chunk>) -> volume_files::Result<()> {
        self.chunks.extend(chunks.into_iter().map(|chunk| (Digest::of(&chunk.data), chunk.data)));
        Ok(())
    }

    async fn commit(&mut self) -> volume_files::Result<()> {
        self.is_committed = true;
        Ok(())
    }
}

/// Every kind of entry, and every field that needs an encoding.
fn everything() -> Memory {
    Memory::new()
        .changed(|root| root.mode = 0o3777)
        .with(b"block", Kind::BlockDevice(0x0707))
        .with(b"char", Kind::CharDevice(0x0103))
        .with(b"dir", Kind::Directory)
        .with(b"dir/empty", Kind::Directory)
        .with_file(b"dir/program", b"#!/bin/sh\n")
        .changed(|entry| {
            entry.mode = 0o4755;
            entry.attributes = [(b"user.a".into(), b"\0\xff".into())].into();
        })
        .with_file(b"dir.txt", b"")
        .changed(|entry| entry.modified = Time { seconds: -2, nanoseconds: 5 })
        .with(b"fifo", Kind::Fifo)
        .changed(|entry| entry.accessed.seconds = i64::MAX)
        .with(b"link", Kind::HardLink { first: 5 })
        .changed(|entry| {
            entry.mode = 0o4755;
            entry.attributes = [(b"user.a".into(), b"\0\xff".into())].into();
        })
        .with_file(b"name \"\\\n\xff", b"odd")
        .changed(|entry| entry.attributes = [(b"user.\xff".into(), Vec::new())].into())
        .with_file(b"sparse", &[&vec![0; 2 * CHUNK_BYTES][..], b"end"].concat())
        .with(b"symlink", Kind::Symlink { target: b"../\xfe".into() })
}

async fn create(dir: &Path) -> Result<Repository> {
    Repository::open_or_create(Location::folder(dir), PASSWORD).await
}

async fn save(repository: &Repository, files: &Memory) -> Result<Version> {
    let mut backup = repository.back_up("host", vec!["tag".into()]).await?;
    let copied = volume_files::copy(&mut files.clone(), &mut backup, &|_| ()).await;
    let version = backup.close().await;
    assert_eq!(copied.is_ok(), version.is_some());
    copied?;
    version.context("no version")
}

async fn load(repository: &Repository, id: &str) -> Result<Memory> {
    let (mut restore, mut files) = (repository.restore(id).await?, Memory::default());
    let copied = volume_files::copy(&mut restore, &mut files, &|_| ()).await;
    restore.close().await;
    assert_eq!(copied.is_ok(), files.is_committed);
    Ok(copied.map(|_| files)?)
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("ours").path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

fn size_of(dir: &Path) -> u64 {
    files_in(dir).iter().map(|file| file.metadata().expect("ours").len()).sum()
}

fn copy_of(dir: &Path) -> Result<tempfile::TempDir> {
    let copy = tempdir()?;
    for file in files_in(dir) {
        let target = copy.path().join(file.strip_prefix(dir)?);
        fs::create_dir_all(target.parent().context("it has one")?)?;
        fs::copy(file, target)?;
    }
    Ok(copy)
}

async fn assert_sound(repository: &Repository, versions: &[(&Version, &Memory)]) -> Result<()> {
    assert_eq!(repository.check().await?.damaged, []);
    for (version, files) in versions {
        assert!(load(repository, &version.id).await? == **files, "{version:?} differs");
        let survey = repository.survey(std::slice::from_ref(&version.id), &[]).await?;
        assert!(survey.losses.is_empty(), "the index lacks a part of {version:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_version_comes_back_as_it_was_and_the_next_adds_only_what_has_changed() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let first = save(&repository, &everything()).await?;
    assert_eq!(load(&repository, first.short_id()).await?.entries, everything().entries);
    assert_eq!(save(&repository, &everything()).await?.bytes_added, 0);

    let (large, larger) = (Memory::of_noise(0..3, 2 << 20), Memory::of_noise(0..4, 2 << 20));
    let (second, third) = (save(&repository, &large).await?, save(&repository, &larger).await?);
    assert!((2 << 20..(2 << 20) + 4096).contains(&third.bytes_added), "{third:?}");
    assert_eq!(repository.versions().await?[2..], [second.clone(), third.clone()]);
    assert_sound(&repository, &[(&first, &everything()), (&second, &large), (&third, &larger)])
        .await?;
    assert_eq!(files_in(&dir.path().join("locks")), Vec::<PathBuf>::new());
    Ok(())
}

/// `golden.tar` is never regenerated. Version 0.14 of restic has checked and restored it, and has
/// added the second key, for the password `restic`.
#[tokio::test]
async fn the_golden_repository_still_opens() -> Result<()> {
    let dir = tempdir()?;
    tar::Archive::new(&fs::read("src/restic/golden.tar")?[..]).unpack(dir.path())?;
    for password in [PASSWORD, "restic"] {
        let opened = Repository::open(Location::folder(dir.path()), password).await?;
        let repository = opened.context("it is there")?;
        let [version] = &repository.versions().await?[..] else { panic!("it has one version") };
        assert_sound(&repository, &[(version, &everything())]).await?;
        assert_eq!(save(&repository, &everything()).await?.bytes_added, 0, "trees are the same");
        repository.prune(&[repository.versions().await?.remove(0).id]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_wrong_password_or_a_lost_key_starts_no_second_repository() -> Result<()> {
    let dir = tempdir()?;
    create(dir.path()).await?;
    let before = files_in(dir.path());
    let wrong = Repository::open_or_create(Location::folder(dir.path()), "other").await;
    assert!(wrong.is_err_and(|error| error.is::<WrongPassword>()));
    assert_eq!(files_in(dir.path()), before);
    fs::remove_dir_all(dir.path().join("keys"))?;
    assert!(create(dir.path()).await.is_err_and(|error| error.is::<Damaged>()));
    Ok(())
}

#[tokio::test]
async fn a_backup_that_is_killed_at_any_write_loses_nothing() -> Result<()> {
    let (old, new) = (Memory::of_noise(0..2, 4096), Memory::of_noise(1..4, 4096));
    for has_earlier in [false, true] {
        for writes in 0.. {
            let dir = tempdir()?;
            let mut saved = Vec::new();
            if has_earlier {
                saved.push((save(&create(dir.path()).await?, &old).await?, &old));
            }
            let attempt = async {
                let files = failing_after(dir.path(), writes);
                save(&Repository::create_files(files, PASSWORD).await?, &new).await
            };
            let reported = attempt.await.ok();
            saved.extend(reported.clone().map(|version| (version, &new)));
            let repository = create(dir.path()).await?;
            assert_eq!(repository.versions().await?.len(), saved.len(), "after {writes} writes");
            repository.prune(&[]).await?;
            saved.push((save(&repository, &new).await?, &new));
            assert_sound(&repository, &Vec::from_iter(saved.iter().map(|(a, b)| (a, *b)))).await?;
            if reported.is_some() {
                assert!(writes >= 5, "a lock, two packs, an index and a snapshot");
                break;
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_prune_that_is_killed_at_any_write_loses_nothing_and_the_next_finishes_it() -> Result<()>
{
    let original = tempdir()?;
    let repository = create(original.path()).await?;
    let (old, new) = (Memory::of_noise(0..8, 16 << 10), Memory::of_noise(6..10, 16 << 10));
    let (forgotten, kept) = ([save(&repository, &old).await?.id], save(&repository, &new).await?);
    for writes in 0.. {
        let dir = copy_of(original.path())?;
        let killed = Repository { files: failing_after(dir.path(), writes), ..repository.clone() };
        let is_finished = killed.prune(&forgotten).await.is_ok();
        let repository = create(dir.path()).await?;
        assert_sound(&repository, &[(&kept, &new)]).await?;
        repository.prune(&forgotten).await?;
        assert_sound(&repository, &[(&kept, &new)]).await?;
        assert!(size_of(&dir.path().join("data")) < 72 << 10, "the partly used pack is reclaimed");
        if is_finished {
            assert!(writes > 8, "it took only {writes} writes");
            return Ok(());
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_removal_that_is_killed_at_any_write_leaves_no_broken_version() -> Result<()> {
    for writes in 0.. {
        let dir = tempdir()?;
        let repository = create(dir.path()).await?;
        save(&repository, &Memory::of_noise(0..2, 4096)).await?;
        let killed = Repository { files: failing_after(dir.path(), writes), ..repository };
        let is_finished = killed.remove().await.is_ok();
        if let Some(rest) = Repository::open(Location::folder(dir.path()), PASSWORD).await? {
            assert_sound(&rest, &[]).await?;
            rest.remove().await?;
        }
        assert_eq!(files_in(dir.path()), Vec::<PathBuf>::new());
        if is_finished {
            break;
        }
    }
    Ok(())
}

#[tokio::test]
async fn each_damaged_file_is_named_and_no_version_is_restored_wrongly() -> Result<()> {
    let original = tempdir()?;
    let files = Memory::of_noise(0..3, 4096);
    let version = save(&create(original.path()).await?, &files).await?;
    let damages: [fn(&mut Vec<u8>); 2] = [|bytes| bytes[20] ^= 1, |bytes| bytes.truncate(20)];
    for (file, damage) in files_in(original.path()).iter().flat_map(|it| damages.map(|d| (it, d))) {
        let dir = copy_of(original.path())?;
        let path = dir.path().join(file.strip_prefix(original.path())?);
        let mut bytes = fs::read(&path)?;
        damage(&mut bytes);
        fs::write(&path, bytes)?;
        let name = path.display().to_string();
        let repository = match create(dir.path()).await {
            Ok(repository) => repository,
            Err(error) => {
                assert_eq!(error.downcast::<Damaged>()?.file, name);
                continue;
            }
        };
        let report = repository.check().await?;
        assert_eq!(Vec::from_iter(report.damaged.iter().map(|damaged| &damaged.file)), [&name]);
        if path.starts_with(dir.path().join("index")) {
            assert!(load(&repository, &version.id).await? == files, "the packs have headers");
        } else {
            assert!(report.versions.iter().all(|(_, fault)| fault.is_some()), "{name}");
            let error = load(&repository, &version.id).await.expect_err("it is damaged");
            assert!(format!("{error:#}").contains(&name), "{error:#}");
            assert_eq!(copy_error(error).kind, ErrorKind::Invalid);
        }
        let packs = files_in(&dir.path().join("data"));
        let _ = repository.prune(&[]).await;
        assert_eq!(files_in(&dir.path().join("data")), packs, "a prune keeps what may be repaired");

        // The next backup does not build on what the check has found, and a prune clears it away.
        let next = save(&repository, &files).await?;
        assert!(load(&repository, &next.id).await? == files, "{name}");
        repository.prune(std::slice::from_ref(&version.id)).await?;
        assert_sound(&repository, &[(&next, &files)]).await?;
        assert!(!path.exists() && repository.load_index().await?.notes.is_empty(), "{name}");
    }
    Ok(())
}

/// The largest pack, which holds chunks.
fn data_pack(dir: &Path) -> PathBuf {
    let packs = files_in(&dir.join("data")).into_iter();
    packs.max_by_key(|pack| pack.metadata().expect("ours").len()).expect("there is one")
}

fn flip_a_bit(file: &Path) -> Result<()> {
    let mut bytes = fs::read(file)?;
    bytes[20] ^= 1;
    Ok(fs::write(file, bytes)?)
}

#[tokio::test]
async fn rot_in_a_new_pack_is_found_and_the_next_backup_heals_the_version() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let files = Memory::of_noise(0..3, 4096);
    let ids = [save(&repository, &files).await?.id];
    flip_a_bit(&data_pack(dir.path()))?;

    assert!(repository.survey(&ids, &[]).await?.packs.iter().all(|pack| !pack.is_new));
    let mut rotten = BTreeSet::new();
    for pack in repository.survey(&[], &ids).await?.packs {
        if pack.is_new && repository.is_rotten(&pack).await? {
            rotten.insert(pack.id());
        }
    }

    for (handle, unnoted) in [(repository.clone().read_only(), 1), (repository.clone(), 0)] {
        assert_eq!(handle.mend(&ids, &mut rotten).await?.len(), 1);
        assert_eq!(rotten.len(), unnoted);
    }
    assert!((4096..8192).contains(&save(&repository, &files).await?.bytes_added), "one chunk");
    assert!(repository.survey(&ids, &[]).await?.losses.is_empty());
    assert!(load(&repository, &ids[0]).await? == files);
    Ok(())
}

#[tokio::test]
async fn a_pack_that_is_put_back_counts_again_and_a_lost_index_is_rebuilt() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let version = save(&repository, &everything()).await?;
    let pack = data_pack(dir.path());
    flip_a_bit(&pack)?;
    assert_eq!(repository.check().await?.rotten.len(), 1);
    flip_a_bit(&pack)?;
    assert_sound(&repository, &[(&version, &everything())]).await?;

    fs::remove_dir_all(dir.path().join("index"))?;
    let ids = [version.id.clone()];
    assert_eq!(repository.survey(&ids, &[]).await?.losses.len(), 1);

    // A copy that has missed the index is of use before that.
    let copy = repository.clone().read_only();
    assert!(copy.check().await?.damaged.is_empty() && load(&copy, &ids[0]).await? == everything());
    assert!(copy.mend(&ids, &mut BTreeSet::new()).await?.is_empty());

    assert!(repository.mend(&ids, &mut BTreeSet::new()).await?.is_empty());
    assert_sound(&repository, &[(&version, &everything())]).await
}

#[tokio::test]
async fn a_version_that_is_known_to_be_damaged_stops_no_prune() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let damaged = save(&repository, &Memory::of_noise(0..2, 4096)).await?;
    fs::remove_file(data_pack(dir.path()))?;
    let forgotten = [save(&repository, &Memory::of_noise(2..4, 64 << 10)).await?.id];
    let files = Memory::of_noise(4..6, 4096);
    let kept = save(&repository, &files).await?;

    assert!(repository.prune(&forgotten).await.is_err_and(|error| error.is::<Damaged>()));
    assert!(size_of(&dir.path().join("data")) > 128 << 10);
    repository.prune_around_damage(&forgotten, &|id| *id != damaged.id).await?;
    assert!(size_of(&dir.path().join("data")) < 16 << 10);
    assert!(load(&repository, &kept.id).await? == files);
    Ok(())
}

#[tokio::test]
async fn a_prune_needs_not_one_free_byte() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let (old, new) = (Memory::of_noise(0..2, 4096), Memory::of_noise(2..4, 4096));
    let (forgotten, kept) = ([save(&repository, &old).await?.id], save(&repository, &new).await?);

    *repository.files.faults.full_while.lock() = files_in(&dir.path().join("data"));
    repository.prune(&forgotten).await?;
    assert_eq!(files_in(&dir.path().join("data")).len(), 2);
    assert_sound(&repository, &[(&kept, &new)]).await
}

#[tokio::test]
async fn a_prune_that_may_not_delete_a_file_writes_no_more_at_each_retry() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let (old, new) = (Memory::of_noise(0..8, 16 << 10), Memory::of_noise(6..10, 16 << 10));
    let (forgotten, kept) = ([save(&repository, &old).await?.id], save(&repository, &new).await?);

    for folder in ["snapshots", "index", "data"] {
        *repository.files.faults.locked_folder.lock() = Some(folder);
        for _ in 0..2 {
            repository.prune(&forgotten).await?;
        }
        let before = files_in(dir.path()).len();
        repository.prune(&forgotten).await?;
        assert!(files_in(dir.path()).len() <= before, "{folder}");
        assert_sound(&repository, &[(&kept, &new)]).await?;
    }

    *repository.files.faults.locked_folder.lock() = None;
    repository.prune(&forgotten).await?;
    assert!(size_of(&dir.path().join("data")) < 72 << 10);
    Ok(())
}

#[tokio::test]
async fn a_prune_gives_way_to_others_and_a_restore_follows_one_that_has_begun() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let (old, new) = (Memory::of_noise(0..8, 4096), Memory::of_noise(6..10, 4096));
    let (forgotten, kept) = ([save(&repository, &old).await?.id], save(&repository, &new).await?);
    let is_locked = |result: Result<()>| result.is_err_and(|error| error.is::<Locked>());

    let backup = repository.back_up("host", Vec::new()).await?;
    assert!(is_locked(repository.prune(&forgotten).await) && is_locked(repository.remove().await));
    backup.close().await;
    let exclusive = lock::Lock::acquire(&repository, true).await?;
    assert!(is_locked(save(&repository, &new).await.map(drop)));
    let mut restore = repository.restore(&kept.id).await?;
    exclusive.release().await;
    assert!(is_locked(repository.prune(&forgotten).await));

    fs::remove_dir_all(dir.path().join("locks"))?;
    repository.prune(&forgotten).await?;
    let mut files = Memory::default();
    volume_files::copy(&mut restore, &mut files, &|_| ()).await?;
    assert!(files == new);
    Ok(())
}

#[tokio::test]
async fn a_full_disk_fails_the_backup_and_still_allows_a_prune() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let (old, new) = (Memory::of_noise(0..2, 4096), Memory::of_noise(2..4, 4096));
    let (forgotten, kept) = ([save(&repository, &old).await?.id], save(&repository, &new).await?);
    let full = Location::folder(dir.path()).leaving_free(u64::MAX);
    let full = Repository::open_or_create(full, PASSWORD).await?;
    let error = save(&full, &Memory::of_noise(4..6, 4096)).await.expect_err("no room");
    assert_eq!(copy_error(error).kind, ErrorKind::NoSpace);
    full.prune(&forgotten).await?;
    assert_eq!(files_in(&dir.path().join("data")).len(), 2);
    assert_sound(&full, &[(&kept, &new)]).await
}

#[tokio::test]
async fn a_read_only_repository_is_restored_and_checked_without_a_write() -> Result<()> {
    let dir = tempdir()?;
    let version = save(&create(dir.path()).await?, &everything()).await?;
    let repository = create(dir.path()).await?.read_only();

    assert_sound(&repository, &[(&version, &everything())]).await?;
    let ids = [version.id];
    repository.prune(&ids).await.expect_err("it is read-only");
    assert_eq!(repository.version_ids().await?, ids);
    assert_eq!(repository.files.faults.writes_left.load(Ordering::SeqCst), usize::MAX);
    Ok(())
}

#[tokio::test]
async fn a_backup_whose_lock_was_broken_saves_no_version() -> Result<()> {
    let dir = tempdir()?;
    let repository = create(dir.path()).await?;
    let old = save(&repository, &everything()).await?;
    let mut backup = repository.back_up("host", Vec::new()).await?;

    // As a machine does whose clock is ahead. It deletes the chunks that the backup counts on.
    fs::remove_dir_all(dir.path().join("locks"))?;
    repository.prune(&[old.id]).await?;

    volume_files::copy(&mut everything(), &mut backup, &|_| ()).await.expect_err("no lock");
    assert_eq!(backup.close().await, None);
    assert!(repository.version_ids().await?.is_empty());
    Ok(())
}
