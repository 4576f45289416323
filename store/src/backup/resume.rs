//! Where a new leader goes on with the backup.
//!
//! | the newest point of the cluster's timeline | the leader |
//! |---|---|
//! | is in its buffer | continues from there |
//! | is older | starts again from a snapshot, after a gap |
//! | is not of its history, as after a data directory was rolled back | begins a new timeline |

use super::buffer::Relation;
use super::catalog::{Catalog, Snapshot};
use super::listing::{self, Extent};
use super::writer::{Base, Cursor, weight};
use super::{Error, Service, file, names, now};

/// The timeline to write to, and the end of its changes if they can be continued.
pub(super) async fn find(service: &Service) -> Result<(String, Option<Cursor>), Error> {
    let location = &service.config.location;
    let fresh = || (names::timeline(now(), service.random.salt()), None);
    let Some(name) = (service.owner)().timeline(location).await? else { return Ok(fresh()) };
    let timeline = location.below(&name);
    let catalog = listing::catalog(&timeline, Extent::Recent).await?;
    let Some(nth) = catalog.head() else { return Ok((name, None)) };
    let head = &catalog.segments()[nth];
    if head.end.entry >= service.monitor.buffer().next() {
        // A later leader may have written it. If this member still leads, it has applied all.
        let confirmed = service.raft.read_index().await;
        confirmed.map_err(|error| Error::Local(format!("cannot confirm the leader: {error}")))?;
    }
    let last_changes = match head.files.checked_sub(1) {
        Some(last) => file::read_changes(&timeline, &head.name, last, head.end).await,
        None => Ok(Vec::new()),
    };
    let relation = match last_changes {
        Ok(last_changes) => service.monitor.buffer().relation(head.end, &last_changes),
        Err(Error::Damaged { problem, .. }) => {
            tracing::warn!(problem, "the backup's last file cannot be used");
            Relation::Gap
        }
        Err(error) => return Err(error),
    };
    match relation {
        Relation::Continues => Ok((name, Some(cursor(service, &catalog, nth)))),
        Relation::Gap => {
            service.report_gap(head.end);
            Ok((name, None))
        }
        Relation::Diverges => {
            tracing::warn!(
                timeline = name,
                "the backup has another history; a new timeline begins"
            );
            Ok(fresh())
        }
    }
}

fn cursor(service: &Service, catalog: &Catalog, head: usize) -> Cursor {
    let segments = catalog.segments();
    let (chain, end) = (catalog.chain(head), segments[head].end);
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
