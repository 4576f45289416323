//! The commands for a continuous backup: `backup ls`, `backup verify`, and the part of
//! `snapshot restore` that reads one.

use std::path::{Path, PathBuf};

use base::size;
use clap::{Args, Subcommand};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};
use store_config::BackupPlace;

use super::print::{self, Format};
use super::restore::{Founder, NewStore, PART};
use super::unfinished::Unfinished;
use super::{Context, Failure};
use crate::backup::{self, Bump, Error, Location, Point, Progress, Restore, Restored};
use crate::backup::{Target, Timeline};

/// `store backup`
#[derive(Debug, Subcommand)]
pub(super) enum Backup {
    /// Lists the revisions and times that can be restored
    Ls(BackupPlace),
    /// Restores all of a timeline into a temporary directory, and compares it with what was recorded
    Verify {
        #[command(flatten)]
        place: BackupPlace,
        /// The timeline, as `store backup ls` names it [default: the newest]
        #[arg(long, value_name = "NAME")]
        timeline: Option<String>,
        /// Where the temporary directory is made; it needs the room of a data directory
        /// [default: TMPDIR, or /var/tmp]
        #[arg(long, value_name = "DIR")]
        temp_dir: Option<PathBuf>,
    },
}

impl Backup {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        let (Self::Ls(place) | Self::Verify { place, .. }) = &self;
        let location = place.open().map_err(Failure::arguments)?;
        let location = location.ok_or_else(|| Failure::arguments("--backup-url is required"))?;
        let is_json = context.format == Format::Json;
        let Self::Verify { timeline, temp_dir, .. } = self else {
            let timelines = block_on(backup::list(&location))?;
            if timelines.is_empty() {
                return Err(Failure::new(format!("there is no backup in {}", location.url(""))));
            }
            return if is_json { print_json(&timelines) } else { print_table(&timelines) };
        };
        // /tmp is often memory.
        let scratch = temp_dir.or_else(|| std::env::var_os("TMPDIR").map(PathBuf::from));
        let scratch = scratch.unwrap_or_else(|| "/var/tmp".into());
        let progress = &mut Context::report;
        let backup::Verified { timeline, snapshots, gaps, newest, hash } =
            block_on(backup::verify(&location, timeline.as_deref(), &scratch, progress))?;
        print::line(&if is_json {
            let newest = point_json(newest);
            json!({"timeline": timeline, "snapshots": snapshots, "gaps": gaps, "newest": newest,
                "hash": hash})
            .to_string()
        } else {
            format!(
                "timeline {timeline} can be restored up to {newest}\n\
                 snapshots: {snapshots}, gaps: {gaps}, HashKV: {hash}"
            )
        })
    }
}

fn block_on<T>(work: BoxFuture<'_, Result<T, Error>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(work)?)
}

fn point_json(point: Point) -> Value {
    json!({"entry": point.entry, "revision": point.revision, "time": point.time.to_string()})
}

fn print_json(timelines: &[Timeline]) -> Result<(), Failure> {
    let timelines = timelines.iter().map(|timeline| {
        let Timeline { name, windows, snapshots, bytes, problems, heartbeat, .. } = timeline;
        let windows = windows.iter().map(
            |window| json!({"first": point_json(window.first), "last": point_json(window.last)}),
        );
        json!({"timeline": name, "windows": Value::from_iter(windows), "snapshots": snapshots,
            "bytes": bytes, "problems": problems, "heartbeat": heartbeat.map(|it| it.to_string())})
    });
    print::line(&Value::from_iter(timelines).to_string())
}

