//! The thread that applies entries, so that consensus never waits for the data's disk.

use std::io;
use std::thread::{self, JoinHandle};

use store_engine::wal::writer::AbortOnPanic;
use tokio::sync::{mpsc, oneshot};

type Job = Box<dyn FnOnce() + Send>;

/// Runs one job at a time. The thread starts with the first job; a member that is alone may never
/// have one.
#[derive(Default)]
pub(crate) struct ApplyThread(Option<Running>);

struct Running {
    jobs: mpsc::Sender<Job>,
    thread: JoinHandle<()>,
}

impl ApplyThread {
    /// Runs `job` to its end, even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let running = match &self.0 {
            Some(running) => running,
            None => self.0.insert(Running::start()?),
        };
        let (done, result) = oneshot::channel();
        // If this fails, `done` is dropped with the job.
        drop(running.jobs.send(Box::new(move || drop(done.send(job())))).await);
        result.await.map_err(|_| io::Error::other("the apply thread has ended"))?
    }
}

impl Running {
    fn start() -> io::Result<Self> {
        let (jobs, mut queue) = mpsc::channel::<Job>(1);
        let runtime = tokio::runtime::Handle::current();
        let thread = thread::Builder::new().name("apply".into()).spawn(move || {
            let _guard = AbortOnPanic("the apply thread");
            // An observer finds the same runtime as on the Raft thread.
            let _runtime = runtime.enter();
            while let Some(job) = queue.blocking_recv() {
                job();
            }
        })?;
        Ok(Self { jobs, thread })
    }
}

/// Waits for the job in progress, which holds the database and so the lock of its directory.
impl Drop for ApplyThread {
    fn drop(&mut self) {
        if let Some(Running { jobs, thread }) = self.0.take() {
            drop(jobs);
            // A panic has aborted the process already.
            drop(thread.join());
        }
    }
}
