//! Paths that the program around the server answers, for the cluster's administrators alone.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::Value;

use super::body;
use super::dispatch::Server;
use super::respond::{self, Body, Encoding};
use api::Status;
use api::user::MASTERS;
use registry::Actor;

/// Answers one path. Only the group `system:masters` may call it, whatever RBAC allows.
pub trait AdminPath: std::fmt::Debug + Send + Sync {
    /// The path.
    fn path(&self) -> &'static str;

    /// The JSON response to a request.
    fn handle(&self, method: Method, body: Bytes) -> BoxFuture<'_, Result<Value, Status>>;
}

/// Refuses everybody who is not an administrator.
pub(crate) fn require_master(actor: &Actor, path: &str) -> Result<(), Status> {
    if actor.is_in(MASTERS) {
        return Ok(());
    }
    Err(Status::forbidden_path(format!("{path} is for the group {MASTERS} alone")))
}

pub(crate) async fn handle(
    server: &Server,
    actor: &Actor,
    handler: &dyn AdminPath,
    head: Parts,
    mut body: Incoming,
) -> Result<Response<Body>, Status> {
    let (body, _memory) = body::read(&mut body, &server.limits.pools, actor).await?;
    let answer = handler.handle(head.method, body).await?;
    Ok(respond::value(StatusCode::OK, &answer, Encoding::JSON))
}
