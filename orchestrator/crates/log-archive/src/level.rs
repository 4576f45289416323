//! The severity that a line states, in the formats of the common logging libraries.
//!
//! Only a level field or a mark near the start counts. A line that merely mentions an error, as in
//! `GET /error 200`, has no level.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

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

    /// Its name in lower case.
    pub fn name(self) -> &'static str {
        ["trace", "debug", "info", "warn", "error", "fatal"][self as usize]
    }

    /// The level that a line states.
    pub(crate) fn of(line: &[u8]) -> Option<Self> {
        match line.trim_ascii_start() {
            [b'{', members @ ..] => json(members, true),
            line => klog(line).or_else(|| logfmt(line)).or_else(|| plain(line)),
        }
    }
}

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        named(text.as_bytes()).ok_or_else(|| {
            format!("{text:?} is no level: choose one of {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}

fn named(word: &[u8]) -> Option<Level> {
    let mut lower = [0; "information".len()];
    let lower = lower.get_mut(..word.len())?;
    lower.copy_from_slice(word);
    lower.make_ascii_lowercase();
    Some(match &*lower {
        b"trace" | b"trc" | b"trce" | b"verbose" => Level::Trace,
        b"debug" | b"dbg" | b"dbug" | b"debu" => Level::Debug,
        b"info" | b"inf" | b"information" | b"notice" => Level::Info,
        b"warn" | b"wrn" | b"warning" => Level::Warn,
        b"error" | b"err" | b"erro" | b"eror" | b"severe" => Level::Error,
        b"fatal" | b"ftl" | b"fata" | b"crit" | b"critical" | b"alert" | b"emerg"
        | b"emergency" | b"panic" | b"dpanic" => Level::Fatal,
        _ => return None,
    })
}

fn letter(byte: u8) -> Option<Level> {
    b"TDIWEF".iter().position(|own| *own == byte).map(|index| Level::ALL[index])
}

/// The level of a field, if that is the level field. The numbers are those of pino and Bunyan.
fn field(key: &[u8], value: &[u8]) -> Option<Level> {
    KEYS.iter().find(|own| own.as_bytes().eq_ignore_ascii_case(key))?;
    match value {
        [one] => letter(*one),
        _ if key == b"s" => None,
        [tens @ b'1'..=b'6', b'0'] => Some(Level::ALL[usize::from(tens - b'1')]),
        _ => named(value),
    }
}

/// Looks at the members of an object, and at those of its member `log`, where ECS has the level.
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
                let value = rest.trim_ascii_start().strip_prefix(b":").filter(|_| depth == 0);
                let found = match value.map(<[u8]>::trim_ascii_start) {
                    Some([b'{', inner @ ..]) if is_outermost && key == b"log" => json(inner, false),
                    Some(value) => field(key, word(value)),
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
fn word(value: &[u8]) -> &[u8] {
    let value = value.strip_prefix(b"\"").unwrap_or(value);
    &value[..value.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count()]
}

/// `E1124 20:26:00.123456       1 main.go:12] text`
fn klog(line: &[u8]) -> Option<Level> {
    let [first, date @ .., b' ', _, _, b':'] = line.first_chunk::<9>()? else { return None };
    letter(*first).filter(|_| date.iter().all(u8::is_ascii_digit))
}

/// `time=… level=error msg="text"`
fn logfmt(mut rest: &[u8]) -> Option<Level> {
    loop {
        let at = memchr::memchr2(b'=', b'"', rest)?;
        let (before, after) = (&rest[..at], &rest[at + 1..]);
        if rest[at] == b'"' {
            rest = quoted(after)?.1;
            continue;
        }
        let key = before.rsplit(u8::is_ascii_whitespace).next()?;
        if let Some(level) = field(key, word(after)).filter(|_| key != b"s") {
            return Some(level);
        }
        rest = after;
    }
}

/// The first name of a level that stands out: `ERROR`, `[error]`, `error:` at the start, or between
/// tabs.
fn plain(line: &[u8]) -> Option<Level> {
    let mut at = 0;
    let mut before = b'\n';
    while at < line.len().min(PLAIN_BYTES) {
        let rest = &line[at..];
        if rest.starts_with(b"\x1b[") {
            at += rest.iter().position(u8::is_ascii_alphabetic)? + 1;
            continue;
        }
        let length =
            rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
        let word = &rest[..length];
        let after = rest.get(length).copied().unwrap_or(b'\n');
        let stands_out = match (before, after) {
            (b'[' | b':', b']') | (b'\t', b'\t') | (b'\n', b':') => true,
            (b'\n', b' ') if word == b"fatal" => true,
            (b'/' | b'=' | b'.', _) => false,
            _ => word.iter().all(u8::is_ascii_uppercase),
        };
        if stands_out && let Some(level) = named(word) {
            return Some(level);
        }
        at += length.max(1);
        before = line[at - 1];
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_formats_are_understood() {
        for (level, line) in [
            ("error", r#"{"ts":1.5,"level":"error","msg":"x"}"#),
            ("info", r#"{"msg":"\"level\":\"error\"","a":{"level":"error"}, "Level" : "INFO"}"#),
            ("warn", r#"{"severity":"WARNING"}"#),
            ("error", r#"{"level":50,"time":1}"#),
            ("debug", r#"{"log":{"logger":"a","level":"debug"}}"#),
            ("warn", r#"{"t":{"$date":"2026"},"s":"W","c":"NETWORK"}"#),
            ("", r#"{"msg":"ERROR", "s":"error"}"#),
            ("", r#"{"cut":"sho\"#),
            ("warn", r#"time="2026" msg="level=error" level=warning"#),
            ("error", r#"t=1 lvl="eror""#),
            ("error", "E1124 20:26:00.123456       1 main.go:12] INFO"),
            ("info", "I1124 20:26:00.123456       1 main.go:12] level=error"),
            ("error", "2026/11/24 20:26:00 [error] 7#7: open() failed"),
            ("warn", "[Tue Nov 24 20:26:00.1 2026] [core:warn] [pid 1] text"),
            ("info", "2026-11-24 20:26:00.123  INFO 1 --- [main] ERROR is a word"),
            ("error", "2026-11-24T20:26:00Z\terror\tsetup\ttext"),
            ("error", "\x1b[2m20:26\x1b[0m \x1b[31mERROR\x1b[0m text"),
            ("warn", "WARNING:root:text"),
            ("fatal", "2026-11-24 20:26:00 UTC [1] FATAL:  role does not exist"),
            ("fatal", "panic: runtime error: index out of range"),
            ("fatal", "fatal error: all goroutines are asleep"),
            ("error", "Error: cannot find module"),
            ("", r#"10.0.0.1 - - "GET /ERROR?level=error HTTP/1.1" 200"#),
            ("", "finished without error, ERROR_COUNT 0"),
            ("", "Error handling is on"),
            ("", "\x1b["),
            ("", ""),
        ] {
            assert_eq!(Level::of(line.as_bytes()).map_or("", Level::name), level, "{line}");
        }
    }
}
