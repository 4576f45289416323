//! Answers the browser's requests.
//!
//! | path | answer |
//! |---|---|
//! | `/-/config`, `/-/login` | how to log in; the key for a code. All below need the key |
//! | `/-/contexts`, `/-/code` | the names of the kubeconfig's contexts; a code for another browser |
//! | `/-/@CONTEXT/…` | any route below, in that context instead of the first |
//! | `/-/context` | the context, with its server, its namespace and the commands for it |
//! | `/-/k8s/PATH` | the API |
//! | `/-/socket` | the WebSocket of [`crate::socket`] |
//! | `/-/yaml`, `/-/parse`, `/-/diff` | an object as YAML; the objects of a text; the difference of two objects |
//! | `/-/why` | why a pod waits, as `orchestrator why` says it |
//! | `/-/diagnose` | what is wrong with a page's objects, by [`crate::diagnose`] |
//! | `/-/survey` | what is wrong in a namespace, by [`crate::surveys`] |
//! | `/-/forwards` | lists, starts and stops [`crate::forwards`] |
//! | `/-/rewind` | shows or writes the steps of [`crate::rewinds`] |
//! | `/-/drain` | the plan or one round of [`crate::drains`] |
//! | any other | a file of [`crate::assets`] |

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body as _, Incoming};
use jiff::Timestamp;
use object_model::user::Actor;
use object_model::{Object, Status};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use streams::connections::Slot;
use streams::shares::{Owner, Pool, Refusal};
use tasks::Tasks;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use user_client::why::{Level, explain, explain_pod};
use user_client::{Client, Error, JSON};

use crate::assets::Assets;
use crate::contexts::Contexts;
use crate::forwards::Forwards;
use crate::login::{Holder, Logins};
use crate::upstream::{Link, Upstream};
use crate::{diagnose, diff, drains, guard, rewinds, socket, surveys};
use streams::local::Peer;

/// The largest object, twice.
const BODY_BYTES_MAX: usize = 8 << 20;
/// A body of this size is passed on before its sender's token is checked.
pub(crate) const UNVERIFIED_BYTES_MAX: usize = 64 << 10;
/// A login, or the parameters of a forward, a rewind or a survey.
const SMALL_BYTES_MAX: usize = 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a survey waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
const PROTOCOL: &str = "dashboard.v1";
/// A browser cannot give a WebSocket headers, so the key follows this as a second sub-protocol.
const KEY_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

type Answer = Response<UnsyncBoxBody<Bytes, kube::Error>>;

pub(crate) struct Server {
    pub(crate) contexts: Contexts,
    pub(crate) forwards: Forwards,
    /// `None` if users log in with their own tokens.
    pub(crate) logins: Option<Logins>,
    pub(crate) assets: Assets,
    pub(crate) connections: Arc<Pool>,
    pub(crate) uploads: Arc<Pool>,
    pub(crate) rewinds: Arc<Pool>,
    pub(crate) surveys: Arc<Pool>,
    pub(crate) tasks: Tasks,
}

/// A browser that has logged in.
#[derive(Clone)]
pub(crate) struct User {
    server: Arc<Server>,
    upstream: Arc<Upstream>,
    /// The `Authorization` of a user with a token.
    token: Option<HeaderValue>,
    /// Whose shares the request uses, once its token has been checked.
    owner: Owner,
    /// The slot of the request's connection. A WebSocket keeps it.
    slot: Arc<Slot>,
}

impl User {
    /// The present connection, with this user's rights.
    pub(crate) fn link(&self) -> Link {
        let mut link = self.upstream.link();
        if let Some(token) = &self.token {
            link.client = link.client.with_authorization(token.clone());
        }
        link
    }

    pub(crate) fn tasks(&self) -> &Tasks {
        &self.server.tasks
    }

