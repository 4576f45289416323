//! The metadata of a checkpoint: its log position, and the small state.
//!
//! It is written in the same transaction as the versions, so a database always names exactly the
//! log entry that it is complete up to.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use redb::{
    Database, ReadTransaction, ReadableDatabase as _, ReadableTable, TableError, WriteTransaction,
};

use super::base::{ALARM, AUTH_ROLE, AUTH_USER, COUNT, CUR, HIST, LEASE, LEASE_KEYS, MEMBER, META};
use super::{counts::Counts, record};
use crate::{
    command::{self, Alarm, AlarmKind, Command, Member, MemberId, Revision},
    fault::Fault,
    machine::{Quota, State, auth::Auth, lease::LeaseChanges, rows::Version, size::Sizes},
};

/// The layout this version of the program writes. An older one is brought up to it when it is
/// opened: format 1 had no counts of keys, and up to format 2 there were no runs beside it.
pub(super) const FORMAT: u32 = 3;

/// The cluster and member that own the data; fixed when the database is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: u64,
    pub member: u64,
}

/// How far removing compacted versions has come. The target is fixed while a walk lasts, so that a
/// tombstone at exactly the target is met again by the next walk, which begins there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// Removal is complete for a compaction at this revision.
    pub(super) done: Revision,
    /// The revision that the present walk goes to; equal to `done` between walks.
    pub(super) target: Revision,
    /// The first version not yet looked at.
    pub(super) next: Version,
}

impl Default for Progress {
    fn default() -> Self {
        let none = Revision(-1);
        Self { done: none, target: none, next: Version::NONE }
    }
}

/// The state, apart from versions, at the time a memtable was frozen.
#[derive(Clone, Debug)]
pub(super) struct SpillState {
    /// The last log entry applied, if any.
    pub(super) applied: Option<u64>,
    /// Raft's state at that entry.
    pub(super) raft: Bytes,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) sizes: Sizes,
    pub(super) counts: Counts,
    pub(super) quota: Quota,
    pub(super) touched: LeaseChanges,
    pub(super) alarms: BTreeSet<Alarm>,
    pub(super) members: Vec<Member>,
    pub(super) auth: Arc<Auth>,
}

impl SpillState {
    /// The spill state of a state without unwritten changes.
    pub(super) fn of(state: &State, counts: Counts, applied: Option<u64>, raft: Bytes) -> Self {
        Self {
            applied,
            raft,
            revision: state.revision,
            compacted: state.compacted,
            sizes: state.sizes,
            counts,
            quota: state.quota,
            touched: LeaseChanges::default(),
            alarms: state.alarms.clone(),
            members: state.members.values().cloned().collect(),
            auth: state.auth.clone(),
        }
    }

    /// A copy without the unwritten changes.
    pub(super) fn written(self) -> Self {
        Self { touched: LeaseChanges::default(), ..self }
    }
}

/// The metadata read when a database is opened.
pub(super) struct Opened {
    pub(super) identity: Identity,
    pub(super) applied: Option<u64>,
    /// The last log entry of the snapshot that the database began as, if another member sent it.
    pub(super) installed: Option<u64>,
    pub(super) raft: Bytes,
    pub(super) state: State,
    pub(super) counts: Counts,
    pub(super) progress: Progress,
}

/// Writes all metadata but the counts.
pub(super) fn write(
    transaction: &WriteTransaction,
    spill_state: &SpillState,
    progress: Progress,
) -> Result<(), Fault> {
    let next = progress.next;
    let progress = [progress.done, progress.target, next.main].map(|at| at.0.cast_unsigned());
    let [done, target, main] = progress;
    let progress = numbers([done, target, main, next.sub.into()]);
    transaction.open_table(META)?.insert("compaction", &progress[..])?;
    write_state(transaction, spill_state)
}

/// Writes all metadata but the counts and the progress of compaction.
pub(super) fn write_state(
    transaction: &WriteTransaction,
    spill_state: &SpillState,
) -> Result<(), Fault> {
    let mut meta = transaction.open_table(META)?;
    if let Some(applied) = spill_state.applied {
        meta.insert("applied", &applied.to_le_bytes()[..])?;
    }
    meta.insert("raft", &spill_state.raft[..])?;
    meta.insert("revision", &spill_state.revision.0.to_le_bytes()[..])?;
    meta.insert("compacted", &spill_state.compacted.0.to_le_bytes()[..])?;
    let Sizes { written, dead, tombstones, freed } = spill_state.sizes;
    meta.insert("sizes", &numbers([written, dead, tombstones, freed])[..])?;
    meta.insert("quota", &numbers([spill_state.quota.bytes, spill_state.quota.member.0])[..])?;
    drop(meta);
    write_small(transaction, spill_state)
}

