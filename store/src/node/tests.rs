//! Goal: clients are served during a long entry. Method: the test holds the state machine's lock, as
//! such an entry does, until they have been. Its only time limit ends a deadlock.

use std::time::Duration;

use proto::{authpb, etcdserverpb as pb};
use store_config::{Config, Url};
use store_engine::command::{Command, LeaseId, Sender};
use store_raft::UnappliedCheckpoint;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tonic::{Code, Request};

use super::Node;

/// The leases of alice's lock and of a key that she may not write.
const OWN: i64 = 1;
const FOREIGN: i64 = 2;

async fn start(dir: &tempfile::TempDir) -> Node {
    let mut config = Config::new("test", dir.path().join("data"));
    config.listen.client_urls = vec![Url::parse("http://127.0.0.1:0").unwrap()];
    config.auth.bcrypt_cost = 4;
    config.requests.max_txn_ops = 20_000;
    let node = Node::start(config).await.unwrap();

    for (id, key) in [(OWN, "lock"), (FOREIGN, "secret")] {
        let grant = pb::LeaseGrantRequest { id, ttl: 600 };
        pb::lease_client::LeaseClient::new(node.connect()).lease_grant(grant).await.unwrap();
        let put = pb::PutRequest { key: key.into(), lease: id, ..Default::default() };
        pb::kv_client::KvClient::new(node.connect()).put(put).await.unwrap();
    }
    node
}

/// Returns a token of alice, who may use the keys that begin with `l`.
async fn enable_auth(node: &Node) -> String {
    let mut auth = pb::auth_client::AuthClient::new(node.connect());
    for name in ["root", "alice"] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: "p".into(),
            ..Default::default()
        };
        auth.user_add(user).await.unwrap();
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        auth.user_grant_role(grant).await.unwrap();
    }
    let perm_type = authpb::permission::Type::Readwrite.into();
    let perm = Some(authpb::Permission { perm_type, key: "l".into(), range_end: "m".into() });
    let permit = pb::AuthRoleGrantPermissionRequest { name: "alice".into(), perm };
    auth.role_grant_permission(permit).await.unwrap();

    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let login = pb::AuthenticateRequest { name: "alice".into(), password: "p".into() };
    auth.authenticate(login).await.unwrap().into_inner().token
}

fn signed<T>(token: Option<&str>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

/// Holds the state machine's lock until the result is dropped.
async fn hold_state_machine(node: &Node) -> oneshot::Sender<()> {
    let (held, is_held) = oneshot::channel();
    let (release, released) = oneshot::channel();
    let reader = node.member.reader.clone();
    std::thread::spawn(move || {
        reader.with_leases(|_, _| {
            held.send(()).unwrap();
            released.blocking_recv().is_ok()
        })
    });
    is_held.await.unwrap();
    release
}

async fn renew(node: &Node, token: Option<&str>, id: i64) -> Result<i64, Code> {
    let mut leases = pb::lease_client::LeaseClient::new(node.connect());
    let renewal = signed(token, tokio_stream::once(pb::LeaseKeepAliveRequest { id }));
    let mut stream = leases.lease_keep_alive(renewal).await.map_err(|status| status.code())?;
    Ok(stream.get_mut().message().await.map_err(|status| status.code())?.unwrap().ttl)
}

async fn assert_serves(node: &Node, token: Option<&str>) {
    assert_eq!(renew(node, token, OWN).await, Ok(600));
    let expected = if token.is_some() { Err(Code::PermissionDenied) } else { Ok(600) };
    assert_eq!(renew(node, token, FOREIGN).await, expected);

    let get = pb::RangeRequest { key: "lock".into(), ..Default::default() };
    let found = pb::kv_client::KvClient::new(node.connect()).range(signed(token, get)).await;
    assert_eq!(found.unwrap().get_ref().count, 1);
    assert_eq!(node.member.reader.consistent_snapshot().leases, node.member.reader.leases());

    for path in ["/livez", "/readyz", "/health", "/metrics"] {
        let mut socket = tokio::net::TcpStream::connect(node.addresses()[0]).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
    }
}

#[tokio::test]
async fn clients_are_served_while_the_state_machine_is_held() {
    for has_auth in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let node = Box::pin(start(&dir)).await;
        let token = if has_auth { Some(Box::pin(enable_auth(&node)).await) } else { None };
        let token = token.as_deref();
        let mut leases = pb::lease_client::LeaseClient::new(node.connect());
        leases.lease_grant(signed(token, pb::LeaseGrantRequest { id: 3, ttl: 600 })).await.unwrap();

        // These two calls have to wait, but not on the thread of their connection.
        let hold = hold_state_machine(&node).await;
        let mut other = leases.clone();
        let revoked = other.lease_revoke(signed(token, pb::LeaseRevokeRequest { id: 3 }));
        let with_keys = pb::LeaseTimeToLiveRequest { id: OWN, keys: true };
        let listed = leases.lease_time_to_live(signed(token, with_keys));
        let served = async {
            while !node.member.raft.watchdog().is_applying_long() {
                tokio::task::yield_now().await;
            }
            Box::pin(assert_serves(&node, token)).await;
            drop(hold);
        };

        let all = Box::pin(futures_util::future::join3(revoked, listed, served));
        let (revoked, listed, ()) =
            tokio::time::timeout(Duration::from_secs(60), all).await.unwrap();
        revoked.unwrap();
        assert_eq!(listed.unwrap().get_ref().keys, ["lock"]);
        assert_eq!(renew(&node, token, 3).await, Ok(0));
        drop((leases, other));
        node.shutdown().await;
    }
}

