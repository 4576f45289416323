//! Spares a pause from listing all files of a large volume.
//!
//! The volume is listed just before the pause, while fanotify follows its file system. The pause
//! then looks only at the suspects:
//!
//! - inodes with an event, and the children that such a directory has gained or lost;
//! - files that the frozen processes have open or mapped, which can change without an event;
//! - files that the sink lacks, and all other names of any of these.
//!
//! After the thaw, an audit compares every other entry with the disk. If one has changed without an
//! event, for example below a loop device, the pause is void, and the next one lists all files.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;

use super::fanotify::{Change, Fanotify, Handle};
use super::open_files;
use crate::index::{Index, Stamp};
use crate::limits::Budget;
use crate::listing::compare;
use crate::root::{Inode, Root, attribute_buffer};
use crate::scan::{Record, Scan};
use crate::{Cancel, Result, Time};

/// The kernel's queue is emptied each time that so many entries were visited.
const DRAIN_PERIOD: usize = 256;

/// A listing from before the pause, and the changes since it began.
pub(super) struct Tracker {
    fanotify: Fanotify,
    device: u64,
    /// In the order of a listing. The other fields hold positions in it.
    records: Vec<Record>,
    by_handle: BTreeSet<(Handle, usize)>,
    by_inode: BTreeSet<(u64, usize)>,
    /// The files that the sink lacks.
    unsent: Vec<usize>,
}

/// How the volume differs from a tracker's listing in the pause.
pub(super) struct Patch {
    /// The positions of the records that no longer hold.
    outdated: BTreeSet<usize>,
    /// What takes their place, in the order of a listing. It has all names of each of its inodes.
    pub(super) records: Vec<Record>,
}

impl Tracker {
    /// Lists `root`. There is no tracker if the kernel cannot report all changes.
    pub(super) fn scan(
        root: &Root,
        index: &Index,
        cancel: &Cancel,
    ) -> Result<(Scan, Option<Self>)> {
        let device = root.get(b"")?.metadata.dev();
        let mut tracker = Fanotify::open(root).ok().map(|fanotify| Self {
            fanotify,
            device,
            records: Vec::new(),
            by_handle: BTreeSet::new(),
            by_inode: BTreeSet::new(),
            unsent: Vec::new(),
        });

        let scan = Scan::of(root, index, cancel, &mut |record, inode| {
            tracker.take_if(|tracker| tracker.add(record, inode).is_none());
        })?;
        if let Some(tracker) = &mut tracker {
            tracker.unsent = scan.changed.iter().map(|(position, _)| *position as usize).collect();
        }
        Ok((scan, tracker))
    }

    /// `None` if the inode cannot be followed.
    fn add(&mut self, record: &Record, inode: &Inode) -> Option<()> {
        // A subvolume of Btrfs has inode numbers of its own.
        if inode.metadata.dev() != self.device {
            return None;
        }
        let position = self.records.len();
        self.by_handle.insert((Handle::of(inode)?, position));
        self.by_inode.insert((record.stamp.inode, position));
        self.records.push(record.clone());
        if position.is_multiple_of(DRAIN_PERIOD) { self.fanotify.drain() } else { Some(()) }
    }

    /// Finds the changes, while the processes `pids` are frozen. `None` if all files must be listed.
    pub(super) fn patch(
        &mut self,
        root: &Root,
        pids: &[i32],
        cancel: &Cancel,
    ) -> Result<Option<Patch>> {
        let Some(suspects) = self.suspects(pids) else { return Ok(None) };
        let mut builder = PatchBuilder {
            listed: &self.records,
            root,
            cancel,
            buffer: attribute_buffer(),
            budget: Budget::default(),
            patch: Patch { outdated: BTreeSet::new(), records: Vec::new() },
        };
        // Parents come first, so a subtree that is listed anew covers the suspects in it.
        for (position, change) in suspects {
            builder.examine(position, change)?;
        }

        // A file's content is listed under its first name, which may be another one now.
        let outdated = builder.patch.outdated.iter().map(|position| &self.records[*position]);
        let touched = outdated.chain(&builder.patch.records).map(|record| record.stamp.inode);
        for number in BTreeSet::from_iter(touched) {
            for position in positions(&self.by_inode, number) {
                builder.examine(position, Change::Modified)?;
            }
        }

        root.check_in_place()?;
        sort(&mut builder.patch.records);
        Ok(Some(builder.patch))
    }

    fn suspects(&mut self, pids: &[i32]) -> Option<BTreeMap<usize, Change>> {
        // In this order: a file that is closed in between has an event.
        let open = open_files::inode_numbers(pids, self.records.len())?;
        self.fanotify.drain()?;

        let open = open.into_iter().flat_map(|number| positions(&self.by_inode, number));
        let silent = open.chain(self.unsent.iter().copied());
        let mut suspects = BTreeMap::from_iter(silent.map(|position| (position, Change::Modified)));
        for (handle, change) in &self.fanotify.changes {
            suspects
                .extend(positions(&self.by_handle, *handle).map(|position| (position, *change)));
        }
        Some(suspects)
    }

