//! Which streams there are and where their blocks lie: all that readers share with the writer.
//!
//! A reader takes the places of the blocks that it wants, and reads them without any lock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::archive::block::{Block, Span};
use crate::archive::segment::{Reader, Segment};
use crate::archive::stream::{Changes, Source, Stream, StreamId};
use crate::archive::tail::Live;

#[derive(Default)]
pub(crate) struct Catalog {
    pub(crate) entries: BTreeMap<StreamId, Entry>,
    /// The uids of the pods that are on the node.
    pub(crate) pods: BTreeSet<String>,
    /// Counts the changes.
    pub(crate) version: u64,
    /// Each stream, under the version of its last change.
    by_version: BTreeMap<u64, StreamId>,
}

/// The catalog's record of one stream.
#[derive(Default)]
pub(crate) struct Entry {
    pub(crate) source: Arc<Source>,
    /// The compressed parts of the stream, in the order of their positions.
    pub(crate) segments: Vec<Arc<Segment>>,
    /// The part that is not compressed yet. `Some` while the shim's files exist.
    pub(crate) live: Option<Arc<Live>>,
    pub(crate) end: u64,
    pub(crate) ended: bool,
    /// Whether its namespace is deleted: no search shows the stream, and it is removed once shipped.
    pub(crate) is_withdrawn: bool,
    /// The position up to which every sink has shipped the stream.
    pub(crate) acknowledged: u64,
    version: u64,
}

/// Where a block is.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) span: Span,
    store: Store,
}

#[derive(Clone)]
enum Store {
    Segment(Arc<Segment>, usize),
    Live(Arc<Live>, usize),
}

impl Catalog {
    /// Changes a stream's entry. A missing entry is created, and one left without data is removed.
    pub(crate) fn update(&mut self, id: StreamId, change: impl FnOnce(&mut Entry)) {
        let entry = self.entries.entry(id).or_default();
        let before = (entry.end, entry.ended);
        change(entry);

        // Readers learn of a stream that is new, has grown or has ended.
        if entry.version == 0 || before != (entry.end, entry.ended) {
            self.version += 1;
            self.by_version.remove(&std::mem::replace(&mut entry.version, self.version));
            self.by_version.insert(self.version, id);
        }

        if entry.live.is_none() && entry.segments.is_empty() {
            self.by_version.remove(&entry.version);
            self.entries.remove(&id);
        }
    }

    pub(crate) fn add_segment(&mut self, segment: Segment) {
        self.update(segment.stream, |entry| {
            entry.end = entry.end.max(segment.end());
            entry.segments.reserve_exact(1);
            entry.segments.push(Arc::new(segment));
        });
    }

    pub(crate) fn stream(&self, id: StreamId, entry: &Entry) -> Stream {
        let source = Arc::clone(&entry.source);
        let gone = !self.pods.contains(&entry.source.uid);
        Stream { id, source, end: entry.end, ended: entry.ended, gone }
    }

    /// Whether a stream has changed after a version, or still can.
    pub(crate) fn may_change(&self, id: StreamId, version: u64) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.live.is_some() || entry.version > version)
    }

    pub(crate) fn changes(&self, since: u64) -> Changes {
        let ids = self.by_version.range(since.saturating_add(1)..).map(|(_, id)| *id);
        let streams = ids.map(|id| self.stream(id, &self.entries[&id])).collect();
        Changes { streams, version: self.version }
    }
}

impl Entry {
    /// The blocks that end after `from`, in the order of their positions.
    pub(crate) fn places(&self, from: u64) -> impl Iterator<Item = Place> {
        let first = self.segments.partition_point(|segment| segment.end() <= from);
        let archived = self.segments[first..].iter().flat_map(|segment| {
            segment.frames.iter().enumerate().map(|(index, frame)| Place {
                span: frame.span(),
                store: Store::Segment(Arc::clone(segment), index),
            })
        });

        // The writer publishes a segment before it drops that segment's live blocks.
        let archived_end = self.segments.last().map_or(0, |segment| segment.end());
        let live = self.live.iter().flat_map(move |live| {
            let spans = live.blocks.iter().map(|block| block.span).enumerate();
            spans.filter(move |(_, span)| span.end > archived_end).map(move |(index, span)| Place {
                span: Span { start: span.start.max(from).max(archived_end), ..span },
                store: Store::Live(Arc::clone(live), index),
            })
        });
        archived.chain(live).filter(move |place| place.span.end > from)
    }
}

impl Place {
    /// Reads the block; `None` if its text is not `wanted`, or if retention has just removed it.
    pub(crate) fn read(
        &self,
        dir: &Path,
        reader: &mut Reader,
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> io::Result<Option<Block>> {
        match &self.store {
            Store::Live(live, index) => live.block(*index, self.span.start).map(Some),
            Store::Segment(segment, index) => match reader.read(dir, (segment, *index), wanted) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read,
            },
        }
    }
}
