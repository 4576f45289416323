//! The continuous backup inside `up`. The embedded store saves its changes itself. This adds the
//! snapshots with the keys, and reports how both are going.

use std::convert::Infallible;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::keys::{KeySnapshots, State};
use crate::scheduled::{disk_thresholds, spare_bytes};
use cluster_store::backend::Backend;
use cluster_store::continuous::{Backup, LAG_NORMAL, Report};
use flags::config::Config;
use flags::snapshots::Settings;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The backup that the flags ask for.
pub fn of(config: &Config) -> anyhow::Result<Option<Backup>> {
    let flags = &config.flags.snapshots;
    let Some(retention) = flags.continuous.retention() else { return Ok(None) };
    let place = flags.places.location_of_changes(&config.data_dir)?;
    Ok(Some(Backup { place: place.leaving_free(spare(config)?), retention }))
}

/// The bytes that the folder of snapshots must leave free.
fn spare(config: &Config) -> anyhow::Result<u64> {
    let eviction = config.flags.node.resources.build()?.eviction;
    let thresholds = if config.has_node() { disk_thresholds(&eviction) } else { Vec::new() };
    let folder = config.flags.snapshots.places.folder(&config.data_dir)?;
    Ok(spare_bytes(&folder, &config.data_dir, &thresholds))
}

/// Runs beside a master's components. Without the flag it only withdraws an earlier report.
#[tasks::boxed]
pub async fn run(config: &Config, backend: &Backend) -> anyhow::Result<Infallible> {
    let (store, node) = (&backend.store, &config.node_name);
    let Some(retention) = config.flags.snapshots.continuous.retention() else {
        while config.has_embedded_store() && Report::withdraw(store, node).await.is_err() {
            sleep(REPORT_INTERVAL).await;
        }
        return std::future::pending().await;
    };
    let flags = &config.flags.snapshots;
    let private_registry = config.images.registries.clone().filter(|_| config.has_node());
    let keys = KeySnapshots {
        store: store.clone(),
        node: node.clone(),
        data_dir: config.data_dir.clone(),
        settings: Settings { private_registry, config: flags.config.clone() },
        place: flags.places.location(&config.data_dir)?,
        folder: flags.places.folder(&config.data_dir)?,
        spare_bytes: spare(config)?,
        retention,
    };
    let state = watch::Sender::new(State::Saving);
    tokio::select! {
        never = keys.run(&state) => match never {},
        never = report(backend, &keys, &state) => match never {},
    }
}

/// Keeps this master's report in the store. While all is well it does not change, so that an idle
/// cluster stays idle.
async fn report(
    backend: &Backend,
    keys: &KeySnapshots,
    state: &watch::Sender<State>,
) -> Infallible {
    let mut published: Option<Report> = None;
    loop {
        let status = backend.backup_status().unwrap_or_default();
        let is_behind = status.is_writer && (status.lag > LAG_NORMAL || status.saved.is_none());
        let since = Timestamp::now().checked_sub(status.lag).unwrap_or_default().as_second();
        // Its rounding must not count as a change.
        let known = published.as_ref().and_then(|last| last.behind_since);
        let since = known.filter(|known| known.abs_diff(since) <= 1).unwrap_or(since);
        let state = state.borrow().clone();
        let now = Report {
            place: keys.place.url(""),
            is_writer: status.is_writer,
            behind_since: is_behind.then_some(since),
            error: status.error,
            has_keys: state == State::Saved,
            keys_error: if let State::Failed(why) = state { Some(why) } else { None },
        };
        if published.as_ref() != Some(&now) {
            match now.publish(&keys.store, &keys.node).await {
                Ok(()) => published = Some(now),
                Err(error) => logging::debug!("cannot report on the backup: {error:#}"),
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}
