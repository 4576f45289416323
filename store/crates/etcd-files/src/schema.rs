//! What etcd 3.7 keeps in its database file: the buckets' names, and how keys and values are spelled.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision `i64` BE, `_`, place `i64` BE, `t` on a tombstone | `mvccpb.KeyValue` |
//! | `lease` | lease `i64` BE | `leasepb.Lease` |
//! | `alarm` | `AlarmMember` | – |
//! | `members` | id in hexadecimal | JSON |
//! | `members_removed` | id in hexadecimal | `removed` |
//! | `cluster` | `clusterVersion` | text |
//! | `auth` | `authEnabled`, `authRevision` | one byte; `u64` BE |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `meta` | `consistent_index`, `term` | `u64` BE |
//! | | `scheduledCompactRev`, `finishedCompactRev` | spelled as a key of `key` |
//! | | `confState` | JSON |
//! | | `storageVersion` | text |

use bytes::Bytes;
use serde_json::{Map, Value as Json, json};
use store_engine::{
    command::{
        Access, Alarm, AlarmKind, KeyRange, KeyValue, LeaseId, Member, MemberId, PasswordHash,
        Permission, Revision, User,
    },
    limits::LEASE_TTL_SECONDS_MAX,
    machine::rows::Version,
};

use super::wire::{self, Malformed};
pub(crate) use super::wire::{Stored, read_stored};

/// The version of the layout that images have: etcd 3.7 opens it as its own.
pub const STORAGE_VERSION: &str = "3.7.0";

/// The names of the buckets.
#[derive(Clone, Copy, Debug)]
pub struct Bucket;

impl Bucket {
    pub const ALARM: &'static [u8] = b"alarm";
    pub const AUTH: &'static [u8] = b"auth";
    pub const AUTH_ROLES: &'static [u8] = b"authRoles";
    pub const AUTH_USERS: &'static [u8] = b"authUsers";
    pub const CLUSTER: &'static [u8] = b"cluster";
    pub const KEY: &'static [u8] = b"key";
    pub const LEASE: &'static [u8] = b"lease";
    pub const MEMBERS: &'static [u8] = b"members";
    pub const MEMBERS_REMOVED: &'static [u8] = b"members_removed";
    pub const META: &'static [u8] = b"meta";

    /// All of them, as they sort.
    pub const ALL: [&'static [u8]; 10] = [
        Self::ALARM,
        Self::AUTH,
        Self::AUTH_ROLES,
        Self::AUTH_USERS,
        Self::CLUSTER,
        Self::KEY,
        Self::LEASE,
        Self::MEMBERS,
        Self::MEMBERS_REMOVED,
        Self::META,
    ];
}

/// The keys of single facts.
pub(crate) mod fact {
    pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
    pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
    pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    pub(crate) const CONF_STATE: &[u8] = b"confState";
    pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
    pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
    pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
    pub(crate) const TERM: &[u8] = b"term";
}

const REVISION_BYTES: usize = 17;

/// No store comes that far; one that began there could not count on.
pub const REVISION_MAX: i64 = 1 << 62;

/// Spells a version as a key of the bucket `key`.
pub(crate) fn revision_key(at: Version, is_tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(REVISION_BYTES + 1);
    key.extend_from_slice(&at.main.0.to_be_bytes());
    key.push(b'_');
    key.extend_from_slice(&u64::from(at.sub).to_be_bytes());
    if is_tombstone {
        key.push(b't');
    }
    key
}

/// The key of the bucket `key` at which a revision begins.
pub(crate) fn first_key(revision: Revision) -> Vec<u8> {
    revision_key(Version { main: revision.max(Revision(0)), sub: 0 }, false)
}

/// Reads a key of the bucket `key`: the version, and whether it is a tombstone.
pub(crate) fn read_revision_key(key: &[u8]) -> Result<(Version, bool), Malformed> {
    let (at, mark) = key.split_at_checked(REVISION_BYTES).ok_or(Malformed)?;
    let number = |bytes: &[u8]| i64::from_be_bytes(bytes.try_into().expect("eight bytes"));
    let main = number(&at[..8]);
    let sub = number(&at[9..]);
    let is_tombstone = match mark {
        [] => false,
        [b't'] => true,
        _ => return Err(Malformed),
    };
    let sub = u32::try_from(sub).map_err(|_| Malformed)?;
    if at[8] != b'_' || !(0..=REVISION_MAX).contains(&main) {
        return Err(Malformed);
    }
    Ok((Version { main: Revision(main), sub }, is_tombstone))
}

impl Stored<'_> {
    pub(crate) fn owned(&self) -> KeyValue {
        KeyValue {
            key: Bytes::copy_from_slice(self.key),
            value: Bytes::copy_from_slice(self.value),
            create: Revision(self.create),
            modified: Revision(self.modified),
            version: self.version,
            lease: LeaseId(self.lease),
        }
    }
}

