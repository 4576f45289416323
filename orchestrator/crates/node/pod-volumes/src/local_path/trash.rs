//! The trash: removed volumes, until history no longer reaches them or the disk is short.
//!
//! ```text
//! storage/.bin/ID/record   when it came, and whose it was
//! storage/.bin/ID/files    the directory or the image
//! storage/.bin/ID/taken    the volume that a rewind has made of the files
//! ```
//!
//! `ID` is the uid of a deleted claim, or the name of a retired directory. `files` comes and goes by
//! a rename, and is deleted only after its record, so a volume is returned whole or not at all.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{ignore_missing, move_out, place, plain};
use controller_runtime::local_path::trash::DeletedClaim;
use controller_runtime::local_path::{ROOT, generation_path};
use node_host::disk_usage::{device, usage};

const TRASH: &str = ".bin";
const RECORD: &str = "record";
const FILES: &str = "files";
const TAKEN: &str = "taken";
/// The most entries in the trash. Each deleted claim takes an annotation of the Node.
const ENTRIES_MAX: usize = 256;

/// Held while an entry's files come or go.
static MOVING: Mutex<()> = Mutex::new(());

#[derive(Serialize, Deserialize)]
struct Record {
    /// When the volume was put into the trash, in seconds since 1970.
    since: i64,
    /// The claim whose files these are; `None` for a retired directory.
    claim: Option<DeletedClaim>,
}

struct Entry {
    folder: PathBuf,
    /// The entry's record; `None` once its deletion has begun.
    record: Option<Record>,
    has_files: bool,
}

/// When this process first saw each entry, by its folder and [`Record::since`]. Ages count from
/// there, so that a jump of the wall clock deletes nothing.
pub type FirstSeen = BTreeMap<(PathBuf, i64), Instant>;

/// The trash of a data directory.
pub struct Trash<'a>(pub &'a Path);

