//! The severity that a line states, in the formats of the common logging libraries. Pure.
//!
//! Only a level field or a mark near the start counts, whichever comes first. A line that merely
//! mentions an error, as in `GET /error 200`, has no level. `trace` adds the levels of stack traces.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The version of the rules here and in `trace`. Raise it when they change: a segment stores the
/// levels of its lines, and those of another version are found anew each time that it is read.
pub(crate) const RULES: u32 = 1;

/// A plain line states its level within so many bytes, after a time and a thread's name.
const PLAIN_BYTES: usize = 96;
/// The names of the field in JSON and logfmt; `s` is MongoDB's, `@l` Serilog's.
const KEYS: [&str; 11] = [
    "level",
    "lvl",
    "severity",
    "levelname",
    "level_name",
    "loglevel",
    "log.level",
    "severitytext",
    "@level",
    "@l",
    "s",
];
/// The beginnings of the messages of runtimes, which have no mark.
const PHRASES: [(&str, Level); 11] = [
    ("fatal ", Level::Fatal),
    ("Fatal error", Level::Fatal),
    ("Fatal Python error", Level::Fatal),
    ("Parse error:", Level::Fatal),
    ("Segmentation fault", Level::Fatal),
    ("Stack overflow.", Level::Fatal),
    ("Process terminated.", Level::Fatal),
    ("terminate called ", Level::Fatal),
    ("http: panic serving ", Level::Error),
    ("fail: ", Level::Error),
    ("Deprecated: ", Level::Warn),
];

/// How severe a line is, the least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Finer than debug.
    Trace,
    /// For developers.
    Debug,
    /// Also notices.
    Info,
    /// Warnings.
    Warn,
    /// Errors.
    Error,
    /// Also critical conditions, alerts and panics.
    Fatal,
}

impl Level {
    pub(crate) const ALL: [Self; 6] =
        [Self::Trace, Self::Debug, Self::Info, Self::Warn, Self::Error, Self::Fatal];

    /// The level's name in lower case.
    pub fn name(self) -> &'static str {
        ["trace", "debug", "info", "warn", "error", "fatal"][self as usize]
    }

    /// The level that a line without escape sequences states.
    pub(crate) fn of(line: &[u8]) -> Option<Self> {
        match line.trim_ascii_start() {
            // Serilog's compact format leaves out the level `Information`.
            [b'{', members @ ..] => json(members, true)
                .or_else(|| members.starts_with(b"\"@t\":").then_some(Self::Info)),
            text => klog(text).or_else(|| plain(text, text.len() < line.len())),
        }
    }
}

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        named(text.as_bytes()).ok_or_else(|| {
            format!(
                "{text:?} is not a log level: choose one of {}",
                Self::ALL.map(Self::name).join(", ")
            )
        })
    }
}

/// The level that a word names, in any case.
fn named(word: &[u8]) -> Option<Level> {
    let mut lower = [0; "information".len()];
    let lower = lower.get_mut(..word.len())?;
    lower.copy_from_slice(word);
    lower.make_ascii_lowercase();
    Some(match &*lower {
        b"trace" | b"trc" | b"trce" | b"verbose" | b"vrb" | b"silly" | b"finer" | b"finest" => {
            Level::Trace
        }
        b"debug" | b"dbg" | b"dbug" | b"debu" | b"debg" | b"fine" => Level::Debug,
        b"info" | b"inf" | b"information" | b"notice" => Level::Info,
        b"warn" | b"wrn" | b"warning" => Level::Warn,
        b"error" | b"err" | b"erro" | b"eror" | b"severe" => Level::Error,
        b"fatal" | b"ftl" | b"fata" | b"crit" | b"critical" | b"alert" | b"emerg"
        | b"emergency" | b"panic" | b"pnc" | b"pani" | b"dpanic" => Level::Fatal,
        _ => return None,
    })
}

/// The level that its initial stands for.
fn letter(byte: u8) -> Option<Level> {
    b"TDIWEF".iter().position(|own| *own == byte).map(|index| Level::ALL[index])
}

