//! Reads past events from a revision on, for lagging watchers.
//!
//! Recent revisions come from the memtables' logs, shared and ready-made; older ones are put
//! together from the history. Which of the two serves a revision cannot be seen in the
//! response.

use std::sync::Arc;

use bytes::Bytes;

use super::{memtable::Logged, tables::Tables};
use crate::{
    command::{Event, EventKind, KeyValue, Revision, RevisionEvents},
    fault::Fault,
    limits::REPLACED_BYTES_MAX,
    machine::{
        auth::spans::Spans,
        rows::{Meta, Rows as _, Version},
        size::ChangeMeta,
    },
};

/// How much history to give at once. At least one revision is given, however large.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub revisions: usize,
    pub bytes: usize,
}

/// A part of the history.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Consecutive revisions, oldest first.
    pub revised: Vec<Arc<RevisionEvents>>,
    /// Where to go on; beyond the view's revision when there is no more.
    pub next: Revision,
}

/// Reads from `from` to at most `upto`; `from` has been checked to be retained. What was replaced
/// may be left out unless it is wanted.
pub(super) fn read(
    tables: &Tables,
    from: Revision,
    upto: Revision,
    compacted: Revision,
    budget: Budget,
    with_replaced: bool,
) -> Result<History, Fault> {
    let mut history = History { revised: Vec::new(), next: from };
    let mut bytes = 0;
    while history.next <= upto && history.revised.len() < budget.revisions.max(1) {
        let wanted = budget.revisions.max(1) - history.revised.len();
        let more = if tables.first_logged().is_some_and(|first| history.next >= first) {
            tables.logged(history.next, wanted.min(128))
        } else {
            let left = budget.bytes.saturating_sub(bytes);
            present(tables, history.next, wanted, left)?
        };
        // An import may have raised the revision and compacted up to it, so that nothing is there.
        let begins_after = more.first().is_none_or(|first| first.revised.revision > compacted);
        if history.next == compacted && begins_after {
            history.next = compacted.next();
            continue;
        }
        if more.first().is_none_or(|first| first.revised.revision != history.next) {
            return Err(lacks(history.next));
        }
        for logged in more.into_iter().take_while(|logged| logged.revised.revision <= upto) {
            if logged.revised.revision != history.next {
                return Err(lacks(history.next));
            }
            let revised = complete(tables, logged, compacted, with_replaced)?;
            bytes += size(&revised);
            history.next = revised.revision.next();
            history.revised.push(revised);
            if bytes >= budget.bytes {
                return Ok(history);
            }
        }
    }
    Ok(history)
}

/// The events that a large delete has for the `watched` keys.
pub(super) fn read_deleted(
    tables: &Tables,
    revision: Revision,
    watched: &Spans,
) -> Result<RevisionEvents, Fault> {
    let mut events = Vec::new();
    let mut replaced_bytes = 0;
    let mut add = |key: &[u8], meta: &Meta| -> Result<bool, Fault> {
        if meta.at.main == revision && watched.contains(key) {
            let key = Bytes::copy_from_slice(key);
            let prev = match replaced_bytes <= REPLACED_BYTES_MAX {
                true => replaced(tables, &key, meta.links.prev)?,
                false => None,
            };
            replaced_bytes += prev.as_ref().map_or(0, |prev| prev.value.len());
            let kv = KeyValue { key, modified: revision, ..KeyValue::default() };
            events.push(Event { kind: EventKind::Delete, kv, prev });
        }
        Ok(true)
    };

    // While the delete is pending, only its watched parts are read.
    if let Some(pending) = &tables.base.pending {
        for part in watched.within(&pending.range) {
            pending.tombstones(&part, &mut add)?;
        }
    } else {
        tables.versions(revision, revision, &mut |row| add(row.key, &row.meta))?;
    }

    let bare = replaced_bytes > REPLACED_BYTES_MAX;
    if bare {
        events.iter_mut().for_each(|event| event.prev = None);
    }
    Ok(RevisionEvents { revision, events, bare })
}

fn lacks(revision: Revision) -> Fault {
    Fault::Damaged(format!("the history lacks revision {revision}"))
}

/// Adds what a revision has replaced, if that is wanted and not there. At the compacted revision it
/// is forgotten, though memory may still have it.
fn complete(
    tables: &Tables,
    logged: Logged,
    compacted: Revision,
    with_replaced: bool,
) -> Result<Arc<RevisionEvents>, Fault> {
    let Logged { revised, traces } = logged;
    let is_forgotten = revised.revision <= compacted;
    let is_missing = revised.bare && with_replaced;
    if !is_forgotten && !is_missing {
        return Ok(revised);
    }
    let mut revised = Arc::unwrap_or_clone(revised);
    revised.bare = false;
    for (event, trace) in revised.events.iter_mut().zip(&*traces) {
        event.prev = match is_forgotten {
            true => None,
            false => replaced(tables, &event.kv.key, trace.links.prev)?,
        };
    }
    Ok(Arc::new(revised))
}

/// The version of a key that another one came after, if it was live.
fn replaced(tables: &Tables, key: &Bytes, at: Version) -> Result<Option<KeyValue>, Fault> {
    let found = match at {
        Version::NONE => None,
        at if at.main > tables.stored() => tables.get(key, at.main)?,
        at => tables.version(at)?.map(|found| (found.meta, found.value)),
    };
    let live = found.filter(|(meta, _)| !meta.is_tombstone());
    Ok(live.map(|(meta, value)| meta.with(key.clone(), value)))
}

/// Revisions put together from versions, without what they replaced.
fn present(
    tables: &Tables,
    from: Revision,
    revisions_max: usize,
    bytes_max: usize,
) -> Result<Vec<Logged>, Fault> {
    let mut found: Vec<(RevisionEvents, Vec<ChangeMeta>)> = Vec::new();
    let mut bytes = 0;
    tables.versions(from, tables.stored(), &mut |row| {
        let revision = row.meta.at.main;
        if found.last().is_none_or(|(last, _)| last.revision != revision) {
            if found.len() == revisions_max || bytes >= bytes_max && !found.is_empty() {
                return Ok(false);
            }
            found.push((RevisionEvents { revision, events: Vec::new(), bare: true }, Vec::new()));
        }
        let key = Bytes::copy_from_slice(row.key);
        bytes += row.key.len() + row.value.len();
        let event = if row.meta.is_tombstone() {
            let kv = KeyValue { key, modified: revision, ..KeyValue::default() };
            Event { kind: EventKind::Delete, kv, prev: None }
        } else {
            Event { kind: EventKind::Put, kv: row.meta.with(key, row.value()), prev: None }
        };
        let (revised, traces) = found.last_mut().expect("pushed above");
        revised.events.push(event);
        traces.push(ChangeMeta { links: row.meta.links, dead: row.dead });
        Ok(true)
    })?;
    let logged = |(revised, traces): (RevisionEvents, Vec<ChangeMeta>)| Logged {
        revised: Arc::new(revised),
        traces: traces.into(),
    };
    Ok(found.into_iter().map(logged).collect())
}

fn size(revised: &RevisionEvents) -> usize {
    let kv_size = |kv: &KeyValue| kv.key.len() + kv.value.len();
    revised
        .events
        .iter()
        .map(|event| kv_size(&event.kv) + event.prev.as_ref().map_or(0, kv_size))
        .sum()
}
