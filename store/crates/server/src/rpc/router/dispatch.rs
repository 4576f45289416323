//! From a method's name to its handler.
//!
//! The services implement the generated traits, but the generated servers are not used: they would
//! compile tonic's streams for each of sixty unary methods. A unary call gets its message from
//! [`unary`](crate::rpc::unary), and only a streaming call passes through tonic.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::auth_server::Auth as _;
use proto::etcdserverpb::cluster_server::Cluster as _;
use proto::etcdserverpb::kv_server::Kv as _;
use proto::etcdserverpb::lease_server::Lease as _;
use proto::etcdserverpb::maintenance_server::Maintenance as _;
use proto::peer::peer_server::Peer as _;
use proto::v3electionpb::election_server::Election as _;
use proto::v3lockpb::lock_server::Lock as _;
use tonic::body::Body;
use tonic::codec::{Codec, CompressionEncoding};
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_server::Health as _;
use tower::service_fn;

use super::split;
use crate::rpc::auth::Auth;
use crate::rpc::cluster::Cluster;
use crate::rpc::election::Election;
use crate::rpc::health::HealthService;
use crate::rpc::kv::Kv;
use crate::rpc::lease::LeaseService;
use crate::rpc::lock::Lock;
use crate::rpc::maintenance::Maintenance;
use crate::rpc::peer::{self, PeerService};
use crate::rpc::unary::{Framed, decode, encode};
use crate::rpc::watch::{WatchCall, WatchCodec};
use crate::rpc::{Backlog, Member, status};

type Encoded = Result<Response<Framed>, Status>;

const PEER: &str = "store.peer.Peer";

/// Serves a client's unary call.
pub(super) async fn unary(
    member: Arc<Member>,
    backlog: Option<Backlog>,
    path: &str,
    mut request: Request<Bytes>,
) -> Encoded {
    let (service, method) = split(path);
    if service == "etcdserverpb.KV" {
        let kv = Kv::new(member).with_backlog(backlog);
        return match method {
            "Put" => encode(kv.put(decode(request)?).await?),
            "Range" => kv.range_framed(decode(request)?).await.map(Response::new),
            "Txn" => kv.txn_framed(decode(request)?).await.map(Response::new),
            "DeleteRange" => encode(kv.delete_range(decode(request)?).await?),
            "Compact" => encode(kv.compact(decode(request)?).await?),
            _ => Err(status::unknown_method(service, method, true)),
        };
    }

    // Locks and elections pass their extensions on to the KV calls that they make.
    if let Some(backlog) = backlog
        && matches!(service, "v3lockpb.Lock" | "v3electionpb.Election")
    {
        request.extensions_mut().insert(backlog);
    }
    match service {
        "etcdserverpb.Lease" => lease(LeaseService(member), method, request).await,
        "etcdserverpb.Cluster" => cluster(Cluster(member), method, request).await,
        "etcdserverpb.Maintenance" => maintenance(Maintenance(member), method, request).await,
        "etcdserverpb.Auth" => auth(Auth(member), method, request).await,
        "grpc.health.v1.Health" => health(HealthService(member), method, request).await,
        "v3lockpb.Lock" => lock(Lock(member), method, request).await,
        "v3electionpb.Election" => election(Election(member), method, request).await,
        _ => Err(status::unknown_method(service, method, false)),
    }
}

async fn lease(lease: LeaseService, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "LeaseGrant" => encode(lease.lease_grant(decode(request)?).await?),
        "LeaseRevoke" => encode(lease.lease_revoke(decode(request)?).await?),
        "LeaseTimeToLive" => encode(lease.lease_time_to_live(decode(request)?).await?),
        "LeaseLeases" => encode(lease.lease_leases(decode(request)?).await?),
        _ => Err(status::unknown_method("etcdserverpb.Lease", method, true)),
    }
}

