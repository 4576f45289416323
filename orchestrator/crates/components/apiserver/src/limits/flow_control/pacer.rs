//! Keeps a flood out of the runtime's run queue.
//!
//! Tasks have no priorities: at each of its steps, a Lease renewal waits behind every task that is
//! ready to run. Seats alone allow hundreds of those, and exempt requests any number. A small fixed
//! limit would be wrong too, since a request that waits for a webhook uses no CPU.
//!
//! So some requests start at once, and a further one starts when one of those ends, or after a trip
//! through the run queue, which only one makes at a time. On an idle runtime that trip takes
//! microseconds; on a busy one the flood waits here.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// The most requests that may have started at a time. It is more than any limited level has seats,
/// and far fewer than the store lets wait.
pub(super) const STARTED_MAX: usize = 1000;

/// A request's permit, held until its response begins.
pub(super) type Started = OwnedSemaphorePermit;

pub(super) struct Pacer {
    /// With `unpaced`, it has [`STARTED_MAX`] permits.
    paced: Arc<Semaphore>,
    unpaced: Arc<Semaphore>,
    /// The lock of the one request that is on its trip through the run queue.
    turn: Mutex<()>,
}

impl Pacer {
    /// A pacer that lets `unpaced` requests run without delay.
    pub(super) fn new(unpaced: usize) -> Self {
        let pool = |size| Arc::new(Semaphore::new(size));
        Self { paced: pool(STARTED_MAX - unpaced), unpaced: pool(unpaced), turn: Mutex::new(()) }
    }

    /// Starts a request that needs no pacing. It overtakes none: freed permits go to waiters first.
    pub(super) fn try_start(&self) -> Option<Started> {
        Arc::clone(&self.unpaced).try_acquire_owned().ok()
    }

    /// Waits until a request may start.
    pub(super) async fn start(&self) -> Started {
        let trip = async {
            let permit = Arc::clone(&self.paced).acquire_owned().await;
            let _turn = self.turn.lock().await;
            tokio::task::yield_now().await;
            permit
        };
        let permit = tokio::select! {
            biased;
            permit = Arc::clone(&self.unpaced).acquire_owned() => permit,
            permit = trip => permit,
        };
        permit.expect("never closed")
    }
}
