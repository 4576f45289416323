//! Follows a search: reads on in the streams that have grown, and in new ones from their start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::archive::catalog::Catalog;
use crate::archive::found::{CONTEXT_BYTES_MAX, Match, Reply};
use crate::archive::handle::Archive;
use crate::archive::query::Search;
use crate::archive::stream::{Line, Stream, StreamId, nanoseconds};
use crate::archive::trace::{ENTRY_LINES_MAX, Entries};

/// The bytes that are read of one stream before the next has its turn.
const TURN_BYTES: usize = 256 << 10;
/// The bytes after which [`Follower::read`] begins no further turn.
const CALL_BYTES: u64 = 256 << 10;

/// A search that goes on with new lines. It remembers its position in each stream.
pub struct Follower {
    archive: Archive,
    search: Search,
    version: u64,
    /// The cursors of the streams that may still grow.
    cursors: BTreeMap<StreamId, Cursor>,
    /// The streams with unread lines, in the order of their turns.
    behind: VecDeque<Stream>,
}

#[derive(Default)]
struct Cursor {
    next: u64,
    /// The latest lines that were not sent, as context for a match to come.
    before: VecDeque<Line>,
    before_bytes: usize,
    /// How many lines are still context of the last match.
    after: usize,
    entries: Entries,
    /// The number of the latest log entry, such as a message with its stack trace.
    entry: Option<u64>,
    /// How many lines have come since that entry began.
    entry_lines: usize,
    /// The number of the last match's entry.
    matched: Option<u64>,
}

impl Follower {
    /// Starts at the present ends of the streams, selected or not: labels may change.
    pub(crate) fn new(archive: Archive, search: Search, catalog: &Catalog) -> Self {
        let growing =
            catalog.entries.iter().filter(|(_, entry)| search.query.follow && entry.live.is_some());
        let cursors =
            growing.map(|(id, entry)| (*id, Cursor { next: entry.end, ..Cursor::default() }));
        let cursors = cursors.collect();
        Self { archive, search, version: catalog.version, cursors, behind: VecDeque::new() }
    }

    /// Whether [`Follower::read`] has more to do, even if no stream grows.
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Reads some of the new lines, and returns the matches among them, with their context.
    pub fn read(&mut self) -> Vec<Reply> {
        self.queue_changes();

        // A clone has its own cache for the pattern, which is freed with it.
        let search = self.search.clone();
        let mut replies = Vec::new();
        let mut bytes = 0;
        while bytes < CALL_BYTES
            && let Some(stream) = self.behind.pop_front()
        {
            let cursor = self.cursors.entry(stream.id).or_default();
            // A stream that cannot be read now is tried again when it grows.
            let Ok(batch) = self.archive.read(stream.id, cursor.next, TURN_BYTES) else { continue };
            bytes += batch.next - cursor.next;
            cursor.next = batch.next;
            for line in batch.lines {
                replies.extend(cursor.reply(&search, &stream, line));
            }
            if cursor.next < stream.end {
                self.behind.push_back(stream);
            }
        }

        self.trim_context();
        replies.sort_by_key(|reply| match reply {
            Reply::Match(found) | Reply::Context(found) => Some(found.line.time),
            _ => None,
        });
        replies
    }

    /// Trims the earlier lines that all cursors keep, to as many bytes as one match's context.
    fn trim_context(&mut self) {
        let sizes = self.cursors.values().map(|cursor| cursor.before_bytes);
        if sizes.clone().sum::<usize>() > CONTEXT_BYTES_MAX {
            let share = CONTEXT_BYTES_MAX / sizes.filter(|bytes| *bytes > 0).count();
            self.cursors.values_mut().for_each(|cursor| cursor.trim(usize::MAX, share));
        }
    }

    /// Queues the selected streams that have changed, and skips the new lines of the others.
    fn queue_changes(&mut self) {
        let changes = self.archive.changes(self.version);
        self.version = changes.version;

        let changed = BTreeSet::from_iter(changes.streams.iter().map(|stream| stream.id));
        self.behind.retain(|stream| !changed.contains(&stream.id));
        for stream in changes.streams {
            if self.search.selects(&stream.source) {
                self.behind.push_back(stream);
            } else {
                self.cursors.insert(stream.id, Cursor { next: stream.end, ..Cursor::default() });
            }
        }

        // Forget the streams that are read to their end and cannot grow.
        if !changed.is_empty() {
            let catalog = self.archive.0.catalog();
            let busy = BTreeSet::from_iter(self.behind.iter().map(|stream| stream.id));
            self.cursors.retain(|id, _| busy.contains(id) || catalog.may_change(*id, self.version));
        }
    }
}

impl Cursor {
    /// Takes a stream's next line: sends it as a match or as context, or keeps it for a later match.
    fn reply(&mut self, search: &Search, stream: &Stream, line: Line) -> Option<Reply> {
        let number = if search.shows_entries() { self.number(&line) } else { None };
        let context = search.query.context;
        let entry_lines = self.entry_lines.min(ENTRY_LINES_MAX + 1);

        if search.matches(&line) {
            let of_entry = if number.is_some() { entry_lines - 1 } else { 0 };
            self.trim(context.max(of_entry), CONTEXT_BYTES_MAX);
            self.after = context;
            self.before_bytes = 0;
            self.matched = number.or(self.matched);
            let context = self.before.drain(..).collect();
            return Some(Reply::Match(Box::new(Match::new(stream, line, context))));
        }

        if self.after > 0 || (number.is_some() && number == self.matched) {
            self.after = self.after.saturating_sub(1);
            // Older lines would now come out of order.
            self.trim(0, 0);
            return Some(Reply::Context(Box::new(Match::new(stream, line, Vec::new()))));
        }

        if context.max(entry_lines) > 0 {
            self.before_bytes += line.bytes();
            self.before.push_back(line);
            self.trim(context.max(entry_lines), CONTEXT_BYTES_MAX);
        }
        None
    }

    /// The number of the next line's entry.
    fn number(&mut self, line: &Line) -> Option<u64> {
        let number = self.entries.number(line.text.as_bytes(), line.output, nanoseconds(line.time));
        if number > self.entry {
            self.entry = number;
            self.entry_lines = 0;
        }
        if self.entry.is_some() {
            self.entry_lines += 1;
        }
        number
    }

    fn trim(&mut self, lines_max: usize, bytes_max: usize) {
        while (self.before.len() > lines_max || self.before_bytes > bytes_max)
            && let Some(oldest) = self.before.pop_front()
        {
            self.before_bytes -= oldest.bytes();
        }
    }
}
