//! Gives the lines of a stack trace the level of the entry that they belong to. Pure.
//!
//! ```text
//! 10:00:00 ERROR payment failed                    states a level, and opens an entry
//! java.io.IOException: no answer from              heading
//! the bank                                         plain, but the heading awaits its message
//!     at shop.Bank.call(Bank.java:12)              frame
//! Caused by: java.net.SocketTimeoutException       joint
//!     ... 12 more                                  indented
//! GET /health 200                                  plain: no level
//! ```
//!
//! A line is judged by itself and the lines before it, so its level is final when it is first read.

use crate::archive::Level;
use crate::archive::escapes::without_escapes;
use crate::archive::level::{begins_like_entry, is_exception};
use crate::archive::stream::Output;

/// An entry takes no line that is written later than this after its first.
const ENTRY_NS_MAX: i64 = 3_000_000_000;
/// A logger writes its line and the exception below it at once.
const ONE_WRITE_NS_MAX: i64 = 50_000_000;
/// The most lines of an exception's message, between the heading and the first frame.
const MESSAGE_LINES_MAX: u8 = 16;
/// The indent that continues an entry. With less, an indented line may be any logger's own.
const DEEP_INDENT: usize = 3;
/// On each side of a match, a search shows no more lines of its entry.
pub(crate) const ENTRY_LINES_MAX: usize = 200;
/// Rails begins each line with the request's id: `[UUID] `.
const RAILS_TAG_BYTES: usize = 39;

/// The beginnings of headings, with their level and the most lines of their message.
const HEADINGS: [(&str, Level, u8); 7] = [
    ("Traceback (most recent call last):", Level::Error, 0),
    ("+ Exception Group Traceback (", Level::Error, 0),
    ("Exception in thread ", Level::Error, MESSAGE_LINES_MAX),
    ("Unhandled exception. ", Level::Error, MESSAGE_LINES_MAX),
    ("Unhandled Exception:", Level::Error, MESSAGE_LINES_MAX),
    ("panic: ", Level::Fatal, MESSAGE_LINES_MAX),
    ("fatal error: ", Level::Fatal, MESSAGE_LINES_MAX),
];
/// The beginnings of the lines within a trace that are not indented.
const JOINTS: [&str; 21] = [
    // Java and .NET.
    "Caused by:",
    "Wrapped by: ",
    "--- End of ",
    // Python.
    "During handling of the above exception",
    "The above exception was the direct cause",
    // Go.
    "created by ",
    "[signal SIG",
    "runtime stack:",
    "...",
    // Node.
    "Node.js v",
    "Require stack:",
    "- /",
    "^",
    // Rust.
    "stack backtrace:",
    "Stack backtrace:",
    "note: ",
    // PHP.
    "Stack trace:",
    "PHP Stack trace:",
    "PHP  ",
    "[stacktrace]",
    "[previous exception] ",
];

/// Groups the lines of one stream into entries. It must see the lines in their order.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    /// The latest entry of each output.
    latest: [Option<Entry>; 2],
    /// For [`Entries::number`]: the number of that entry, and the shape of its last line.
    numbered: [Option<(u64, Shape)>; 2],
    count: u64,
}

/// A logger's message with the lines that continue it, such as a stack trace.
#[derive(Debug, Clone, Copy)]
struct Entry {
    level: Level,
    began: i64,
    /// How many more plain lines may belong to the entry.
    message_lines: u8,
    /// Whether an unrelated line has come since. Then only a frame continues the entry.
    is_interrupted: bool,
}

/// What a line looks like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Begins a trace of at least this level, with up to so many lines of message.
    Heading(Level, u8),
    /// A heading with a full class name, which loggers of Java and .NET put below their own line.
    LoggedException,
    /// A call, which shows that this is a trace even if no heading was recognised.
    Frame,
    /// Goes on with the entry before it: blank, deeply indented, or one of [`JOINTS`].
    Joint,
    /// Is indented, and goes on with the entry too unless it states a level.
    Padded,
    Plain,
}

impl Entries {
    /// The level of the next line: the one that it states, or that of its entry.
    pub(crate) fn level(&mut self, line: &[u8], output: Output, time: i64) -> Option<Level> {
        self.read(line, output, time).map(|(level, _)| level)
    }

    /// In place of [`Self::level`]: a number that the next line shares with the other lines of its
    /// entry. A line without a level has none.
    pub(crate) fn number(&mut self, line: &[u8], output: Output, time: i64) -> Option<u64> {
        let side = output as usize;
        let before = self.latest[side].filter(|entry| !entry.has_expired(time));
        let (_, shape) = self.read(line, output, time)?;
        let is_continued = |(_, last): &(u64, Shape)| {
            let both = before.zip(self.latest[side]);
            both.is_some_and(|(before, after)| before.is_continued_by(*last, after, shape, line))
        };

        let number = match self.numbered[side].filter(is_continued) {
            Some((number, _)) => number,
            None => self.count + 1,
        };
        self.count = self.count.max(number);
        self.numbered[side] = Some((number, shape));
        Some(number)
    }