async fn cluster(cluster: Cluster, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "MemberAdd" => encode(cluster.member_add(decode(request)?).await?),
        "MemberRemove" => encode(cluster.member_remove(decode(request)?).await?),
        "MemberUpdate" => encode(cluster.member_update(decode(request)?).await?),
        "MemberList" => encode(cluster.member_list(decode(request)?).await?),
        "MemberPromote" => encode(cluster.member_promote(decode(request)?).await?),
        _ => Err(status::unknown_method("etcdserverpb.Cluster", method, true)),
    }
}

async fn maintenance(maintenance: Maintenance, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "Alarm" => encode(maintenance.alarm(decode(request)?).await?),
        "Status" => encode(maintenance.status(decode(request)?).await?),
        "Defragment" => encode(maintenance.defragment(decode(request)?).await?),
        "Hash" => encode(maintenance.hash(decode(request)?).await?),
        "HashKV" => encode(maintenance.hash_kv(decode(request)?).await?),
        "MoveLeader" => encode(maintenance.move_leader(decode(request)?).await?),
        "Downgrade" => encode(maintenance.downgrade(decode(request)?).await?),
        _ => Err(status::unknown_method("etcdserverpb.Maintenance", method, true)),
    }
}

async fn auth(auth: Auth, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "AuthEnable" => encode(auth.auth_enable(decode(request)?).await?),
        "AuthDisable" => encode(auth.auth_disable(decode(request)?).await?),
        "AuthStatus" => encode(auth.auth_status(decode(request)?).await?),
        "Authenticate" => encode(auth.authenticate(decode(request)?).await?),
        "UserAdd" => encode(auth.user_add(decode(request)?).await?),
        "UserGet" => encode(auth.user_get(decode(request)?).await?),
        "UserList" => encode(auth.user_list(decode(request)?).await?),
        "UserDelete" => encode(auth.user_delete(decode(request)?).await?),
        "UserChangePassword" => encode(auth.user_change_password(decode(request)?).await?),
        "UserGrantRole" => encode(auth.user_grant_role(decode(request)?).await?),
        "UserRevokeRole" => encode(auth.user_revoke_role(decode(request)?).await?),
        "RoleAdd" => encode(auth.role_add(decode(request)?).await?),
        "RoleGet" => encode(auth.role_get(decode(request)?).await?),
        "RoleList" => encode(auth.role_list(decode(request)?).await?),
        "RoleDelete" => encode(auth.role_delete(decode(request)?).await?),
        "RoleGrantPermission" => encode(auth.role_grant_permission(decode(request)?).await?),
        "RoleRevokePermission" => encode(auth.role_revoke_permission(decode(request)?).await?),
        _ => Err(status::unknown_method("etcdserverpb.Auth", method, true)),
    }
}

async fn health(health: HealthService, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "Check" => encode(health.check(decode(request)?).await?),
        "List" => encode(health.list(decode(request)?)),
        _ => Err(status::unknown_method("grpc.health.v1.Health", method, true)),
    }
}

async fn lock(lock: Lock, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "Lock" => encode(lock.lock(decode(request)?).await?),
        "Unlock" => encode(lock.unlock(decode(request)?).await?),
        _ => Err(status::unknown_method("v3lockpb.Lock", method, true)),
    }
}

async fn election(election: Election, method: &str, request: Request<Bytes>) -> Encoded {
    match method {
        "Campaign" => encode(election.campaign(decode(request)?).await?),
        "Proclaim" => encode(election.proclaim(decode(request)?).await?),
        "Leader" => encode(election.leader(decode(request)?).await?),
        "Resign" => encode(election.resign(decode(request)?).await?),
        _ => Err(status::unknown_method("v3electionpb.Election", method, true)),
    }
}

