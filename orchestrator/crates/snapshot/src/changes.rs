//! Reads the store's continuous backup, in `store/` below a folder of snapshots.

use std::io::Write as _;
use std::path::Path;

use anyhow::anyhow;

use bucket::Location;
use cluster_store::continuous::FOLDER;
use store::backup::{self, Bump, Error, Point, Restore, Timeline, Verified};

pub(crate) use store::backup::Target;

/// The moment that is asked for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Wanted {
    pub(crate) target: Target,
    /// Needed only if several clusters have written to the folder.
    pub(crate) timeline: Option<String>,
}

impl Wanted {
    pub(crate) fn is_newest(&self) -> bool {
        self.target == Target::Newest && self.timeline.is_none()
    }
}

/// The timelines in a folder of snapshots, oldest first.
pub(crate) async fn timelines(folder: &Location) -> anyhow::Result<Vec<Timeline>> {
    Ok(backup::list(&folder.below(FOLDER)).await?)
}

/// The last point of each range that can be restored.
pub(crate) fn ends(timelines: &[Timeline]) -> impl Iterator<Item = Point> {
    timelines.iter().flat_map(|timeline| &timeline.windows).map(|window| window.last)
}

/// Makes a store in `dir` with the cluster id of `token` and the revision `raised`. Returns the
/// point that it holds.
pub(crate) async fn restore(
    folder: &Location,
    wanted: &Wanted,
    dir: &Path,
    (token, raised): (&str, i64),
) -> anyhow::Result<Point> {
    let mut request = Restore::default();
    request.target = wanted.target;
    request.timeline.clone_from(&wanted.timeline);
    request.bump = Bump::AtLeast(raised);
    let (location, progress) = (folder.below(FOLDER), &mut print_progress);
    let restored = store::offline::restore_backup(&location, &request, dir, token, progress).await;
    Ok(restored.map_err(with_remedy)?.point)
}

/// Replays all of a timeline in a folder below `scratch`.
pub(crate) async fn verify(
    folder: &Location,
    timeline: Option<&str>,
    scratch: &Path,
) -> anyhow::Result<Verified> {
    let location = folder.below(FOLDER);
    backup::verify(&location, timeline, scratch, &mut print_progress).await.map_err(with_remedy)
}

fn with_remedy(error: Error) -> anyhow::Error {
    match &error {
        Error::Target(text) if text.contains("choose a timeline") => {
            anyhow!("{error}\nName it with --timeline, or for `up` with --restore-timeline")
        }
        _ => error.into(),
    }
}

fn print_progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", base::text::printable_lines(line));
}

/// The ranges that can be restored, for `snapshot ls`; empty without a backup.
pub(crate) fn table(timelines: &[(Location, Vec<Timeline>)]) -> String {
    let mut rows = vec![["TIMELINE", "FROM", "TO", "REVISIONS", "LOCATION"].map(str::to_owned)];
    let mut warnings = String::new();
    for (folder, timelines) in timelines {
        for Timeline { name, windows, problems, .. } in timelines {
            rows.extend(windows.iter().map(|backup::Window { first, last }| {
                let revisions = format!("{}-{}", first.revision, last.revision);
                let [from, to] = [first, last].map(|point| point.time.to_string());
                [name.clone(), from, to, revisions, folder.url("")]
            }));
            warnings.extend(problems.iter().map(|problem| format!("warning: {problem}\n")));
        }
    }
    if rows.len() == 1 { warnings } else { format!("\n{}{warnings}", base::table::render(rows)) }
}
