//! The state after a spill as bytes: the record at the end of each block of a run.
//!
//! The same metadata that a checkpoint writes into the small tables of the database (see
//! [`super::meta`]), as one protobuf message. Two of them may be large and rarely change, users
//! with roles and the counts of keys: they are left out where they are what they were in the record
//! before. The first record of a run comes after the last of the run before, or after the database.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::meta::{SpillState, alarm_kind, alarm_number};
use crate::{
    command::{self, Alarm, Command, LeaseId, MemberId, Revision},
    fault::Fault,
    machine::{Quota, auth::Auth, lease::LeaseChanges, size::Sizes},
};

#[derive(Message)]
struct SpillStateMessage {
    /// The log entry of the state record before.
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
    /// Changed since the state record before.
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

/// Encodes a state record. `before` is the state of the previous record.
pub(super) fn encode(spill_state: &SpillState, before: &SpillState) -> Vec<u8> {
    let Sizes { written, dead, tombstones, freed } = spill_state.sizes;
    let leases = spill_state.touched.leases.iter().map(|(id, lease)| LeaseMessage {
        id: id.0,
        granted: lease.map(|(granted, _)| granted),
        remaining: lease.map_or(0, |(_, remaining)| remaining),
    });
    let lease_keys = spill_state.touched.keys.iter().map(|((id, key), is_attached)| {
        LeaseKeyMessage { id: id.0, key: key.clone(), is_attached: *is_attached }
    });
    let alarms = spill_state.alarms.iter().map(|alarm| AlarmMessage {
        member: alarm.member.0,
        kind: alarm_number(alarm.kind).into(),
    });
    let members = spill_state
        .members
        .iter()
        .map(|member| Bytes::from(command::encode(&[Command::MemberAttributes(member.clone())])));

    let auth_changed = !Arc::ptr_eq(&spill_state.auth, &before.auth);
    let auth = if auth_changed { Some(auth_message(&spill_state.auth)) } else { None };
    let counts = if spill_state.counts.differ_from(&before.counts) {
        let (fences, live) = spill_state.counts.buckets();
        Some(CountsMessage { fences: fences.to_vec(), live: live.to_vec() })
    } else {
        None
    };

    SpillStateMessage {
        after: before.applied,
        applied: spill_state.applied,
        raft: spill_state.raft.clone(),
        revision: spill_state.revision.0,
        compacted: spill_state.compacted.0,
        sizes: vec![written, dead, tombstones, freed],
        quota_bytes: spill_state.quota.bytes,
        quota_member: spill_state.quota.member.0,
        leases: leases.collect(),
        lease_keys: lease_keys.collect(),
        alarms: alarms.collect(),
        members: members.collect(),
        auth,
        counts,
    }
    .encode_to_vec()
}

/// Decodes a state record, and returns it with the log index of the previous one. Omitted parts are
/// taken from `before`, so the state is valid only if that index is `before.applied`.
pub(super) fn decode(
    bytes: &[u8],
    before: &SpillState,
) -> Result<(Option<u64>, SpillState), Fault> {
    let message = SpillStateMessage::decode(bytes).map_err(|_| damaged())?;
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
    let member = |entry: Bytes| match command::decode(entry).as_deref() {
        Ok([Command::MemberAttributes(member)]) => Ok(member.clone()),
        _ => Err(damaged()),
    };

    let spill_state = SpillState {
        applied: message.applied,
        raft: message.raft,
        revision: Revision(message.revision),
        compacted: Revision(message.compacted),
        sizes: Sizes { written, dead, tombstones, freed },
        quota: Quota { bytes: message.quota_bytes, member: MemberId(message.quota_member) },
        touched,
        alarms: message.alarms.into_iter().map(alarm).collect::<Result<_, Fault>>()?,
        members: message.members.into_iter().map(member).collect::<Result<_, Fault>>()?,
        auth: match message.auth {
            Some(auth) => Arc::new(restored(auth)?),
            None => Arc::clone(&before.auth),
        },
        counts: match message.counts {
            Some(counts) => before.counts.with_buckets(counts.fences, counts.live)?,
            None => before.counts.clone(),
        },
    };
    Ok((message.after, spill_state))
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
    Fault::Damaged("run file: malformed state record after a spill".into())
}
