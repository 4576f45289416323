//! A repeated warning or error is logged once, with a count.
//!
//! [`Folded`] wraps the format of a log. It lets the first line of a warning through and holds back
//! its repeats. A thread later writes the last of them, with its own time stamp, and how many it
//! stands for. [`key`] says what a repeat is, and [`tally`] when a count is due.
//!
//! Other layers of the subscriber still see every event.

mod key;
mod tally;

use std::fmt;
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::Instant;

use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use self::tally::Tally;

/// The logs of this process, for [`flush`].
static LOGS: Mutex<Vec<Weak<Log>>> = Mutex::new(Vec::new());

/// Writes all counts now. A program calls it before it exits.
pub fn flush() {
    let logs = Vec::from_iter(LOGS.lock().iter().filter_map(Weak::upgrade));
    for log in logs {
        log.write_counts(Tally::take_all);
    }
}

type WriteCount = dyn Fn(&str, u64) + Send + Sync;

struct Log {
    tally: Mutex<Tally>,
    write_count: Box<WriteCount>,
}

impl Log {
    fn write_counts(&self, take: impl FnOnce(&mut Tally) -> Vec<(String, u64)>) {
        // The lock is not held during a write, which may hang.
        let counts = take(&mut self.tally.lock());
        for (line, count) in counts {
            (self.write_count)(line.trim_end_matches('\n'), count);
        }
    }

    fn run(&self) {
        loop {
            self.write_counts(|tally| tally.take_due(Instant::now()));
            let deadline = self.tally.lock().deadline();
            match deadline {
                Some(at) => thread::park_timeout(at.saturating_duration_since(Instant::now())),
                None => thread::park(),
            }
        }
    }
}

/// The format `F`, without repeats.
pub struct Folded<F> {
    format: F,
    log: Arc<Log>,
    /// `None` if the system had no thread to give. Then every line is written.
    writer: Option<Thread>,
}

impl<F> Folded<F> {
    /// `write_count` adds a count to a line of `format`, which lacks its line break, and writes it
    /// to the log. It runs on a thread that lives as long as the process.
    pub fn new(format: F, write_count: impl Fn(&str, u64) + Send + Sync + 'static) -> Self {
        let log = Arc::new(Log { tally: Mutex::default(), write_count: Box::new(write_count) });
        LOGS.lock().push(Arc::downgrade(&log));
        let shared = Arc::clone(&log);
        let spawned = thread::Builder::new().name("log-repeats".into()).spawn(move || shared.run());
        Self { format, log, writer: spawned.ok().map(|handle| handle.thread().clone()) }
    }
}

impl<S, N, F> FormatEvent<S, N> for Folded<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if matches!(*event.metadata().level(), Level::WARN | Level::ERROR)
            && let Some(writer) = &self.writer
        {
            let mut line = String::new();
            self.format.format_event(context, Writer::new(&mut line), event)?;
            let key = key::of(event);
            let held_back = self.log.tally.lock().record(key, line, Instant::now());
            // Further repeats bring no deadline forward.
            if held_back <= 1 {
                writer.unpark();
            }
            if held_back > 0 {
                return Ok(());
            }
        }
        self.format.format_event(context, out, event)
    }
}
