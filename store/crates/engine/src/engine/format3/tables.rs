//! The tables of the formats 1 to 3, and the metadata in them.

use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable as _, TableDefinition};

use super::record::HistKey;
use crate::{
    command::{self, Alarm, LeaseId, MemberId, Revision},
    engine::{
        checkpoint_state::{CheckpointState, alarm_kind, decode_member},
        database::META,
        writer::Identity,
    },
    fault::Fault,
    machine::{Quota, auth::Auth, size::Sizes},
};

/// Key → newest version, tombstones included.
pub(super) const CUR: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("cur");
/// Version → its record, for all retained versions.
pub(super) const HIST: TableDefinition<'_, &HistKey, &[u8]> = TableDefinition::new("hist");
pub(super) const LEASE_KEYS: TableDefinition<'_, (i64, &[u8]), ()> =
    TableDefinition::new("lease_keys");
const LEASE: TableDefinition<'_, i64, (i64, i64)> = TableDefinition::new("lease");
const ALARM: TableDefinition<'_, (u64, u8), ()> = TableDefinition::new("alarm");
const MEMBER: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("member");
const AUTH_USER: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("auth_user");
const AUTH_ROLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("auth_role");

type Meta = ReadOnlyTable<&'static str, &'static [u8]>;

pub(in crate::engine) struct Metadata {
    pub(in crate::engine) identity: Identity,
    pub(in crate::engine) installed: Option<u64>,
    pub(in crate::engine) swept: Revision,
    /// All leases are among its changes. It has no counts.
    pub(in crate::engine) state: CheckpointState,
}

impl Metadata {
    pub(super) fn read(read: &ReadTransaction) -> Result<Self, Fault> {
        let meta = read.open_table(META)?;
        if meta.get("loading")?.is_some() {
            return Err(Fault::Damaged("another release has begun the database".into()));
        }
        let index = |name| match meta.get(name)? {
            Some(_) => numbers(&meta, name).map(|[index]| Some(index)),
            None => Ok(None),
        };
        let revision = |number: u64| Revision(number.cast_signed());
        let [cluster, member] = numbers(&meta, "identity")?;
        let [swept, _, _, _] = numbers(&meta, "compaction")?;
        let [written, dead, tombstones, freed] = numbers(&meta, "sizes")?;
        let [quota_bytes, quota_member] = numbers(&meta, "quota")?;

        let mut state = CheckpointState {
            applied: index("applied")?,
            raft: Bytes::copy_from_slice(meta.get("raft")?.ok_or_else(|| missing("raft"))?.value()),
            revision: numbers(&meta, "revision").map(|[number]| revision(number))?,
            compacted: numbers(&meta, "compacted").map(|[number]| revision(number))?,
            sizes: Sizes { written, dead, tombstones, freed },
            quota: Quota { bytes: quota_bytes, member: MemberId(quota_member) },
            auth: Arc::new(read_auth(read, &meta)?),
            ..CheckpointState::empty()
        };
        for row in read.open_table(LEASE)?.iter()? {
            let (id, seconds) = row?;
            state.touched.leases.insert(LeaseId(id.value()), Some(seconds.value()));
        }
        for row in read.open_table(ALARM)?.iter()? {
            let (member, kind) = row?.0.value();
            let kind = alarm_kind(kind).ok_or_else(|| missing("alarm"))?;
            state.alarms.insert(Alarm { member: MemberId(member), kind });
        }
        for row in read.open_table(MEMBER)?.iter()? {
            state.members.push(decode_member(Bytes::copy_from_slice(row?.1.value()))?);
        }

        let identity = Identity { cluster, member };
        Ok(Self { identity, installed: index("installed")?, swept: revision(swept), state })
    }
}

/// A database without the record `auth` has no users and roles.
fn read_auth(read: &ReadTransaction, meta: &Meta) -> Result<Auth, Fault> {
    if meta.get("auth")?.is_none() {
        return Ok(Auth::default());
    }

    let [enabled, revision] = numbers(meta, "auth")?;
    let (mut users, mut roles) = (Vec::new(), Vec::new());
    for row in read.open_table(AUTH_USER)?.iter()? {
        let row = Bytes::copy_from_slice(row?.1.value());
        users.push(command::decode_user(row).map_err(|_| missing("user"))?);
    }
    for row in read.open_table(AUTH_ROLE)?.iter()? {
        let row = Bytes::copy_from_slice(row?.1.value());
        roles.push(command::decode_role(row).map_err(|_| missing("role"))?);
    }
    Ok(Auth::restore(enabled != 0, revision, users, roles))
}

/// Reads a record of `meta` that consists of `N` numbers.
fn numbers<const N: usize>(meta: &Meta, name: &str) -> Result<[u64; N], Fault> {
    let row = meta.get(name)?.ok_or_else(|| missing(name))?;
    let (numbers, []) = row.value().as_chunks() else { return Err(missing(name)) };
    let numbers: Vec<_> = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
    numbers.try_into().map_err(|_| missing(name))
}

fn missing(name: &str) -> Fault {
    Fault::Damaged(format!("the database's record of `{name}` is missing or malformed"))
}
