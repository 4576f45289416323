//! Translates a request in etcd's log, an `InternalRaftRequest`, into the command with its effect.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use store_engine::command::{
    Alarm, AlarmKind, Command, LeaseId, Login, MemberId, Op, Put, Revision, Sender, Txn,
};
use store_engine::machine::auth::{Auth, needs::Requirements as _};
use store_engine::machine::lease::Leases;

use super::convert;

/// The fields of an `InternalRaftRequest` (etcd's `raft_internal.proto`): an id, a header, one request.
const ID: u32 = 1;
const PUT: u32 = 4;
const DELETE_RANGE: u32 = 5;
const TXN: u32 = 6;
const COMPACTION: u32 = 7;
const LEASE_GRANT: u32 = 8;
const LEASE_REVOKE: u32 = 9;
const ALARM: u32 = 10;
const LEASE_CHECKPOINT: u32 = 11;
const HEADER: u32 = 100;
/// The v2 API and Range; Authenticate, and the reads of users and roles; versions and attributes of
/// members, which ours publish themselves.
const WITHOUT_EFFECT: [u32; 12] =
    [2, 3, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900];

/// A request that only etcd can apply, such as a change of users or roles.
#[derive(Debug, PartialEq, Eq)]
pub struct Untranslatable;

#[derive(Message)]
struct RequestHeader {
    #[prost(string, tag = "2")]
    username: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// What the effect of a request depends on, beside the data.
#[derive(Default)]
pub struct Rules {
    /// etcd logs a lease's TTL as the client has asked for it, and raises it to this later.
    pub lease_ttl_min: i64,
    /// The users and roles, if the cluster is older than 3.7 and so checks transactions less.
    pub auth_before_3_7: Option<Auth>,
}

/// `None` for a request without an effect.
pub fn command(mut data: Bytes, rules: &Rules) -> Result<Option<Command>, Untranslatable> {
    let mut header = RequestHeader::default();
    let mut request = None;
    while !data.is_empty() {
        let (field, wire_type) = decode_key(&mut data).map_err(|_| Untranslatable)?;
        let number = decode_varint(&mut data).map_err(|_| Untranslatable)?;
        match wire_type {
            WireType::Varint if field == ID => {}
            // As for etcd, it is then a bare request of the v2 API.
            WireType::Varint => return Ok(None),
            WireType::LengthDelimited => {
                let length = usize::try_from(number).ok().filter(|length| *length <= data.len());
                let message = data.split_to(length.ok_or(Untranslatable)?);
                if field == HEADER {
                    header = decode(message)?;
                } else {
                    request = Some((field, message));
                }
            }
            _ => return Err(Untranslatable),
        }
    }

    let Some((field, message)) = request else { return Ok(None) };
    let client = Sender::User(Login { user: header.username, revision: header.auth_revision });
    let Some(command) = translate(field, message, rules.lease_ttl_min)? else { return Ok(None) };
    let sender = match (&command, &rules.auth_before_3_7) {
        (Command::Txn(txn), Some(auth)) if was_permitted(txn, &client, auth)? => Sender::Store,
        // etcd checks the permissions for these when it applies them, and for the others before.
        (Command::Put(_) | Command::Delete(_) | Command::Txn(_) | Command::LeaseRevoke(_), _) => {
            client
        }
        _ => Sender::Store,
    };
    Ok(Some(command.by(sender)))
}

/// Whether etcd before 3.7 has permitted a transaction. Its files do not tell the patch release, and
/// only 3.5.30, 3.6.11 and later ones check `prev_kv`, nested transactions and the other keys of a
/// put's lease. The first two can be judged here. A lease is taken to be permitted: if it was not, the
/// members' data differ, which the check after the move finds.
fn was_permitted(txn: &Txn, client: &Sender, auth: &Auth) -> Result<bool, Untranslatable> {
    let no_leases = Leases::default();
    let permits =
        |txn: &Txn| txn.each(&mut |need| auth.permits(Some(client), need, &no_leases)).is_ok();
    if permits(txn) {
        return Ok(true);
    }

    let always_checked = |branch: &[Op]| {
        Vec::from_iter(branch.iter().filter_map(|op| match op {
            Op::Put(put) => Some(Op::Put(Put { prev_kv: false, ..put.clone() })),
            Op::Txn(_) => None,
            other => Some(other.clone()),
        }))
    };
    let [success, failure] = [&txn.success, &txn.failure].map(|branch| always_checked(branch));
    if permits(&Txn { compares: txn.compares.clone(), success, failure }) {
        return Err(Untranslatable);
    }
    Ok(false)
}

fn translate(
    field: u32,
    message: Bytes,
    lease_ttl_min: i64,
) -> Result<Option<Command>, Untranslatable> {
    let invalid = |_| Untranslatable;
    Ok(Some(match field {
        PUT => Command::Put(convert::put(decode(message)?).map_err(invalid)?),
        DELETE_RANGE => Command::Delete(convert::delete(decode(message)?).map_err(invalid)?),
        TXN => Command::Txn(convert::txn(decode(message)?, usize::MAX).map_err(invalid)?),
        COMPACTION => {
            Command::Compact(Revision(decode::<pb::CompactionRequest>(message)?.revision))
        }
        LEASE_GRANT => {
            let pb::LeaseGrantRequest { id, ttl } = decode(message)?;
            Command::LeaseGrant { id: LeaseId(id), ttl: ttl.max(lease_ttl_min) }
        }
        LEASE_REVOKE => {
            Command::LeaseRevoke(LeaseId(decode::<pb::LeaseRevokeRequest>(message)?.id))
        }
        LEASE_CHECKPOINT => {
            let pb::LeaseCheckpointRequest { checkpoints } = decode(message)?;
            let remaining = checkpoints.iter().map(|it| (LeaseId(it.id), it.remaining_ttl));
            Command::LeaseCheckpoint(remaining.collect())
        }
        ALARM => return Ok(alarm(decode(message)?)),
        _ if WITHOUT_EFFECT.contains(&field) => return Ok(None),
        _ => return Err(Untranslatable),
    }))
}

fn alarm(request: pb::AlarmRequest) -> Option<Command> {
    let kind = match request.alarm() {
        pb::AlarmType::Nospace => AlarmKind::NoSpace,
        pb::AlarmType::Corrupt => AlarmKind::Corrupt,
        pb::AlarmType::None => return None,
    };
    let alarm = Alarm { member: MemberId(request.member_id), kind };
    match request.action() {
        AlarmAction::Activate => Some(Command::RaiseAlarm(alarm)),
        AlarmAction::Deactivate => Some(Command::ClearAlarm(alarm)),
        AlarmAction::Get => None,
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Untranslatable> {
    M::decode(message).map_err(|_| Untranslatable)
}

#[cfg(test)]
mod tests {
    use prost::encoding::message;
    use store_engine::command::{Access, KeyRange, Permission, User};

    use super::*;

    fn logged(field: u32, request: &impl Message) -> Result<Option<Command>, Untranslatable> {
        let mut data = Vec::new();
        message::encode(field, request, &mut data);
        let header = RequestHeader { username: "ann".to_owned(), auth_revision: 4 };
        message::encode(HEADER, &header, &mut data);
        command(data.into(), &Rules { lease_ttl_min: 2, auth_before_3_7: None })
    }

    #[test]
    fn a_request_keeps_the_effect_that_it_has_in_etcd() {
        let ann = Sender::User(Login { user: "ann".to_owned(), revision: 4 });
        let revoke = Command::LeaseRevoke(LeaseId(9)).by(ann);
        assert_eq!(logged(LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 9 }), Ok(Some(revoke)));

        let grant = Command::LeaseGrant { id: LeaseId(9), ttl: 2 }.by(Sender::Store);
        assert_eq!(logged(LEASE_GRANT, &pb::LeaseGrantRequest { id: 9, ttl: 0 }), Ok(Some(grant)));

        assert_eq!(logged(ALARM, &pb::AlarmRequest::default()), Ok(None));
        assert_eq!(logged(1102, &pb::AuthUserGetRequest::default()), Ok(None));
        assert_eq!(logged(1100, &pb::AuthUserAddRequest::default()), Err(Untranslatable));
    }

    #[test]
    fn a_transaction_is_permitted_as_by_older_releases() {
        let writes = Permission { access: Access::Write, range: KeyRange::Key("own".into()) };
        let ann =
            User { name: "ann".to_owned(), roles: ["writer".to_owned()].into(), ..User::default() };
        let auth = Auth::restore(true, 4, [ann], [("writer".to_owned(), vec![writes])]);
        let client = Sender::User(Login { user: "ann".to_owned(), revision: 4 });
        for (key, prev_kv, expected) in [
            ("own", false, Ok(true)),
            ("other", true, Ok(false)),
            ("own", true, Err(Untranslatable)),
        ] {
            let put = Put { key: key.into(), lease: LeaseId(9), prev_kv, ..Put::default() };
            let txn = Txn { success: vec![Op::Put(put)], ..Txn::default() };
            assert_eq!(was_permitted(&txn, &client, &auth), expected, "{key} {prev_kv}");
        }
    }

    #[test]
    fn a_request_of_the_v2_api_is_no_put() {
        // Its id, method, path and value, and whether it is a directory.
        let request = b"\x08\x01\x12\x03PUT\x1a\x01/\x22\x03\x0a\x01k\x28\x00";
        assert_eq!(command(Bytes::from_static(request), &Rules::default()), Ok(None));
    }
}
