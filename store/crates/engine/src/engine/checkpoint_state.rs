//! The state beside the versions of keys, as of one log entry, and its bytes.
//!
//! It is one protobuf message, in the database and in snapshots. Two of its parts may be large and
//! rarely change: users with roles, and the counts of keys. These *details* can be left out where the
//! reader has them already.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use prost::Message;

use super::{counts::Counts, shared::Durable};
use crate::{
    command::{self, Alarm, AlarmKind, Command, LeaseId, Member, MemberId, Revision},
    fault::Fault,
    machine::{Quota, State, auth::Auth, lease::LeaseChanges, size::Sizes},
};

#[derive(Clone, Debug)]
pub(super) struct CheckpointState {
    /// The last log entry applied, if any.
    pub(super) applied: Option<u64>,
    /// Raft's state at that entry.
    pub(super) raft: Bytes,
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    pub(super) sizes: Sizes,
    pub(super) counts: Counts,
    pub(super) quota: Quota,
    /// The changes of leases that are not written yet.
    pub(super) touched: LeaseChanges,
    pub(super) alarms: BTreeSet<Alarm>,
    pub(super) members: Vec<Member>,
    pub(super) auth: Arc<Auth>,
}

impl CheckpointState {
    /// The checkpoint of `state`, without any unwritten changes of leases.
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

    /// The checkpoint of a new store.
    pub(super) fn empty() -> Self {
        Self::of(&State::default(), Counts::default(), None, Bytes::new())
    }

    /// Becomes a later state, and keeps the changes of leases of both.
    pub(super) fn advance_to(&mut self, later: Self) {
        let earlier = std::mem::replace(self, later).touched;
        if !earlier.is_empty() {
            let later = std::mem::replace(&mut self.touched, earlier);
            self.touched.extend(later);
        }
    }

    /// Whether the details may differ.
    pub(super) fn has_other_details_than(&self, other: &Self) -> bool {
        !Arc::ptr_eq(&self.auth, &other.auth) || self.counts.differ_from(&other.counts)
    }

    /// What is durable once this is, with the newest compaction whose work is done.
    pub(super) fn durable(&self, compacted: Revision) -> Durable {
        let (index, raft) = (self.applied, self.raft.clone());
        Durable { index, raft, revision: self.revision, written: index, compacted }
    }
}

#[derive(Message)]
struct CheckpointStateMessage {
    /// In the runs of format 3: the log entry of the record before.
    #[prost(uint64, optional, tag = "1")]
    after: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    applied: Option<u64>,
    #[prost(bytes = "bytes", tag = "3")]
    raft: Bytes,
    #[prost(int64, tag = "4")]
    revision: i64,
    #[prost(int64, tag = "5")]
    compacted: i64,
    /// Written, dead, tombstones, freed.
    #[prost(uint64, repeated, tag = "6")]
    sizes: Vec<u64>,
    #[prost(uint64, tag = "7")]
    quota_bytes: u64,
    #[prost(uint64, tag = "8")]
    quota_member: u64,
    #[prost(message, repeated, tag = "9")]
    leases: Vec<LeaseMessage>,
    #[prost(message, repeated, tag = "10")]
    lease_keys: Vec<LeaseKeyMessage>,
    #[prost(message, repeated, tag = "11")]
    alarms: Vec<AlarmMessage>,
    /// Each member's attributes, encoded as the command that set them.
    #[prost(bytes = "bytes", repeated, tag = "12")]
    members: Vec<Bytes>,
    #[prost(message, optional, tag = "13")]
    auth: Option<AuthMessage>,
    #[prost(message, optional, tag = "14")]
    counts: Option<CountsMessage>,
}

#[derive(Message)]
struct LeaseMessage {
    #[prost(int64, tag = "1")]
    id: i64,
    /// Seconds; absent if the lease is gone.
    #[prost(int64, optional, tag = "2")]
    granted: Option<i64>,
    #[prost(int64, tag = "3")]
    remaining: i64,
}

#[derive(Message)]
struct LeaseKeyMessage {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bool, tag = "3")]
    is_attached: bool,
}

#[derive(Message)]
struct AlarmMessage {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint32, tag = "2")]
    kind: u32,
}

#[derive(Message)]
struct AuthMessage {
    #[prost(bool, tag = "1")]
    enabled: bool,
    #[prost(uint64, tag = "2")]
    revision: u64,
    /// The users, encoded as in the database; so are the roles.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    users: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    roles: Vec<Bytes>,
}

#[derive(Message)]
struct CountsMessage {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    fences: Vec<Bytes>,
    #[prost(uint32, repeated, tag = "2")]
    live: Vec<u32>,
}

