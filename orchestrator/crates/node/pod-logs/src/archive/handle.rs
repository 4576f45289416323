//! [`Archive`], the handle through which the kubelet feeds and reads a node's logs.
//!
//! Three locks, taken in this order: the writer's, which is held during file operations, and those
//! of the inbox and the catalog, which never are. So the calls that only fill the inbox do not block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};

use crate::archive::block::BLOCK_BYTES;
use crate::archive::catalog::Catalog;
use crate::archive::retention::Retention;
use crate::archive::segment::{self, Reader};
use crate::archive::stream::{Batch, Changes, Source, Stream, StreamId, nanoseconds, timestamp};
use crate::archive::writer::{self, Writer};

/// The logs of one node: the shims' files, and the compressed ones. Clones are cheap. A method
/// blocks on the disk unless it says otherwise.
#[derive(Clone)]
pub struct Archive(pub(crate) Arc<Shared>);

/// One run of a container, as its pod's worker knows it.
#[derive(Debug, Clone, Default)]
pub struct Run {
    /// The pod and the container.
    pub source: Source,
    /// Whether the shim has written all of the container's output.
    pub ended: bool,
    /// Whether the pod exists in the API.
    pub is_listed: bool,
}

/// Looks up the uid of the namespace that now has a given name.
type NamespaceUid = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    pub(crate) retention: Retention,
    pub(crate) namespace_uid: NamespaceUid,
    awaits_shipping: AtomicBool,
    writer: Mutex<Writer>,
    inbox: Mutex<Inbox>,
    catalog: Mutex<Catalog>,
}

/// The events that the writer has yet to handle. A run is named by the path of its newest file.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) runs: BTreeMap<PathBuf, Run>,
    pub(crate) touched: BTreeSet<PathBuf>,
    pub(crate) is_all_touched: bool,
    pub(crate) namespaces_changed: bool,
}

impl Archive {
    /// The archive in `dir`, which is read on first use. Does not block.
    pub fn new(dir: PathBuf, retention: Retention, namespace_uid: NamespaceUid) -> Self {
        Self(Arc::new(Shared {
            dir,
            retention,
            namespace_uid,
            awaits_shipping: AtomicBool::new(false),
            writer: Mutex::default(),
            inbox: Mutex::default(),
            catalog: Mutex::default(),
        }))
    }

    /// Registers the run that writes the log at `path`, or updates that run. Does not block.
    pub fn announce(&self, path: PathBuf, mut run: Run) {
        let mut inbox = self.0.inbox.lock();
        run.is_listed |= inbox.runs.get(&path).is_some_and(|earlier| earlier.is_listed);
        inbox.runs.insert(path, run);
    }

    /// Notes that the log at `path` has grown or was rotated. Does not block.
    pub fn touch(&self, path: PathBuf) {
        self.0.inbox.lock().touched.insert(path);
    }

    /// Notes that any log may have grown or been rotated. Does not block.
    pub fn touch_all(&self) {
        self.0.inbox.lock().is_all_touched = true;
    }

    /// Notes that all namespaces are known, and that some have come or gone. Does not block.
    pub fn touch_namespaces(&self) {
        self.0.inbox.lock().namespaces_changed = true;
    }

    /// Compresses the files that the shims have closed, if the archive `may_grow`, and removes what
    /// is beyond the retention. Returns when it is due again, if nothing is touched before.
    pub fn maintain(&self, now: Timestamp, may_grow: bool) -> Option<Timestamp> {
        self.refresh().maintain(&self.0, nanoseconds(now), may_grow).map(timestamp)
    }

    /// Compresses the rest of the announced logs at or below `path`, and removes the shim's files
    /// of them. Lines that cannot be kept are lost: this never fails.
    pub fn release(&self, path: &Path) {
        self.refresh().release(&self.0, path);
    }

    /// Removes half of the compressed logs, by size. Returns whether there were any.
    pub fn halve(&self) -> bool {
        let _writer = self.refresh();
        Writer::halve(&self.0)
    }

    /// Catches up with all files, after any call that another thread is in.
    pub fn flush(&self) {
        self.touch_all();
        drop(self.refresh());
    }

    /// All streams.
    pub fn streams(&self) -> Vec<Stream> {
        self.changes(0).streams
    }

    /// The streams that have changed after a [`Changes::version`]; for 0, all.
    pub fn changes(&self, since: u64) -> Changes {
        drop(self.refresh());
        self.0.catalog().changes(since)
    }

    /// Reads a stream's lines at `from`, which is 0 or a [`Batch::next`]: about `bytes_max` of text,
    /// but at least one line if there is any. Fails with `NotFound` once the whole stream is removed.
    pub fn read(&self, id: StreamId, from: u64, bytes_max: usize) -> io::Result<Batch> {
        let (places, end) = {
            let catalog = self.0.catalog();
            let entry = catalog.entries.get(&id).ok_or(io::ErrorKind::NotFound)?;
            let enough = bytes_max / BLOCK_BYTES + 2;
            (Vec::from_iter(entry.places(from).take(enough)), entry.end)
        };
        if places.is_empty() {
            return Ok(Batch {
                lines: Vec::new(),
                next: end.max(from),
                skipped: end.saturating_sub(from),
            });
        }

        let mut batch = Batch { next: from, ..Batch::default() };
        let mut reader = Reader::default();
        let mut bytes = 0;
        for place in places {
            let block = match place.read(&self.0.dir, &mut reader, &|_| true) {
                Err(error) if segment::is_damage(&error) => None,
                read => read?,
            };

            // A batch has no hole: lost lines end it, and the next batch reports them as skipped.
            let kept_from = if block.is_some() { place.span.start } else { place.span.end };
            if kept_from > batch.next && !batch.lines.is_empty() {
                break;
            }
            batch.skipped += kept_from.saturating_sub(batch.next);
            batch.next = place.span.end;

            let Some(block) = block else { continue };
            for (index, head) in
                block.heads.iter().enumerate().filter(|(_, head)| head.position >= from)
            {
                bytes += block.text_of(index).len() + 1;
                if bytes > bytes_max && !batch.lines.is_empty() && !head.is_within_group {
                    return Ok(Batch { next: head.position, ..batch });
                }
                batch.lines.push(block.line(index));
            }
        }
        Ok(batch)
    }

    /// From now on the streams of a deleted namespace stay on the disk, hidden from searches, until
    /// they are [acknowledged](Self::acknowledge) to their end or retention takes them. Does not
    /// block.
    pub fn await_shipping(&self) {
        self.0.awaits_shipping.store(true, Ordering::Relaxed);
    }

    /// Notes that a stream is shipped up to `position`. A restart forgets this.
    pub fn acknowledge(&self, id: StreamId, position: u64) {
        let mut obsolete = Vec::new();
        if let Some(entry) = self.0.catalog().entries.get_mut(&id) {
            entry.acknowledged = position;
            if entry.is_withdrawn && position >= entry.end {
                obsolete.clone_from(&entry.segments);
            }
        }

        // This locks the catalog again.
        writer::remove(&self.0, obsolete);
    }

    /// Locks the writer, and has it handle the inbox.
    pub(crate) fn refresh(&self) -> MutexGuard<'_, Writer> {
        let mut writer = self.0.writer.lock();
        writer.refresh(&self.0);
        writer
    }
}

impl Shared {
    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    pub(crate) fn take_inbox(&self) -> Inbox {
        std::mem::take(&mut self.inbox.lock())
    }

    pub(crate) fn awaits_shipping(&self) -> bool {
        self.awaits_shipping.load(Ordering::Relaxed)
    }
}
