//! The errors in a container's last lines, whether they go on, and what well-known ones mean. Pure.
//!
//! A log is free text, so it raises a doubt but proves no fault, and what a line means is a guess.
//! What a client causes is no error of the program.

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use object_model::Object;

use super::excerpt::{self, Line};
use super::explanation::one_line;
use super::{Finding, rbac};
use crate::namespace;

/// A longer line is cut.
const LINE_CHARS_MAX: usize = 400;
/// An error within so many messages of the end is the program's last word.
const LAST_MESSAGES: usize = 3;
/// How long an error that is not repeated counts.
const SINGLE_ERROR: SignedDuration = SignedDuration::from_mins(5);
/// The least silence that ends a repeated error.
const SILENCE_MIN: SignedDuration = SignedDuration::from_secs(15);

// Lists of phrases are in lower case, and separated by `|`.
const UNRESOLVED: &str = "no such host|bad address|enotfound|eai_again|not resolve|can't resolve|\
    name or service not known|name resolution|unknownhost|nxdomain|host not found|\
    translate host name|failed to lookup|no servers could be reached";
const UNREACHED: &str = "connection refused|econnrefused|timed out|i/o timeout|etimedout|\
    no route to host|unreachable|can't connect|cannot connect|not connect|failed to connect|\
    unable to connect|deadline exceeded";
/// Any client can make a server log these: it asks for what is not there or not its own, or hangs up.
const BY_CLIENTS: &str = "no such file|enoent|not found|not exist|forbidden|unauthorized|\
    authenticat|password|access denied|handshake|too large|connection reset|broken pipe|closed";
/// The address of a client follows one of these words.
const BEFORE_CLIENT: [&str; 5] = ["client", "client_ip", "remote_addr", "peer", "from"];
const ERROR_WORDS: [&str; 8] =
    ["error", "fatal", "panic", "exception", "traceback", "failed", "cannot", "can't"];
/// At these levels, programs use the words of errors for what they get over.
const MILD_LEVELS: [&str; 8] =
    ["debug", "info", "note", "notice", "warn", "warning", "level=warn", "level=warning"];
const RECOVERY_WORDS: [&str; 7] =
    ["ok", "connected", "ready", "listening", "started", "success", "succeeded"];

/// Well-known errors: their phrases, and the guess at what they mean.
const KNOWN: [(&str, &str); 9] = [
    (
        "read-only file system",
        "it needs an emptyDir or a claim at that path, or no readOnly or readOnlyRootFilesystem.",
    ),
    (
        "permission denied|operation not permitted|eacces",
        "it needs another fsGroup, runAsUser or capability, or its volume another defaultMode.",
    ),
    (
        "address already in use|address in use|eaddrinuse",
        "another container of the pod has that port, or with hostNetwork a program of the node.",
    ),
    ("no space left|disk quota exceeded", "one of its volumes is full."),
    ("exec format error", "the image is for another architecture, or a script lacks its #! line."),
    (
        "serviceaccount/token: no such|serviceaccount/token': no such",
        "it needs automountServiceAccountToken set to true.",
    ),
    (
        "no such file or directory|enoent",
        "the image lacks that file, a mount hides it, or mountPath or subPath is wrong.",
    ),
    (
        "x509:|certificate verify failed",
        "it lacks that server's CA, or calls it by a name that the certificate does not have.",
    ),
    (
        "authentication failed|access denied|401 unauthorized|wrongpass",
        "its Secret is not the one that the server expects, or the value ends with a newline.",
    ),
];

/// A run of a container whose log is worth reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub container: String,
    /// It is the run before the present one.
    pub previous: bool,
    /// It has crashed, or is not ready.
    pub is_unwell: bool,
}

/// The last lines of a run.
pub struct Log {
    run: Run,
    /// Without frames and usage text.
    lines: Vec<String>,
    /// The error lines, the newest first. Empty if the errors have ended.
    errors: Vec<String>,
}