/// Serves a client's streaming call.
pub(super) async fn streaming(
    member: Arc<Member>,
    path: &str,
    request: http::Request<Body>,
    bytes_max: usize,
) -> http::Response<Body> {
    match path {
        "/etcdserverpb.Watch/Watch" => {
            grpc(WatchCodec, bytes_max).streaming(WatchCall(member), request).await
        }
        "/etcdserverpb.Lease/LeaseKeepAlive" => {
            let lease = LeaseService(member);
            let handler = service_fn(|request| lease.lease_keep_alive(request));
            grpc(proto::Codec::default(), bytes_max).streaming(handler, request).await
        }
        "/etcdserverpb.KV/RangeStream" => {
            let kv = Kv::new(member);
            let handler = service_fn(|request| kv.range_stream(request));
            grpc(proto::Codec::default(), bytes_max).server_streaming(handler, request).await
        }
        "/etcdserverpb.Maintenance/Snapshot" => {
            let maintenance = Maintenance(member);
            let handler = service_fn(|request| maintenance.snapshot(request));
            grpc(proto::Codec::default(), bytes_max).server_streaming(handler, request).await
        }
        "/grpc.health.v1.Health/Watch" => {
            let health = HealthService(member);
            let handler = service_fn(|request| health.watch(request));
            grpc(proto::Codec::default(), bytes_max).server_streaming(handler, request).await
        }
        "/v3electionpb.Election/Observe" => {
            let election = Election(member);
            let handler = service_fn(|request| election.observe(request));
            grpc(proto::Codec::default(), bytes_max).server_streaming(handler, request).await
        }
        _ => {
            let (service, method) = split(path);
            status::unknown_method(service, method, true).into_http()
        }
    }
}

/// Serves another member's unary call.
pub(in crate::rpc) async fn peer_unary(
    peer: PeerService,
    path: &str,
    request: Request<Bytes>,
) -> Encoded {
    let (service, method) = split(path);
    if service != PEER {
        return Err(status::unknown_method(service, method, false));
    }
    match method {
        "Append" => encode(peer.append(decode(request)?).await?),
        "Vote" => encode(peer.vote(decode(request)?).await?),
        "PreVote" => encode(peer.pre_vote(decode(request)?).await?),
        "TransferLeader" => encode(peer.transfer_leader(decode(request)?).await?),
        "OfferSnapshot" => encode(peer.offer_snapshot(decode(request)?).await?),
        "Propose" => encode(peer.propose(decode(request)?).await?),
        "ReadIndex" => encode(peer.read_index(decode(request)?).await?),
        "Members" => encode(peer.members(decode(request)?).await?),
        "ChangeMembers" => encode(peer.change_members(decode(request)?).await?),
        "RenewLease" => encode(peer.renew_lease(decode(request)?).await?),
        "LeaseTimeToLive" => encode(peer.lease_time_to_live(decode(request)?).await?),
        "Recognise" => encode(peer.recognise(decode(request)?).await?),
        "Status" => encode(peer.status(decode(request)?).await?),
        "HashKv" => encode(peer.hash_kv(decode(request)?).await?),
        "ShareToken" => encode(peer.share_token(decode(request)?).await?),
        _ => Err(status::unknown_method(service, method, true)),
    }
}

/// Serves another member's stream of entries.
pub(super) async fn replicate(
    peer: PeerService,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let handler = service_fn(|request| peer.replicate(request));
    grpc(proto::Codec::default(), peer::MESSAGE_BYTES_MAX).streaming(handler, request).await
}

/// Receives another member's snapshot.
pub(super) async fn send_snapshot(
    peer: PeerService,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let handler = service_fn(|request| peer.send_snapshot(request));
    grpc(proto::Codec::default(), peer::MESSAGE_BYTES_MAX).client_streaming(handler, request).await
}

/// Sends a snapshot to a member whose files are damaged.
pub(super) async fn fetch_snapshot(
    member: Arc<Member>,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let handler = service_fn(|request| member.serve_snapshot(request));
    grpc(proto::Codec::default(), peer::MESSAGE_BYTES_MAX).server_streaming(handler, request).await
}

/// tonic's server for one streaming call.
fn grpc<C: Codec>(codec: C, bytes_max: usize) -> Grpc<C> {
    Grpc::new(codec)
        .max_decoding_message_size(bytes_max)
        .accept_compressed(CompressionEncoding::Gzip)
        .send_compressed(CompressionEncoding::Gzip)
}
