//! A learner as a read replica.

use pb::request_op::Request as Op;

use super::*;

fn txn(op: Op) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() }
}

fn signed<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("a token is text"));
    request
}

/// Goal: a learner's reads and watches see what a voter has just acknowledged, with the tokens of
/// either and through the gateway, and it refuses writes as clients expect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_serves_reads_and_watches() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.listen.client_urls = vec![url(0)];
        config.auth.bcrypt_cost = 4;
    })
    .await;
    let learner = cluster.add(true).await;
    cluster.nodes[learner].as_ref().expect("it runs").ready().await;
    let tokens =
        [enable_auth(cluster.channel(0)).await, log_in_as_root(cluster.channel(learner)).await];
    let mut kv = cluster.kv(learner);
    assert_eq!(
        refused(kv.range(range("k", "")).await),
        says(Code::InvalidArgument, "user name is empty")
    );

    let mut watches = pb::watch_client::WatchClient::new(cluster.channel(learner));
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests = futures_util::stream::iter([pb::WatchRequest { request_union }]);
    let mut watch = watches.watch(signed(&tokens[0], requests)).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().is_some_and(|it| it.created && !it.canceled));
    for (round, token) in tokens.iter().cycle().take(20).enumerate() {
        let value = round.to_string();
        cluster.kv(0).put(signed(token, put("k", &value))).await.expect("a put");
        let get = signed(token, txn(Op::RequestRange(range("k", ""))));
        let revision = kv.txn(get).await.expect("a read").into_inner().header.unwrap().revision;
        let found = kv.range(signed(token, range("k", ""))).await.expect("a read").into_inner().kvs;
        assert_eq!((&found[0].value[..], found[0].mod_revision), (value.as_bytes(), revision));
        let events = watch.message().await.unwrap().expect("an event").events;
        assert_eq!(events[0].kv.as_ref(), found.first());
    }

    let (token, body) = (&tokens[1], r#"{"key":"aw=="}"#);
    let headers = format!("Host: x\r\nConnection: close\r\nAuthorization: {token}");
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let address = cluster.nodes[learner].as_ref().expect("it runs").addresses()[0];
    let response = port::exchange(address, request.as_bytes()).await;
    assert!(response.contains(r#""version":"20""#), "{response}");

    let not_for_learners = says(Code::FailedPrecondition, "rpc not supported for learner");
    let write = signed(token, txn(Op::RequestPut(put("k", "x"))));
    assert_eq!(refused(kv.txn(write).await), not_for_learners);
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(cluster.channel(learner));
    maintenance.alarm(signed(token, pb::AlarmRequest::default())).await.expect("the alarms");
    let hash_kv = || signed(token, pb::HashKvRequest::default());
    let mut voter = pb::maintenance_client::MaintenanceClient::new(cluster.channel(0));
    let expected = voter.hash_kv(hash_kv()).await.expect("a hash").into_inner().hash;
    assert_eq!(maintenance.hash_kv(hash_kv()).await.expect("a hash").into_inner().hash, expected);
    let raise = pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    assert_eq!(refused(maintenance.alarm(signed(token, raise)).await), not_for_learners);
    drop(watch);
    cluster.end().await;
}
