//! One request from head to answer.
//!
//! Health and version are for anybody. Everything else goes the same way: who asks, what for, may
//! they, then whatever the path stands for. What requests take of the server is bounded in
//! `pools.rs`; a request that ends soon has a deadline.
//!
//! A panic while answering is a bug of ours in one request: it becomes a 500 and a line in the
//! log, and the server goes on.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{ACCEPT, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use rustls::pki_types::UnixTime;
use serde_json::json;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::aggregator::{self, Aggregator};
use super::audit::{Audit, Record};
use super::authz::Authorizer;
use super::bearer::Bearers;
use super::documents::Latest;
use super::listen::Handler;
use super::negotiate::{self, Form, Negotiated};
use super::peer::Peer;
use super::pools::Pools;
use super::respond::{self, Body, Spelling};
use super::review::Review;
use super::route::{Query, Route, Target, route};
use super::{VERSION, body, describe, health, impersonate, options, proxy, resource, token};
use api::rbac::Attributes;
use api::{FieldSelector, Status, user};
use registry::annotations::Annotations;
use registry::{Actor, Registry, Warnings};
use streams::upgrade::Upgrade;

/// All that answers share.
pub(crate) struct Server {
    pub(crate) registry: Registry,
    /// Dials kubelets.
    pub(crate) kubelets: TlsConnector,
    /// Ends watches and followed logs when the server stops.
    pub(crate) stop: CancellationToken,
    pub(crate) pools: Pools,
    pub(crate) aggregator: Aggregator,
    documents: Latest,
    pub(crate) bearers: Bearers,
    pub(crate) authorizer: Arc<Authorizer>,
    audit: Option<Arc<Audit>>,
}

/// A request whose sender is known and may do this.
pub(crate) struct Ask {
    pub(crate) actor: Actor,
    pub(crate) verb: &'static str,
    pub(crate) target: Target,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    /// The connection, where the client wants to go on without HTTP.
    pub(crate) upgrade: Option<Upgrade>,
    /// Empty for a request that [stays](resource::stays).
    pub(crate) body: Bytes,
    /// They go with the answer, also if that is a refusal.
    pub(crate) warnings: Warnings,
}

impl Ask {
    /// The form of the answer among those possible here, or a 406.
    pub(crate) fn form(&self, forms: &[Form]) -> Result<(Form, Spelling), Status> {
        let Negotiated { form, media, .. } = negotiated(&self.headers, forms)?;
        Ok((form, Spelling { media, pretty: self.is_pretty() }))
    }

    /// Browsers and command-line tools get indented JSON unless they ask otherwise.
    fn is_pretty(&self) -> bool {
        if self.query.all("pretty").next().is_some() {
            return self.query.flag("pretty");
        }
        let agent =
            self.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("");
        ["curl", "Wget", "Mozilla/5.0"].iter().any(|name| agent.starts_with(name))
    }
}

impl Handler for Server {
    async fn handle(&self, peer: &Peer, request: Request<Incoming>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let about = format!("{} {}", parts.method, parts.uri.path());
        let head_only = parts.method == Method::HEAD;
        let (mut record, warnings) = (None, Warnings::default());
        let answer =
            AssertUnwindSafe(self.answer(peer, parts, body, &mut record, &warnings)).catch_unwind();
        let outcome = match self.audit {
            Some(_) => Annotations::default().collect(Box::pin(answer)).await,
            None => answer.await,
        };
        let outcome = outcome.unwrap_or_else(|_| {
            logging::error!(request = about, "a request handler panicked");
            Err(Status::internal("the request handler failed"))
        });
        let mut response = outcome.unwrap_or_else(|status| {
            if status.code >= 500 {
                logging::warn!(request = about, code = status.code, "{}", status.message);
            }
            if let Some(record) = &mut record {
                record.refused(&status);
            }
            respond::refusal(&status)
        });
        respond::warn(&mut response, &warnings.take());
        let response = if head_only { respond::without_body(response) } else { response };
        match record {
            Some(record) => record.follow(response),
            None => response,
        }
    }
}

