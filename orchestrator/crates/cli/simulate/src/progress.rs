//! The counts of a simulation, and the lines that show them.

use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const PERIOD: Duration = Duration::from_secs(1);

pub(crate) fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) ready_nodes: Count,
    pub(crate) running_pods: Count,
    pub(crate) started_pods: Count,
    /// How often the cluster has declared a running node dead.
    pub(crate) lapses: Count,
    /// The number of failed requests since the last line, and the last of their errors.
    failures: Mutex<(usize, String)>,
}

impl Progress {
    pub(crate) fn failed(&self, error: String) {
        let mut failures = self.failures.lock();
        *failures = (failures.0 + 1, error);
    }

    /// Prints a line for each second in which a count has changed.
    pub(crate) async fn report(&self, nodes: usize) {
        let start = Instant::now();
        let mut shown = [0; 4];
        loop {
            sleep(PERIOD).await;
            let seconds = start.elapsed().as_secs();
            let counts = [&self.ready_nodes, &self.running_pods, &self.started_pods, &self.lapses];
            let counts @ [ready, running, started, lapses] =
                counts.map(|count| count.0.load(Ordering::Relaxed));
            if std::mem::replace(&mut shown, counts) != counts {
                print(&format!(
                    "{seconds:>5} s  nodes: {ready}/{nodes} ready, {lapses} times NotReady  \
                     pods: {running} running, {started} started"
                ));
            }
            let mut failures = self.failures.lock();
            if let (count @ 1.., last) = std::mem::take(&mut *failures) {
                print(&format!("{seconds:>5} s  retrying {count} failed requests; {last}"));
            }
        }
    }
}

/// A sum over all nodes.
#[derive(Default)]
pub(crate) struct Count(AtomicUsize);

impl Count {
    pub(crate) fn add(&self, amount: usize) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn share(&self) -> Share<'_> {
        Share { total: self, own: 0 }
    }
}

/// One node's part of a [`Count`], until it is dropped.
pub(crate) struct Share<'a> {
    total: &'a Count,
    own: usize,
}

impl Share<'_> {
    /// Returns the former value.
    pub(crate) fn set(&mut self, value: usize) -> usize {
        self.total.add(value);
        self.total.0.fetch_sub(self.own, Ordering::Relaxed);
        std::mem::replace(&mut self.own, value)
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