impl Trash<'_> {
    /// Moves a volume into the trash, if it exists. On a full disk it is deleted instead.
    pub fn put(&self, name: &str, claim: Option<&DeletedClaim>, now: i64) -> io::Result<()> {
        if !super::exists(self.0, name)? {
            return Ok(());
        }

        let folder = self.folder(claim.map_or(name, |claim| &claim.uid))?;
        if folder.exists() {
            delete(&folder)?;
        }

        let record = serde_json::to_vec(&Record { since: now, claim: claim.cloned() })?;
        let moving = MOVING.lock();
        let moved = base::file::create_dir_synced(&folder, 0o700)
            .and_then(|()| base::file::write_atomic(&folder.join(RECORD), &record, 0o600))
            .and_then(|()| move_out(self.0, name, &folder.join(FILES)));
        drop(moving);

        match moved.as_ref().map_err(io::Error::kind) {
            Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => super::remove(self.0, name),
            _ => moved,
        }
    }

    /// Makes the files of a deleted claim the volume `name`. Its record stays for [`Self::put_back`].
    pub(super) fn take(&self, uid: &str, name: &str, is_sized: bool) -> io::Result<()> {
        let files = self.folder(uid)?.join(FILES);
        let target = place(self.0, name)?;
        let _moving = MOVING.lock();

        let has_record = files.with_file_name(RECORD).exists();
        let found = if has_record { files.metadata().ok() } else { None };
        let Some(found) = found else {
            // The files may have been taken before a crash. An empty directory does not prove that,
            // since an older kubelet makes one for any order.
            let is_empty = fs::read_dir(&target).is_ok_and(|mut inside| inside.next().is_none());
            let is_taken = target.exists() && (has_record || !is_empty);
            if is_taken {
                return Ok(());
            }
            return Err(io::Error::other("the deleted claim's files are no longer in the trash"));
        };
        if found.is_file() != is_sized {
            let did = if is_sized { "did not enforce" } else { "enforced" };
            return Err(io::Error::other(format!(
                "the deleted claim's class {did} its size, unlike the new one's"
            )));
        }

        // The note is only for `undelete`, and a full disk must not stop a rewind.
        let _ = base::file::write_atomic(&files.with_file_name(TAKEN), name.as_bytes(), 0o600);
        let _ = fs::remove_dir(&target);
        move_back(&files, &target)
    }

    /// Undoes [`Self::take`].
    pub(crate) fn put_back(&self, uid: &str, name: &str, now: i64) -> io::Result<()> {
        let entry = Entry::read(self.folder(uid)?);
        if entry.has_files {
            return Ok(());
        }
        let record = entry.record.unwrap_or(Record { since: now, claim: None });
        self.put(name, record.claim.as_ref(), record.since.min(now))
    }

    /// The deleted claims whose files are here.
    pub fn claims(&self) -> Vec<DeletedClaim> {
        let whole = self.entries().into_iter().filter(|entry| entry.has_files);
        whole.filter_map(|entry| entry.record?.claim).collect()
    }

    /// Deletes what is older than `retention`, and the oldest while the disk `is_short` or there
    /// are too many. Returns the number of entries that are left.
    pub fn expire(
        &self,
        now: Instant,
        first_seen: &mut FirstSeen,
        retention: Option<Duration>,
        is_short: &dyn Fn() -> bool,
    ) -> io::Result<usize> {
        let entries = self.entries();
        first_seen.retain(|(folder, _), _| entries.iter().any(|entry| entry.folder == *folder));

        let mut left = entries.len();
        let mut outcome = Ok(());
        for entry in entries {
            let age = entry.record.map(|record| {
                now - *first_seen.entry((entry.folder.clone(), record.since)).or_insert(now)
            });
            let is_old = age.is_none_or(|age| retention.is_some_and(|kept| age >= kept));
            if is_old || left > ENTRIES_MAX || is_short() {
                if entry.has_files && !is_old {
                    logging::info!(entry = %entry.folder.display(), "deleted early, to make room");
                }
                let deleted = delete(&entry.folder);
                outcome = outcome.and(deleted);
                left -= 1;
            }
        }
        outcome.map(|()| left)
    }

    /// All entries, the oldest first. Entries without a record come before the others.
    fn entries(&self) -> Vec<Entry> {
        let _moving = MOVING.lock();
        let folders = fs::read_dir(self.0.join(ROOT).join(TRASH)).into_iter().flatten().flatten();
        let mut entries = Vec::from_iter(folders.map(|folder| Entry::read(folder.path())));
        entries.sort_by_key(|entry| entry.record.as_ref().map(|record| record.since));
        entries
    }

    fn folder(&self, id: &str) -> io::Result<PathBuf> {
        Ok(self.0.join(ROOT).join(TRASH).join(plain(id)?))
    }
}

