//! Writes the log on a thread of its own, so that a hung disk does not stop every thread that logs.
//!
//! A caller waits until its line is written, so a crash loses none. Once a line has taken too long,
//! nobody waits until the thread has caught up, and lines beyond the queue's bound are dropped.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// Well below the store's election timeout, since Raft's thread logs too.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// How long a hung disk may delay the exit.
const FLUSH_MAX: Duration = Duration::from_secs(2);
const QUEUED_MAX: usize = 1024;

type Line = (Vec<u8>, SyncSender<io::Result<()>>);

/// Takes whole lines from many threads.
pub(crate) struct LogWriter {
    queue: SyncSender<Line>,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    is_stalled: AtomicBool,
    dropped: AtomicU64,
}

impl LogWriter {
    pub(crate) fn start(file: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, queued) = sync_channel(QUEUED_MAX);
        let backlog = Arc::new(Backlog::default());
        let shared = Arc::clone(&backlog);
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || run(file, &queued, &shared))?;
        Ok(Self { queue, backlog })
    }
}

impl Write for &LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (done, outcome) = sync_channel(1);
        if self.queue.try_send((line.to_vec(), done)).is_err() {
            self.backlog.dropped.fetch_add(1, Relaxed);
        } else if !self.backlog.is_stalled.load(Relaxed) {
            match outcome.recv_timeout(WAIT_MAX) {
                Ok(written) => written?,
                Err(_) => {
                    self.backlog.is_stalled.store(true, Relaxed);
                    // The thread may have caught up just before that, and gone to sleep.
                    if outcome.try_recv().is_ok() {
                        self.backlog.is_stalled.store(false, Relaxed);
                    }
                }
            }
        }
        Ok(line.len())
    }

    /// Waits for the lines that their callers did not wait for.
    fn flush(&mut self) -> io::Result<()> {
        let (done, outcome) = sync_channel(1);
        self.queue.try_send((Vec::new(), done)).map_err(|_| io::ErrorKind::WouldBlock)?;
        outcome.recv_timeout(FLUSH_MAX).map_err(|_| io::ErrorKind::TimedOut)?
    }
}

fn run(mut file: impl Write, queued: &Receiver<Line>, backlog: &Backlog) {
    for first in queued {
        for (line, done) in [first].into_iter().chain(queued.try_iter()) {
            // The caller may have stopped waiting.
            let _ = done.send(file.write_all(&line));
        }
        backlog.is_stalled.store(false, Relaxed);
        if let count @ 1.. = backlog.dropped.swap(0, Relaxed) {
            let note = format!("{count} lines are missing here: the disk did not take them\n");
            let _ = file.write_all(note.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_waits_for_the_lines_of_a_stall() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let writer = LogWriter::start(file.reopen().expect("opened")).expect("a thread");
        writer.backlog.is_stalled.store(true, Relaxed);
        (&writer).write_all(b"last\n").expect("it is taken");
        assert!((0..30).any(|_| (&writer).flush().is_ok()));
        assert_eq!(std::fs::read_to_string(file.path()).expect("there"), "last\n");
    }

    #[test]
    fn a_file_that_hangs_blocks_no_caller_and_the_lost_lines_are_counted() {
        let (unread, pipe) = io::pipe().expect("a pipe");
        let writer = LogWriter::start(pipe).expect("a thread");
        let line = "x".repeat(2000) + "\n";
        for _ in 0..2 * QUEUED_MAX {
            (&writer).write_all(line.as_bytes()).expect("it is taken");
        }
        drop(writer);
        let log = io::read_to_string(unread).expect("it is text");
        let notes = log.lines().filter_map(|line| line.split(' ').next()?.parse::<usize>().ok());
        let dropped: usize = notes.sum();
        assert!(dropped > 0);
        assert_eq!(log.matches("x\n").count() + dropped, 2 * QUEUED_MAX);
    }
}
