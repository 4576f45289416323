//! Paths that the program around the server answers, for the cluster's administrators alone.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::Value;

use super::body;
use super::dispatch::Server;
use super::respond::{self, Body, Encoding};
use api::{Status, user};
use registry::Actor;

/// Answers one path. Only the group `system:masters` may call it, whatever RBAC allows.
pub trait AdminPath: std::fmt::Debug + Send + Sync {
    /// The path.
    fn path(&self) -> &'static str;

    /// The JSON response to a request.
    fn handle(&self, method: Method, body: Bytes) -> BoxFuture<'_, Result<Value, Status>>;
}

/// The handler of `path`, if there is one.
pub(crate) fn find<'a>(paths: &'a [Arc<dyn AdminPath>], path: &str) -> Option<&'a dyn AdminPath> {
    paths.iter().map(Arc::as_ref).find(|handler| handler.path() == path)
}

pub(crate) async fn handle(
    server: &Server,
    handler: &dyn AdminPath,
    actor: &Actor,
    head: Parts,
    mut body: Incoming,
) -> Result<Response<Body>, Status> {
    if !actor.is_in(user::MASTERS) {
        let (path, group) = (handler.path(), user::MASTERS);
        return Err(Status::forbidden_path(format!("{path} is for the group {group} alone")));
    }
    let (body, _memory) = body::read(&mut body, &server.pools).await?;
    let answer = handler.handle(head.method, body).await?;
    Ok(respond::value(StatusCode::OK, &answer, Encoding::JSON))
}