fn print_table(timelines: &[Timeline]) -> Result<(), Failure> {
    let heads = ["TIMELINE", "REVISIONS", "FROM", "TO", "SNAPSHOTS", "SIZE", "HEARTBEAT"];
    let mut rows = vec![heads.map(String::from)];
    for timeline in timelines {
        let heartbeat = timeline.heartbeat.map_or_else(|| "-".to_owned(), |it| format!("{it:.0}"));
        let mut totals = [timeline.snapshots.to_string(), size::binary(timeline.bytes), heartbeat];
        let windows = timeline.windows.iter().map(|backup::Window { first, last }| {
            let revisions = format!("{}-{}", first.revision, last.revision);
            [revisions, first.time.to_string(), last.time.to_string()]
        });
        let nothing = timeline.windows.is_empty().then(|| ["none", "-", "-"].map(String::from));
        for [revisions, from, to] in windows.chain(nothing) {
            let [snapshots, bytes, heartbeat] = std::mem::take(&mut totals);
            rows.push([timeline.name.clone(), revisions, from, to, snapshots, bytes, heartbeat]);
        }
    }
    print::line(base::table::render(rows).trim_end())?;
    for problem in timelines.iter().flat_map(|timeline| &timeline.problems) {
        Context::report(&format!("warning: {problem}"));
    }
    Ok(())
}

/// The flags of `store snapshot restore` that choose a point of a continuous backup.
#[derive(Debug, Args)]
#[command(next_help_heading = "From a continuous backup, by default its newest point")]
pub(super) struct Source {
    #[command(flatten)]
    pub(super) place: BackupPlace,
    /// Restore this revision, which must not be compacted
    #[arg(long, value_name = "N", group = "point")]
    pub(super) revision: Option<i64>,
    /// Restore this moment, like 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", group = "point", requires = "backup_url")]
    time: Option<Timestamp>,
    /// Restore up to this log entry
    #[arg(long, value_name = "N", group = "point", requires = "backup_url")]
    entry: Option<u64>,
    /// The timeline, as `store backup ls` names it, if several hold the point
    #[arg(long, value_name = "NAME", requires = "backup_url")]
    timeline: Option<String>,
}

impl Source {
    pub(super) fn restore(
        self,
        location: &Location,
        new: &NewStore,
        bump: Option<u64>,
    ) -> Result<(), Failure> {
        let target = self.revision.map(Target::Revision).or_else(|| self.time.map(Target::Time));
        let target = target.or_else(|| self.entry.map(Target::Entry)).unwrap_or_default();
        let bump = bump.map_or(Bump::PastBackup, Bump::By);
        let request = Restore { timeline: self.timeline, target, bump };
        let has_others = new.founder()?.cluster.voters.len() > 1;
        let Restored { timeline, point, revision } =
            block_on(Box::pin(fill(location, &request, new, &mut Context::report)))?;
        let data_dir = new.data_dir();
        Context::report(&format!(
            "restored {point} of timeline {timeline} into {}",
            data_dir.display()
        ));
        if revision > point.revision {
            Context::report(&format!(
                "the revision is now {revision}, and all before is compacted"
            ));
        }
        if has_others {
            // The newest point and the default bump change once the first members are running.
            let point_flag = match target {
                Target::Revision(revision) => format!("--revision {revision}"),
                _ => format!("--entry {}", point.entry),
            };
            Context::report(&format!(
                "restore the other members with: --timeline {timeline} {point_flag} \
                 --bump-revision {}",
                revision - point.revision
            ));
        }
        Ok(())
    }
}

/// Makes the data directory of a new cluster with one member from a continuous backup, as
/// `store snapshot restore --backup-url` does. The token makes the cluster's id.
///
/// The directory must be missing or empty. After an error nothing is left in it.
pub fn restore_backup<'a>(
    location: &'a Location,
    request: &'a Restore,
    data_dir: &'a Path,
    cluster_token: &'a str,
    progress: Progress<'a>,
) -> BoxFuture<'a, Result<Restored, Error>> {
    Box::pin(async move {
        fill(location, request, &NewStore::alone(data_dir, cluster_token), progress).await
    })
}

async fn fill(
    location: &Location,
    request: &Restore,
    new: &NewStore,
    progress: Progress<'_>,
) -> Result<Restored, Error> {
    let local = |failure: Failure| Error::Local(failure.text);
    let Founder { identity, cluster } = new.founder().map_err(local)?;
    let unfinished: Unfinished = new.begin().map_err(local)?;
    let part = unfinished.member().join(PART);
    let restored = backup::restore(location, request, &part, (identity, cluster), progress).await?;
    unfinished.finish().map_err(local)?;
    Ok(restored)
}