    /// Counts the connection as this user's. The API server checks a token first, unless that can be
    /// left to the request itself: one that is only `forwarded`, on a connection that is known.
    async fn admit(&mut self, forwarded: bool) -> Result<(), Error> {
        if let Some(token) = self.token.as_ref().filter(|_| !forwarded || !self.slot.is_promoted())
        {
            let link = self.link();
            self.owner = link.unless_lost(owner_of(&link.client, token)).await?;
            self.slot.charge_to(&self.server.connections, &self.owner).map_err(too_many)?;
        }
        self.slot.promote();
        Ok(())
    }
}

impl Server {
    pub(crate) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Peer,
        slot: Arc<Slot>,
    ) -> Answer {
        let mut answer = self.route(request, peer, slot).await.unwrap_or_else(|error| {
            let status = error.to_status();
            let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
            let code = code.and_then(|code| StatusCode::from_u16(code).ok());
            let mut answer = whole(status.to_string(), JSON);
            *answer.status_mut() = code.unwrap_or(StatusCode::BAD_GATEWAY);
            answer
        });
        for (name, value) in [
            (header::CONTENT_SECURITY_POLICY, guard::CONTENT_SECURITY_POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            (header::CACHE_CONTROL, "no-store"),
        ] {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        answer
    }

    async fn route(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: Peer,
        slot: Arc<Slot>,
    ) -> Result<Answer, Error> {
        // Without rights of our own, a foreign site gains nothing, and an Ingress may use any name.
        if self.logins.is_some() && !guard::is_local_host(text(request.headers(), &header::HOST)) {
            let message = "open the dashboard by its address or as localhost, or use --token-login";
            return Err(Status::forbidden_path(message).into());
        }
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let Some(route) = path.strip_prefix("/-/") else {
            let asset = self.assets.get(&path).filter(|_| method.is_safe());
            let (content, media) = asset.ok_or_else(Status::no_such_path)?;
            return Ok(whole(content, media));
        };
        let value = match (method.as_str(), route, &self.logins) {
            ("GET", "config", Some(_)) => json!({"login": "code"}),
            ("GET", "config", None) => {
                // Users who log in with a token have their own kubeconfigs.
                let command = advice::elsewhere!("create token NAME -n NAMESPACE");
                json!({"login": "token", "command": command})
            }
            ("POST", "login", Some(logins)) => {
                let body = read_json(request, SMALL_BYTES_MAX).await?;
                let code = body["code"].as_str().unwrap_or_default();
                let key = logins.redeem(code, Timestamp::now(), || peer.is_our_user());
                let why =
                    "this login code was already used, has expired or belongs to another user";
                json!({"key": key.ok_or_else(|| Status::new(401, "Unauthorized", why))?})
            }
            _ => return self.route_user(route, request, slot).await,
        };
        Ok(whole(value.to_string(), JSON))
    }

    async fn route_user(
        self: &Arc<Self>,
        route: &str,
        request: Request<Incoming>,
        slot: Arc<Slot>,
    ) -> Result<Answer, Error> {
        let token = self.token(request.headers())?;
        let (context, route) = match route.strip_prefix('@').and_then(|rest| rest.split_once('/')) {
            Some((name, rest)) => (Some(percent_decode_str(name).decode_utf8_lossy()), rest),
            None => (None, route),
        };
        let upstream = self.contexts.get(context.as_deref(), &self.tasks).await?;
        let context = upstream.context();
        let has_token = token.is_some();
        let selection = upstream.selection.clone();
        let user = User { server: Arc::clone(self), upstream, token, owner: Owner::Cluster, slot };
        let answer = advice::scoped(selection, Box::pin(user.route(route, request))).await;
        let code =
            answer.as_ref().map_or_else(Error::code, |answer| Some(answer.status().as_u16()));
        // A page would take a 401 for the end of its key, which serves the other contexts too.
        if code == Some(401) && !has_token {
            let why = format!("the cluster refuses the credentials of the context {context:?}");
            return Err(Status::new(502, "BadGateway", why).into());
        }
        answer
    }

    /// Checks the request's key, or with `--token-login` returns it for the API server to check.
    fn token(&self, headers: &HeaderMap) -> Result<Option<HeaderValue>, Status> {
        let offered = text(headers, &header::SEC_WEBSOCKET_PROTOCOL).split(',');
        let of_socket = offered.filter_map(|protocol| {
            let key = URL_SAFE_NO_PAD.decode(protocol.trim().strip_prefix(KEY_PROTOCOL)?).ok()?;
            String::from_utf8(key).ok()
        });
        let of_header = text(headers, &header::AUTHORIZATION).strip_prefix("Bearer ");
        let key = of_header.map(str::to_owned).into_iter().chain(of_socket).next();
        let key = key.filter(|key| !key.trim().is_empty()).ok_or_else(Status::unauthorized)?;
        match &self.logins {
            Some(logins) if logins.is_key(&key) => Ok(None),
            Some(_) => Err(Status::unauthorized()),
            None => {
                format!("Bearer {key}").try_into().map(Some).map_err(|_| Status::unauthorized())
            }
        }
    }
}

impl User {
    async fn route(mut self, route: &str, request: Request<Incoming>) -> Result<Answer, Error> {
        let bytes = request.body().size_hint().upper().and_then(|bytes| bytes.try_into().ok());
        let bytes = bytes.unwrap_or(BODY_BYTES_MAX).min(BODY_BYTES_MAX);
        let is_for_api = route.starts_with("k8s/");
        self.admit(is_for_api && bytes <= UNVERIFIED_BYTES_MAX).await?;
        let _upload = self.server.uploads.take(&self.owner, bytes).map_err(too_many)?;
        if is_for_api {
            return self.forward(&route["k8s".len()..], request).await;
        }
        let value = match (request.method().as_str(), route, &self.server.logins) {
            ("GET", "socket", _) => return Ok(self.upgrade(request)?),
            ("GET", "context", _) => {
                let client = self.link().client;
                let context = client.context();
                let namespace = client.namespace();
                json!({
                    "context": context, "namespace": namespace, "server": client.server(),
                    "tokenCommand": advice::command!("federation token"),
                    "replacements": advice::replacements(),
                })
            }
            ("GET", "contexts", _) => self.server.contexts.names().into(),
            (_, "forwards", Some(_)) => self.forwards(request).await?,
            (_, "forwards", None) => {
                let why = format!(
                    "with --token-login no port is forwarded, since it would open on the \
                     dashboard's machine: use `{}`",
                    advice::elsewhere!("port-forward")
                );
                return Err(Status::forbidden_path(why).into());
            }
            ("POST", "rewind", _) => {
                self.rewind(read_json(request, SMALL_BYTES_MAX).await?).await?
            }
            ("POST", "drain", _) => {
                let request = read_json(request, BODY_BYTES_MAX).await?;
                let link = self.link();
                link.unless_lost(drains::answer(&link.client, &request)).await?
            }
            ("POST", "code", Some(logins)) => {
                json!({"code": logins.new_code(Holder::Anybody, Timestamp::now())})
            }
            ("POST", "yaml", _) => {
                let object = read_json(request, BODY_BYTES_MAX).await?;
                return Ok(whole(user_client::to_yaml(&object), "application/yaml"));
            }
            ("POST", "parse", _) => parse(&read(request.into_body(), BODY_BYTES_MAX).await?)?,
            ("POST", "why", _) => self.why(read_json(request, BODY_BYTES_MAX).await?).await?,
            ("POST", "survey", _) => {
                self.survey(read_json(request, SMALL_BYTES_MAX).await?).await?
            }
            ("POST", "diagnose", _) => diagnose::answer(read_json(request, BODY_BYTES_MAX).await?)?,
            ("POST", "diff", _) => diff::of_objects(read_json(request, BODY_BYTES_MAX).await?),
            _ => return Err(Status::no_such_path().into()),
        };
        Ok(whole(value.to_string(), JSON))
    }

    /// The text of `orchestrator why`, for `{object}` or for a pod's `{namespace, name}`.
    async fn why(&self, question: Value) -> Result<Value, Error> {
        let link = self.link();
        let [namespace, name] =
            ["namespace", "name"].map(|part| question[part].as_str().unwrap_or_default());
        let explained = async {
            match Object::from_value(question["object"].clone()) {
                Some(object) => Ok(explain(&link.client, object).await),
                None => explain_pod(&link.client, namespace, name).await,
            }
        };
        let why = link.unless_lost(explained).await?;
        Ok(json!({"waits": why.level >= Level::Doubt, "text": why.text}))
    }

    async fn survey(&self, request: Value) -> Result<Value, Error> {
        let pool = &self.server.surveys;
        let turn = tokio::time::timeout(TURN_TIMEOUT, pool.wait(&self.owner, 1)).await;
        let _share = turn.map_err(|_| too_many(pool.refusal(&self.owner)))?;

        let link = self.link();
        link.unless_lost(surveys::answer(&link.client, &request)).await
    }

    async fn forwards(&self, request: Request<Incoming>) -> Result<Value, Error> {
        let Server { forwards, tasks, .. } = &*self.server;
        match request.method().as_str() {
            "GET" => {}
            "POST" => {
                let request = read_json(request, SMALL_BYTES_MAX).await?;
                let upstream = Arc::clone(&self.upstream);
                return forwards.start(upstream, &request, tasks).await.map_err(to_error);
            }
            "DELETE" => forwards.stop(&read_json(request, SMALL_BYTES_MAX).await?),
            _ => return Err(Status::no_such_path().into()),
        }
        Ok(forwards.list())
    }

    /// Runs in a task of its own: a browser that leaves is no reason to rewind only some objects.
    async fn rewind(&self, request: Value) -> Result<Value, Error> {
        let share = self.server.rewinds.take(&self.owner, 1).map_err(too_many)?;
        let (link, (done, result)) = (self.link(), tokio::sync::oneshot::channel());
        let selection = advice::selection();
        self.tasks().spawn_transient(Box::pin(async move {
            let work = async { rewinds::answer(&link.client, &request).await.map_err(to_error) };
            let _ = done.send(advice::scoped(selection, Box::pin(link.unless_lost(work))).await);
            drop(share);
        }));
        result.await.unwrap_or_else(|_| Err(Error::Other("the dashboard is stopping".to_owned())))
    }

    async fn forward(&self, path: &str, request: Request<Incoming>) -> Result<Answer, Error> {
        let (head, body) = request.into_parts();
        let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut request = Request::new(read(body, BODY_BYTES_MAX).await?);
        *request.method_mut() = head.method;
        *request.uri_mut() = api_path(&format!("{path}{query}"))?;
        for name in [header::ACCEPT, header::CONTENT_TYPE] {
            request
                .headers_mut()
                .extend(head.headers.get(&name).map(|value| (name, value.clone())));
        }
        let link = self.link();
        let (head, body) = link.unless_lost(link.client.send(request)).await?.into_parts();
        let mut answer = Response::new(body.boxed_unsync());
        *answer.status_mut() = head.status;
        let media = guard::harmless_media(text(&head.headers, &header::CONTENT_TYPE));
        answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
        for warning in head.headers.get_all(header::WARNING) {
            answer.headers_mut().append(header::WARNING, warning.clone());
        }
        Ok(answer)
    }

    fn upgrade(self, mut request: Request<Incoming>) -> Result<Answer, Status> {
        let headers = request.headers();
        let origin = text(headers, &header::ORIGIN);
        let is_ours = |host| guard::is_same_origin(origin, text(headers, &host));
        if !is_ours(header::HOST) && !is_ours(HeaderName::from_static("x-forwarded-host")) {
            return Err(Status::forbidden_path("the WebSocket is for the dashboard's own pages"));
        }
        let key = headers.get(header::SEC_WEBSOCKET_KEY);
        let key = key.ok_or_else(|| Status::bad_request("this is the path of a WebSocket"))?;
        let answer = Response::builder()
            .status(StatusCode::SWITCHING_PROTOCOLS)
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_PROTOCOL, PROTOCOL)
            .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()))
            .body(UnsyncBoxBody::default());
        self.tasks().clone().spawn_transient(Box::pin(async move {
            if let Ok(upgraded) = hyper::upgrade::on(&mut request).await {
                tokio::select! {
                    () = socket::serve(upgraded, &self) => {}
                    () = self.slot.evicted() => {}
                }
            }
        }));
        Ok(answer.expect("the headers are valid"))
    }
}

