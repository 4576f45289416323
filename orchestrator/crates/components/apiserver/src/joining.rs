//! `/orchestrator/v1/join` and `/orchestrator/v1/renew`.
//!
//! Their clients have no valid certificate, and no role opens these paths: [`join::Registrar`]
//! checks the token or the key itself. So neither impersonation nor a signed request leads to keys.

use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;

use super::audit::AuditRecord;
use super::bearer;
use super::dispatch::Server;
use super::duplicates;
use super::identity::ClientCert;
use super::peer::Peer;
use super::respond::{self, Body};
use super::route::Route;
use api::Status;
use api::limits::HANDSHAKE_TIMEOUT;
use api::rbac::Attributes;
use api::user::{NODE_PREFIX, NODES};
use join::BootstrapToken;
use join::protocol::Request;
use registry::Actor;
use registry::annotations::annotate;

/// A request is a name and some addresses.
const BODY_BYTES_MAX: usize = 16 << 10;
/// The audit annotation with the public part of a join's token. A refused join has no user.
const TOKEN_ID: &str = "orchestrator.local/token-id";

pub(super) async fn handle(
    server: &Server,
    peer: &Peer,
    route: &Route,
    head: &Parts,
    body: Incoming,
    record: &mut Option<AuditRecord>,
) -> Result<Response<Body>, Status> {
    let path = head.uri.path();
    let registrar = server
        .registrar
        .as_ref()
        .ok_or_else(|| Status::not_implemented("this API server admits no machines"))?;
    if head.method != Method::POST {
        return Err(Status::no_such_method());
    }
    let ClientCert::Unverified(key) = &peer.client_cert else { return Err(Status::unauthorized()) };
    let request = read(body).await?;
    let registry = &server.registry;
    let (user, grant) = if *route == Route::Join {
        let token = bearer::token(&head.headers).and_then(BootstrapToken::parse);
        let token = token.ok_or_else(Status::unauthorized)?;
        annotate(TOKEN_ID, token.id());
        let user = Actor::new(&format!("system:bootstrap:{}", token.id()), &[]);
        let declared = std::pin::pin!(server.authorizer.addresses.declared_ranges());
        (user, registrar.join(registry, &request, key, &token, declared).await)
    } else {
        let user = Actor::new(&format!("{NODE_PREFIX}{}", request.name), &[NODES]);
        match registrar.renew(registry, &request, key).await {
            Ok(grant) => (user, duplicates::refuse(server, &request).await.map(|()| grant)),
            refusal => (user, refusal),
        }
    };
    let grant = grant.and_then(|grant| match peer.address {
        Some(source) => registrar.certify_for_pods(grant, &request, key, source),
        None => Ok(grant),
    });
    // Bodies are audited only for resources, so the keys stay out of the log.
    let attributes = Attributes { verb: "post", path: Some(path), ..Attributes::default() };
    let sender = grant.is_ok().then_some(&user);
    *record = server
        .audit
        .as_ref()
        .and_then(|log| log.begin(head, peer.address, sender, (&attributes, "")));
    let grant = serde_json::to_vec(&grant?).map_err(Status::internal)?;
    Ok(respond::bytes(StatusCode::OK, "application/json", grant))
}

async fn read(body: Incoming) -> Result<Request, Status> {
    let body =
        tokio::time::timeout(HANDSHAKE_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect());
    let body = body.await.map_err(|_| Status::timeout("the request's body did not arrive"))?;
    let body = body.map_err(|error| Status::bad_request(error.to_string()))?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| {
        Status::bad_request(format!(
            "the request cannot be read; is it of another release? {error}"
        ))
    })
}
