//! Watches that start and end while a controller runs, such as one for each custom kind.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cache::lock;

/// Cheap to clone; clones share the watches, which make progress while [`Watches::run`] is polled.
#[derive(Clone, Default)]
pub(crate) struct Watches {
    new: Arc<Mutex<Vec<Abortable<BoxFuture<'static, ()>>>>>,
    started: Arc<Notify>,
}

/// Ends its watch when it is dropped.
pub(crate) struct WatchGuard(AbortHandle);

impl Watches {
    pub(crate) fn start(&self, watch: BoxFuture<'static, ()>) -> WatchGuard {
        let (watch, handle) = abortable(watch);
        lock(&self.new).push(watch);
        self.started.notify_one();
        WatchGuard(handle)
    }

    pub(crate) async fn run(&self) {
        let mut running = FuturesUnordered::new();
        loop {
            running.extend(lock(&self.new).drain(..));
            tokio::select! {
                Some(_) = running.next() => {}
                () = self.started.notified() => {}
            }
        }
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}
