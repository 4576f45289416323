//! Tells the master's session whether the disk is full, so that a master with room can take over.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use admin::datastore::reserve::Reserve;
use flags::config::Config;
use store_client::Store;

use crate::components::Stage;

/// Shorter than it takes to stand down, so masters whose disks fill together keep their roles.
const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn start_reporting(stage: &Stage, config: &Config, store: &Store) {
    let session = store.session();
    let name = config.node_name.clone();
    session.set_master(&name, false);
    let reserve = config.has_embedded_store().then(|| Reserve::of(&config.data_dir));
    stage.supervise("disk report", move |stop| {
        let session = Arc::clone(&session);
        let name = name.clone();
        let reserve = reserve.clone();
        async move {
            while stop.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
                let Some(reserve) = reserve.clone() else { continue };
                // The disk may hang.
                let looking = spawn_blocking(move || reserve.is_disk_full());
                if let Some(Ok(is_full)) = stop.run_until_cancelled(looking).await {
                    session.set_master(&name, is_full);
                }
            }
            Ok::<(), !>(())
        }
    });
}
