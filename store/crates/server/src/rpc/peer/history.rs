//! Detects a peer that has the right cluster id and member id, but another history.
//!
//! Those ids follow from flags, so they outlive a lost disk or a restore. Raft takes two logs for
//! equal up to an entry with the same term and index, and would silently splice two histories.
//! So the headers of every call carry two more numbers, and a mismatch in either refuses it:
//!
//! - The *history id* identifies the state that the log started from (`node/history`). It separates
//!   members that have never met, such as those restored from different backups. A member that
//!   does not know it, like one that joins, adopts it from a peer.
//! - The *incarnation* is drawn for each data directory, and members remember each other's. It
//!   reveals that a member's data were replaced, even if the history ids are equal or unknown.
//!
//! Both are learned only from a caller that is ready. Before that a member may lose its data and
//! start again (`cluster/join`). Older releases send neither, and are admitted.
//!
//! A mismatch does not say which side is wrong: `cluster/fence` decides that.

mod record;

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::HeaderMap;
use parking_lot::Mutex;
use store_engine::command::Revision;
use store_engine::fault::{Fault, StopReason};
use store_engine::wal::Disk;
use tokio::sync::{Notify, watch};

pub use self::record::HistoryRecord;
use super::{number, set_number};

const ID: &str = "store-history-id";
const INCARNATION_FROM: &str = "store-incarnation-from";
/// The recipient's incarnation, as the sender remembers it.
const INCARNATION_TO: &str = "store-incarnation-to";
/// Holds [`History::process`]. Older releases do not send it.
pub(super) const PROCESS: &str = "store-process-id";
const READY: &str = "store-member-ready";
/// The sender has confirmed a quorum since the recipient refused it.
pub(super) const CHALLENGE: &str = "store-history-challenge";
/// The challenger's revision. Older releases do not send it.
pub(super) const REVISION: &str = "store-history-revision";

/// This member's history, and its conflicts with peers.
pub struct History {
    pub record: watch::Sender<HistoryRecord>,
    /// The members that have refused a call for its history, and whether they have also removed
    /// this member.
    pub refusals: watch::Sender<BTreeMap<u64, bool>>,
    /// Notified when a peer with another history reports that it has a quorum.
    pub challenged: Notify,
    /// That peer's revision, if it has named it.
    pub challenger_revision: watch::Sender<Option<Revision>>,
    /// Why this member must stop.
    pub verdict: watch::Sender<Option<StopReason>>,
    /// This process was started with `--force-new-cluster`. Only then can the members that it has
    /// removed still challenge it: a restart without the flag makes their removal final.
    pub is_forced: bool,
    /// Drawn at each start. It tells apart two processes that run on copies of one data directory.
    pub process: Option<u64>,
    is_ready: AtomicBool,
    /// Weak, because the disk holds the directory's lock and connections may outlive the member.
    /// `None` for a store in memory.
    disk: Mutex<Option<Weak<dyn Disk>>>,
}

impl History {
    pub fn new(record: HistoryRecord, disk: Option<Weak<dyn Disk>>) -> Self {
        Self {
            record: watch::Sender::new(record),
            refusals: watch::Sender::default(),
            challenged: Notify::new(),
            challenger_revision: watch::Sender::default(),
            verdict: watch::Sender::default(),
            is_forced: false,
            process: None,
            is_ready: false.into(),
            disk: Mutex::new(disk),
        }
    }

    /// From now on peers remember this member's incarnation.
    pub fn set_ready(&self) {
        self.is_ready.store(true, Relaxed);
    }

    /// Writes the record. Blocks.
    pub fn save(&self) -> Result<(), Fault> {
        let disk = self.disk.lock();
        let record = self.record.borrow().clone();
        disk.as_ref().and_then(Weak::upgrade).map_or(Ok(()), |disk| record.write(&*disk))
    }

    /// Forgets the incarnations of members that are gone.
    pub(crate) fn forget(&self, is_gone: impl Fn(u64) -> bool) {
        self.record.send_if_modified(|record| {
            record.peers.extract_if(.., |id, _| is_gone(*id)).count() > 0
        });
    }

