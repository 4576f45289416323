//! Handles one request: finds its rule, applies the filters, and proxies it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use tokio::time::{Instant, timeout_at};

use super::attempts::Attempts;
use super::balance::Choice;
use super::body::{Outgoing, RequestBody, ResponseBody, Upload};
use super::capacity::costs;
use super::connection::{Client, Tunnel};
use super::delivery::Delivery;
use super::failure::Failure;
use super::filters::{ACME, Exchange};
use super::matching::Handler;
use super::model::{Buffering, Filter, ListenerProtocol, RouteKind};
use super::port::Owner;
use super::record::{Progress, Record};
use super::remote::Remote;
use super::request_target::RequestTarget;
use super::server::Scheme;
use super::upstream::{Endpoints, Protocol};
use super::validation::{self, host, host_name};
use super::{headers, mirror};
use api::observed::FailureReason;

const BAD: StatusCode = StatusCode::BAD_REQUEST;
/// Added to the deadline of a gRPC call, so that its own ends report that it has passed.
const GRPC_GRACE: Duration = Duration::from_secs(1);

pub(super) type Reply = Response<ResponseBody>;

/// The head is boxed, since each async function that takes it would keep room for two copies.
pub(super) async fn handle(
    client: Arc<Client>,
    mut head: Box<Parts>,
    body: Option<Upload>,
    delivery: Arc<Delivery>,
) -> Response<Outgoing> {
    let shared = &client.port.shared;
    let behind = client.is_trusted.then(|| client.remote.behind(&head.headers, &shared.config));
    let remote = behind.as_ref().unwrap_or(&client.remote);
    let (handler, found) = match challenge(&client, &head) {
        Some(answer) => (None, Err(answer)),
        None => match find(&client, remote, &mut head) {
            Ok((handler, exchange)) => (Some(handler), Ok(exchange)),
            Err(status) => (None, Err(plain(status))),
        },
    };

    headers::identify(&mut head.headers);
    let mut record = Record::new(&client, remote, &head, handler, delivery);
    let version = head.version;
    let is_head = head.method == Method::HEAD;
    let mut response = match found {
        Ok(exchange) => {
            let handler = record.handler.as_deref().expect("it was found");
            respond(handler, &exchange, head, body, &mut record.progress).await
        }
        Err(answer) => answer,
    };

    if is_head && let Some(length) = response.body_mut().omit_text() {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    // A client that is told to close loses no request, unlike one whose connection is closed.
    if shared.is_draining.load(Ordering::Relaxed)
        && version != Version::HTTP_2
        && response.status() != StatusCode::SWITCHING_PROTOCOLS
    {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }

    record.failure = response.body_mut().failure.take();
    record.answered(response.status(), response.body().endpoint());
    response.map(|body| Outgoing::new(body, record))
}

/// The answer to an ACME challenge of the cluster's own orders.
fn challenge(client: &Client, head: &Parts) -> Option<Reply> {
    let token = head.uri.path().strip_prefix(ACME)?;
    if client.remote.scheme != Scheme::Http || head.method != Method::GET {
        return None;
    }

    let challenges = client.port.shared.challenges.as_ref()?;
    let key = (host_name(&host(head)?)?.into_owned(), token.to_owned());
    let answer = challenges.borrow().get(&key)?.clone();
    Some(plain(StatusCode::OK).map(|_| ResponseBody::text(Some(answer.into()))))
}

/// Decides the request's host and target, puts them in place of the client's, and finds the rule.
fn find<'a>(
    client: &'a Client,
    remote: &'a Remote,
    head: &mut Parts,
) -> Result<(Arc<Handler>, Exchange<'a>), StatusCode> {
    validation::check(head)?;
    let host = host(head).ok_or(BAD)?;
    let name = host_name(&host).ok_or(BAD)?;
    let mut target = RequestTarget::decide(&head.uri).ok_or(BAD)?;

    let (handler, port, https_port, has_tls) =
        match client.port.owner_of_request(&name, target.path()).ok_or(StatusCode::NOT_FOUND)? {
            Owner::Ingresses(_) if client.listener.is_some() => {
                return Err(StatusCode::MISDIRECTED_REQUEST);
            }
            Owner::Ingresses(ingresses) => {
                let table = ingresses.table.borrow();
                let routes = table.routes(&name);
                let https_port = table.https_port;
                drop(table);
                let route = routes.find(target.path()).ok_or(StatusCode::NOT_FOUND)?;
                let has_tls = routes.has_tls(&route.ingress.source);
                (route.handler(), ingresses.port_header.clone(), https_port, has_tls)
            }
            Owner::Listener(owner) => {
                let is_meant = match &owner.listener.protocol {
                    ListenerProtocol::Http => true,
                    _ => client.listener.as_ref().is_some_and(|own| owner.admits_clients_of(own)),
                };
                if !is_meant {
                    return Err(StatusCode::MISDIRECTED_REQUEST);
                }
                let handler = client.port.find(&owner.listener.id, &name, |handler| {
                    matches!(handler.origin.kind, RouteKind::Http | RouteKind::Grpc)
                        && handler.condition.holds(head, target.path())
                });
                (handler.ok_or(StatusCode::NOT_FOUND)?, owner.port_header.clone(), 443, false)
            }
        };

    // Its echo would show the client what the authentication server has added.
    if head.method == Method::TRACE && handler.origin.kind == RouteKind::Ingress {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    if handler.action.filters.iter().any(Filter::rewrites_normalized_path) {
        target = target.into_canonical().ok_or(BAD)?;
    }
    if head.uri.authority().is_some() {
        head.headers.insert(header::HOST, host.clone());
    }
    head.uri = target.to_uri();

    let (port, https_port) = match remote.port {
        // A trusted proxy that takes HTTP at the usual port takes HTTPS at the usual one too.
        Some(80) => (80.into(), 443),
        Some(own) => (own.into(), https_port),
        None => (port, https_port),
    };
    Ok((handler, Exchange { client, remote, host, target, port, https_port, has_tls }))
}

async fn respond(
    handler: &Handler,
    exchange: &Exchange<'_>,
    mut head: Box<Parts>,
    body: Option<Upload>,
    progress: &mut Progress,
) -> Reply {
    let choice = Choice::new(&handler.action, &head.headers, rand::random);
    let of_backend = choice.as_ref().map_or(&[][..], |choice| &choice.backend.filters);
    let filters = || handler.action.filters.iter().chain(of_backend);
    let cors = filters().find_map(|filter| match filter {
        Filter::Cors(cors) => Some((cors, cors.origin(&head.headers))),
        _ => None,
    });

    let upgrade = headers::upgrade(&head.headers);
    headers::forward(&mut head.headers, exchange);
    let mut answer = None;
    let mut cookies = Vec::new();
    for filter in filters() {
        answer = match exchange.apply(filter, &handler.condition.path, &mut head) {
            Ok(None) if filter.waits() => {
                Box::pin(exchange.authenticate(filter, &mut head, &mut cookies)).await
            }
            Ok(answer) => answer,
            Err(status) => {
                *progress = Progress::answered_by(filter, status);
                return plain(status);
            }
        };
        if let Some(answer) = &answer {
            *progress = Progress::answered_by(filter, answer.status());
            break;
        }
    }

    let mut response = match (answer, &choice) {
        (Some(answer), _) => answer,
        (None, Some(choice)) => {
            *progress = Progress::sent_to(choice.backend, handler);
            proxy(handler, exchange, choice, upgrade, head, body).await.unwrap_or_else(failed)
        }
        (None, None) => {
            *progress =
                Progress::Refused(FailureReason::InvalidRule, "the rule has no valid backend");
            match handler.origin.kind {
                // gRPC reads it as UNAVAILABLE.
                RouteKind::Grpc => plain(StatusCode::SERVICE_UNAVAILABLE),
                _ => plain(StatusCode::INTERNAL_SERVER_ERROR),
            }
        }
    };

    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    if let Some((cors, origin)) = cors {
        cors.apply(origin, response.headers_mut());
    }
    for filter in filters() {
        exchange.apply_to_response(filter, response.headers_mut());
    }
    response
}

async fn proxy(
    handler: &Handler,
    exchange: &Exchange<'_>,
    choice: &Choice<'_>,
    upgrade: Option<HeaderValue>,
    mut head: Box<Parts>,
    body: Option<Upload>,
) -> Result<Reply, Failure> {
    let action = &*handler.action;
    let client = exchange.client;
    let account = &client.meter.account;
    let protocol = protocol(handler.origin.kind, choice.target.protocol, &choice.endpoints, &head);
    let deadline = deadline(handler, &head);
    let mut timeouts = action.timeouts;
    if handler.origin.kind == RouteKind::Grpc && deadline.is_some() {
        // A call with a deadline may be quiet until then.
        timeouts.idle = None;
    }

    let mut body = RequestBody::new(body, action.body_bytes_max, account)?;
    if needs_own_timeout(handler, &head, &body) {
        body.enable_timeout();
    }
    if is_buffered(handler, protocol, &body) {
        let buffering = Box::pin(body.buffer(account));
        match deadline {
            Some(end) => timeout_at(end, buffering).await.map_err(|_| Failure::SLOW_UPLOAD)??,
            None => buffering.await?,
        }
        if body.is_end_stream() {
            head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
    }
    send_mirrors(client, handler, choice, &head, &mut body);

    let upgrade = if protocol.http2 { None } else { upgrade };
    let upgrade = upgrade.and_then(|wanted| Some((wanted, head.extensions.remove::<OnUpgrade>()?)));
    if let Some((wanted, _)) = &upgrade {
        head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        head.headers.insert(header::UPGRADE, wanted.clone());
    }
    headers::for_protocol(&mut head, protocol, body.size_hint().exact())
        .ok_or(const { Failure::new(BAD, "HTTP/2 needs a host") })?;
    let request = Box::new(Request::from_parts(*head, body));

    let declared = choice.target.protocol.or(choice.endpoints.protocol).unwrap_or_default();
    let attempts = Attempts {
        is_protocol_guessed: !declared.http2 && handler.origin.kind != RouteKind::Grpc,
        sticky: choice.sticky,
        timeouts,
        deadline,
        ..Attempts::new(&choice.endpoints, protocol, account)
    };
    let (mut response, nth) = match &action.retry {
        Some(retry) => Box::pin(attempts.send_with(request, retry)).await?,
        None => attempts.send(request).await?,
    };

    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client_side = upgrade.map(|(_, client_side)| client_side);
        let tunnel = Box::pin(tunnel(client_side, &mut response, &attempts)).await;
        let failure = Failure::new(StatusCode::BAD_GATEWAY, "an invalid switch of protocols");
        let failure = failure.at(choice.endpoints.endpoints[nth].address);
        *client.tunnel.lock() = Some(tunnel.ok_or(failure)?);
    } else {
        headers::strip(response.headers_mut(), |_| false);
    }
    if let Some(affinity) = &action.affinity
        && choice.sticky != Some(nth)
        && let Some(cookie) =
            affinity.cookie(&choice.endpoints.endpoints[nth].id, exchange.remote.scheme)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

fn send_mirrors(
    client: &Client,
    handler: &Handler,
    choice: &Choice<'_>,
    head: &Parts,
    body: &mut RequestBody,
) {
    for filter in handler.action.filters.iter().chain(&choice.backend.filters) {
        if let Filter::Mirror { target, numerator, denominator } = filter
            && rand::random::<u32>().checked_rem(*denominator).is_some_and(|it| it < *numerator)
        {
            mirror::send(&client.port.shared, &handler.origin, target, head, body);
        }
    }
}

/// When the exchange must end. A GRPCRoute has no request timeout, so the call's deadline applies.
fn deadline(handler: &Handler, head: &Parts) -> Option<Instant> {
    let timeout = match handler.origin.kind {
        RouteKind::Grpc => headers::grpc_timeout(&head.headers)? + GRPC_GRACE,
        _ => handler.action.timeouts.request?,
    };
    Instant::now().checked_add(timeout)
}

/// Whether the body needs the client timeout, because its route allows long silences. Those are
/// meant for streams: not for a body with a length, nor for HTTP/1 on a GRPCRoute.
fn needs_own_timeout(handler: &Handler, head: &Parts, body: &RequestBody) -> bool {
    let has_length = body.size_hint().exact().is_some();
    match handler.origin.kind {
        RouteKind::Grpc => has_length || head.version != Version::HTTP_2,
        _ => has_length && handler.action.timeouts.idle.is_none(),
    }
}

/// Whether the body is read before the backend is asked. gRPC streams both ways at once.
fn is_buffered(handler: &Handler, protocol: Protocol, body: &RequestBody) -> bool {
    let has_length = body.size_hint().exact().is_some();
    match handler.action.buffering {
        _ if body.is_end_stream() => false,
        _ if protocol.http2 => has_length && handler.action.retry.is_some(),
        Buffering::KnownLength => has_length,
        Buffering::Always => true,
        Buffering::Never => false,
    }
}

/// `None` if the client has not asked to switch protocols, or the backend does not follow through.
async fn tunnel(
    client_side: Option<OnUpgrade>,
    response: &mut Reply,
    attempts: &Attempts<'_>,
) -> Option<Tunnel> {
    let backend_side = hyper::upgrade::on(&mut *response);
    Some(Tunnel {
        client: client_side?,
        backend: response.body_mut().upgraded(backend_side).await?,
        backend_charge: attempts.account.charge(costs::backend_socket(attempts.protocol.tls)),
        rule_idle: attempts.timeouts.idle,
    })
}

/// A GRPCRoute needs HTTP/2, and a policy for TLS needs TLS, whatever was declared. Any other gRPC
/// call gets HTTP/2 unless plain HTTP was declared: "HTTPS" names no version.
pub(super) fn protocol(
    kind: RouteKind,
    declared: Option<Protocol>,
    backend: &Endpoints,
    head: &Parts,
) -> Protocol {
    let declared = declared.or(backend.protocol);
    let mut protocol = declared.unwrap_or_default();
    protocol.tls |= backend.tls.is_some();
    protocol.http2 |= kind == RouteKind::Grpc;
    if head.version == Version::HTTP_2
        && declared != Some(Protocol { tls: false, http2: false })
        && let Some(kind) = head.headers.get(header::CONTENT_TYPE)
    {
        let rest = kind.as_bytes().strip_prefix(b"application/grpc");
        protocol.http2 |= matches!(rest, Some([] | [b'+' | b';', ..]));
    }
    protocol
}

/// A response that the proxy generates itself.
pub(super) fn plain(status: StatusCode) -> Reply {
    let text = (status.as_u16() >= 400).then(|| format!("{status}\n").into());
    let mut response = Response::new(ResponseBody::text(text));
    *response.status_mut() = status;
    with(response, header::CONTENT_TYPE, HeaderValue::from_static("text/plain"))
}

/// The client gets only the status. The cause goes to the logs.
pub(super) fn failed(failure: Failure) -> Reply {
    let mut response = plain(failure.status);
    response.body_mut().failure = Some(Box::new(failure));
    response
}

pub(super) fn with(mut response: Reply, name: header::HeaderName, value: HeaderValue) -> Reply {
    response.headers_mut().insert(name, value);
    response
}
