//! The steps of a start on etcd's data directory (`offline/takeover`).

use std::path::PathBuf;

use base::blocking::run_blocking;
use store_config::{Config, StorageKind};
use store_engine::engine::Engine;
use store_engine::wal::Wal;
use store_server::listen::waiting::Waiting;
use store_server::rpc::Dialer;
use store_tools::offline::{Adoption, Takeover, TakeoverError};

use super::{Listeners, StartError, lease_ttl_min};
use crate::cluster::takeover::await_decision;

/// The directory of the log, if the member has real ones.
fn wal_dir(config: &Config) -> Option<PathBuf> {
    if config.disk.storage == StorageKind::Memory || config.devices.is_some() {
        return None;
    }
    Some(config.disk.wal_dir.clone().unwrap_or_else(|| config.disk.data_dir.join("member/wal")))
}

fn failed(config: &Config, reason: TakeoverError) -> StartError {
    StartError::Takeover { path: config.disk.data_dir.clone(), reason }
}

/// Puts our database in the place of etcd's, if there is one, once all members can.
pub(super) async fn replace_database(
    config: &Config,
    listeners: &Listeners,
    dialer: &Dialer,
) -> Result<(), StartError> {
    let Some(wal_dir) = wal_dir(config) else { return Ok(()) };
    let data_dir = config.disk.data_dir.clone();
    let begun = run_blocking(move || Takeover::begin(&data_dir, &wal_dir)).await;
    let Some(takeover) = begun.map_err(|reason| failed(config, reason))? else { return Ok(()) };

    let me = takeover.ids();
    let finished = async {
        if !config.cluster.force_new_cluster {
            await_decision(dialer, me, &takeover.awaited_members()).await;
        }
        run_blocking(move || takeover.finish()).await
    };
    let answer = async {
        listeners.answer_waiting(Waiting::Converted(me.member.0)).await;
        std::future::pending().await
    };
    tokio::select! {
        finished = finished => finished.map_err(|reason| failed(config, reason)),
        never = answer => never,
    }
}

/// Whether the data are nothing but etcd's, or a backup's: unlike the snapshot of a running cluster,
/// those come without the members' names.
pub(super) fn is_imported(engine: &Engine) -> bool {
    engine.installed().is_some() && engine.reader().view().members().is_empty()
}

/// Continues etcd's log in ours, if the data are still etcd's.
pub(super) async fn adopt_log(
    config: &Config,
    engine: Engine,
    wal: Wal,
) -> Result<(Engine, Wal), StartError> {
    let (Some(wal_dir), true) = (wal_dir(config), is_imported(&engine)) else {
        return Ok((engine, wal));
    };
    let data_dir = config.disk.data_dir.clone();
    let catch_up_entries = config.cluster.catch_up_entries;
    let lease_ttl_min = lease_ttl_min(config.raft.election_timeout);
    let adopted = run_blocking(move || {
        let adoption =
            Adoption { data_dir: &data_dir, wal_dir: &wal_dir, catch_up_entries, lease_ttl_min };
        adoption.run(&engine, &wal).map(|()| (engine, wal))
    });
    adopted.await.map_err(|reason| failed(config, reason))
}
