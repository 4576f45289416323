//! Reads the store's continuous backup, in `store/` below a folder of snapshots.

use std::io::Write as _;
use std::path::Path;

use anyhow::bail;

use bucket::Location;
use store::backup::{self, Bump, Error, Point, Restore, Timeline, Verified};
use volume_copies::backup::Place;

use crate::datastore::continuous::FOLDER;

pub(crate) use store::backup::Target;

pub(crate) const HOW_TO_CHOOSE: &str =
    "Name a timeline with --timeline, or for `up` with --restore-timeline";

/// The moment that is asked for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Wanted {
    pub(crate) target: Target,
    /// The timeline to read, which is needed only if several clusters have written to the folder.
    pub(crate) timeline: Option<String>,
}

impl Wanted {
    pub(crate) fn is_newest(&self) -> bool {
        self.target == Target::Newest && self.timeline.is_none()
    }
}

/// The timelines in a folder of snapshots, oldest first.
pub(crate) async fn timelines(place: &Place) -> anyhow::Result<Vec<Timeline>> {
    Ok(backup::list(&location(place)?).await?)
}

/// The last point of each range that can be restored, in all timelines or `only` in one.
pub(crate) fn ends(timelines: &[Timeline], only: Option<&String>) -> Vec<Point> {
    let chosen = timelines.iter().filter(|timeline| only.is_none_or(|name| timeline.name == *name));
    chosen.flat_map(|timeline| &timeline.windows).map(|window| window.last).collect()
}

/// Builds a store in `dir` from the changes, and returns the point that it holds. Its cluster id is
/// derived from `token`, and its revision is raised to at least `revision_min`.
pub(crate) async fn restore(
    place: &Place,
    wanted: &Wanted,
    dir: &Path,
    token: &str,
    revision_min: i64,
) -> anyhow::Result<Point> {
    let mut request = Restore::default();
    request.target = wanted.target;
    request.timeline.clone_from(&wanted.timeline);
    request.bump = Bump::AtLeast(revision_min);

    let location = location(place)?;
    let progress = &mut print_progress;
    let restored = store::offline::restore_backup(&location, &request, dir, token, progress).await;
    Ok(with_remedy(restored, &location, wanted.timeline.as_deref()).await?.point)
}

/// Replays all of a timeline in a folder below `scratch`.
pub(crate) async fn verify(
    place: &Place,
    timeline: Option<&str>,
    scratch: &Path,
) -> anyhow::Result<Verified> {
    let location = location(place)?;
    let verified = backup::verify(&location, timeline, scratch, &mut print_progress).await;
    with_remedy(verified, &location, timeline).await
}

fn location(place: &Place) -> anyhow::Result<Location> {
    Ok(place.location.below(FOLDER).encrypted(place.reading_passphrase()?))
}

/// Adds how to name a timeline, if the target is refused and none of several was `named`.
async fn with_remedy<T>(
    result: Result<T, Error>,
    location: &Location,
    named: Option<&str>,
) -> anyhow::Result<T> {
    if let Err(error @ Error::Target(_)) = &result
        && named.is_none()
        && backup::list(location).await.is_ok_and(|timelines| timelines.len() > 1)
    {
        bail!("{error}\n{HOW_TO_CHOOSE}");
    }
    Ok(result?)
}

fn print_progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", base::text::printable_lines(line));
}
