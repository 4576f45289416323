//! Lets a restore wait for a bucket that fails, and say so in its progress.

use bucket::Location;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Progress;

/// Shares the progress of a piece of work with the reads that wait for its bucket.
pub(super) struct Outages<'a> {
    progress: Mutex<Progress<'a>>,
    last_failure: watch::Sender<String>,
}

impl<'a> Outages<'a> {
    pub(super) fn new(progress: Progress<'a>) -> Self {
        Self { progress: Mutex::new(progress), last_failure: watch::Sender::default() }
    }

    /// The same place, with reads that wait for an outage to end.
    pub(super) fn patient(&self, location: &Location) -> Location {
        let last_failure = self.last_failure.clone();
        location.clone().patient(move |line| drop(last_failure.send_replace(line.to_owned())))
    }

    pub(super) fn report(&self, line: &str) {
        (self.progress.lock())(line);
    }

    /// Reports the failed reads, for as long as it is polled.
    pub(super) async fn report_failures(&self) -> ! {
        let mut failures = self.last_failure.subscribe();
        loop {
            failures.changed().await.expect("the sender is in `self`");
            let line = format!("warning: {}", *failures.borrow_and_update());
            self.report(&line);
        }
    }
}
