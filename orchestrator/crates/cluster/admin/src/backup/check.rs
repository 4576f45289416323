//! Reads a repository whole, for `snapshot verify` and `volume verify`, and tells the running
//! cluster what is damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{Instant, sleep, timeout};

use backup_state::catalog;
use volume_copies::backup::{KnownPlace, Locked, Repository};

use crate::backup::master::Master;
use crate::backup::print;
use crate::datastore::maintenance::Target;

/// How long a check waits for a prune to end.
const PRUNE_WAIT_MAX: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(500);
/// How long a command waits to record damage. A backup that is under way comes first.
const RECORD_WAIT_MAX: Duration = Duration::from_mins(1);

/// The result of checking one repository.
pub(crate) struct Checked {
    /// The ids of the versions that can be restored.
    pub(crate) sound: BTreeSet<String>,
    /// A line for each damaged file.
    pub(crate) damage: Vec<String>,
    /// The ids of the packs among them that have a wrong content.
    pub(crate) rotten: BTreeSet<String>,
    pub(crate) bytes: u64,
}

/// Where a check has found something else than the catalog says.
pub(crate) enum Suspects {
    /// The folders of these repositories, each with its rotten packs.
    Repositories(BTreeMap<String, BTreeSet<String>>),
    Everything,
}

/// Checks a repository, after waiting a while for a prune that has locked it.
pub(crate) async fn repository(repository: &Repository) -> anyhow::Result<Checked> {
    let began = Instant::now();
    let report = loop {
        match repository.check().await {
            Err(error) if error.is::<Locked>() && began.elapsed() < PRUNE_WAIT_MAX => {
                sleep(POLL).await
            }
            report => {
                break report.with_context(|| format!("cannot check {}", repository.url()))?;
            }
        }
    };

    let sound = report.versions.into_iter().filter(|(_, damaged)| damaged.is_none());
    Ok(Checked {
        sound: sound.map(|(version, _)| version.id).collect(),
        damage: report.damaged.iter().map(ToString::to_string).collect(),
        rotten: report.rotten,
        bytes: report.bytes,
    })
}

/// Marks the damage in the catalog of the cluster that runs here, which then saves that data again.
/// A cluster that does not run looks by itself when it starts.
pub(crate) async fn record(
    master: &Master,
    target: &Target,
    suspects: Suspects,
) -> anyhow::Result<()> {
    let url = master.flags.places.url(&master.data_dir)?;
    if !master.is_up_running() || KnownPlace::at(&master.data_dir, &url).is_none() {
        return Ok(());
    }

    let recorded = timeout(RECORD_WAIT_MAX, Box::pin(recheck(master, target, suspects))).await;
    match recorded.context("a backup is under way").flatten() {
        Ok(()) => Ok(()),
        Err(error) => print(&format!("warning: `status` does not show this result yet: {error:#}")),
    }
}

async fn recheck(master: &Master, target: &Target, suspects: Suspects) -> anyhow::Result<()> {
    let Some(backups) = master.backups(&target.connect().await?)? else { return Ok(()) };
    let catalog = backups.open_for_command().await?;
    let repositories = match suspects {
        Suspects::Repositories(repositories) => repositories,
        Suspects::Everything => {
            backups.recheck_newest_snapshot(&catalog).await?;
            let entries = catalog.stored.entries().await?;
            let folders = catalog::versions(&entries).map(|(_, files)| files.repository.clone());
            folders.map(|folder| (folder, BTreeSet::new())).collect()
        }
    };

    for (folder, rotten) in repositories {
        backups.recheck_repository(&catalog, &folder, rotten).await?;
    }
    Ok(())
}
