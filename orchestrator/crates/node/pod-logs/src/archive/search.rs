//! The search in what a node has stored.
//!
//! The blocks of the selected streams are sorted by their newest line, and a few threads take them
//! in that order. Once the limit is reached, the first block that is older than all matches ends the
//! search, unless a histogram has to count everything.

use std::cmp::Reverse;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::archive::Level;
use crate::archive::block::Block;
use crate::archive::catalog::Place;
use crate::archive::follow::Follower;
use crate::archive::found::{CONTEXT_BYTES_MAX, Found, Match};
use crate::archive::handle::Archive;
use crate::archive::histogram::Histogram;
use crate::archive::query::Search;
use crate::archive::segment::Reader;
use crate::archive::stream::{Line, Stream, nanoseconds};
use crate::archive::trace::{ENTRY_LINES_MAX, Entries};

/// A search leaves the other cores of a large node to its pods.
const THREADS_MAX: usize = 4;
/// A thread is started for so many blocks, or more.
const BLOCKS_PER_THREAD: usize = 8;
const NANOS_PER_MILLI: i64 = 1_000_000;

/// The result of a search on one node.
pub struct Outcome {
    /// The newest matches.
    pub found: Found,
    /// The histogram of all matches, if the query asks for one.
    pub histogram: Option<Histogram>,
    /// Why matches may be missing.
    pub problem: Option<String>,
    /// Continues the search after the last line that was searched.
    pub follower: Follower,
}

/// What the threads of a search share.
struct Scan<'a> {
    dir: &'a Path,
    search: &'a Search,
    streams: Vec<(Stream, Vec<Place>)>,
    /// Indexes of a stream and one of its blocks, the newest block first.
    queue: Vec<(usize, usize)>,
    next: AtomicUsize,
    found: Mutex<Found>,
    problem: Mutex<Option<String>>,
    is_cancelled: &'a AtomicBool,
    deadline: Instant,
}

impl Archive {
    /// Searches until the limit is reached, `timeout` has passed, or the search `is_cancelled`.
    pub fn search(&self, search: &Search, timeout: Duration, is_cancelled: &AtomicBool) -> Outcome {
        let deadline = Instant::now() + timeout;
        // Pick up the lines that inotify has yet to report.
        self.flush();

        // Under one lock, so that the follower starts exactly where these blocks end.
        let mut streams = Vec::new();
        let mut queue = Vec::new();
        let follower = {
            let catalog = self.0.catalog();
            for (id, entry) in &catalog.entries {
                if !entry.is_withdrawn && search.selects(&entry.source) {
                    streams.push((catalog.stream(*id, entry), Vec::from_iter(entry.places(0))));
                }
            }
            Follower::new(self.clone(), search.clone(), &catalog)
        };

        let since = *search.times.start();
        let until = *search.times.end();
        let wants_stored = search.query.limit > 0 || search.query.histogram.is_some();
        if wants_stored {
            for (stream, (_, places)) in streams.iter().enumerate() {
                let spans = places.iter().map(|place| place.span).enumerate();
                let within = spans.filter(|(_, span)| span.newest >= since && span.oldest <= until);
                queue.extend(within.map(|(block, _)| (stream, block)));
            }
        }
        queue
            .sort_by_key(|&(stream, block)| Reverse((streams[stream].1[block].span.newest, block)));

        let scan = Scan {
            dir: &self.0.dir,
            search,
            streams,
            queue,
            next: AtomicUsize::new(0),
            found: Mutex::new(Found::new(search.query.limit)),
            problem: Mutex::default(),
            is_cancelled,
            deadline,
        };
        let histogram = scan.run();
        let found = std::mem::replace(&mut *scan.found.lock(), Found::new(0));
        let problem = scan.problem.lock().take();
        Outcome { found, histogram, problem, follower }
    }
}