impl Server {
    pub(crate) fn new(
        registry: Registry,
        bearers: Bearers,
        authorizer: Arc<Authorizer>,
        audit: Option<Arc<Audit>>,
        kubelets: TlsConnector,
        aggregator: Aggregator,
        stop: CancellationToken,
    ) -> Self {
        let (pools, documents) = (Pools::new(), Latest::default());
        Self { registry, kubelets, stop, pools, aggregator, documents, bearers, authorizer, audit }
    }

    async fn answer(
        &self,
        peer: &Peer,
        mut head: Parts,
        body: Incoming,
        record: &mut Option<Record>,
        warnings: &Warnings,
    ) -> Result<Response<Body>, Status> {
        let path = head.uri.path().to_owned();
        let route = route(&path);
        let query = Query::parse(head.uri.query().unwrap_or(""))
            .ok_or_else(|| Status::bad_request("the query string holds a bad escape"))?;
        match &route {
            Route::Health if is_read(&head.method) => {
                return Ok(Box::pin(health::probe(self, &path, &query)).await);
            }
            Route::Version if is_read(&head.method) => return Ok(version()),
            _ => {}
        }
        let verb = verb(&route, &head.method, &query)?;
        let selected = self.selected(&route, verb, &query);
        let wanted = attributes(&route, verb, &path, &selected);
        let actor = self.recognise(peer, &mut head, &route, &wanted, record).await?;
        self.authorize(&actor, wanted).await?;
        if let Some(remote) = self.aggregator.find(&route) {
            proxy::name_client(&mut head.headers, peer.address);
            return Box::pin(aggregator::answer(self, &remote, &actor, head, body)).await;
        }
        let target = match route {
            Route::Resource(target) => target,
            Route::Unknown if path == "/metrics" => {
                return Err(Status::not_implemented("the metrics of the API server are not built"));
            }
            Route::Unknown if verb == "get" => {
                return token::document(self, &path).ok_or_else(Status::no_such_path);
            }
            other => {
                let documents =
                    self.documents.of(self.registry.catalog(), self.aggregator.remotes());
                return describe::answer(&documents, &other, &head, &path, &query).await;
            }
        };
        super::connect::admit(self, &actor, &target, &query, warnings).await?;
        if let Some(rest) = &target.rest {
            proxy::name_client(&mut head.headers, peer.address);
            return Box::pin(proxy::answer(self, &target, rest, head, body)).await;
        }
        let ask = Ask {
            actor,
            verb,
            target,
            query,
            upgrade: Upgrade::take(&mut head),
            headers: head.headers,
            body: Bytes::new(),
            warnings: warnings.clone(),
        };
        if resource::stays(&ask) {
            let place = self.pools.place_to_stay()?;
            return Box::pin(resource::answer(self, ask, Some(place))).await;
        }
        self.answer_in_time(ask, body, record).await
    }

    /// Answers a request that has a deadline.
    async fn answer_in_time(
        &self,
        mut ask: Ask,
        body: Incoming,
        record: &mut Option<Record>,
    ) -> Result<Response<Body>, Status> {
        let deadline = Instant::now() + options::timeout(&ask.query)?;
        let late =
            |_| Status::timeout("Timeout: request did not complete within the allotted timeout");
        let answer = timeout_at(deadline, async {
            // The whole body before any refusal: a client that is still sending may never look.
            let (body, _room) = body::read(body, &self.pools).await?;
            let _place = match self.pools.place(ask.verb) {
                Err(_) if ask.actor.is_in(user::MASTERS) => self.pools.reserved_place()?,
                place => place?,
            };
            let bytes = body.len();
            if let Some(record) = record {
                record.received(&ask.headers, &body);
            }
            ask.body = body;
            let answer = match Review::at(&ask.target) {
                Some(review) => review.answer(self, ask).boxed(),
                None => resource::answer(self, ask, None).boxed(),
            };
            self.pools.work(bytes, answer).await
        });
        answer.await.map_err(late)?
    }

