//! The lines that one sink has yet to get. Every method blocks on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use log_archive::{Archive, Stream, StreamId};
use metrics::Counter;

use crate::record::Record;

/// Taken from one stream before it is the next one's turn.
const TURN_BYTES: usize = 256 << 10;
const BATCH_BYTES: usize = 2 << 20;
/// What was shipped since the last save is sent again after a crash.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// How often the positions of removed streams are forgotten.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);

type Positions = BTreeMap<StreamId, u64>;

/// How far each sink has come. The archive keeps the logs of a deleted namespace for the slowest.
pub(crate) struct Progress {
    archive: Archive,
    sinks: Mutex<Vec<Positions>>,
}

impl Progress {
    pub(crate) fn new(archive: Archive, sinks: usize) -> Self {
        Self { archive, sinks: Mutex::new(vec![Positions::new(); sinks]) }
    }

    fn sinks(&self) -> MutexGuard<'_, Vec<Positions>> {
        self.sinks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, sink: usize, id: StreamId, position: u64) {
        let slowest = {
            let mut sinks = self.sinks();
            sinks[sink].insert(id, position);
            sinks.iter().map(|positions| positions.get(&id).copied().unwrap_or(0)).min()
        };
        self.archive.acknowledge(id, slowest.unwrap_or(0));
    }
}

/// Where the streams of a batch go on once it is delivered.
#[derive(Default)]
pub(crate) struct Mark {
    positions: Positions,
    lost_bytes: u64,
    pub(crate) has_more: bool,
}

pub(crate) struct Queue {
    progress: Arc<Progress>,
    /// Our index in `progress`.
    sink: usize,
    file: PathBuf,
    lost_bytes: Counter,
    /// The streams that have lines after their position.
    behind: BTreeMap<StreamId, Stream>,
    last_turn: Option<StreamId>,
    /// Of the archive's changes.
    version: u64,
    /// `None` before the file is read.
    pruned: Option<Instant>,
    unsaved_since: Option<Instant>,
}

impl Queue {
    pub(crate) fn new(
        progress: Arc<Progress>,
        sink: usize,
        file: PathBuf,
        lost_bytes: Counter,
    ) -> Self {
        let (behind, version) = (BTreeMap::new(), 0);
        Self {
            progress,
            sink,
            file,
            lost_bytes,
            behind,
            last_turn: None,
            version,
            pruned: None,
            unsaved_since: None,
        }
    }

    /// The next lines, from the streams in turn, so that a noisy pod delays no other.
    pub(crate) fn take(&mut self) -> (Vec<Record>, Mark) {
        self.refresh();
        let (mut records, mut mark, mut bytes) = (Vec::new(), Mark::default(), 0);
        let (before, after): (Vec<_>, Vec<_>) =
            self.behind.values().partition(|stream| Some(stream.id) <= self.last_turn);
        for stream in after.into_iter().chain(before) {
            if bytes >= BATCH_BYTES {
                mark.has_more = true;
                break;
            }
            self.last_turn = Some(stream.id);
            let from = self.position(stream.id);
            let (lines, next, skipped) = match self
                .progress
                .archive
                .read(stream.id, from, TURN_BYTES)
            {
                Ok(batch) => (batch.lines, batch.next, batch.skipped),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    (Vec::new(), stream.end, stream.end.saturating_sub(from))
                }
                Err(error) => {
                    logging::debug!(%error, pod = stream.source.pod, "a log cannot be read now");
                    continue;
                }
            };
            mark.positions.insert(stream.id, next);
            mark.lost_bytes += skipped;
            mark.has_more |= from < next && next < stream.end;
            for line in lines {
                let source = Arc::clone(&stream.source);
                let record = Record { stream: stream.id, source, line, with_labels: true };
                bytes += record.bytes();
                records.push(record);
            }
        }
        (records, mark)
    }

    /// Notes that the lines before `mark` are delivered.
    pub(crate) fn commit(mut self, mark: Mark) -> Self {
        if mark.lost_bytes > 0 {
            logging::warn!(bytes = mark.lost_bytes, "logs were removed before they were shipped");
            self.lost_bytes.inc_by(mark.lost_bytes);
        }
        for (id, position) in mark.positions {
            self.progress.advance(self.sink, id, position);
            self.unsaved_since.get_or_insert_with(Instant::now);
            if self.behind.get(&id).is_some_and(|stream| stream.end <= position) {
                self.behind.remove(&id);
            }
        }
        if self.unsaved_since.is_some_and(|since| since.elapsed() >= SAVE_INTERVAL) {
            self.save();
        }
        self
    }

    pub(crate) fn save(&mut self) {
        if self.unsaved_since.take().is_some()
            && let Err(error) = self.write()
        {
            logging::warn!(%error, file = %self.file.display(), "cannot save how far logs are shipped");
        }
    }

    fn write(&self) -> io::Result<()> {
        let text = serde_json::to_vec(&self.progress.sinks()[self.sink])?;
        self.file.parent().map(std::fs::create_dir_all).transpose()?;
        pki::write_atomic(&self.file, &text, 0o600)
    }

    /// Without a readable file, all that is kept is shipped.
    fn read(&self) -> Positions {
        let read = std::fs::read(&self.file).and_then(|text| Ok(serde_json::from_slice(&text)?));
        read.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                logging::warn!(%error, file = %self.file.display(), "all kept logs are shipped again");
            }
            Positions::new()
        })
    }

    fn refresh(&mut self) {
        match self.pruned {
            None => {
                let saved = self.read();
                self.progress.sinks()[self.sink] = saved;
                self.pruned = Some(Instant::now());
            }
            // Not at the start, when the archive may not yet know the running containers.
            Some(last) if last.elapsed() >= PRUNE_INTERVAL => {
                let kept =
                    BTreeSet::from_iter(self.progress.archive.streams().iter().map(|one| one.id));
                self.progress.sinks()[self.sink]
                    .retain(|id, _| kept.contains(id) || self.behind.contains_key(id));
                self.pruned = Some(Instant::now());
            }
            Some(_) => {}
        }
        let changes = self.progress.archive.changes(self.version);
        self.version = changes.version;
        for stream in changes.streams {
            match self.position(stream.id) {
                position if position < stream.end => _ = self.behind.insert(stream.id, stream),
                // The archive forgets through a restart what was shipped.
                position => self.progress.advance(self.sink, stream.id, position),
            }
        }
    }

    fn position(&self, id: StreamId) -> u64 {
        self.progress.sinks()[self.sink].get(&id).copied().unwrap_or(0)
    }
}