impl Scan<'_> {
    /// Searches the queue's blocks on several threads, and merges their histograms.
    fn run(&self) -> Option<Histogram> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads = cores.min(THREADS_MAX).min(self.queue.len() / BLOCKS_PER_THREAD);
        std::thread::scope(|scope| {
            // On a node that is out of threads, this one does all.
            let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, || self.work()).ok();
            let others = Vec::from_iter((1..threads).filter_map(spawn));
            let mut histogram = self.work();
            for other in others {
                let theirs = other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                if let (Some(ours), Some(theirs)) = (&mut histogram, theirs) {
                    ours.merge(&theirs);
                }
            }
            histogram
        })
    }

    /// Searches blocks from the queue, and returns the histogram of their matches.
    fn work(&self) -> Option<Histogram> {
        let mut histogram = self.search.query.histogram.map(Histogram::new);
        // A pattern's cache is fastest for the one thread that owns it.
        let search = self.search.clone();
        let mut reader = Reader::default();
        while let Some(&(stream, at)) = self.queue.get(self.next.fetch_add(1, Ordering::Relaxed)) {
            let place = &self.streams[stream].1[at];
            let is_past = self.found.lock().is_past(place.span.newest);
            if (is_past && histogram.is_none()) || self.is_cancelled.load(Ordering::Relaxed) {
                break;
            }
            if Instant::now() >= self.deadline {
                let text =
                    "the search took too long and left out older lines: narrow it by time or pod";
                *self.problem.lock() = Some(text.to_owned());
                break;
            }

            let Some(block) = self.read(place, &mut reader, &|text| search.may_match(text)) else {
                continue;
            };
            let matches = search.matches_in(&block);
            if let Some(histogram) = &mut histogram {
                count(histogram, &block, &matches);
            }
            if !is_past {
                self.collect((stream, at), &block, &matches, &mut reader);
            }
        }
        histogram
    }

    /// Reads a block. An error becomes the search's `problem`.
    fn read(
        &self,
        place: &Place,
        reader: &mut Reader,
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Option<Block> {
        place.read(self.dir, reader, wanted).unwrap_or_else(|error| {
            *self.problem.lock() = Some(format!("some of its logs cannot be read: {error}"));
            None
        })
    }

    /// Adds a block's matches to those found, each with its context.
    fn collect(
        &self,
        (stream, at): (usize, usize),
        block: &Block,
        matches: &[usize],
        reader: &mut Reader,
    ) {
        let (stream, places) = &self.streams[stream];
        let has_level = |index: &usize| block.heads[*index].level.is_some();
        let has_entries = self.search.shows_entries() && matches.iter().any(has_level);
        let least = self.search.query.context;
        let around = if has_entries { least.max(ENTRY_LINES_MAX) } else { least };
        let (Some(first), Some(last)) = (matches.first(), matches.last()) else { return };

        // The context may reach into the neighbouring blocks, but not across a gap in the stream.
        let lines = block.heads.len();
        let earlier = places[..=at].windows(2).rev();
        let later = places[at..].windows(2);
        let is_adjacent = |pair: &&[Place]| pair[0].span.end == pair[1].span.start;
        let mut earlier = earlier.take_while(is_adjacent).map(|pair| &pair[0]);
        let mut later = later.take_while(is_adjacent).map(|pair| &pair[1]);
        let before = self.neighbours(&mut earlier, true, around.saturating_sub(*first), reader);
        let after =
            self.neighbours(&mut later, false, (last + 1 + around).saturating_sub(lines), reader);
        let numbers = if has_entries { entry_numbers(&before, block, &after) } else { Vec::new() };

        for (nth, &index) in matches.iter().enumerate().rev() {
            let head = &block.heads[index];
            let key = (head.time, stream.id, head.position);
            if !self.search.query.reaches(key) || !self.found.lock().wants(key) {
                continue;
            }

            let line = |index| block.line(index);
            let at = |index: &usize| before.len() + index;
            let others = [nth.checked_sub(1), Some(nth + 1)].map(|nth| matches.get(nth?).map(at));
            let [up, down] =
                entry_around(&numbers, at(&index), others).map(|count| count.max(least));
            let mut above = (0..index).rev().map(line).chain(before.iter().cloned()).take(up);
            let mut below = (index + 1..lines).map(line).chain(after.iter().cloned()).take(down);
            let mut context = self.context(&mut above);
            context.reverse();
            context.extend(self.context(&mut below));
            context.shrink_to_fit();

            let found = Match::new(stream, line(index), context);
            self.found.lock().insert(found);
        }
    }

    /// The context on one side of a match, from the lines there, the nearest first.
    fn context(&self, nearest: &mut dyn Iterator<Item = Line>) -> Vec<Line> {
        let mut bytes = 0;
        let fits = |line: &Line| {
            bytes += line.bytes();
            bytes <= CONTEXT_BYTES_MAX
        };
        let lines = nearest.take_while(fits).collect();
        if bytes > CONTEXT_BYTES_MAX {
            let text = "the context of a match is cut at 1 MiB: select those lines by their time";
            self.problem.lock().get_or_insert_with(|| text.to_owned());
        }
        lines
    }

    /// Up to `count` lines of the blocks before a block or after it, the nearest first. It stops
    /// once they are more than a context takes.
    fn neighbours(
        &self,
        places: &mut dyn Iterator<Item = &Place>,
        is_backwards: bool,
        count: usize,
        reader: &mut Reader,
    ) -> Vec<Line> {
        let mut lines = Vec::new();
        while lines.len() < count
            && lines.iter().map(Line::bytes).sum::<usize>() <= CONTEXT_BYTES_MAX
            && let Some(block) = places.next().and_then(|place| self.read(place, reader, &|_| true))
        {
            let all = block.heads.len();
            let nearest = (0..all).map(|nth| if is_backwards { all - 1 - nth } else { nth });
            lines.extend(nearest.take(count - lines.len()).map(|index| block.line(index)));
        }
        lines
    }
}