    /// Whether the disk confirms the records that the pause at `paused_at` has not looked at: each
    /// is unchanged, or has changed since then and has an event.
    pub(super) fn audit(
        &mut self,
        root: &Root,
        patch: &Patch,
        paused_at: Time,
        cancel: &Cancel,
    ) -> Result<bool> {
        let mut changed = Vec::new();
        for (position, record) in self.records.iter().enumerate() {
            cancel.check()?;
            if position.is_multiple_of(DRAIN_PERIOD) && self.fanotify.drain().is_none() {
                return Ok(false);
            }
            if patch.outdated.contains(&position) {
                continue;
            }

            let Some(inode) = root.find(&record.entry.path)? else { continue };
            let stamp = Stamp::of(&inode.metadata);
            if stamp.inode == record.stamp.inode && stamp != record.stamp {
                if stamp.predates(paused_at) {
                    return Ok(false);
                }
                changed.push(position);
            }
        }

        let is_complete = self.fanotify.drain().is_some();
        let handles = self.fanotify.changes.keys();
        let reported = BTreeSet::from_iter(handles.flat_map(|it| positions(&self.by_handle, *it)));
        Ok(is_complete && changed.iter().all(|position| reported.contains(position)))
    }

    /// All records as they were in the pause, in the order of a listing.
    pub(super) fn apply(self, patch: Patch) -> Vec<Record> {
        let listed = self.records.into_iter().enumerate();
        let kept = listed.filter(|(position, _)| !patch.outdated.contains(position));
        let mut records = Vec::from_iter(kept.map(|(_, record)| record).chain(patch.records));
        sort(&mut records);
        records
    }
}

fn positions<K: Ord + Copy>(index: &BTreeSet<(K, usize)>, key: K) -> impl Iterator<Item = usize> {
    index.range((key, 0)..=(key, usize::MAX)).map(|(_, position)| *position)
}

fn sort(records: &mut [Record]) {
    records.sort_by(|left, right| compare(&left.entry.path, &right.entry.path));
}

struct PatchBuilder<'a> {
    listed: &'a [Record],
    root: &'a Root,
    cancel: &'a Cancel,
    buffer: Vec<u8>,
    budget: Budget,
    patch: Patch,
}

impl PatchBuilder<'_> {
    /// Replaces the record at `position` by what is at its path now.
    fn examine(&mut self, position: usize, change: Change) -> Result<()> {
        self.cancel.check()?;
        if !self.patch.outdated.insert(position) {
            return Ok(());
        }
        let Record { entry, stamp, .. } = &self.listed[position];
        match self.root.find(&entry.path)? {
            Some(inode) if change == Change::Modified && inode.metadata.ino() == stamp.inode => {
                self.add(&entry.path, &inode)?;
                self.compare_children(position, &inode)
            }
            // Also for a directory that is back in its place: it may have been away when its
            // children were listed.
            _ => {
                self.patch.outdated.extend(position..self.subtree_end(position));
                self.add_subtree(entry.path.clone())
            }
        }
    }

    /// Drops the children that a directory has lost, and lists those that it has gained.
    fn compare_children(&mut self, parent: usize, inode: &Inode) -> Result<()> {
        let present = inode.children(&self.listed[parent].entry.path, &mut Budget::default())?;
        let mut present = present.into_iter().peekable();

        let end = self.subtree_end(parent);
        let mut child = parent + 1;
        while child < end {
            let Record { entry, stamp, .. } = &self.listed[child];
            while let Some((path, _)) = present.next_if(|(path, _)| *path < entry.path) {
                self.add_subtree(path)?;
            }
            let next = self.subtree_end(child);
            let same =
                present.next_if(|(path, number)| *path == entry.path && *number == stamp.inode);
            if same.is_none() {
                self.patch.outdated.extend(child..next);
            }
            child = next;
        }
        present.try_for_each(|(path, _)| self.add_subtree(path))
    }

    /// The position after the last descendant of the record at `position`.
    fn subtree_end(&self, position: usize) -> usize {
        let top = &self.listed[position].entry.path[..];
        let is_below = |record: &Record| {
            let rest = record.entry.path.strip_prefix(top);
            top.is_empty() || rest.is_some_and(|rest| rest.starts_with(b"/"))
        };
        let later = &self.listed[position + 1..];
        let has_children = later.first().is_some_and(is_below);
        position + 1 + if has_children { later.partition_point(is_below) } else { 0 }
    }

    fn add_subtree(&mut self, top: Vec<u8>) -> Result<()> {
        self.root.walk_from(top, self.cancel, &mut |path, inode| self.add(path, inode))
    }

    fn add(&mut self, path: &[u8], inode: &Inode) -> Result<()> {
        if let Some(record) = Record::read(path, inode, &mut self.buffer)? {
            record.entry.count(&mut self.budget)?;
            self.patch.records.push(record);
        }
        Ok(())
    }
}
