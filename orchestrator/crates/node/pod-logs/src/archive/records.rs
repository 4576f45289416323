//! Joins the records of a CRI log to whole lines.
//!
//! ```text
//! 2026-11-24T20:26:00.123456789Z stdout P the first 16 KiB of a line    ┐
//! 2026-11-24T20:26:00.123456999Z stderr F a line of the other output    │ one group, two lines
//! 2026-11-24T20:26:00.123457120Z stdout F and the rest                  ┘
//! ```
//!
//! A *group* ends where neither output is within a line. Where it ends depends only on its own
//! records, so any reader that starts at a group finds the same lines, however the log is cut.

use jiff::Timestamp;

use crate::archive::block::{Block, Head};
use crate::archive::stream::{Output, nanoseconds};

/// A group ends at this size, which cuts a longer line.
pub(crate) const GROUP_BYTES_MAX: usize = 1 << 20;
/// A line whose next part takes longer is cut, so that it does not hold back the other output.
const PAUSE_MAX_NS: i64 = 5_000_000_000;
/// The length of a record's time, as the shim writes it.
pub(crate) const TIME_BYTES: usize = "2026-11-24T20:26:00.123456789Z".len();
const SECOND_BYTES: usize = "2026-11-24T20:26:00.".len();

/// The lines of the whole groups in `bytes`, which lie at `start` in their stream. If `is_final`,
/// nothing follows, and the last group ends with the bytes.
pub(crate) fn parse(bytes: &[u8], start: u64, is_final: bool) -> Block {
    let mut block = Block::new(start, bytes.len());
    let mut clock = Clock::default();
    let mut group = Group::default();
    let mut next = 0;
    for line_end in memchr::memchr_iter(b'\n', bytes) {
        let position = start + next as u64;
        let after = start + line_end as u64 + 1;
        let record = record(&bytes[next..line_end], &mut clock);
        next = line_end + 1;

        if let Some(Record { time, output, is_full, text }) = record {
            if group.has_paused(time) {
                group.close(&mut block, position);
            }
            let head = Head::new(position, time, output, !group.lines.is_empty());
            if is_full && group.lines.is_empty() {
                block.push(head, text);
            } else {
                group.add(head, text, is_full);
            }
        }

        if group.open == [None; 2] || after - block.end >= GROUP_BYTES_MAX as u64 {
            group.close(&mut block, after);
        }
    }

    if is_final {
        group.close(&mut block, start + bytes.len() as u64);
    }
    block
}

/// The time at the start of a log file.
pub(crate) fn first_time(bytes: &[u8; TIME_BYTES]) -> Option<i64> {
    Clock::default().read(bytes)
}

struct Record<'a> {
    time: i64,
    output: Output,
    is_full: bool,
    text: &'a [u8],
}

/// Parses one record. `None` for what a full disk or a power cut has left of one.
fn record<'a>(line: &'a [u8], clock: &mut Clock) -> Option<Record<'a>> {
    let (time, rest) = line.split_first_chunk()?;
    let (marks, text) = rest.split_first_chunk()?;
    let (output, is_full) = match marks {
        b" stdout F " => (Output::Stdout, true),
        b" stdout P " => (Output::Stdout, false),
        b" stderr F " => (Output::Stderr, true),
        b" stderr P " => (Output::Stderr, false),
        _ => return None,
    };
    Some(Record { time: clock.read(time)?, output, is_full, text })
}

/// Parses times, the date and the second only when they change.
#[derive(Default)]
struct Clock {
    second: Option<([u8; SECOND_BYTES], i64)>,
}

impl Clock {
    fn read(&mut self, time: &[u8; TIME_BYTES]) -> Option<i64> {
        let (second, fraction) = time.split_first_chunk::<SECOND_BYTES>()?;
        let mut nanos = 0;
        for digit in fraction.strip_suffix(b"Z")? {
            nanos = nanos * 10 + i64::from(char::from(*digit).to_digit(10)?);
        }

        if self.second.is_none_or(|(known, _)| known != *second) {
            let parsed: Timestamp = std::str::from_utf8(time).ok()?.parse().ok()?;
            self.second = Some((*second, nanoseconds(parsed).checked_sub(nanos)?));
        }
        self.second?.1.checked_add(nanos)
    }
}