impl Log {
    /// Each line of `text` begins with its time, as with `timestamps=true`.
    pub fn parse(run: Run, text: &str, now: Timestamp) -> Self {
        let lines = Vec::from_iter(text.lines().map(|line| {
            let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
            let (time, line) =
                object_model::time::parse(first).map_or((now, line), |it| (it, rest));
            let line = one_line(&without_colours(line));
            (time, String::from_iter(line.chars().take(LINE_CHARS_MAX)))
        }));
        let mut lines = excerpt::without_frames(&lines);
        if run.is_unwell {
            lines = excerpt::without_usage(lines);
        }
        let goes_on = run.is_unwell || errors_go_on(&lines, now);

        let lines = Vec::from_iter(lines.into_iter().map(|(_, line)| line));
        let mut errors = Vec::new();
        if goes_on {
            errors.extend(lines.iter().rev().filter(|line| is_error(line)).cloned());
        }
        Self { run, lines, errors }
    }

    pub fn errors(&self) -> &[String] {
        &self.errors
    }

    /// A refusal by the API server, and the end of a run that is unwell or else its newest errors.
    pub(super) fn findings(&self, pod: &Object) -> Vec<Finding> {
        let refusal = self
            .errors
            .iter()
            .find_map(|line| Some(rbac::finding(pod, line)?.with([format!("| {line}")])));
        if self.run.is_unwell {
            return refusal.into_iter().chain(self.excerpt()).collect();
        }
        refusal.or_else(|| self.newest_errors(pod)).into_iter().collect()
    }

    fn excerpt(&self) -> Option<Finding> {
        if self.lines.is_empty() {
            return None;
        }

        let shown = excerpt::shown(&self.lines);
        let guess = shown.iter().rev().find_map(|line| meaning(line));
        let cause = format!("The last messages of container {}:", self.run.container);
        Some(
            Finding::note(cause).with(shown.iter().map(|line| format!("| {line}"))).guessing(guess),
        )
    }

    fn newest_errors(&self, pod: &Object) -> Option<Finding> {
        let name = &self.run.container;
        let newest = self.errors.first()?;
        let known = self.errors.iter().find(|line| own_meaning(line).is_some());
        let before = known.or_else(|| self.errors.get(1)).filter(|line| *line != newest);
        let quoted = before.into_iter().chain([newest]).map(|line| format!("| {line}"));

        let logs = advice::command!("logs {} -n {} -c {}", pod.name(), namespace(pod), name);
        let cause = format!("Container {name} runs, but logs errors.");
        let finding = Finding::doubt(cause, format!("Read its log: {logs}")).with(quoted);
        Some(finding.guessing(known.and_then(|line| own_meaning(line))))
    }
}

fn meaning(line: &str) -> Option<&'static str> {
    KNOWN.iter().find(|(phrases, _)| has_phrase(line, phrases)).map(|(_, guess)| *guess)
}

/// The meaning of a line that no client of a running program can have caused.
fn own_meaning(line: &str) -> Option<&'static str> {
    if has_phrase(line, BY_CLIENTS) { None } else { meaning(line) }
}

/// A repeated error goes on until it is overdue, and a single one until the program says more.
fn errors_go_on(lines: &[Line], now: Timestamp) -> bool {
    let Some(last) = lines.iter().rposition(|(_, line)| is_error(line)) else { return false };
    let age = now.duration_since(lines[last].0);
    // An indented line continues a message.
    let later = lines[last + 1..].iter().map(|(_, line)| line.as_str());
    let later = Vec::from_iter(later.filter(|line| line.starts_with(|c: char| !c.is_whitespace())));
    let has_recovered = later.iter().any(|line| is_recovery(line));

    let times = Vec::from_iter(lines.iter().filter(|(_, line)| is_error(line)).map(|it| it.0));
    let pauses = times.windows(2).map(|pair| pair[1].duration_since(pair[0]));
    // The lines of one message come at once.
    match pauses.max().filter(|pause| pause.as_millis() >= 100) {
        Some(pause) if has_recovered => age <= (pause + pause).min(SILENCE_MIN),
        Some(pause) => age <= pause.saturating_mul(3).clamp(SILENCE_MIN, SINGLE_ERROR),
        None => !has_recovered && later.len() < LAST_MESSAGES && age <= SINGLE_ERROR,
    }
}

