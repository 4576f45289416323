//! Requests to the watch hub, and the messages it queues for clients.

use std::sync::Arc;

use store_engine::command::{EventKind, KeyRange, Revision};

use super::group::{Form, Group};

/// Names one client's Watch call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub usize);

/// Which kinds of change a watcher does not want.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Leave out writes.
    pub no_put: bool,
    /// Leave out deletions.
    pub no_delete: bool,
}

impl Filters {
    pub(super) fn pass(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// A request for a watcher.
#[derive(Clone, Debug)]
pub struct Create {
    /// The keys to watch.
    pub range: KeyRange,
    /// The first revision wanted; zero is "from now".
    pub start: Revision,
    /// The id wanted; zero lets the hub choose.
    pub id: i64,
    /// The kinds of event to leave out.
    pub filters: Filters,
    /// With or without previous values.
    pub form: Form,
    /// Large revisions may be sent in pieces.
    pub fragment: bool,
    /// Send periodic progress notifications while there are no events.
    pub progress: bool,
}

/// Why a watcher was not created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CreateRefusal {
    /// Permission denied, with the message for the client.
    Denied(String),
    /// No key can be in the range.
    EmptyRange,
    /// The id is taken on this stream.
    DuplicateId,
    /// The start revision is negative, which is reported as compacted.
    NegativeStart,
    /// The stream holds as many watchers as it may.
    TooMany,
}

/// A message in a stream's outbox.
#[derive(Clone, Debug)]
pub enum Message {
    /// The watcher was created.
    Created { id: i64, revision: Revision },
    /// The watcher was not created.
    Refused { reason: CreateRefusal, revision: Revision },
    /// The client canceled the watcher.
    Canceled { id: i64, revision: Revision },
    /// The watcher was canceled because its next revision is compacted.
    Compacted { id: i64, compacted: Revision },
    /// Everything up to the revision has been sent; `None` speaks for the whole stream.
    Progress { id: Option<i64>, revision: Revision },
    /// Changes of one revision.
    ///
    /// `now` is for the header: with this message the watcher has all its events up to that revision.
    Events {
        id: i64,
        group: Arc<Group>,
        picks: EventSelection,
        form: Form,
        fragment: bool,
        now: Revision,
    },
}

/// Which events of a group a watcher gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventSelection {
    /// All events.
    All,
    /// The events at these indices, ascending.
    Some(Box<[u32]>),
}

impl EventSelection {
    /// Selects the events at these ascending indices; `None` if there are none.
    pub(super) fn of(matches: Vec<u32>, group: &Group) -> Option<Self> {
        match matches.len() {
            0 => None,
            all if all == group.events().len() => Some(Self::All),
            _ => Some(Self::Some(matches.into_boxed_slice())),
        }
    }

    /// The number of selected events.
    pub fn count(&self, group: &Group) -> usize {
        match self {
            Self::All => group.events().len(),
            Self::Some(some) => some.len(),
        }
    }

    /// The indices of the selected events in their group.
    pub fn indices(&self, group: &Group) -> impl Iterator<Item = usize> {
        let (all, some) = match self {
            Self::All => (0..group.events().len(), &[][..]),
            Self::Some(some) => (0..0, &some[..]),
        };
        all.chain(some.iter().map(|place| *place as usize))
    }
}

/// The state of a stream after its messages were taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeResult {
    /// The outbox is empty and no watcher lags.
    pub idle: bool,
}

/// The history that the lagging watchers of a stream need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// The first revision to read.
    pub from: Revision,
    /// At least one of the watchers wants previous values.
    pub with_previous: bool,
}