impl Entry {
    fn read(folder: PathBuf) -> Self {
        // A record that cannot be read still shows that the files are whole. They count as the
        // newest, and so are the last to be deleted for room.
        let unreadable = Record { since: i64::MAX, claim: None };
        let record = match fs::read(folder.join(RECORD)) {
            Ok(text) => Some(serde_json::from_slice(&text).unwrap_or(unreadable)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => Some(unreadable),
        };

        let has_files = folder.join(FILES).exists();
        Self { record, has_files, folder }
    }
}

/// Deletes an entry. Its record goes first, so that half-deleted files are never returned.
fn delete(folder: &Path) -> io::Result<()> {
    let moving = MOVING.lock();
    ignore_missing(fs::remove_file(folder.join(RECORD)))?;
    ignore_missing(base::file::sync_parent(&folder.join(RECORD)))?;
    drop(moving);
    ignore_missing(fs::remove_dir_all(folder)).map_err(super::at(folder))
}

/// Takes the volume `name` back from the trash if it is missing, for a cluster that was restored to
/// a time when it was in use. Since then it was retired, or its claim was deleted. The deleted
/// claim's files are preferred to a retired directory.
pub(crate) fn undelete(data_dir: &Path, name: &str, claim_uid: &str) -> io::Result<()> {
    let target = place(data_dir, name)?;
    let _moving = MOVING.lock();
    if target.exists() {
        return Ok(());
    }

    // The restored cluster does not have the volume that a rewind has made since.
    let of_claim = Trash(data_dir).folder(claim_uid)?;
    if let Some(taken) = rewound_volume(data_dir, &of_claim) {
        move_out(data_dir, &taken, &of_claim.join(FILES))?;
    }

    // A directory that was replaced on the same node was discarded by `volume restore`.
    let first = generation_path("", name.as_ref(), 0);
    let mut present = fs::read_dir(data_dir.join(ROOT)).into_iter().flatten().flatten();
    let was_discarded = present.any(|other| generation_path("", &other.path(), 0) == first);
    let ids = if was_discarded { vec![claim_uid] } else { vec![claim_uid, name] };

    for id in ids {
        let entry = Entry::read(Trash(data_dir).folder(id)?);
        if entry.has_files && entry.record.is_some() {
            logging::info!(volume = name, "taking its files back from the trash");
            return move_back(&entry.folder.join(FILES), &target);
        }
    }
    Ok(())
}

/// The volume that a rewind has made of the entry in `folder`, if it is still on this node.
fn rewound_volume(data_dir: &Path, folder: &Path) -> Option<String> {
    let name = fs::read_to_string(folder.join(TAKEN)).ok()?;
    super::exists(data_dir, &name).unwrap_or(true).then_some(name)
}

/// Whether this node has the files of a deleted claim. A restored cluster takes them back by itself.
pub fn has_claim(data_dir: &Path, claim_uid: &str) -> bool {
    let entry = Trash(data_dir).folder(claim_uid).map(Entry::read);
    entry.is_ok_and(|entry| {
        entry.record.is_some()
            && (entry.has_files || rewound_volume(data_dir, &entry.folder).is_some())
    })
}

fn move_back(files: &Path, target: &Path) -> io::Result<()> {
    fs::rename(files, target)?;
    base::file::sync_parent(target)?;
    base::file::sync_parent(files)
}

/// Deletes the oldest volume in the trash, if that is on the same disk as `path`. Returns whether
/// there was one. Whatever would give up an image, a pod or the store's reserve calls this first.
pub fn free_oldest(data_dir: &Path, path: &Path) -> bool {
    for entry in Trash(data_dir).entries() {
        if device(&entry.folder) != device(path) {
            continue;
        }
        // An entry without files frees no room, so the next one goes too.
        if delete(&entry.folder).is_ok() && entry.has_files {
            return true;
        }
    }
    false
}

/// Deletes the oldest volumes in the trash that together take so many bytes and inodes, and returns
/// whether it has. If all of them take less, all stay.
pub(crate) fn make_room(data_dir: &Path, mut bytes: u64, mut inodes: u64) -> bool {
    let mut entries = Trash(data_dir).entries();
    entries.retain(|entry| entry.has_files);

    let last = entries.iter().position(|entry| {
        let taken = usage(std::slice::from_ref(&entry.folder));
        bytes = bytes.saturating_sub(taken.bytes.unsigned_abs());
        inodes = inodes.saturating_sub(taken.inodes.unsigned_abs());
        (bytes, inodes) == (0, 0)
    });
    let Some(last) = last else { return false };

    for entry in &entries[..=last] {
        logging::info!(entry = %entry.folder.display(), "deleted early, to make room for a copy");
        if delete(&entry.folder).is_err() {
            return false;
        }
    }
    true
}

/// The bytes that [`make_room`] could free. The count stops once it has reached `wanted`.
pub(crate) fn reclaimable_bytes(data_dir: &Path, wanted: u64) -> u64 {
    let mut bytes = 0;
    for entry in Trash(data_dir).entries().into_iter().filter(|entry| entry.has_files) {
        if bytes >= wanted {
            break;
        }
        bytes += usage(&[entry.folder]).bytes.unsigned_abs();
    }
    bytes
}

/// The time for [`Trash::put`], in seconds since 1970.
pub fn now() -> i64 {
    Timestamp::now().as_second()
}