fn is_recovery(line: &str) -> bool {
    match access_status(line) {
        Some(status) => status < 400 && !line.contains("kube-probe"),
        None => has_word(line, &RECOVERY_WORDS) && !has_word(line, &["not", "waiting"]),
    }
}

/// The status in a line of an access log: `"GET / HTTP/1.1" 200`.
fn access_status(line: &str) -> Option<u16> {
    let (version, rest) = line.split_once(" HTTP/")?.1.split_once(' ')?;
    if !version.ends_with('"') {
        return None;
    }
    rest.split(' ').next()?.parse().ok()
}

pub(super) fn is_error(line: &str) -> bool {
    let is_harmless = has_phrase(
        line,
        "level=info|level=debug|\"level\":\"info\"|\"level\":\"debug\"|[info]|[notice]| 0 failed|\
         no error",
    );
    if is_harmless || is_caused_by_client(line) {
        return false;
    }

    let mut before_error = line.split_whitespace().take_while(|it| !has_word(it, &ERROR_WORDS));
    let is_mild = before_error.any(|word| has_word(word, &MILD_LEVELS));
    let is_known = if is_mild { own_meaning(line) } else { meaning(line) }.is_some();
    let is_failure = (has_word(line, &ERROR_WORDS) && !is_mild)
        || has_phrase(line, "error: |exception: |forbidden")
        || has_phrase(line, "level=error|level=fatal|\":\"error\"|\":\"fatal\"");
    is_known || is_failure || is_network_error(line)
}

/// Whether a line is about the request of a client, and about what any client can do wrong.
fn is_caused_by_client(line: &str) -> bool {
    // A client has chosen the words of such a line.
    if let Some(status) = access_status(line) {
        return status < 500;
    }

    let is_separator = |c: char| c.is_whitespace() || "\"'=,()[]".contains(c);
    let words = line.split(is_separator).map(|word| word.trim_end_matches(':'));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let names_client = words.windows(2).any(|pair| {
        BEFORE_CLIENT.iter().any(|word| pair[0].eq_ignore_ascii_case(word)) && is_address(pair[1])
    });
    // A proxy names the client also when its own backend fails.
    names_client && has_phrase(line, BY_CLIENTS) && !has_phrase(line, "upstream")
}

/// An IP address, with or without a port.
fn is_address(word: &str) -> bool {
    let host = word.rsplit_once(':').map_or(word, |(host, _)| host);
    [word, host].iter().any(|text| text.parse::<IpAddr>().is_ok())
}

/// Whether a line says that a name was not found, or a server not reached.
pub(super) fn is_network_error(line: &str) -> bool {
    is_lookup_error(line) || has_phrase(line, UNREACHED)
}

pub(super) fn is_lookup_error(line: &str) -> bool {
    has_phrase(line, UNRESOLVED)
}

fn has_phrase(line: &str, phrases: &str) -> bool {
    let line = line.to_lowercase();
    phrases.split('|').any(|phrase| line.contains(phrase))
}

/// `/error` and `failed=0` are not the words `error` and `failed`.
fn has_word(line: &str, words: &[&str]) -> bool {
    let mut all = line.split_whitespace().map(|it| it.trim_matches(['[', ']', ':', ',', '.', '!']));
    all.any(|word| words.iter().any(|wanted| word.eq_ignore_ascii_case(wanted)))
}

/// Removes the sequences `ESC [ … m`, which stick to the word that they colour.
fn without_colours(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        plain += rest.strip_prefix('m').unwrap_or(part);
    }
    plain
}
