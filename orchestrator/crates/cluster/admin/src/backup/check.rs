//! Reads a repository whole, for `snapshot verify` and `volume verify`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{Instant, sleep};

use volume_copies::backup::{Locked, Repository};

/// How long a check waits for a prune to end.
const PRUNE_WAIT_MAX: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(500);

/// The result of checking one repository.
pub(crate) struct Checked {
    /// The ids of the versions that can be restored.
    pub(crate) sound: BTreeSet<String>,
    /// A line for each damaged file.
    pub(crate) damage: Vec<String>,
    pub(crate) bytes: u64,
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
        bytes: report.bytes,
    })
}
