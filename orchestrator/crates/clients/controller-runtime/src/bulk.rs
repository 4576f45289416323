//! Work on many objects at once, which must not hold up the other tasks of its thread.
//!
//! A cache takes seconds to load 100,000 pods. On two cores, two such loads would keep requests and
//! the renewal of the process's lease waiting.

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinSet;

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

/// Runs `work` on a thread of its own, where it does not queue behind other tasks after each wait.
/// `owner` cannot abort a thread, so `work` must end by itself once nobody needs its result.
pub fn spawn(owner: &mut JoinSet<()>, work: BoxFuture<'static, ()>) {
    if has_threads() {
        owner.spawn_blocking(move || Handle::current().block_on(work));
    } else {
        owner.spawn(work);
    }
}

fn block(work: Box<dyn FnOnce() + '_>) {
    if has_threads() {
        tokio::task::block_in_place(work);
    } else {
        work();
    }
}

fn has_threads() -> bool {
    Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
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

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn spawned_work_goes_on_while_all_workers_are_busy() {
        let busy = tokio::spawn(async {
            let (done, is_done) = std::sync::mpsc::channel();
            let mut owner = JoinSet::new();
            spawn(&mut owner, Box::pin(async move { done.send(()).expect("the worker waits") }));
            is_done.recv_timeout(Duration::from_secs(60)).expect("it runs");
        });
        busy.await.expect("no panic");
    }
}