/// Notes that a database begins as another member's snapshot.
pub(super) fn write_installed(
    transaction: &WriteTransaction,
    applied: Option<u64>,
) -> Result<(), Fault> {
    if let Some(applied) = applied {
        transaction.open_table(META)?.insert("installed", &applied.to_le_bytes()[..])?;
    }
    Ok(())
}

/// Writes the tables of leases, alarms, members, users and roles.
fn write_small(transaction: &WriteTransaction, spill_state: &SpillState) -> Result<(), Fault> {
    let mut leases = transaction.open_table(LEASE)?;
    for (id, lease) in &spill_state.touched.leases {
        match lease {
            Some(seconds) => drop(leases.insert(id.0, *seconds)?),
            None => drop(leases.remove(id.0)?),
        }
    }

    let mut keys = transaction.open_table(LEASE_KEYS)?;
    for ((id, key), attached) in &spill_state.touched.keys {
        let row = (id.0, &key[..]);
        if *attached { drop(keys.insert(row, ())?) } else { drop(keys.remove(row)?) }
    }

    let mut alarms = transaction.open_table(ALARM)?;
    alarms.retain(|_, ()| false)?;
    for alarm in &spill_state.alarms {
        alarms.insert((alarm.member.0, alarm_number(alarm.kind)), ())?;
    }

    let mut members = transaction.open_table(MEMBER)?;
    for member in &spill_state.members {
        let command = Command::MemberAttributes(member.clone());
        members.insert(member.id.0, &command::encode(&[command])[..])?;
    }
    drop(members);

    write_auth(transaction, &spill_state.auth)
}

/// Rewrites all users and roles if the auth state has changed. They are few, and change rarely.
fn write_auth(transaction: &WriteTransaction, auth: &Auth) -> Result<(), Fault> {
    let facts = numbers([u64::from(auth.enabled()), auth.revision()]);
    let mut meta = transaction.open_table(META)?;
    if meta.get("auth")?.is_some_and(|row| row.value() == facts) {
        return Ok(());
    }
    meta.insert("auth", &facts[..])?;

    let mut users = transaction.open_table(AUTH_USER)?;
    users.retain(|_, _| false)?;
    for user in auth.users() {
        users.insert(user.name.as_str(), &command::encode_user(user)[..])?;
    }

    let mut roles = transaction.open_table(AUTH_ROLE)?;
    roles.retain(|_, _| false)?;
    for (name, role) in auth.roles() {
        roles.insert(name, &command::encode_role(name, role.permissions())[..])?;
    }
    Ok(())
}

/// Reads the users and roles. A database without an `auth` record has none.
fn read_auth(transaction: &ReadTransaction) -> Result<Auth, Fault> {
    let meta = transaction.open_table(META)?;
    if meta.get("auth")?.is_none() {
        return Ok(Auth::default());
    }

    let [enabled, revision] = read(&meta, "auth", u64::from_le_bytes)?;
    let mut users = Vec::new();
    let mut roles = Vec::new();
    for row in transaction.open_table(AUTH_USER)?.range::<&str>(..)? {
        let row = Bytes::copy_from_slice(row?.1.value());
        users.push(command::decode_user(row).map_err(|_| missing("user"))?);
    }
    for row in transaction.open_table(AUTH_ROLE)?.range::<&str>(..)? {
        let row = Bytes::copy_from_slice(row?.1.value());
        roles.push(command::decode_role(row).map_err(|_| missing("role"))?);
    }
    Ok(Auth::restore(enabled != 0, revision, users, roles))
}

/// Makes the tables of a new database.
pub(super) fn initialise(database: &Database, identity: Identity) -> Result<(), Fault> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    {
        let mut meta = transaction.open_table(META)?;
        meta.insert("format", &FORMAT.to_le_bytes()[..])?;
        meta.insert("identity", &numbers([identity.cluster, identity.member])[..])?;
        transaction.open_table(CUR)?;
        transaction.open_table(HIST)?;
    }

    let spill_state = SpillState::of(&State::default(), Counts::default(), None, Bytes::new());
    spill_state.counts.write(&transaction, None)?;
    write(&transaction, &spill_state, Progress::default())?;
    Ok(transaction.commit()?)
}