/// The lines of a group that has not ended.
#[derive(Default)]
struct Group {
    lines: Vec<(Head, Vec<u8>)>,
    /// For each output that is within a line: that line's index, and the time of its latest part.
    open: [Option<(usize, i64)>; 2],
}

impl Group {
    fn has_paused(&self, now: i64) -> bool {
        self.open.iter().flatten().any(|(_, time)| now.saturating_sub(*time) > PAUSE_MAX_NS)
    }

    fn add(&mut self, head: Head, text: &[u8], is_full: bool) {
        let open = &mut self.open[head.output as usize];
        let index = open.map_or(self.lines.len(), |(index, _)| index);
        *open = if is_full { None } else { Some((index, head.time)) };
        match self.lines.get_mut(index) {
            Some((_, so_far)) => so_far.extend_from_slice(text),
            None => self.lines.push((head, text.to_vec())),
        }
    }

    /// Moves the group's lines into the block, which then ends at `end`.
    fn close(&mut self, block: &mut Block, end: u64) {
        for (head, text) in self.lines.drain(..) {
            block.push(head, &text);
        }
        self.open = [None; 2];
        block.end = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(records: &[(u32, &str)]) -> Vec<u8> {
        let record = |(second, rest): &(u32, &str)| {
            format!("2026-01-01T00:00:{second:02}.000000007Z {rest}\n").into_bytes()
        };
        records.iter().flat_map(record).collect()
    }

    fn texts(block: &Block) -> Vec<String> {
        (0..block.heads.len()).map(|index| block.line(index).text).collect()
    }

    #[test]
    fn parts_are_joined_across_the_other_output_and_torn_records() {
        let bytes = log(&[
            (1, "stdout F "),
            (1, "stdout P a"),
            (2, "stderr F x"),
            (2, "std"),
            (3, "stdout F b"),
            (4, "stderr P unfinished"),
        ]);
        let running = parse(&bytes, 100, false);
        assert_eq!(texts(&running), ["", "ab", "x"]);
        assert_eq!(running.line(1).time.to_string(), "2026-01-01T00:00:01.000000007Z");
        assert_eq!((running.line(1).position, running.line(2).output), (141, Output::Stderr));
        let ended = parse(&bytes, 100, true);
        assert_eq!(
            (ended.line(3).position, ended.line(3).text),
            (running.end, "unfinished".into())
        );
        assert_eq!(ended.end, 100 + bytes.len() as u64);
    }

    #[test]
    fn a_line_that_pauses_or_never_ends_is_cut() {
        let paused = log(&[(1, "stdout P ..."), (9, "stderr F x"), (9, "stdout F done")]);
        assert_eq!(texts(&parse(&paused, 0, false)), ["...", "x", "done"]);
        let part = format!("stdout P {}", "x".repeat(16 << 10));
        let endless = parse(&log(&[(1, part.as_str()); 130]), 0, false);
        assert_eq!(Vec::from_iter(texts(&endless).iter().map(String::len)), [1 << 20; 2]);
    }

    #[test]
    fn the_lines_do_not_depend_on_where_a_read_ends() {
        let marks = ["stdout P a", "stderr P b", "stdout F c", "stderr F d", "stdout F e", "?"];
        let bytes = log(&Vec::from_iter((0..59).map(|n| (n, marks[(n * n / 3) as usize % 6]))));
        let lines = |block: Block| (0..block.heads.len()).map(move |index| block.line(index));
        let whole = Vec::from_iter(lines(parse(&bytes, 0, true)));
        for cut in 0..bytes.len() {
            let first = parse(&bytes[..cut], 0, false);
            let rest = parse(&bytes[usize::try_from(first.end).expect("small")..], first.end, true);
            assert_eq!(Vec::from_iter(lines(first).chain(lines(rest))), whole, "cut at {cut}");
        }
    }
}