/// Whether an indented text begins as a logger's line does: with a time, a bracket or a level.
pub(crate) fn begins_like_entry(text: &[u8]) -> bool {
    let word = value_word(text);
    matches!(text, [b'0'..=b'9' | b'[', ..])
        || (word.iter().all(u8::is_ascii_uppercase) && named(word).is_some())
}

/// Whether a class has the name of an exception.
pub(crate) fn is_exception(name: &[u8]) -> bool {
    name.ends_with(b"Error") || name.ends_with(b"Exception") || name == b"java.lang.Throwable"
}

/// The level of a field, if that is the level field. The numbers are those of pino and Bunyan.
fn field(key: &[u8], value: &[u8]) -> Option<Level> {
    if !KEYS.iter().any(|own| own.as_bytes().eq_ignore_ascii_case(key)) {
        return None;
    }
    match value {
        [one] => letter(*one),
        _ if key == b"s" => None,
        [tens @ b'1'..=b'6', b'0'] => Some(Level::ALL[usize::from(tens - b'1')]),
        _ => named(value),
    }
}

/// Finds the level among the members of an object, or of its member `log`, where ECS has it.
fn json(mut rest: &[u8], is_outermost: bool) -> Option<Level> {
    let mut depth = 0_usize;
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            b'"' => {
                let key;
                (key, rest) = quoted(rest)?;
                if depth > 0 {
                    continue;
                }

                let value = rest.trim_ascii_start().strip_prefix(b":");
                let found = match value.map(<[u8]>::trim_ascii_start) {
                    Some([b'{', inner @ ..]) if is_outermost && key == b"log" => json(inner, false),
                    Some(value) => field(key, value_word(value)),
                    None => None,
                };
                if found.is_some() {
                    return found;
                }
            }
            _ => {}
        }
    }
}

/// Splits at the closing quote.
fn quoted(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = 0;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some((&text[..at], &text[at + 1..]));
        }
        at += 2;
    }
}

/// The letters and digits at the start of a value.
fn value_word(value: &[u8]) -> &[u8] {
    let value = value.strip_prefix(b"\"").unwrap_or(value);
    &value[..value.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count()]
}

/// The level of a line of klog, `E1124 20:26:00.123456 1 main.go:12] text`, also with the year, or of
/// Tornado, `[E 261124 20:26`.
fn klog(line: &[u8]) -> Option<Level> {
    let (first, rest) = match line {
        [b'[', first, b' ', rest @ ..] | [first, rest @ ..] => (letter(*first)?, rest),
        [] => return None,
    };
    let date = rest.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'-').count();
    (date >= 4 && matches!(&rest[date..], [b' ', _, _, b':', ..])).then_some(first)
}

/// The level of a line of logfmt: `time=… level=error msg="text"`.
fn logfmt(mut rest: &[u8]) -> Option<Level> {
    loop {
        let at = memchr::memchr2(b'=', b'"', rest)?;
        let before = &rest[..at];
        let after = &rest[at + 1..];
        if rest[at] == b'"' {
            rest = quoted(after)?.1;
            continue;
        }
        let key = before.rsplit(u8::is_ascii_whitespace).next()?;
        // MongoDB's key `s` counts only in JSON.
        if key != b"s"
            && let Some(level) = field(key, value_word(after))
        {
            return Some(level);
        }
        rest = after;
    }
}

/// The level of a line that is neither JSON nor klog's, from the most reliable sign that it has.
fn plain(line: &[u8], is_indented: bool) -> Option<Level> {
    let message = after_header(line);
    let Marks { first, hint } = marks(line);
    let header_bytes = line.len() - message.len();
    if let Some((at, level)) = first
        && at < header_bytes
    {
        return Some(level);
    }

    // A label at the start of an indented line is more likely the key of an object.
    let is_key = is_indented && header_bytes == 0;
    if !is_key && let Some(level) = label(message) {
        return Some(level);
    }

    first.map(|(_, level)| level).or_else(|| logfmt(line)).or(hint)
}