/// Has the API server check a token, and name its user.
async fn owner_of(client: &Client, token: &HeaderValue) -> Result<Owner, Error> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    match client.json(Method::POST, path, Some(&review)).await {
        Ok(mut review) => {
            let info = &mut review["status"]["userInfo"];
            let user = info["username"].as_str().unwrap_or_default().to_owned();
            let groups = serde_json::from_value(info["groups"].take()).unwrap_or_default();
            Ok(Owner::of(&Actor { user, groups, ..Actor::default() }))
        }
        // Kubernetes before 1.28 names no user, so each token counts as one.
        Err(error) if matches!(error.code(), Some(403 | 404)) => {
            client.get("/api", JSON).await?;
            Ok(Owner::User(URL_SAFE_NO_PAD.encode(Sha256::digest(token.as_bytes()))))
        }
        Err(error) => Err(error),
    }
}

fn too_many(refusal: Refusal) -> Status {
    Status::new(429, "TooManyRequests", refusal.to_string())
}

/// The API's own error if that is the cause, and else a 400.
fn to_error(error: anyhow::Error) -> Error {
    error.downcast().unwrap_or_else(|other| Status::bad_request(format!("{other:#}")).into())
}

/// The path, if the pages may ask the API for it.
pub(crate) fn api_path(path: &str) -> Result<http::Uri, Status> {
    let uri = path.parse().ok().filter(|_| guard::is_api_path(path));
    uri.ok_or_else(|| Status::forbidden_path(format!("the dashboard does not pass on {path:?}")))
}

