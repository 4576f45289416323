//! Plain HTTP on the peer port: what etcd has there for operators, and the response to etcd's
//! members.

use http::{HeaderValue, Method, Response, request::Parts};
use tonic::body::Body;

use super::{Query, TEXT, health, not_found, only_get, refuse, respond, version};
use crate::rpc::{Member, PROTOCOL, Router, SERVER_VERSION};
use store_engine::logging;

pub(super) async fn handle(router: &Router, request: &Parts) -> Response<Body> {
    let member = router.member();
    let mut response = match request.uri.path() {
        "/version" | "/members" | "/health" if request.method != Method::GET => only_get(),
        "/version" => respond(200, "application/json", version(member)),
        "/members" => respond(200, "application/json", members(member)),
        "/health" => {
            health::health(member, router.metrics(), Query(request.uri.query().unwrap_or(""))).await
        }
        "/raft/probing" => respond(200, TEXT, probing()),
        path if path == "/raft" || path.starts_with("/raft/") => refuse_etcd(request),
        _ => return not_found(),
    };
    let hex = |number: u64| HeaderValue::from_str(&format!("{number:x}")).expect("digits");
    let headers = response.headers_mut();
    headers.insert("X-Etcd-Cluster-ID", hex(member.ids.cluster));
    headers.insert("X-Server-Version", HeaderValue::from_static(SERVER_VERSION));
    headers.insert(PROTOCOL, hex(member.cluster.versions.oldest));
    response
}

/// That the port answers, and the member's clock.
fn probing() -> String {
    let now = time::OffsetDateTime::now_utc();
    let (date, (hour, minute, second, nanos)) = (now.date(), now.to_hms_nano());
    format!("{{\"OK\":true,\"Now\":\"{date}T{hour:02}:{minute:02}:{second:02}.{nanos:09}Z\"}}\n")
}

fn refuse_etcd(request: &Parts) -> Response<Body> {
    const TEXT: &str = "an etcd member was refused: etcd and this store cannot be in one cluster";
    let from = request.headers.get("X-Server-From").and_then(|from| from.to_str().ok());
    logging::error!(from, "{TEXT}");
    refuse(412, format!("{TEXT}\n"))
}

/// The members as Go writes them: what is empty is left out.
fn members(member: &Member) -> String {
    let members = member.members().into_iter().map(|member| {
        let mut fields = serde_json::Map::new();
        fields.insert("id".into(), member.id.into());
        fields.insert("peerURLs".into(), member.peer_ur_ls.into());
        if member.is_learner {
            fields.insert("isLearner".into(), true.into());
        }
        if !member.name.is_empty() {
            fields.insert("name".into(), member.name.into());
        }
        if !member.client_ur_ls.is_empty() {
            fields.insert("clientURLs".into(), member.client_ur_ls.into());
        }
        serde_json::Value::Object(fields)
    });
    format!("{}\n", serde_json::Value::Array(members.collect()))
}