    /// Updates an output's latest entry with its next line. `None` if the line is part of no entry.
    fn read(&mut self, line: &[u8], output: Output, time: i64) -> Option<(Level, Shape)> {
        let line = without_escapes(line);
        let latest = &mut self.latest[output as usize];
        latest.take_if(|entry| entry.has_expired(time));
        let shape = Shape::of(&line);
        let stated = Level::of(&line);
        let Some(entry) = entry_of(shape, stated, time, *latest) else {
            *latest = latest.map(|entry| Entry { is_interrupted: true, ..entry });
            return None;
        };
        // An indented line with a level of its own is a logger's line.
        let shape = if shape == Shape::Padded && stated.is_some() { Shape::Plain } else { shape };
        Some((latest.insert(entry).level, shape))
    }
}

impl Entry {
    fn has_expired(self, time: i64) -> bool {
        time.saturating_sub(self.began) > ENTRY_NS_MAX
    }

    /// Whether a reader takes a line for a part of this entry, whose last line had the shape `last`.
    /// `next` is what [`entry_of`] has made of the line.
    fn is_continued_by(self, last: Shape, next: Self, shape: Shape, line: &[u8]) -> bool {
        match shape {
            Shape::Frame => !self.is_interrupted || self.level >= Level::Warn,
            _ if self.is_interrupted => false,
            Shape::Joint | Shape::Padded => true,
            Shape::Plain => {
                (self.level, self.began) == (next.level, next.began)
                    && self.message_lines.checked_sub(1) == Some(next.message_lines)
            }
            // A heading begins a new trace unless it is a part of one, or follows its logger's line.
            Shape::Heading(..) | Shape::LoggedException => {
                let is_logged = matches!(last, Shape::Plain | Shape::Joint)
                    && (self.level >= Level::Warn || shape == Shape::LoggedException)
                    && next.began.saturating_sub(self.began) <= ONE_WRITE_NS_MAX;
                is_logged
                    || self.message_lines > 0
                    || (line.starts_with(b"  File") && self.level >= Level::Error)
            }
        }
    }
}

/// The entry that a line opens or belongs to.
fn entry_of(
    shape: Shape,
    stated: Option<Level>,
    time: i64,
    latest: Option<Entry>,
) -> Option<Entry> {
    let new =
        |level, message_lines| Entry { level, began: time, message_lines, is_interrupted: false };
    let own = stated.map(|level| new(level, 0));
    let open = latest.filter(|entry| !entry.is_interrupted);
    let as_message = open.and_then(|entry| {
        Some(Entry { message_lines: entry.message_lines.checked_sub(1)?, ..entry })
    });

    match shape {
        // Not the level of a warning before it: a crash may follow that by chance.
        Shape::Heading(least, lines) => {
            Some(new(open.map_or(least, |entry| entry.level.max(least)), lines))
        }
        Shape::LoggedException => as_message.or_else(|| {
            let logged = open.filter(|entry| time.saturating_sub(entry.began) <= ONE_WRITE_NS_MAX);
            Some(new(logged.map_or(Level::Error, |entry| entry.level), MESSAGE_LINES_MAX))
        }),
        Shape::Frame => {
            let entry = open.or_else(|| latest.filter(|entry| entry.level >= Level::Warn));
            let entry = entry.unwrap_or_else(|| new(Level::Error, 0));
            Some(Entry { message_lines: 0, is_interrupted: false, ..entry })
        }
        Shape::Joint => open.or(own),
        Shape::Padded => own.or(open),
        Shape::Plain if stated.is_some_and(|level| level < Level::Error) => own,
        Shape::Plain => as_message.filter(|entry| Some(entry.level) >= stated).or(own),
    }
}

impl Shape {
    fn of(line: &[u8]) -> Self {
        let line = match line.split_first_chunk::<RAILS_TAG_BYTES>() {
            Some(([b'[', .., b']', b' '], rest)) if line[9] == b'-' && line[24] == b'-' => rest,
            _ => line,
        };
        let text = line.trim_ascii();
        let indent = line.len() - line.trim_ascii_start().len();
        match text {
            // Most lines are JSON or begin with a time.
            [b'{' | b'0'..=b'9', ..] | [b'[', b'0'..=b'9', ..] if indent == 0 => Self::Plain,
            [] => Self::Joint,
            _ if indent == 0 => unindented(text),
            // Python's frame. The exception comes after the last one.
            _ if text.starts_with(b"File \"") => Self::Heading(Level::Error, 1),
            _ if is_call(text) => Self::Frame,
            _ if begins_like_entry(text) => Self::Padded,
            _ if indent >= DEEP_INDENT || line[0] == b'\t' || begins(text, "---> ") => Self::Joint,
            _ => heading(text).unwrap_or(Self::Padded),
        }
    }
}