/// Brings a database of an older format up to this one.
pub(super) fn upgrade(database: &Database, found: u32) -> Result<(), Fault> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    if found == 1 {
        let mut counts = Counts::default();
        for row in database.begin_read()?.open_table(CUR)?.range::<&[u8]>(..)? {
            let (key, row) = row?;
            if !record::read_cur(row.value())?.0.is_tombstone() {
                counts.push(key.value());
            }
        }
        counts.write(&transaction, None)?;
    }
    transaction.open_table(META)?.insert("format", &FORMAT.to_le_bytes()[..])?;
    Ok(transaction.commit()?)
}

/// The format of a database, or none if it is new.
pub(super) fn format(database: &Database) -> Result<Option<u32>, Fault> {
    match database.begin_read()?.open_table(META) {
        Ok(meta) => {
            let [format] = read(&meta, "format", u32::from_le_bytes)?;
            Ok(Some(format))
        }
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The newest revision that a database holds.
pub(super) fn revision(transaction: &ReadTransaction) -> Result<Revision, Fault> {
    let [revision] = read(&transaction.open_table(META)?, "revision", i64::from_le_bytes)?;
    Ok(Revision(revision))
}

/// Reads all metadata of a database, with at most `lease_keys_max` keys of each lease.
pub(super) fn open(database: &Database, lease_keys_max: u64) -> Result<Opened, Fault> {
    let transaction = database.begin_read()?;
    let meta = transaction.open_table(META)?;
    let index = |name| match meta.get(name)? {
        Some(_) => Ok(Some(read(&meta, name, u64::from_le_bytes)?).map(|[index]| index)),
        None => Ok::<_, Fault>(None),
    };
    let applied = index("applied")?;
    let installed = index("installed")?;
    let raft = meta.get("raft")?.ok_or_else(|| missing("raft"))?;
    let [revision] = read(&meta, "revision", i64::from_le_bytes)?.map(Revision);
    let [compacted] = read(&meta, "compacted", i64::from_le_bytes)?.map(Revision);
    let [written, dead, tombstones, freed] = read(&meta, "sizes", u64::from_le_bytes)?;
    let [quota_bytes, quota_member] = read(&meta, "quota", u64::from_le_bytes)?;
    let [cluster, member] = read(&meta, "identity", u64::from_le_bytes)?;
    let [done, target, main, sub] = read(&meta, "compaction", i64::from_le_bytes)?;
    let sub = u32::try_from(sub).map_err(|_| missing("compaction"))?;

    let mut state = State {
        revision,
        compacted,
        sizes: Sizes { written, dead, tombstones, freed },
        quota: Quota { bytes: quota_bytes, member: MemberId(quota_member) },
        leases: super::lease_keys::read_leases(database, lease_keys_max)?,
        auth: Arc::new(read_auth(&transaction)?),
        ..State::default()
    };
    for row in transaction.open_table(ALARM)?.range::<(u64, u8)>(..)? {
        let (member, kind) = row?.0.value();
        let kind = alarm_kind(kind).ok_or_else(|| missing("alarm"))?;
        state.alarms.insert(Alarm { member: MemberId(member), kind });
    }
    for row in transaction.open_table(MEMBER)?.range::<u64>(..)? {
        let row = Bytes::copy_from_slice(row?.1.value());
        match command::decode(row).as_deref() {
            Ok([Command::MemberAttributes(member)]) => {
                state.members.insert(member.id, member.clone());
            }
            _ => return Err(missing("member")),
        }
    }

    Ok(Opened {
        identity: Identity { cluster, member },
        applied,
        installed,
        raft: Bytes::copy_from_slice(raft.value()),
        state,
        counts: Counts::read(&transaction.open_table(COUNT)?)?,
        progress: Progress {
            done: Revision(done),
            target: Revision(target),
            next: Version { main: Revision(main), sub },
        },
    })
}

pub(super) fn alarm_number(kind: AlarmKind) -> u8 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}

pub(super) fn alarm_kind(number: u8) -> Option<AlarmKind> {
    [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().find(|kind| alarm_number(*kind) == number)
}

pub(super) fn numbers<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// Reads a record of `meta` that consists of `N` numbers of `WIDTH` bytes each.
pub(super) fn read<T, const N: usize, const WIDTH: usize>(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
    number: impl Fn([u8; WIDTH]) -> T,
) -> Result<[T; N], Fault> {
    let row = meta.get(name)?.ok_or_else(|| missing(name))?;
    let (chunks, rest) = row.value().as_chunks::<WIDTH>();
    let numbers: Vec<T> = chunks.iter().map(|chunk| number(*chunk)).collect();
    match numbers.try_into() {
        Ok(numbers) if rest.is_empty() => Ok(numbers),
        _ => Err(missing(name)),
    }
}

fn missing(name: &str) -> Fault {
    Fault::Damaged(format!("the database's record of `{name}` is missing or malformed"))
}