/// Method: one lease's checkpoint is applied, and the other's waits behind the long entry.
#[tokio::test]
async fn renewals_clear_checkpoints_while_the_state_machine_is_held() {
    let dir = tempfile::tempdir().unwrap();
    let node = Box::pin(start(&dir)).await;
    let raft = &node.member.raft;
    let checkpoint = Command::LeaseCheckpoint(vec![(LeaseId(OWN), 5)]);
    raft.propose(checkpoint.by(Sender::Store)).await.unwrap();

    let hold = hold_state_machine(&node).await;
    let long_entry = raft.propose(Command::LeaseRevoke(LeaseId(3)).by(Sender::Store));
    let served = async {
        while !raft.watchdog().is_applying_long() {
            tokio::task::yield_now().await;
        }
        raft.append_lease_checkpoints(raft.status().term, vec![(LeaseId(FOREIGN), 5)]).await;
        for id in [OWN, FOREIGN] {
            assert_eq!(renew(&node, None, id).await, Ok(600));
            assert_eq!(raft.unapplied_checkpoint(LeaseId(id)), Some(UnappliedCheckpoint::Cleared));
        }
        assert_eq!(node.member.reader.lease_ttls(LeaseId(OWN)), Some((600, 5)));
        drop(hold);
    };

    let both = Box::pin(futures_util::future::join(long_entry, served));
    let (applied, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    applied.unwrap();
    node.shutdown().await;
}

#[tokio::test]
async fn a_thread_that_serves_connections_cannot_take_the_state_machine() {
    let dir = tempfile::tempdir().unwrap();
    let node = Box::pin(start(&dir)).await;
    let reader = node.member.reader.clone();
    let worker = std::thread::spawn(move || {
        store_engine::engine::forbid_waiting_for_apply();
        reader.with_leases(|_, _| ());
    });
    assert!(worker.join().is_err());
    node.shutdown().await;
}

/// Goal: the watch and the read that leave the connection's thread give the same answers as others.
#[tokio::test]
async fn many_deleted_keys_are_watched_and_passed_by_a_limited_read() {
    const KEYS: usize = 12_000;
    let dir = tempfile::tempdir().unwrap();
    let node = Box::pin(start(&dir)).await;
    let mut kv = pb::kv_client::KvClient::new(node.connect());
    let puts = (0..KEYS).map(|nth| {
        let put = pb::PutRequest { key: format!("k{nth}").into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    });
    kv.txn(pb::TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();

    let create =
        pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests = tokio_stream::once(pb::WatchRequest { request_union });
    let mut watches = pb::watch_client::WatchClient::new(node.connect());
    let mut watch = watches.watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);

    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    kv.delete_range(delete).await.unwrap();
    assert_eq!(watch.message().await.unwrap().unwrap().events.len(), KEYS);

    let first =
        pb::RangeRequest { key: "k".into(), range_end: "z".into(), limit: 1, ..Default::default() };
    let found = kv.range(first).await.unwrap().into_inner();
    assert_eq!(found.kvs[0].key, "lock");
    assert_eq!(found.count, 2);
    drop((watch, watches, kv));
    node.shutdown().await;
}

/// Method: a member asks its own peer port, whose clock cannot differ.
#[tokio::test]
async fn a_clock_is_read_from_the_peer_port() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new("test", dir.path().join("data"));
    config.listen.peer_urls = vec![Url::parse("http://127.0.0.1:0").unwrap()];
    let node = Box::pin(Node::start(config)).await.unwrap();

    let urls = vec![format!("http://{}", node.addresses()[0])];
    let drift = node.member.measure_drift(&store_raft::PeerAddress { id: 7, urls }).await;
    assert_eq!(drift, Some(Duration::ZERO));
    node.shutdown().await;
}