fn heading(text: &[u8]) -> Option<Shape> {
    let (_, level, lines) = HEADINGS.iter().find(|(start, ..)| begins(text, start))?;
    Some(Shape::Heading(*level, *lines))
}

fn unindented(text: &[u8]) -> Shape {
    let (first, rest) = text.split_at(memchr::memchr(b' ', text).unwrap_or(text.len()));
    let has = |words: &[u8]| memchr::memmem::find(rest, words).is_some();
    match first {
        // Rust: `thread 'main' panicked at src/main.rs:2:5:`
        b"thread" if has(b" panicked at ") || has(b" has overflowed its stack") => {
            Shape::Heading(Level::Fatal, u8::from(text.ends_with(b":")))
        }
        b"goroutine" if text.ends_with(b"]:") => Shape::Frame,
        // Ruby: `app.rb:2:in 'pay': no card (RuntimeError)`, and a frame of Rails without a message.
        [.., b':', b'i', b'n'] if has(b"': ") => Shape::Heading(Level::Error, 0),
        [.., b':', b'i', b'n'] => Shape::Frame,
        // PHP: `#0 /app/index.php(7): pay()`, `Next RuntimeException: no card`, and Laravel's end.
        [b'#', b'0'..=b'9', ..] => Shape::Joint,
        b"Next" if exception(rest.trim_ascii_start()).is_some() => Shape::Joint,
        b"\"}" | b"}" if rest.is_empty() => Shape::Joint,
        _ if JOINTS.iter().any(|start| begins(text, start)) => Shape::Joint,
        _ if rest.is_empty() && is_node_source(first) => {
            Shape::Heading(Level::Error, MESSAGE_LINES_MAX)
        }
        _ => match heading(text).or_else(|| exception(text)) {
            Some(shape) => shape,
            None if is_go_function(text) => Shape::Joint,
            None => Shape::Plain,
        },
    }
}

/// Recognises the heading of an exception: `TypeError: text`, `java.io.IOException`, Node's
/// `Error [ERR_X]: text`, or `ActiveRecord::RecordNotFound (text):` of Rails.
fn exception(text: &[u8]) -> Option<Shape> {
    let is_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_.$".contains(byte);
    let (name, rest) = text.split_at(text.iter().take_while(is_name).count());
    let is_heading = match rest {
        [b':', b':', .., b')', b':'] => return Some(Shape::Heading(Level::Error, 0)),
        [] | [b':'] | [b':', b' ', ..] | [b' ', b'(', .., b')', b':'] => true,
        [b' ', b'[' | b'(', ..] => name.contains(&b'.') || rest.starts_with(b" [ERR_"),
        _ => false,
    };
    let shape =
        if name.contains(&b'.') { Shape::LoggedException } else { Shape::Heading(Level::Error, 0) };
    (is_heading && is_exception(name)).then_some(shape)
}

/// A frame of Java, .NET or Node: `at shop.Bank.call(Bank.java:12)`, `at /app/index.js:3:9`.
fn is_call(text: &[u8]) -> bool {
    let Some(call) = text.strip_prefix(b"at ") else { return false };
    call.contains(&b'.') && (call.contains(&b'(') || has_line_number(call))
}

/// Node shows the source of an uncaught error first, below a line such as `/app/index.js:3`.
fn is_node_source(text: &[u8]) -> bool {
    let is_script =
        || [&b"js:"[..], b"ts:"].iter().any(|end| text.windows(3).any(|part| part == *end));
    let is_file = (begins(text, "/") || begins(text, "file://")) && is_script();
    (is_file || begins(text, "node:")) && has_line_number(text)
}

fn has_line_number(text: &[u8]) -> bool {
    let digits = text.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && text[..text.len() - digits].ends_with(b":")
}

/// Whether a line is a function in a Go trace: `main.main()`,
/// `net/http.(*conn).serve(0xc0, {0x1, 0x2})`, or as zap writes it, `main.main`.
fn is_go_function(text: &[u8]) -> bool {
    let is_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_./-%".contains(byte);
    let (name, rest) = text.split_at(text.iter().take_while(is_name).count());
    let is_whole = match rest {
        [] | [b'(' | b'[', .., b')'] => true,
        [b'(' | b'[', ..] => !rest.contains(&b' '),
        _ => false,
    };
    is_whole && (name.contains(&b'.') || name == b"panic")
}

/// As `starts_with`, but quicker to fail: most lines are compared with every table.
fn begins(text: &[u8], start: &str) -> bool {
    text.first() == start.as_bytes().first() && text.starts_with(start.as_bytes())
}

#[cfg(test)]
mod tests;