/// Leaves out the details that are those of `known`.
pub(super) fn encode(state: &CheckpointState, known: Option<&CheckpointState>) -> Vec<u8> {
    let Sizes { written, dead, tombstones, freed } = state.sizes;
    let leases = state.touched.leases.iter().map(|(id, lease)| LeaseMessage {
        id: id.0,
        granted: lease.map(|(granted, _)| granted),
        remaining: lease.map_or(0, |(_, remaining)| remaining),
    });
    let lease_keys = state.touched.keys.iter().map(|((id, key), is_attached)| LeaseKeyMessage {
        id: id.0,
        key: key.clone(),
        is_attached: *is_attached,
    });
    let alarms = state.alarms.iter().map(|alarm| AlarmMessage {
        member: alarm.member.0,
        kind: alarm_number(alarm.kind).into(),
    });
    let members = state
        .members
        .iter()
        .map(|member| Bytes::from(command::encode(&[Command::MemberAttributes(member.clone())])));

    let auth_changed = known.is_none_or(|known| !Arc::ptr_eq(&state.auth, &known.auth));
    let auth = if auth_changed { Some(auth_message(&state.auth)) } else { None };
    let counts = if known.is_none_or(|known| state.counts.differ_from(&known.counts)) {
        let (fences, live) = state.counts.buckets();
        Some(CountsMessage { fences: fences.to_vec(), live: live.to_vec() })
    } else {
        None
    };

    CheckpointStateMessage {
        after: None,
        applied: state.applied,
        raft: state.raft.clone(),
        revision: state.revision.0,
        compacted: state.compacted.0,
        sizes: vec![written, dead, tombstones, freed],
        quota_bytes: state.quota.bytes,
        quota_member: state.quota.member.0,
        leases: leases.collect(),
        lease_keys: lease_keys.collect(),
        alarms: alarms.collect(),
        members: members.collect(),
        auth,
        counts,
    }
    .encode_to_vec()
}

/// Also returns the log entry that a record of format 3 follows. Omitted details are those of `before`.
pub(super) fn decode(
    bytes: &[u8],
    before: &CheckpointState,
) -> Result<(Option<u64>, CheckpointState), Fault> {
    let message = CheckpointStateMessage::decode(bytes).map_err(|_| damaged())?;
    let [written, dead, tombstones, freed] = message.sizes[..] else { return Err(damaged()) };

    let mut touched = LeaseChanges::default();
    for lease in message.leases {
        let seconds = lease.granted.map(|granted| (granted, lease.remaining));
        touched.leases.insert(LeaseId(lease.id), seconds);
    }
    for LeaseKeyMessage { id, key, is_attached } in message.lease_keys {
        touched.keys.insert((LeaseId(id), key), is_attached);
    }

    let alarm = |alarm: AlarmMessage| {
        let kind = u8::try_from(alarm.kind).ok().and_then(alarm_kind).ok_or_else(damaged)?;
        Ok(Alarm { member: MemberId(alarm.member), kind })
    };

    let state = CheckpointState {
        applied: message.applied,
        raft: message.raft,
        revision: Revision(message.revision),
        compacted: Revision(message.compacted),
        sizes: Sizes { written, dead, tombstones, freed },
        quota: Quota { bytes: message.quota_bytes, member: MemberId(message.quota_member) },
        touched,
        alarms: message.alarms.into_iter().map(alarm).collect::<Result<_, Fault>>()?,
        members: message.members.into_iter().map(decode_member).collect::<Result<_, Fault>>()?,
        auth: match message.auth {
            Some(auth) => Arc::new(restored(auth)?),
            None => Arc::clone(&before.auth),
        },
        counts: match message.counts {
            Some(counts) => before.counts.with_buckets(counts.fences, counts.live)?,
            None => before.counts.clone(),
        },
    };
    Ok((message.after, state))
}

pub(super) fn decode_member(entry: Bytes) -> Result<Member, Fault> {
    match command::decode(entry).as_deref() {
        Ok([Command::MemberAttributes(member)]) => Ok(member.clone()),
        _ => Err(damaged()),
    }
}

fn alarm_number(kind: AlarmKind) -> u8 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}

pub(super) fn alarm_kind(number: u8) -> Option<AlarmKind> {
    [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().find(|kind| alarm_number(*kind) == number)
}

fn auth_message(auth: &Auth) -> AuthMessage {
    AuthMessage {
        enabled: auth.enabled(),
        revision: auth.revision(),
        users: auth.users().map(|user| command::encode_user(user).into()).collect(),
        roles: auth
            .roles()
            .map(|(name, role)| command::encode_role(name, role.permissions()).into())
            .collect(),
    }
}

fn restored(auth: AuthMessage) -> Result<Auth, Fault> {
    let users = auth.users.into_iter().map(command::decode_user).collect::<Result<Vec<_>, _>>();
    let roles = auth.roles.into_iter().map(command::decode_role).collect::<Result<Vec<_>, _>>();
    match (users, roles) {
        (Ok(users), Ok(roles)) => Ok(Auth::restore(auth.enabled, auth.revision, users, roles)),
        _ => Err(damaged()),
    }
}

fn damaged() -> Fault {
    Fault::Damaged("the record of the store's state is malformed".into())
}