/// A lease: its id, the seconds granted, the seconds that remain (0 where nobody noted them).
pub(crate) type Lease = (LeaseId, i64, i64);

pub(crate) fn lease_key(id: LeaseId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub(crate) fn encode_lease((id, ttl, remaining): Lease) -> Vec<u8> {
    wire::encode(&wire::Lease { id: id.0, ttl, remaining })
}

pub(crate) fn read_lease(bytes: &[u8]) -> Result<Lease, Malformed> {
    let wire::Lease { id, ttl, remaining } = wire::decode(bytes)?;
    // etcd grants no more either.
    let [ttl, remaining] = [ttl, remaining].map(|seconds| seconds.clamp(0, LEASE_TTL_SECONDS_MAX));
    if id == 0 { Err(Malformed) } else { Ok((LeaseId(id), ttl, remaining)) }
}

pub(crate) fn encode_alarm(alarm: Alarm) -> Vec<u8> {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    };
    wire::encode(&wire::Alarm { member: alarm.member.0, kind })
}

/// Reads a key of the bucket `alarm`; none for a kind that says nothing.
pub(crate) fn read_alarm(bytes: &[u8]) -> Result<Option<Alarm>, Malformed> {
    let wire::Alarm { member, kind } = wire::decode(bytes)?;
    let kind = match kind {
        1 => AlarmKind::NoSpace,
        2 => AlarmKind::Corrupt,
        _ => return Ok(None),
    };
    Ok(Some(Alarm { member: MemberId(member), kind }))
}

/// A member with what raft knows of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredMember {
    pub(crate) attributes: Member,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) is_learner: bool,
}

pub(crate) fn member_key(id: MemberId) -> Vec<u8> {
    format!("{:x}", id.0).into_bytes()
}

impl StoredMember {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut member = Map::new();
        member.insert("id".into(), self.attributes.id.0.into());
        member.insert("peerURLs".into(), json!(self.peer_urls));
        if self.is_learner {
            member.insert("isLearner".into(), true.into());
        }
        if !self.attributes.name.is_empty() {
            member.insert("name".into(), json!(self.attributes.name));
        }
        if !self.attributes.client_urls.is_empty() {
            member.insert("clientURLs".into(), json!(self.attributes.client_urls));
        }
        Json::Object(member).to_string().into_bytes()
    }
}

pub(crate) fn read_member(bytes: &[u8]) -> Result<StoredMember, Malformed> {
    let json: Json = serde_json::from_slice(bytes).map_err(|_| Malformed)?;
    let list = |name: &str| -> Result<Vec<String>, Malformed> {
        match &json[name] {
            Json::Null => Ok(Vec::new()),
            Json::Array(urls) => {
                urls.iter().map(|url| url.as_str().map(str::to_owned).ok_or(Malformed)).collect()
            }
            _ => Err(Malformed),
        }
    };
    let id = json["id"].as_u64().ok_or(Malformed)?;
    let name = json["name"].as_str().unwrap_or_default().to_owned();
    Ok(StoredMember {
        attributes: Member { id: MemberId(id), name, client_urls: list("clientURLs")? },
        peer_urls: list("peerURLs")?,
        is_learner: json["isLearner"].as_bool().unwrap_or(false),
    })
}

/// A value of the bucket `authUsers`.
pub(crate) fn encode_user(user: &User) -> Vec<u8> {
    wire::encode(&wire::User {
        name: user.name.clone(),
        password: user.hash.0.clone(),
        roles: user.roles.iter().cloned().collect(),
        // Present even if empty: etcd takes it for granted.
        options: Some(wire::UserOptions { no_password: user.no_password }),
    })
}

pub(crate) fn read_user(bytes: &[u8]) -> Result<User, Malformed> {
    let wire::User { name, password, roles, options } = wire::decode(bytes)?;
    if name.is_empty() {
        return Err(Malformed);
    }
    Ok(User {
        name,
        hash: PasswordHash(password),
        no_password: options.is_some_and(|options| options.no_password),
        roles: roles.into_iter().collect(),
    })
}

/// A value of the bucket `authRoles`.
pub(crate) fn encode_role(name: &str, permissions: &[Permission]) -> Vec<u8> {
    let permissions = permissions.iter().map(permission_to_wire).collect();
    wire::encode(&wire::Role { name: name.to_owned(), permissions })
}

pub(crate) fn read_role(bytes: &[u8]) -> Result<(String, Vec<Permission>), Malformed> {
    let wire::Role { name, permissions } = wire::decode(bytes)?;
    if name.is_empty() {
        return Err(Malformed);
    }
    let permissions: Result<_, _> = permissions.into_iter().map(permission_from_wire).collect();
    Ok((name, permissions?))
}

