//! Work on many objects at once, which must not hold up the other tasks of its thread.
//!
//! A cache takes seconds to load 100,000 pods. On two cores, two such loads would keep requests and
//! the renewal of the process's lease waiting.

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

/// So many objects take some milliseconds.
const MANY: usize = 250;

/// Runs `work`. If it is about many objects, another thread takes over this one's tasks.
pub fn run(objects: usize, work: Box<dyn FnOnce() + '_>) {
    if objects > MANY { block(work) } else { work() }
}

/// Takes a lock that may be held during such work. A panic of its holder is ignored.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    let mut guard = mutex.try_lock();
    if guard.is_none() {
        block(Box::new(|| guard = Some(mutex.lock())));
    }
    guard.expect("it is locked")
}

fn block(work: Box<dyn FnOnce() + '_>) {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work);
    } else {
        work();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on() {
        let loading = tokio::spawn(async {
            let (done, is_done) = std::sync::mpsc::channel();
            tokio::spawn(async move { done.send(()) });
            let wait = || is_done.recv_timeout(Duration::from_secs(60)).expect("it runs");
            run(MANY + 1, Box::new(wait));
        });
        loading.await.expect("no panic");
    }
}
