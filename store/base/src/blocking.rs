//! Work that waits for the disk or takes much CPU, on tokio's blocking pool.
//!
//! Work that has begun runs to its end, also if the future that awaits it is dropped.

use std::io;

use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// Runs `work` on the blocking pool. If it panics, so does the caller.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Boxed, so that tokio's task is not compiled anew for each closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    join_blocking(spawn_blocking(work)).await
}

/// Runs I/O on the blocking pool. If it panics, the caller gets an error.
pub async fn try_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    // Boxed, as in `run_blocking`.
    let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(work);
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Waits for work that was spawned earlier, and never aborted. If it panics, so does the caller.
pub async fn join_blocking<T>(work: JoinHandle<T>) -> T {
    match work.await.map_err(JoinError::try_into_panic) {
        Ok(result) => return result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_cancelled)) => {}
    }

    // The runtime is shutting down, and drops this task next.
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken() -> io::Result<()> {
        panic!("boom")
    }

    #[tokio::test]
    async fn work_runs_on_another_thread() {
        let thread = || std::thread::current().id();
        assert_ne!(run_blocking(thread).await, thread());
    }

    #[tokio::test]
    #[should_panic(expected = "boom")]
    async fn a_panic_reaches_the_caller() {
        let _ = run_blocking(broken).await;
    }

    #[tokio::test]
    async fn a_panic_of_io_becomes_an_error() {
        try_blocking(broken).await.expect_err("it panicked");
    }
}