    /// In whose name a request is made. Its audit record begins here, also if that is nobody.
    async fn recognise(
        &self,
        peer: &Peer,
        head: &mut Parts,
        route: &Route,
        wanted: &Attributes<'_>,
        record: &mut Option<Record>,
    ) -> Result<Actor, Status> {
        super::bearer::take_from_subprotocols(&mut head.headers)?;
        let sender = match peer.proof.user(UnixTime::now()) {
            Some(user) => Ok(user.clone()),
            None => self.bearers.recognise(&head.headers).await,
        };
        if let Some(audit) = &self.audit {
            let version = if let Route::Resource(target) = route { &target.version } else { "" };
            *record = audit.begin(head, peer.address, sender.as_ref().ok(), (wanted, version));
        }
        let sender = sender?;
        peer.recognised();
        let other = impersonate::resolve(&self.authorizer, &sender, &mut head.headers).await?;
        if let (Some(record), Some(other)) = (record, &other) {
            record.impersonated(other);
        }
        Ok(other.unwrap_or(sender))
    }

    /// The fields by which a list or a watch is narrowed.
    fn selected(&self, route: &Route, verb: &str, query: &Query) -> FieldSelector {
        let (Route::Resource(target), "list" | "watch", Some(text)) =
            (route, verb, query.get("fieldSelector"))
        else {
            return FieldSelector::default();
        };
        let kinds = self.registry.catalog().now();
        let kind = kinds.find(&target.group, &target.version, &target.resource);
        kind.and_then(|kind| FieldSelector::parse(kind, text).ok()).unwrap_or_default()
    }

    async fn authorize(&self, actor: &Actor, wanted: Attributes<'_>) -> Result<(), Status> {
        self.authorizer.require(actor, &wanted).await?;
        // Entering a pod takes the permission to create, also where the handshake is a `GET`.
        if let ("", "pods", "exec" | "attach" | "portforward") =
            (wanted.group, wanted.resource, wanted.subresource)
        {
            self.authorizer.require(actor, &Attributes { verb: "create", ..wanted }).await?;
        }
        Ok(())
    }
}

pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// The form of an answer among those that are possible, or a 406.
pub(super) fn negotiated(headers: &HeaderMap, forms: &[Form]) -> Result<Negotiated, Status> {
    let accept = headers.get(ACCEPT).map(|value| value.to_str().unwrap_or("-"));
    negotiate::negotiate(accept, forms).ok_or_else(|| Status::not_acceptable(negotiate::OFFERED))
}

fn verb(route: &Route, method: &Method, query: &Query) -> Result<&'static str, Status> {
    let Route::Resource(target) = route else {
        let verb = match *method {
            Method::GET | Method::HEAD => "get",
            Method::POST => "post",
            Method::PUT => "put",
            Method::PATCH => "patch",
            Method::DELETE => "delete",
            Method::OPTIONS => "options",
            _ => return Err(Status::no_such_method()),
        };
        return Ok(verb);
    };
    let named = target.name.is_some();
    let verb = match *method {
        Method::GET if target.watch => "watch",
        _ if target.watch => return Err(Status::no_such_method()),
        Method::GET | Method::HEAD if query.flag("watch") && target.subresource.is_none() => {
            "watch"
        }
        Method::GET | Method::HEAD if named => "get",
        Method::GET | Method::HEAD => "list",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE if named => "delete",
        Method::DELETE => "deletecollection",
        // No verb stands for it, so only a rule for all verbs allows it.
        Method::OPTIONS if target.rest.is_some() => "",
        _ => return Err(Status::no_such_method()),
    };
    Ok(verb)
}

fn attributes<'a>(
    route: &'a Route,
    verb: &'a str,
    path: &'a str,
    selected: &'a FieldSelector,
) -> Attributes<'a> {
    let Route::Resource(target) = route else {
        return Attributes { verb, path: Some(path), ..Attributes::default() };
    };
    let name = target.name.as_deref().or_else(|| selected.required("metadata.name"));
    Attributes {
        verb,
        group: &target.group,
        resource: &target.resource,
        subresource: target.subresource.as_deref().unwrap_or_default(),
        namespace: target.namespace.as_deref().unwrap_or_default(),
        name: name.unwrap_or_default(),
        node: selected.required("spec.nodeName").unwrap_or_default(),
        path: None,
    }
}

fn version() -> Response<Body> {
    let answer = json!({
        "major": "1",
        "minor": "37",
        "gitVersion": VERSION,
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, architecture()),
    });
    respond::value(StatusCode::OK, &answer, Spelling::JSON)
}

/// The machine in Go's words, which clients expect.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