/// The entry of each line of a block and of its neighbours, which come the nearest first.
fn entry_numbers(before: &[Line], block: &Block, after: &[Line]) -> Vec<Option<u64>> {
    let mut entries = Entries::default();
    let of_line = |entries: &mut Entries, line: &Line| {
        entries.number(line.text.as_bytes(), line.output, nanoseconds(line.time))
    };
    let mut numbers = Vec::from_iter(before.iter().rev().map(|line| of_line(&mut entries, line)));
    for (index, head) in block.heads.iter().enumerate() {
        numbers.push(entries.number(block.text_of(index), head.output, head.time));
    }
    numbers.extend(after.iter().map(|line| of_line(&mut entries, line)));
    numbers
}

/// How many lines the entry of the match `at` has above it and below it. A neighbouring match of
/// the same entry brings the lines beyond it.
fn entry_around(numbers: &[Option<u64>], at: usize, others: [Option<usize>; 2]) -> [usize; 2] {
    let Some(own @ Some(_)) = numbers.get(at) else { return [0, 0] };
    let [previous, next] = others.map(|other| other.filter(|other| numbers[*other] == *own));
    let start = previous.map_or(0, |other| other + 1).max(at.saturating_sub(ENTRY_LINES_MAX));
    let end = next.unwrap_or(numbers.len()).min(at + 1 + ENTRY_LINES_MAX);
    let first = (start..at).find(|line| numbers[*line] == *own).unwrap_or(at);
    let last = (at..end).rfind(|line| numbers[*line] == *own).unwrap_or(at);
    [at - first, last - at]
}

/// Adds a block's matches to a histogram, with one call for each run of them in the same bucket.
fn count(histogram: &mut Histogram, block: &Block, matches: &[usize]) {
    let millis = |index: &usize| block.heads[*index].time.div_euclid(NANOS_PER_MILLI);
    let mut rest = matches;
    while let Some(time) = rest.first().map(millis) {
        let start = time - time.rem_euclid(histogram.step());
        let bucket = start..start + histogram.step();
        let in_bucket = rest.iter().take_while(|index| bucket.contains(&millis(index))).count();
        let (run, later) = rest.split_at(in_bucket);
        rest = later;

        let errors =
            run.iter().filter(|index| block.heads[**index].level >= Some(Level::Error)).count();
        histogram.add(time, [run.len() as u64, errors as u64]);
    }
}