fn permission_to_wire(Permission { access, range }: &Permission) -> wire::Permission {
    let kind = match access {
        Access::Read => 0,
        Access::Write => 1,
        Access::ReadWrite => 2,
    };
    let range_end = match range {
        KeyRange::Key(_) => Bytes::new(),
        KeyRange::Span(_, end) => end.clone(),
        KeyRange::From(_) => Bytes::from_static(&[0]),
    };
    wire::Permission { kind, key: Bytes::copy_from_slice(range.start()), range_end }
}

fn permission_from_wire(permission: wire::Permission) -> Result<Permission, Malformed> {
    let wire::Permission { kind, key, range_end } = permission;
    let access = match kind {
        0 => Access::Read,
        1 => Access::Write,
        2 => Access::ReadWrite,
        _ => return Err(Malformed),
    };
    let range = KeyRange::new(key, range_end);
    Ok(Permission { access, range })
}

/// The voters and learners, as raft's library of etcd writes them down.
pub(crate) fn conf_state(voters: &[u64], learners: &[u64]) -> Vec<u8> {
    let mut state = Map::new();
    state.insert("voters".into(), json!(voters));
    if !learners.is_empty() {
        state.insert("learners".into(), json!(learners));
    }
    state.insert("auto_leave".into(), false.into());
    Json::Object(state).to_string().into_bytes()
}

/// The voters of a [`conf_state`]; none if it cannot be read.
pub(crate) fn read_voters(bytes: &[u8]) -> Vec<u64> {
    let state: Json = serde_json::from_slice(bytes).unwrap_or_default();
    state["voters"].as_array().into_iter().flatten().filter_map(Json::as_u64).collect()
}

/// A number of the bucket `meta` or `auth`.
pub(crate) fn read_number(bytes: &[u8]) -> Result<u64, Malformed> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_can_be_read() {
        let at = Version { main: Revision(300), sub: 7 };
        for is_tombstone in [false, true] {
            let key = revision_key(at, is_tombstone);
            assert_eq!(read_revision_key(&key), Ok((at, is_tombstone)));
        }
        let stored =
            Stored { key: b"k", create: 2, modified: 300, version: 3, value: b"v", lease: -1 };
        let mut bytes = Vec::new();
        stored.encode(&mut bytes);
        assert_eq!(read_stored(&bytes), Ok(stored));
        let lease = (LeaseId(-5), 60, 12);
        assert_eq!(read_lease(&encode_lease(lease)), Ok(lease));
        let alarm = Alarm { member: MemberId(u64::MAX), kind: AlarmKind::Corrupt };
        assert_eq!(read_alarm(&encode_alarm(alarm)), Ok(Some(alarm)));
        let member = StoredMember {
            attributes: Member {
                id: MemberId(u64::MAX),
                name: "na\"me".into(),
                client_urls: vec!["http://a".into()],
            },
            peer_urls: vec!["http://b".into(), "http://c".into()],
            is_learner: true,
        };
        assert_eq!(read_member(&member.encode()), Ok(member));
        for no_password in [false, true] {
            let user = User {
                name: "u".into(),
                hash: PasswordHash(Bytes::from_static(b"hash")),
                no_password,
                roles: ["a".to_owned(), "b".to_owned()].into(),
            };
            assert_eq!(read_user(&encode_user(&user)), Ok(user));
        }
        let key = || Bytes::from_static(b"k");
        let permissions = vec![
            Permission { access: Access::Read, range: KeyRange::Key(key()) },
            Permission { access: Access::Write, range: KeyRange::From(key()) },
            Permission { access: Access::ReadWrite, range: KeyRange::Span(key(), key()) },
        ];
        let role = encode_role("r", &permissions);
        assert_eq!(read_role(&role), Ok(("r".to_owned(), permissions)));
    }

    #[test]
    fn fields_have_the_numbers_that_etcd_gives_them() {
        assert_eq!(encode_lease((LeaseId(1), 2, 3)), b"\x08\x01\x10\x02\x18\x03");
        let user = User { name: "u".into(), roles: ["r".to_owned()].into(), ..User::default() };
        assert_eq!(encode_user(&user), b"\x0a\x01u\x1a\x01r\x22\x00");
        let range = KeyRange::From(Bytes::from_static(b"k"));
        let role = encode_role("r", &[Permission { access: Access::Write, range }]);
        assert_eq!(role, b"\x0a\x01r\x12\x08\x08\x01\x12\x01k\x1a\x01\x00");
    }

    #[test]
    fn keys_that_are_no_revisions_are_refused() {
        let good = revision_key(Version { main: Revision(1), sub: 0 }, true);
        for length in (0..good.len() - 1).filter(|length| *length != REVISION_BYTES) {
            assert_eq!(read_revision_key(&good[..length]), Err(Malformed));
        }
        for (place, byte) in [(0, 0x80), (8, b'-'), (9, 0x80), (12, 1), (17, b'u')] {
            let mut bad = good.clone();
            bad[place] = byte;
            assert_eq!(read_revision_key(&bad), Err(Malformed), "{place}");
        }
    }
}
