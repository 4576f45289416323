//! The MVCC rows that the state machine reads and writes: versions of keys.
//!
//! Every write of a key makes a *version*, named by the revision it was made at and its place among
//! the changes of that revision. Versions are never changed. A deletion is a version too, a
//! tombstone. The state at revision R is, for each key, its newest version at or below R, unless
//! that is a tombstone.
//!
//! Versions of one key form a chain by their back pointers ([`Links`]), with jumps that make any
//! old version reachable in a logarithmic number of steps.
//!
//! The traits are the line between this pure folder and the engine, which keeps versions in
//! memtables above a database.

use bytes::Bytes;

use crate::{
    command::{KeyRange, KeyValue, LeaseId, Revision},
    fault::Fault,
};

/// Identifies a version: the main revision, and the sub revision (its index among that revision's
/// changes).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub main: Revision,
    pub sub: u32,
}

impl Version {
    /// Stands for "there is none": nothing was ever written at revision 0.
    pub const NONE: Self = Self { main: Revision(0), sub: 0 };
}

/// Where a version's predecessors are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// Position in the chain of the key's versions, tombstones included, from 1.
    pub depth: u32,
    /// The version before this one.
    pub prev: Version,
    /// A version further back; see [`super::links`].
    pub jump: Version,
}

/// All of a version but its key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    pub at: Version,
    pub create: Revision,
    /// Writes since the key was created, from 1; 0 marks a tombstone.
    pub version: i64,
    pub lease: LeaseId,
    pub links: Links,
}

impl Meta {
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// The version as clients see it.
    #[must_use]
    pub fn with(&self, key: Bytes, value: Bytes) -> KeyValue {
        KeyValue {
            key,
            value,
            create: self.create,
            modified: self.at.main,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// A version whose value may not have been read.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Found {
    pub meta: Meta,
    pub value_bytes: usize,
    /// If absent, [`Rows::value`] has it.
    pub value: Option<Bytes>,
}

impl Found {
    pub(crate) fn new(meta: Meta, value: Bytes) -> Self {
        Self { meta, value_bytes: value.len(), value: Some(value) }
    }

    /// The bytes that it counts in the totals.
    pub(crate) fn cost(&self, key: &[u8]) -> u64 {
        super::size::cost(key, &[]) + self.value_bytes as u64
    }
}

/// Bytes that are shared already, or still inside a block.
#[derive(Clone, Copy, Debug)]
pub enum RowBytes<'a> {
    Shared(&'a Bytes),
    Borrowed(&'a [u8]),
}

impl RowBytes<'_> {
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            RowBytes::Shared(bytes) => bytes,
            RowBytes::Borrowed(bytes) => bytes,
        }
    }
}

/// A live key met by a scan.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    pub key: RowBytes<'a>,
    pub meta: Meta,
    /// Absent when the value is kept in the history only: see [`Rows::value`].
    pub value: Option<RowBytes<'a>>,
}

impl Row<'_> {
    /// Calls `show` with the row's value, fetched from the history if the row does not carry it.
    pub(super) fn with_value<T>(
        &self,
        rows: &impl Rows,
        show: impl FnOnce(RowBytes<'_>) -> T,
    ) -> Result<T, Fault> {
        match self.value {
            Some(value) => Ok(show(value)),
            None => match rows.value(self.meta.at) {
                Ok(value) => Ok(show(RowBytes::Shared(&value))),
                Err(fault) => Err(fault.of_key(self.key.as_slice())),
            },
        }
    }
}

/// Read access to versions.
pub trait Rows {
    /// The newest version of a key at or below a revision, tombstones included.
    fn get(&self, key: &Bytes, at: Revision) -> Result<Option<(Meta, Bytes)>, Fault>;

    /// Like [`Self::get`], but may leave the value on the disk.
    #[doc(hidden)]
    fn find(&self, key: &Bytes, at: Revision) -> Result<Option<Found>, Fault> {
        Ok(self.get(key, at)?.map(|(meta, value)| Found::new(meta, value)))
    }

    /// Visits the live keys of a range at a revision in ascending order, for as long as `visit`
    /// answers true.
    fn scan(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault>;

    /// Like [`Self::scan`], for a visitor that will ask for the values.
    #[doc(hidden)]
    fn scan_values(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Row<'_>) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.scan(range, at, visit)
    }

    /// Counts the live keys of a range at a revision. The default scans; the engine has an index.
    fn count(&self, range: &KeyRange, at: Revision) -> Result<u64, Fault> {
        let mut count = 0;
        self.scan(range, at, &mut |_| {
            count += 1;
            Ok(true)
        })?;
        Ok(count)
    }

    /// The value of a version that is known to be retained.
    fn value(&self, at: Version) -> Result<Bytes, Fault>;

    /// The links of one version of a key, unless compaction has removed it.
    fn links(&self, key: &Bytes, at: Version) -> Result<Option<Links>, Fault>;

    /// What [`super::size`] had counted as dead once the last change of a revision was made;
    /// nothing for a revision without changes.
    fn dead(&self, at: Revision) -> Result<Option<u64>, Fault>;
}

/// Write access to versions. Readers do not see a version before its revision is published.
pub trait RowsMut: Rows {
    fn insert(&self, key: Bytes, meta: Meta, value: Bytes);

    /// Whether events should have the values that they replace, even if that takes a read.
    #[doc(hidden)]
    fn wants_replaced(&self) -> bool {
        true
    }

    /// Takes back a version of the revision being made.
    fn remove(&self, key: &Bytes, at: Version);
}
