//! Continues etcd's Raft log in ours.
//!
//! The member keeps its term, and its entries keep their terms and indexes. So to Raft the move is a
//! restart: whichever member wins the first election has every committed entry, and sends the others
//! what they lack. An entry is thus applied by etcd on one member and by the store on another, so
//! the members compare their data afterwards (`cluster/corruption`).

use std::{fs::File, path::Path};

use store_engine::{
    engine::Engine,
    logging,
    wal::{Entry, LogId, Record, Vote, Wal},
};
use store_etcd_files::{EtcdEntry, EtcdLog};
use store_server::rpc::logged::{self, Rules};

use super::{Etcd, KEPT_ETCD_DATABASE, TakeoverError, unusable};
use crate::offline::{Failure, restore::failed};

/// Entries that are written with one sync.
const BATCH_ENTRIES: usize = 4096;

/// Settings of the member that its log depends on.
pub struct Adoption<'a> {
    pub data_dir: &'a Path,
    pub wal_dir: &'a Path,
    /// How many of the applied entries are kept for members that lag.
    pub catch_up_entries: u64,
    pub lease_ttl_min: i64,
}

impl Adoption<'_> {
    /// Appends to our log what it lacks of etcd's, if a take-over has made the database. The engine
    /// must have applied no entry of ours. After a crash the next call completes the log. Blocks.
    pub fn run(&self, engine: &Engine, wal: &Wal) -> Result<(), TakeoverError> {
        self.append(engine, wal).map_err(unusable)
    }

    fn append(&self, engine: &Engine, wal: &Wal) -> Result<(), Failure> {
        // Only a take-over leaves this file. A log of etcd's beside restored data is not theirs.
        let kept = self.data_dir.join(KEPT_ETCD_DATABASE);
        if !kept.is_file() {
            return Ok(());
        }
        let database = File::open(&kept).map_err(|error| failed("open", &kept, &error))?;
        let etcd = Etcd::read(database, &kept, self.wal_dir)?;
        if etcd.identity() != engine.identity() {
            return Ok(());
        }
        let (log, rules) = (&etcd.log, etcd.rules(self.lease_ttl_min));

        // As if it had voted for itself, the member gives no other vote in that term.
        let ours = wal.state();
        if ours.vote.is_none_or(|vote| vote.term < log.term) {
            let vote = Vote { term: log.term, node: log.member, committed: false };
            wal.submit_wait(vec![Record::Vote(vote)])?;
        }

        let (index, raft) = engine.applied();
        let applied = LogId { term: store_raft::describe(raft)?.term, index: index.unwrap_or(0) };
        let is_in_log = |id: LogId| log.id_at(id.index) == Some(id);
        if !is_in_log(applied) {
            // The database is ahead of etcd's log.
            return Ok(());
        }
        let last = match ours.last {
            Some(last) if is_in_log(last) => last,
            // A leader of ours has written to it.
            Some(_) => return Ok(()),
            None => {
                let base = self.base(log, &rules, applied);
                wal.submit_wait(vec![Record::Purge(base)])?;
                base
            }
        };

        let missing = Vec::from_iter(log.entries.iter().filter(|entry| entry.id > last));
        for batch in missing.chunks(BATCH_ENTRIES) {
            let records = batch.iter().map(|entry| translate(entry, &rules).map(Record::Entry));
            wal.submit_wait(records.collect::<Result<_, _>>()?)?;
        }
        let unapplied = missing.iter().filter(|entry| entry.id > applied).count();
        logging::info!(entries = missing.len(), unapplied, "continuing etcd's log");
        Ok(())
    }

    /// The entry after which our log begins. A member that lacks one which only etcd can apply must
    /// get a snapshot.
    fn base(&self, log: &EtcdLog, rules: &Rules, applied: LogId) -> LogId {
        let newest_first = log.entries.iter().rev().skip_while(|entry| entry.id > applied);
        let kept = newest_first.take_while(|entry| {
            applied.index - entry.id.index < self.catch_up_entries
                && entry.request.is_some()
                && translate(entry, rules).is_ok()
        });
        log.id_at(applied.index - kept.count() as u64).expect("the log knows its entries' base")
    }
}

/// A change of members becomes a blank entry: only a member that is alone may have one to apply.
fn translate(entry: &EtcdEntry, rules: &Rules) -> Result<Entry, Failure> {
    let command =
        logged::command(entry.request.clone().unwrap_or_default(), rules).map_err(|_| {
            Failure::new(format!("only etcd can apply entry {} of its log", entry.id.index))
        })?;
    Ok(store_raft::entry(entry.id, command))
}