/// Skips what loggers put before a message: times, numbers, and names in brackets.
fn after_header(line: &[u8]) -> &[u8] {
    let mut rest = line;
    while line.len() - rest.len() < PLAIN_BYTES {
        let last = match rest {
            [b'[', ..] => b']',
            [b'(', ..] => b')',
            [b'0'..=b'9', ..] | [b'-' | b'|', b' ', ..] | [b'A' | b'P', b'M', b' ', ..] => b' ',
            _ => break,
        };
        let Some(end) = rest.iter().take(PLAIN_BYTES).position(|byte| *byte == last) else { break };
        rest = rest[end + 1..].trim_ascii_start();
    }
    rest
}

/// The level with which a message begins: `error: text`, `app.rb:3: warning: text`, or a phrase.
fn label(message: &[u8]) -> Option<Level> {
    // PHP-FPM passes on every message of PHP as a notice.
    let message = message.strip_prefix(b"NOTICE: PHP message: ").unwrap_or(message);
    let message = message.strip_prefix(b"PHP ").unwrap_or(message);
    let mut words = message[..message.len().min(PLAIN_BYTES)].split(|byte| *byte == b' ');
    let first = words.next()?;
    let second = words.next().unwrap_or_default();

    let of_label = |word: &[u8]| {
        let name = word.strip_suffix(b":")?;
        named(name).or_else(|| name.ends_with(b"Warning").then_some(Level::Warn))
    };
    let level = match first {
        b"npm" => named(value_word(second)),
        // Ruby's Semantic Logger: `E [1:main] Shop -- text`
        [one] if second.starts_with(b"[") => letter(*one),
        [.., b':'] => {
            of_label(first).or_else(|| of_label(second).filter(|level| *level >= Level::Warn))
        }
        _ => None,
    };

    let begins = |phrase: &[u8]| phrase.first() == first.first() && message.starts_with(phrase);
    level.or_else(|| Some(PHRASES.iter().find(|(phrase, _)| begins(phrase.as_bytes()))?.1))
}

/// The words near the start of a line that tell its level.
#[derive(Default)]
struct Marks {
    /// The first name of a level that stands out, as in `ERROR` or `[error]`, and where it is.
    first: Option<(usize, Level)>,
    /// The level of a word that counts only if nothing else does, such as `TypeError:` in a message.
    hint: Option<Level>,
}

fn marks(line: &[u8]) -> Marks {
    let mut marks = Marks::default();
    let mut at = 0;
    while at < line.len().min(PLAIN_BYTES) {
        let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
        let (word, rest) = line[at..].split_at(line[at..].iter().take_while(is_word).count());
        if word.first().is_some_and(u8::is_ascii_alphabetic) {
            let before = line[..at].last().copied().unwrap_or(b'\n');
            match rest {
                // The level field has come first, or a quoted value, whose words are no marks.
                [b'=', value @ ..] if value.starts_with(b"\"") => break,
                [b'=', value @ ..] if field(word, value_word(value)).is_some() => break,
                [b':', b' ', ..] if is_exception(word) => marks.hint = Some(Level::Error),
                _ => {}
            }
            if stands_out(before, word, rest) {
                marks.first = named(word).map(|level| (at, level));
                if marks.first.is_some() {
                    break;
                }
                // The names for `info` of PostgreSQL and NestJS, of Loguru, and of MySQL.
                if matches!(word, b"LOG" | b"SUCCESS" | b"Note" | b"System") {
                    marks.hint.get_or_insert(Level::Info);
                }
            }
        }
        at += word.len() + 1;
    }
    marks
}

/// Whether a word is set off as loggers set off a level: by capitals, brackets or separators.
fn stands_out(before: u8, word: &[u8], rest: &[u8]) -> bool {
    let is_capitals = || word.iter().all(u8::is_ascii_uppercase);
    match (before, rest) {
        // structlog pads the name within its brackets.
        (b'[' | b':', _) if rest.trim_ascii_start().starts_with(b"]") => true,
        (b'\t', [b'\t', ..]) | (b'|', [b'|', ..]) => true,
        (b'\n', [b':', after @ ..]) if !after.starts_with(b" ") => true,
        // Monolog: `production.ERROR: text`
        (b'.', [b':', ..]) => is_capitals(),
        (b'/' | b'=' | b'.', _) | (_, [b'=', ..]) => false,
        _ => is_capitals(),
    }
}

#[cfg(test)]
mod tests;
