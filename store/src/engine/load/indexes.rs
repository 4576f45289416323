//! Keeps the tables `count` and `lease_keys` in step with `cur` during a load, so that the end of a
//! load scans no keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use redb::{ReadableTable as _, Table, WriteTransaction};

use crate::{
    command::{KeyRange, LeaseId},
    engine::{
        base::{COUNT, CUR, LEASE_KEYS},
        counts::Counts,
        record,
    },
    fault::Fault,
    machine::rows::Meta,
};

/// Both indexes, open in one transaction.
pub(super) struct Indexes<'a> {
    transaction: &'a WriteTransaction,
    lease_keys: Table<'a, (i64, &'static [u8]), ()>,
    counts: Counts,
    /// The contents of the table `count`.
    written: Counts,
}

impl<'a> Indexes<'a> {
    pub(super) fn open(transaction: &'a WriteTransaction) -> Result<Self, Fault> {
        let written = Counts::read(&transaction.open_table(COUNT)?)?;
        let lease_keys = transaction.open_table(LEASE_KEYS)?;
        Ok(Self { transaction, lease_keys, counts: written.clone(), written })
    }

    /// Notes that a key's row in `cur` has changed; `None` stands for no row.
    pub(super) fn update(
        &mut self,
        key: &[u8],
        old: Option<Meta>,
        new: Option<Meta>,
    ) -> Result<(), Fault> {
        let [old, new] = [old, new].map(|row| row.filter(|meta| !meta.is_tombstone()));
        match (old, new) {
            (None, Some(_)) => self.counts.insert(key),
            (Some(_), None) => self.counts.remove(key),
            _ => {}
        }

        let [from, to] = [old, new].map(|row| row.map_or(LeaseId::NONE, |meta| meta.lease));
        if from != to && from != LeaseId::NONE {
            self.lease_keys.remove((from.0, key))?;
        }
        if from != to && to != LeaseId::NONE {
            self.lease_keys.insert((to.0, key), ())?;
        }
        Ok(())
    }

    /// Writes the counts. The caller must have closed `cur`.
    pub(super) fn close(mut self) -> Result<(), Fault> {
        let cur = self.transaction.open_table(CUR)?;
        self.counts.rebalance(&|bucket: &KeyRange, half: u32| {
            let mut passed = 0_u32;
            for row in cur.range::<&[u8]>(&bucket.start()[..]..)? {
                let (key, row) = row?;
                if record::read_cur(row.value())?.0.is_tombstone() {
                    continue;
                }
                if passed == half {
                    return Ok(Some((Bytes::copy_from_slice(key.value()), half)));
                }
                passed += 1;
            }
            Ok(None)
        })?;
        self.counts.write(self.transaction, Some(&self.written))
    }
}

/// Detaches the keys of leases that do not exist. A lease that exists costs one look-up.
pub(super) fn retain_leases(
    transaction: &WriteTransaction,
    leases: &BTreeMap<LeaseId, (i64, i64)>,
) -> Result<(), Fault> {
    const FIRST_KEY: &[u8] = &[];
    let mut table = transaction.open_table(LEASE_KEYS)?;
    let mut next = Some(i64::MIN);
    while let Some(from) = next {
        let (id, key) =
            match table.range::<(i64, &[u8])>((from, FIRST_KEY)..)?.next().transpose()? {
                Some((row, _)) => (row.value().0, row.value().1.to_vec()),
                None => break,
            };

        if leases.contains_key(&LeaseId(id)) {
            next = id.checked_add(1);
        } else {
            table.remove((id, &key[..]))?;
        }
    }
    Ok(())
}
