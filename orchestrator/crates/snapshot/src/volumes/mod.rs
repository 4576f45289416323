//! The backups of volumes, on a master: where [`volume_backup`] meets the flags and this machine.
//!
//! `save` is `snapshot save` with its volumes, `commands` are those of `volume`, and `background`
//! runs inside `up`.

mod save;
mod commands;
mod background;

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

pub use self::background::start_volume_backups;
pub use self::commands::VolumeCommand;
pub(crate) use self::save::save_with_volumes;
use crate::scheduled::{disk_thresholds, spare_bytes};
use cluster_store::maintenance::Target;
use flags::config::Config;
use flags::snapshots::Places;
use host::data_dir::{self, DataDir};
use host::node_name;
use kubelet::eviction::{Amount, Policy};
use master_runtime::Context;
use registry::Registry;
use store_client::Store;
use tasks::Tasks;
use volume_backup::{Backups, Outcome, Place};
use volume_client::Nodes;

/// For a command's last Events.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The backups of a master whose `up` is stopped.
fn backups(
    place: Place,
    places: &Places,
    data_dir: &Path,
    master: String,
    registry: Registry,
) -> anyhow::Result<Backups> {
    Ok(Backups {
        place,
        master,
        snapshot_folder: places.folder(data_dir)?,
        images_folder: data_dir.join(data_dir::PUSHED_IMAGES),
        retention: places.volume_retention(),
        registry,
        running: None,
    })
}

/// The backups inside `up`, if they are on.
pub(crate) fn of_up(config: &Config, context: &Context) -> anyhow::Result<Option<Backups>> {
    let places = &config.flags.snapshots.places;
    let Some(place) = places.volume_place(&config.data_dir)? else { return Ok(None) };
    let (master, registry) = (config.node_name.clone(), context.registry.clone());
    let running = Some((context.plain.separate(), Nodes::new(registry.clone())));
    Ok(Some(Backups { running, ..backups(place, places, &config.data_dir, master, registry)? }))
}

/// The backups of a command, on a store that it has opened.
fn of_command(places: &Places, data_dir: &Path, store: Store) -> anyhow::Result<Backups> {
    let host = host::name()?;
    let master = node_name::resolve(None, data_dir, &host).unwrap_or(host);
    let registry = Registry::new(store, registry::Config::default());
    backups(places.required_volume_place(data_dir)?, places, data_dir, master, registry)
}

fn is_up_running(data_dir: &Path) -> bool {
    matches!(DataDir::open(data_dir), Err(data_dir::Error::InUse { .. }))
}

/// The backups of a command beside `up`, whose API server leads to the nodes.
async fn beside_up(target: &Target, places: &Places, tasks: &Tasks) -> anyhow::Result<Backups> {
    let data_dir = target.data_dir()?;
    let store = target.connect().await?;
    let server = data_dir::api_address(&data_dir).context("the API server has not started")?;
    let client = members::admin_client(&data_dir, server.to_string(), tasks)?;
    let context = controller_runtime::Context::over_api(client.clone(), tasks, tasks);
    Ok(Backups {
        running: Some((context, Nodes::through(client))),
        ..of_command(places, &data_dir, store)?
    })
}

async fn stop(tasks: &Tasks) {
    tasks.stop();
    let _ = tasks.wait(STOP_TIMEOUT).await;
}

/// The bytes that backups must leave free in their folder.
pub(crate) async fn spare(backups: &Backups, data_dir: &Path, thresholds: &[Amount]) -> u64 {
    let (folder, data_dir) = (backups.snapshot_folder.clone(), data_dir.to_owned());
    let thresholds = thresholds.to_vec();
    let measure = move || spare_bytes(&folder, &data_dir, &thresholds);
    tokio::task::spawn_blocking(measure).await.unwrap_or(u64::MAX)
}

/// The same for a command, which does not know the node's flags.
async fn default_spare(backups: &Backups, data_dir: &Path) -> u64 {
    spare(backups, data_dir, &disk_thresholds(&Policy::default())).await
}

/// A line of a command's output.
fn describe(Outcome { title, version, pause, error, .. }: &Outcome) -> String {
    let last = version.as_ref().map_or_else(
        || "it has no version".to_owned(),
        |last| format!("its last version is {} of {:.0}", last.short_id(), last.time),
    );
    match (error, version, pause) {
        (Some(error), ..) => format!("{title} FAILED: {error}; {last}"),
        (None, Some(version), Some(pause)) => format!(
            "{title}: version {}, {} with {} new, paused for {}",
            version.short_id(),
            base::size::decimal(version.bytes),
            base::size::decimal(version.bytes_added),
            base::duration::format(*pause),
        ),
        (None, ..) => format!("{title}: {last}"),
    }
}

/// Prints a line that may quote a node or the name of a pod's file.
fn print(line: &str) -> std::io::Result<()> {
    use std::io::Write as _;
    writeln!(std::io::stdout(), "{}", base::text::printable_lines(line))
}
