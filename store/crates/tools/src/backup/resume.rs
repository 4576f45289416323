//! Where a new leader goes on in the cluster's timeline.
//!
//! | the timeline's newest point | the leader |
//! |---|---|
//! | is in its buffer or its log | continues from there |
//! | is older | starts again from a snapshot, after a gap |
//! | is not of its history, as after a data directory was rolled back | begins a new timeline |

use base::blocking::run_blocking;
use bucket::Location;
use store_engine::command;
use store_engine::logging;
use store_engine::wal::Tail;
use store_raft as raft;

use super::buffer::Relation;
use super::catalog::{Catalog, Snapshot};
use super::file::{self, Change, RECOVERED_BYTES_MAX, UNKNOWN_REVISION};
use super::service::Service;
use super::writer::{Base, Cursor, weight};
use super::{Error, Point, now};

/// How a timeline is continued.
pub(super) enum Resumption {
    Empty,
    /// Empty, although changes were saved there.
    Missing,
    GapAfter(Point),
    At(Box<Cursor>),
}

/// `None` if the timeline has another history than this member.
pub(super) async fn find(
    service: &Service<'_>,
    timeline: &Location,
    catalog: &Catalog,
) -> Result<Option<Resumption>, Error> {
    let member = service.member;
    let Some(nth) = catalog.head() else { return Ok(Some(Resumption::Empty)) };
    let head = &catalog.segments()[nth];
    let end = head.end;
    if end.entry >= member.monitor.buffer().next() {
        // A later leader may have written it. If this member still leads, it has applied all.
        let confirmed = member.raft.read_index().await;
        confirmed.map_err(|error| Error::Local(format!("cannot confirm the leader: {error}")))?;
    }

    let last_changes = match head.files.checked_sub(1) {
        Some(last) => file::read_changes(timeline, &head.name, last, end).await,
        None => Ok(Vec::new()),
    };
    let mut last_changes = match last_changes {
        Err(Error::Damaged { problem, .. }) => {
            logging::warn!(problem, "the backup's last file cannot be used");
            return Ok(Some(Resumption::GapAfter(end)));
        }
        last_changes => last_changes?,
    };

    let relation = member.monitor.buffer().relation(end, &last_changes);
    let mut cursor = Box::new(cursor(service, catalog, nth));
    match relation {
        Relation::Continues => return Ok(Some(Resumption::At(cursor))),
        Relation::Diverges => return Ok(None),
        Relation::Gap => {}
    }

    // The entries between the backup's end and the buffer may still be in the log.
    let log = member.monitor.log.clone();
    let base = member.monitor.buffer().base(now());
    let mut logged =
        run_blocking(move || read_log(&log, end.entry, base)).await.unwrap_or_default();
    cursor.recovered = logged.split_off(logged.partition_point(|it| it.at.entry <= end.entry));
    if logged
        .pop()
        .zip(last_changes.pop())
        .is_some_and(|(own, saved)| own.commands != saved.commands)
    {
        return Ok(None);
    }
    let is_seamless = cursor.recovered.first().is_some_and(|first| first.at.entry == end.entry + 1);
    Ok(Some(if is_seamless { Resumption::At(cursor) } else { Resumption::GapAfter(end) }))
}

/// The log's entries up to `last`, from `first` on or from where the log begins. `None` if they are
/// too large or cannot be read. Blocks.
///
/// The log has neither times nor revisions: all get the time of `last`, and only that has a revision.
fn read_log(log: &Tail, first: u64, last: Point) -> Option<Vec<Change>> {
    let entries = log.read(first, last.entry + 1, RECOVERED_BYTES_MAX).ok()?;
    let changes = entries.into_iter().map(|entry| {
        let at = Point { entry: entry.id.index, revision: UNKNOWN_REVISION, ..last };
        Some(Change { at, commands: command::encode(&raft::commands(entry).ok()?).into() })
    });
    let mut changes: Vec<Change> = changes.collect::<Option<_>>()?;

    changes.last_mut().filter(|newest| newest.at.entry == last.entry)?.at = last;
    file::fits(&changes).then_some(changes)
}

fn cursor(service: &Service<'_>, catalog: &Catalog, head: usize) -> Cursor {
    let segments = catalog.segments();
    let chain = catalog.chain(head);
    let end = segments[head].end;
    let first = &segments[chain[0]];
    let base = match first.snapshot {
        Snapshot::Complete { bytes, .. } if catalog.reach(head) == Ok(end) => {
            Some(Base { time: first.name.base.time, bytes })
        }
        _ => None,
    };
    let weight = chain.iter().map(|nth| weight(segments[*nth].files, segments[*nth].bytes)).sum();
    let segment = service.new_segment(end, Some(segments[head].name.id));
    Cursor { base, weight, ..Cursor::new(segment) }
}
