//! What a sink's response means for the lines of the request. Pure.

/// The most characters of a sink's error that are shown in the log and in `orchestrator status`.
const REASON_CHARS_MAX: usize = 300;
/// Loki's status for a tenant whose lines it discards.
const INGESTION_BLOCKED: u16 = 260;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// A verdict for each line: `None` if it is stored.
    Each(Vec<Option<Refusal>>),
    /// The sink has stored all but `rejected` lines, and does not say which.
    Stored { rejected: usize, reason: String },
    /// The sink has refused the request as a whole.
    Refused(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

/// What a refusal points to. Only other lines can show that a line is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The sink has not looked at the lines: no connection, a wrong password or URL.
    Unreachable,
    /// The sink asks to come back later, or does not answer.
    Busy,
    /// The line's shard is overloaded. Its id leads to that shard again, while others may work.
    Shard,
    /// The line's index takes no documents.
    Index,
    /// The sink has failed, or a proxy has refused, and either may be about the content.
    Unknown,
    /// The sink blames the content. A sink that is set up wrongly does so for every line.
    Invalid,
    TooLarge,
}

impl Cause {
    pub(crate) fn because(self, reason: &str) -> Refusal {
        Refusal { cause: self, reason: shorten(reason) }
    }
}

impl Refusal {
    /// The refusal that an HTTP response stands for. `None` for a status of success.
    pub(crate) fn of_response(status: u16, body: &[u8]) -> Option<Self> {
        let cause = match status {
            INGESTION_BLOCKED | 300..400 | 401 | 404 | 405 | 407 | 415 => Cause::Unreachable,
            200..300 => return None,
            408 | 429 | 502..=504 | 507 => Cause::Busy,
            400 | 422 => Cause::Invalid,
            413 => Cause::TooLarge,
            _ => Cause::Unknown,
        };
        Some(cause.because(&format!("HTTP {status}: {}", String::from_utf8_lossy(body))))
    }
}

/// The beginning of a reason, on one line.
pub(crate) fn shorten(reason: &str) -> String {
    let is_gap = |letter: char| {
        letter.is_control() || letter == ' ' || letter == char::REPLACEMENT_CHARACTER
    };
    let beginning = String::from_iter(reason.chars().take(REASON_CHARS_MAX));
    Vec::from_iter(beginning.split(is_gap).filter(|word| !word.is_empty())).join(" ")
}
