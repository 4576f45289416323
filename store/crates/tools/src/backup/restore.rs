//! Restores a point of a backup into the database of a new cluster's member.

use std::path::Path;
use std::time::Duration;

use base::blocking::run_blocking;
use bucket::Location;
use store_engine::command::Revision;
use store_engine::engine::Identity;
use store_engine::fault::Fault;
use store_etcd_files::{NewCluster, REVISION_MAX};
use store_raft as raft;
use tokio::time::{Instant, sleep};

use super::claim::Superseded;
use super::home::Origin;
use super::listing::Listed;
use super::outages::Outages;
use super::replay::Replay;
use super::{Error, Point, Progress, Target, home, listing, now, select};

/// Four months of writes at 100,000 a second. The raised revision is a multiple of this, so it
/// stays the same while the former cluster writes on.
const BUMP_STEP: i64 = 1_000_000_000_000;
/// The time in which a running store usually saves a change.
const SAVING_TIME: Duration = Duration::from_secs(3);

/// What to restore. The default is the newest point, with a raised revision.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Restore {
    /// Needed only if several timelines hold the target.
    pub timeline: Option<String>,
    pub target: Target,
    pub bump: Bump,
}

/// How the revision is raised. All history before the new revision then counts as compacted, so a
/// client that knows a revision of the former cluster has to read anew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bump {
    /// Far beyond every revision of every timeline in the backup.
    #[default]
    PastBackup,
    /// To this revision, or just beyond those of the backup if that is more.
    AtLeast(i64),
    /// By so much. 0 leaves revisions and history as they were.
    By(u64),
}

/// What was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    pub timeline: String,
    pub point: Point,
    /// The revision of the new store.
    pub revision: i64,
}

/// Fills the database directory `directory`. After an error what is there is of no use.
pub(crate) async fn restore(
    location: &Location,
    request: &Restore,
    directory: &Path,
    member: (Identity, NewCluster),
    progress: Progress<'_>,
) -> Result<Restored, Error> {
    // A change that is on its way must not look like an idle moment.
    if let Target::Time(time) = request.target
        && let Ok(age) = Duration::try_from(now().duration_since(time))
    {
        sleep(SAVING_TIME.saturating_sub(age)).await;
    }

    let outages = Outages::new(progress);
    let location = outages.patient(location);
    let mut progress = |line: &str| outages.report(line);
    tokio::select! {
        restored = rebuild(&location, request, directory, member, &mut progress) => restored,
        never = outages.report_failures() => match never {},
    }
}

async fn rebuild(
    location: &Location,
    request: &Restore,
    directory: &Path,
    (identity, cluster): (Identity, NewCluster),
    progress: Progress<'_>,
) -> Result<Restored, Error> {
    let timelines = existing_timelines(location).await?;
    let segments = timelines.iter().flat_map(|timeline| timeline.catalog.segments());
    let highest = segments.map(|segment| segment.end.revision).max().unwrap_or(0);
    let origin = Origin {
        is_encrypted: location.passphrase().is_some(),
        supersedes: superseded(&timelines),
    };

    let (name, catalog, target) =
        select::timeline(timelines, request.timeline.as_deref(), request.target)?;
    if let (Target::Time(time), Target::Entry(_)) = (request.target, target) {
        progress(&format!(
            "the last saved change is before {time}: the store was idle, or saved no more"
        ));
    }

    let timeline = location.below(&name);
    let directory = directory.to_owned();
    let checks_digest = false;
    let reported = Instant::now();
    let mut replay =
        Replay { timeline, catalog, directory, identity, checks_digest, progress, reported };
    // An older snapshot may lead to the same point as a damaged one. Each round rules out a file.
    let store = loop {
        let route = select::route(&replay.catalog, target)?;
        if let Some(store) = replay.run(&route, target).await? {
            break store;
        }
    };

    if let Some(warning) = crate::alarms::kept_nospace(store.engine.reader().view().alarms()) {
        (replay.progress)(warning);
    }

    let point = store.at;
    let revision = request.bump.revision(point.revision, highest)?;
    let raised = (revision > point.revision).then_some(Revision(revision));
    let state = raft::bootstrap_state(cluster.voters, cluster.at);
    run_blocking(move || store.engine.found_cluster(cluster.at.index, state, raised)).await?;

    let directory = replay.directory;
    let recorded = run_blocking(move || home::write_origin(&directory, &origin)).await;
    recorded
        .map_err(|error| Fault::io("record the origin of the restored data".to_owned(), error))?;
    Ok(Restored { timeline: name, point, revision })
}

/// The timelines whose place a restored cluster takes. One without a claim counts only if another
/// has superseded it, since nothing shows whether its idle writer lives.
fn superseded(timelines: &[Listed]) -> Superseded {
    let claims = timelines.iter().filter_map(|timeline| timeline.claim.as_ref());
    let mut superseded: Superseded = claims.flat_map(|claim| claim.supersedes.clone()).collect();

    let claimed = timelines.iter().filter(|timeline| timeline.claim.is_some());
    superseded.extend(claimed.filter_map(|it| Some((it.name.clone(), it.position()?))));
    superseded
}

pub(super) async fn existing_timelines(location: &Location) -> Result<Vec<Listed>, Error> {
    let timelines = listing::timelines(location).await?;
    if timelines.is_empty() {
        return Err(Error::Target(format!("there is no backup in {}", location.url(""))));
    }
    Ok(timelines)
}

impl Bump {
    /// The new revision, for a point at `restored` in a backup that goes up to `highest`.
    pub(crate) fn revision(self, restored: i64, highest: i64) -> Result<i64, Error> {
        let revision = match self {
            Self::PastBackup => (highest / BUMP_STEP + 2).saturating_mul(BUMP_STEP),
            Self::AtLeast(least) => least.max(highest.saturating_add(1)),
            Self::By(amount) => restored.saturating_add_unsigned(amount),
        };
        let too_high = || {
            Error::Target(format!(
                "revision {restored} cannot be bumped beyond the largest possible revision"
            ))
        };
        Some(revision).filter(|revision| *revision <= REVISION_MAX).ok_or_else(too_high)
    }
}
