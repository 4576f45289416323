//! `/v2/`: authenticates the requests for the cluster's registry of images, and passes them on.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderValue, Response};
use hyper::body::Incoming;

use api::Status;
use api::rbac::Attributes;
use pushed_images::ImageRegistry;
use registry::{Actor, Registry};
use tasks::Tasks;

use super::Credentials;
use super::attributes::verb;
use super::audit::AuditRecord;
use super::dispatch::Server;
use super::peer::Peer;
use super::respond::Body;
use super::route::{Query, Route};

/// Masters show each other the certificate that they show to kubelets.
pub(super) fn open(
    config: pushed_images::Config,
    registry: &Registry,
    credentials: &Credentials,
    tasks: &Tasks,
) -> Arc<ImageRegistry> {
    let credentials = credentials.clone();
    let tls = move || rustls::ClientConfig::clone(credentials.now().kubelets.config());
    ImageRegistry::new(config, registry.clone(), Box::new(tls), tasks)
}

/// Looks after the images until the server stops.
pub(super) async fn maintain(server: &Server) {
    if let Some(images) = &server.images {
        server.stop.run_until_cancelled(images.maintain()).await;
    }
}

pub(super) async fn handle(
    server: &Server,
    peer: &Peer,
    mut head: Parts,
    body: Incoming,
    record: &mut Option<AuditRecord>,
) -> Response<Body> {
    if let Some(bearer) = head.headers.get(AUTHORIZATION).and_then(password_as_bearer) {
        head.headers.insert(AUTHORIZATION, bearer);
    }
    let path = head.uri.path().to_owned();
    let authenticated = async {
        let verb = verb(&Route::Images, &head.method, &Query::default())?;
        let attributes = Attributes { verb, path: Some(&path), ..Attributes::default() };
        server.authenticate(peer, &mut head, &Route::Images, &attributes, record).await
    };
    match (authenticated.await, &server.images) {
        (Ok(user), Some(images)) => {
            // Hashing a layer is long work.
            connection::own_task().await;
            images.handle(server, &user, head, body).await
        }
        (Ok(_), None) => pushed_images::refusal(Status::not_implemented(
            "an API server that runs alone takes no images; those of `orchestrator up` do",
        )),
        (Err(status), _) => pushed_images::refusal(status),
    }
}

/// Clients of registries send a token as the password of any user.
fn password_as_bearer(header: &HeaderValue) -> Option<HeaderValue> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let login = STANDARD.decode(encoded.trim()).ok()?;
    let (_, token) = str::from_utf8(&login).ok()?.split_once(':')?;
    HeaderValue::try_from(format!("Bearer {token}")).ok()
}

impl pushed_images::Server for Server {
    fn authorize<'a>(
        &'a self,
        user: &'a Actor,
        attributes: &'a Attributes<'a>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        self.authorizer.require(user, attributes).boxed()
    }

    fn roles_allow(&self, user: &Actor, attributes: &Attributes<'_>) -> bool {
        self.authorizer.roles_allow(user, attributes)
    }

    fn revision_at<'a>(
        &'a self,
        user: &'a Actor,
        time: &'a str,
    ) -> BoxFuture<'a, Result<i64, Status>> {
        super::history::revision_at(self, user, time)
    }

    fn get_from_kubelet<'a>(
        &'a self,
        node: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Body, Status>> {
        super::kubelets::open(self, node, path).boxed()
    }
}