/// Reads YAML or JSON as `orchestrator apply` does. A faulty line is in `details.line`.
fn parse(bytes: &[u8]) -> Result<Value, Error> {
    let read = || object_files::parse::objects("", &object_files::text::decode(bytes)?);
    let objects = object_files::on_a_large_stack(read)
        .map_err(|error| Status::bad_request(error.to_string()))?
        .map_err(|error| {
            let message = format!("line {}: {}", error.line, error.message);
            let mut status = Error::from(Status::bad_request(message)).to_status();
            status["details"] = json!({"line": error.line});
            Error::Status(Box::new(status))
        })?;
    let documents: Value = objects.into_iter().map(|parsed| parsed.object.into_value()).collect();
    Ok(json!({"documents": documents}))
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn whole(content: impl Into<Bytes>, media: &'static str) -> Answer {
    let body = Full::new(content.into()).map_err(|never| match never {});
    let mut answer = Response::new(body.boxed_unsync());
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    answer
}

async fn read(body: Incoming, bytes_max: usize) -> Result<Bytes, Status> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err(Status::bad_request(format!("cannot read the request: {error}"))),
        Err(_) => Err(Status::bad_request("the request did not arrive in time")),
    }
}

async fn read_json(request: Request<Incoming>, bytes_max: usize) -> Result<Value, Status> {
    serde_json::from_slice(&read(request.into_body(), bytes_max).await?)
        .map_err(|error| Status::bad_request(format!("the request is not JSON: {error}")))
}
