//! Writes a heartbeat soon after the store has saved changes.
//!
//! A master whose disk is rolled back learns from a later heartbeat that the place has newer data.
//! Those of an idle cluster are too rare for that.

use tokio::time::sleep;

use backup_state::catalog::{Catalog, HEAD_START_MAX, TICK_INTERVAL};

use crate::datastore::backend::Backend;

pub(super) async fn beat_after_changes(backend: &Backend, catalog: &Catalog) -> ! {
    let mut followed = None;
    loop {
        sleep(TICK_INTERVAL).await;
        let writer = backend.backup_status().filter(|status| status.is_writer);
        let saved = writer.and_then(|status| status.saved).map(|point| point.revision);
        if saved.is_none() || saved == followed {
            continue;
        }

        // An earlier heartbeat would pass for that of a clone which has merely started first.
        sleep(HEAD_START_MAX + 2 * TICK_INTERVAL).await;
        // The ticks report a place that fails.
        if catalog.advance(&|_| ()).await.is_ok() {
            followed = saved;
        }
    }
}