    /// Adds this member's history to the headers of a call.
    pub(super) fn address(&self, headers: &mut HeaderMap, to: u64) {
        let record = self.record.borrow();
        for (name, number) in [
            (ID, record.id),
            (INCARNATION_FROM, Some(record.incarnation)),
            (INCARNATION_TO, record.peers.get(&to).copied()),
            (PROCESS, self.process),
            (READY, self.is_ready.load(Relaxed).then_some(1)),
        ] {
            if let Some(number) = number {
                set_number(headers, name, number);
            }
        }
    }

    /// Whether the sender of a call has another history.
    pub(super) fn is_foreign(&self, headers: &HeaderMap, from: u64) -> bool {
        let record = self.record.borrow();
        let differs = |name, known: Option<u64>| {
            number(headers, name).zip(known).is_some_and(|(sent, known)| sent != known)
        };
        differs(ID, record.id)
            || differs(INCARNATION_FROM, record.peers.get(&from).copied())
            || differs(INCARNATION_TO, Some(record.incarnation))
    }

    /// Records a refused call, if it is a challenge.
    pub(super) fn record_challenge(&self, headers: &HeaderMap) {
        if headers.contains_key(CHALLENGE) {
            let revision = headers.get(REVISION).and_then(|text| text.to_str().ok()?.parse().ok());
            self.challenger_revision.send_replace(revision.map(Revision));
            self.challenged.notify_one();
        }
    }

    /// Records the sender's incarnation and the history id from an admitted call.
    pub(super) fn record_sender(&self, headers: &HeaderMap, from: u64) {
        if !headers.contains_key(READY) {
            return;
        }
        let Some(incarnation) = number(headers, INCARNATION_FROM) else { return };

        self.record.send_if_modified(|record| {
            let before = (record.id, record.peers.len());
            record.id = record.id.or_else(|| number(headers, ID));
            if record.peers.len() < record::PEERS_MAX {
                record.peers.entry(from).or_insert(incarnation);
            }
            before != (record.id, record.peers.len())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Member = (u64, History);

    fn starting(member: u64, id: Option<u64>, incarnation: u64) -> Member {
        (member, History::new(HistoryRecord { id, incarnation, ..Default::default() }, None))
    }

    fn ready(member: u64, id: Option<u64>, incarnation: u64) -> Member {
        let member = starting(member, id, incarnation);
        member.1.set_ready();
        member
    }

    fn is_admitted((from, sender): &Member, (to, recipient): &Member) -> bool {
        let mut headers = HeaderMap::new();
        sender.address(&mut headers, *to);
        let is_admitted = !recipient.is_foreign(&headers, *from);
        if is_admitted {
            recipient.record_sender(&headers, *from);
        }
        is_admitted
    }

    #[test]
    fn a_member_that_joins_adopts_the_history_id() {
        let (joining, odd) = (starting(1, None, 10), starting(3, Some(8), 30));
        assert!(is_admitted(&ready(2, Some(7), 20), &joining));
        assert!(!is_admitted(&odd, &joining) && !is_admitted(&joining, &odd));
    }

    #[test]
    fn replaced_data_are_refused_in_both_directions() {
        for id in [None, Some(7)] {
            let (witness, replaced) = (ready(1, id, 10), starting(2, id, 21));
            assert!(is_admitted(&ready(2, id, 20), &witness));
            assert!(!is_admitted(&replaced, &witness) && !is_admitted(&witness, &replaced));
            assert!(is_admitted(&starting(2, id, 20), &witness), "a restart");
            assert!(!witness.1.is_foreign(&HeaderMap::new(), 2), "an older release");
        }
    }

    #[test]
    fn a_member_that_was_never_ready_may_start_again() {
        let leader = ready(1, Some(7), 10);
        for incarnation in [20, 21] {
            let joining = starting(2, None, incarnation);
            assert!(is_admitted(&leader, &joining) && is_admitted(&joining, &leader));
        }
    }
}
