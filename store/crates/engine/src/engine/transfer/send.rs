//! The sending side: a snapshot, chunk by chunk, from wherever the receiver wants to go on.

use bytes::Bytes;

use super::{FORMAT, Head, Position, chunk::Writer};
use crate::{
    command::{KeyRange, Revision},
    engine::{
        ConsistentSnapshot, Retained,
        base::Walk,
        checkpoint_state::{self, CheckpointState},
        format3::record::{self, hist_key},
        record::{Head as KeyHead, Record},
    },
    fault::Fault,
    limits::TRANSFER_CHUNK_BYTES,
    machine::{
        lease::LeaseChanges,
        rows::{Row, Version},
    },
};

impl ConsistentSnapshot {
    /// The snapshot's metadata, which is sent first.
    #[must_use]
    pub fn head(&self) -> Head {
        let sizes = self.view.sizes();
        Head {
            format: FORMAT,
            entry: self.applied,
            revision: self.view.revision().0,
            compacted: self.view.compacted().0,
            keys: sizes.keys,
            retained: sizes.retained,
        }
    }

    /// Gives all chunks from a position on to `take`, which may hold them up, or end it by an error.
    /// Reads the disk: not for a thread that others wait for.
    pub fn send<E: From<Fault>>(
        &self,
        from: Position,
        take: &mut dyn FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut out = Writer::new(from.clone(), take);
        let mut next = from;
        loop {
            next = match next {
                Position::History(from) => self.send_history(from, &mut out)?,
                Position::Newest(from) => self.send_newest(from, &mut out)?,
                Position::Facts(from) => self.send_facts(from, &mut out)?,
                Position::End => return Ok(()),
            };
            out.finish(next.clone())?;
        }
    }

    fn send_history<E: From<Fault>>(
        &self,
        from: Version,
        out: &mut Writer<'_, E>,
    ) -> Result<Position, E> {
        let mut row = Vec::new();
        self.view.retained(from, &mut |found| {
            let at = found.meta.at;
            let Retained { meta, dead, key, value } = *found;
            record::write_hist(&mut row, &Record { meta, dead, key, value });
            let next = || Position::History(Version { sub: at.sub + 1, ..at });
            out.push(&hist_key(at), &row, next)
        })?;
        Ok(Position::Newest(Bytes::new()))
    }

    /// Sends the newest version of each key. A deleted one has its row for as long as its tombstone
    /// is in the history.
    fn send_newest<E: From<Fault>>(
        &self,
        from: Bytes,
        out: &mut Writer<'_, E>,
    ) -> Result<Position, E> {
        let mut buffer = Vec::new();
        let mut stopped = None;
        let tables = &self.view.current.tables;
        let horizon = self.view.compacted().max(Revision::FIRST);
        let range = KeyRange::From(from);
        let mut stored = tables.base.walk(&range)?;
        tables.scan_all(&range, self.view.revision(), &mut |row| {
            if row.meta.is_tombstone() && row.meta.at.main < horizon {
                return Ok(true);
            }
            Self::write_newest(&mut buffer, row, &mut stored)?;
            let key = row.key.as_slice();
            // The first key after this one.
            let next = || Position::Newest([key, &[0]].concat().into());
            stopped = out.push(key, &buffer, next).err();
            Ok(stopped.is_none())
        })?;
        stopped.map_or(Ok(Position::Facts(0)), Err)
    }

    /// `stored` is a cursor over the key index that has not passed the row.
    fn write_newest(out: &mut Vec<u8>, row: &Row<'_>, stored: &mut Walk) -> Result<(), Fault> {
        if let Some(value) = row.value {
            record::write_cur(out, &KeyHead::new(row.meta, value.as_slice()));
            return Ok(());
        }
        // Only the index gives rows without their value. It has the value's length.
        let key = row.key.as_slice();
        while stored.key().is_some_and(|stored| stored < key) {
            stored.advance()?;
        }
        match stored.row() {
            Some((found, head)) if found == key => record::write_cur(out, &KeyHead::read(head)?),
            _ => return Err(Fault::Damaged("the keys are out of order".into())),
        }
        Ok(())
    }

    fn send_facts<E: From<Fault>>(
        &self,
        from: u64,
        out: &mut Writer<'_, E>,
    ) -> Result<Position, E> {
        let facts = self.facts();
        let mut at = usize::try_from(from).unwrap_or(usize::MAX).min(facts.len());
        for piece in facts[at..].chunks(TRANSFER_CHUNK_BYTES) {
            at += piece.len();
            out.push(&[], piece, || Position::Facts(at as u64))?;
        }
        Ok(Position::End)
    }

    /// Encodes all state other than versions, as a checkpoint does.
    fn facts(&self) -> Vec<u8> {
        let leases = self.leases.iter().map(|(id, ttl, left)| (*id, Some((*ttl, *left))));
        let before = CheckpointState::empty();
        let state = CheckpointState {
            applied: self.applied,
            raft: self.raft.clone(),
            revision: self.view.revision(),
            compacted: self.view.compacted(),
            sizes: self.view.current.sizes,
            quota: self.view.quota(),
            touched: LeaseChanges { leases: leases.collect(), ..LeaseChanges::default() },
            alarms: self.view.alarms().iter().copied().collect(),
            members: self.view.members().to_vec(),
            auth: self.auth.clone(),
            // The receiver counts for itself.
            counts: before.counts.clone(),
        };
        checkpoint_state::encode(&state, Some(&before))
    }
}
