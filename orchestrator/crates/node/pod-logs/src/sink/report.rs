//! How shipping goes: in the metrics, in the node's log, and in a file for `orchestrator status`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::sink::outbox::Tally;
use crate::sink::{Counters, DIRECTORY, Sink};

const EXTENSION: &str = "status";
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// How shipping to one sink has gone since the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The sink's URL, without credentials.
    pub sink: String,
    /// Why lines wait, if any do.
    pub waiting: Option<String>,
    /// Since when the sink has refused lines and accepted none, in seconds since 1970.
    pub stalled_since: Option<i64>,
    /// The number of lines that the sink has rejected for good.
    pub dropped: u64,
    /// Names the latest dropped line, and says why it was rejected.
    pub last_dropped: String,
    /// The bytes of logs that were removed before they were shipped.
    pub lost_bytes: u64,
}

impl Report {
    /// Reads the reports of all sinks of the node that runs in `data_dir`.
    pub fn read_all(data_dir: &Path) -> io::Result<Vec<Self>> {
        let read = |file| Ok(serde_json::from_slice(&std::fs::read(file)?)?);
        files(data_dir)?.into_iter().map(read).collect()
    }
}

/// Removes the reports of an earlier run, which may have had other sinks.
pub(crate) fn remove_all(data_dir: &Path) -> io::Result<()> {
    files(data_dir)?.into_iter().try_for_each(std::fs::remove_file)
}

fn files(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(data_dir.join(DIRECTORY)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
    files.retain(|file| file.extension().is_some_and(|own| own == EXTENSION));
    files.sort();
    Ok(files)
}

pub(crate) struct Reporter {
    report: Report,
    counters: Counters,
    file: PathBuf,
    written: Report,
    written_at: Option<Instant>,
    warned_of_waiting: Option<Instant>,
    warned_of_drops: Option<Instant>,
    /// Dropped lines that no warning has counted yet.
    unlogged_drops: u64,
}

impl Reporter {
    /// A reporter whose file lies beside `positions`, the file of the sink's positions.
    pub(crate) fn new(sink: &Sink, positions: &Path, counters: Counters) -> Self {
        Self {
            report: Report { sink: sink.to_string(), ..Report::default() },
            counters,
            file: positions.with_extension(EXTENSION),
            written: Report::default(),
            written_at: None,
            warned_of_waiting: None,
            warned_of_drops: None,
            unlogged_drops: 0,
        }
    }

    pub(crate) fn count(&mut self, tally: Tally) {
        let accepted = tally.accepted as u64;
        let dropped = tally.dropped as u64;
        self.counters.accepted.inc_by(accepted);
        self.counters.rejected.inc_by(dropped);
        self.report.dropped += dropped;
        self.unlogged_drops += dropped;

        if let Some(note) = tally.drop_note {
            self.report.last_dropped = note;
        }
        if let Some(note) = tally.wait_note {
            self.counters.failures.inc();
            self.lines_wait(note);
        }
        if accepted > 0 {
            self.report.stalled_since = None;
        }
    }

    pub(crate) fn count_lost(&mut self, bytes: u64) {
        if bytes > 0 {
            logging::warn!(bytes, "logs were removed before they were shipped");
            self.counters.lost_bytes.inc_by(bytes);
            self.report.lost_bytes += bytes;
        }
    }

    pub(crate) fn lines_wait(&mut self, reason: String) {
        logging::warn!(sink = %self.report.sink, reason, "lines wait for the log sink");
        self.warned_of_waiting.get_or_insert_with(Instant::now);
        self.report.waiting = Some(reason);
        self.report.stalled_since.get_or_insert_with(|| Timestamp::now().as_second());
    }

    pub(crate) fn no_line_waits(&mut self) {
        if self.warned_of_waiting.is_some_and(|last| last.elapsed() >= WARNING_INTERVAL) {
            logging::info!(sink = %self.report.sink, "the log sink takes all lines again");
            self.warned_of_waiting = None;
        }
        self.report.waiting = None;
        self.report.stalled_since = None;
    }

    /// Writes the report if it has changed, at most once in [`WRITE_INTERVAL`].
    pub(crate) async fn publish(&mut self) {
        if self.written_at.is_none_or(|last| last.elapsed() >= WRITE_INTERVAL) {
            self.publish_now().await;
        }
    }

    pub(crate) async fn publish_now(&mut self) {
        if self.unlogged_drops > 0 && is_due(&mut self.warned_of_drops, WARNING_INTERVAL) {
            let Report { sink, last_dropped: last, .. } = &self.report;
            let lines = std::mem::take(&mut self.unlogged_drops);
            logging::warn!(%sink, lines, last, "the log sink rejects lines, which are dropped");
        }

        if self.report == self.written {
            return;
        }

        self.written_at = Some(Instant::now());
        let file = self.file.clone();
        let report = self.report.clone();
        let write = move || {
            if let Some(dir) = file.parent() {
                std::fs::create_dir_all(dir)?;
            }
            base::file::write_atomic(&file, &serde_json::to_vec(&report)?, 0o600).map(|()| report)
        };
        match tasks::try_blocking(write).await {
            Ok(report) => self.written = report,
            Err(error) => logging::debug!(%error, "cannot write the status file of a log sink"),
        }
    }
}

/// Whether `interval` has passed since `last`, which then becomes now.
fn is_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
