//! The past of objects, from the registry's [`History`](registry::history::History) or, if the
//! request [asks for it](moment), from a backup.
//!
//! ```text
//! /orchestrator/v1/history          the times that can be read
//! /orchestrator/v1/history?at=TIME  also the custom resources of that time whose CRD is gone
//! /orchestrator/v1/at/TIME/PATH     the get or the list PATH, as it was then
//! /orchestrator/v1/history/PATH     who changed which fields of the object PATH when
//! ```
//!
//! The last two are authorized and audited as PATH itself, with today's roles. Those of a namespace
//! reach back only to its creation, and a node reads no history at all: it may read a Secret only
//! while one of its pods needs it.

mod moment;

use http::header::USER_AGENT;
use http::request::Parts;
use http::{Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

pub use self::moment::{BackedUpObjects, Backups};
use self::moment::{Moment, asks_for_backups};
use super::dispatch::{AuthorizedRequest, Server};
use super::limits::Permit;
use super::negotiate::Form;
use super::present::ResponseFormat;
use super::respond::{self, Body, Encoding};
use super::route::{Past, Query, Route, Target, is_read};
use super::{list, options, resource};
use api::rbac::Attributes;
use api::{Kind, Status, time};
use registry::history::{Changes, ChangesOptions, Sender};
use registry::{Actor, ContinueToken, ListOptions, Subresource};
use streams::shares::Owner;

/// The authenticated user of an impersonated request, among the request's extensions.
#[derive(Debug, Clone)]
pub(crate) struct Impersonator(pub(crate) String);

/// What the writes of a request are stamped with.
pub(crate) fn sender(actor: &Actor, head: &mut Parts) -> Sender {
    // Only writes are stamped.
    if is_read(&head.method) {
        return Sender::default();
    }
    Sender {
        user: actor.user.clone(),
        impersonator: head.extensions.remove::<Impersonator>().map(|sender| sender.0),
        program: options::product(head.headers.get(USER_AGENT)),
    }
}

/// `/orchestrator/v1/history`, for every user, as discovery is.
pub(crate) async fn window(
    server: &Server,
    actor: &Actor,
    query: &Query,
) -> Result<Response<Body>, Status> {
    check_available(server, actor)?;
    let oldest = server.history.oldest().await?;
    let mut window = json!({
        "now": time::micros(Timestamp::now()),
        "oldest": time::micros(oldest),
        "retentionSeconds": server.history.retention().as_secs(),
    });

    if let Some(at) = query.get("at") {
        let at = parse_time(at)?;
        if asks_for_backups(query) {
            // Only who could rewind a namespace may set the master to work.
            let namespace = query.get("namespace").unwrap_or_default();
            let list = Attributes {
                verb: "list",
                resource: "configmaps",
                namespace,
                ..Default::default()
            };
            server.authorizer.require(actor, &list).await?;
        }

        let _turn = server.limits.pools.past_read_permit(actor).await;
        let moment = Moment::find(server, actor, query, at).await?;
        let kinds = moment.history.deleted_kinds(moment.revision).await?;
        window["deletedResources"] = kinds.iter().map(describe).collect();
        if let Some(BackedUpObjects { time, location, .. }) = moment.backup {
            window["backup"] = json!({"time": time::micros(time), "location": location});
        }
    }
    Ok(respond::value(StatusCode::OK, &window, Encoding::JSON))
}

fn describe(kind: &Kind) -> Value {
    json!({
        "group": kind.group, "version": kind.version, "kind": kind.kind,
        "name": kind.plural, "namespaced": kind.namespaced,
    })
}

/// The store's revision at a time that a request names.
#[tasks::boxed]
pub(crate) async fn revision_at(server: &Server, actor: &Actor, at: &str) -> Result<i64, Status> {
    check_available(server, actor)?;
    let at = parse_time(at)?;
    let _turn = server.limits.pools.past_read_permit(actor).await;
    server.history.revision_at(at).await
}

/// Refuses a request for the past that [`handle`] cannot answer, before it is routed elsewhere.
pub(crate) fn admit(
    server: &Server,
    actor: &Actor,
    route: &Route,
    verb: &str,
) -> Result<(), Status> {
    let Route::Resource(target @ Target { past: Some(past), .. }) = route else { return Ok(()) };
    check_available(server, actor)?;
    let why = match (verb, &target.subresource) {
        ("get" | "list", Some(subresource)) => {
            format!("only whole objects have a history, not {subresource:?}")
        }
        ("get" | "list", _) if server.aggregator.find(route).is_some() => {
            format!("the group {} has no history: another server answers for it", target.group)
        }
        ("list", _) if *past == Past::Changes => "the path must name one object".to_owned(),
        ("get" | "list", _) => return Ok(()),
        ("watch", _) => "the past cannot be watched".to_owned(),
        _ => return Err(Status::no_such_method()),
    };
    Err(Status::bad_request(why))
}

fn check_available(server: &Server, actor: &Actor) -> Result<(), Status> {
    if actor.node().is_some() {
        return Err(Status::forbidden_path("nodes cannot read history"));
    }
    if server.history.retention().is_zero() {
        return Err(Status::expired("this cluster keeps no history: --history-retention is 0"));
    }
    Ok(())
}

/// Answers a request that was admitted.
pub(crate) async fn handle(
    server: &Server,
    request: AuthorizedRequest,
) -> Result<Response<Body>, Status> {
    let Some(Past::At(text)) = &request.target.past else {
        let kind = &find_kind(server, &request, None).await?;
        resource::check_scope(kind, &request)?;
        let first_revision = first_revision(server, &request).await?;
        let _turn = server.limits.pools.past_read_permit(&request.actor).await;
        return changes(server, kind, &request, first_revision).await;
    };
    let at = parse_time(text)?;
    if request.query.get("resourceVersion").is_some_and(|version| version != "0") {
        return Err(Status::bad_request("a time and a resourceVersion exclude each other"));
    }

    let turn = server.limits.pools.past_read_permit(&request.actor).await;
    let moment = Moment::find(server, &request.actor, &request.query, at).await?;
    let kind = &find_kind(server, &request, Some(&moment)).await?;
    resource::check_scope(kind, &request)?;
    match read_at(server, kind, &request, at, &moment, turn).await {
        Err(status) if status.is_expired() => Err(server.history.gone(at).await),
        done => done,
    }
}

/// The kind of a request: today's, or else the one that a deleted CRD defined at the moment.
async fn find_kind(
    server: &Server,
    request: &AuthorizedRequest,
    moment: Option<&Moment>,
) -> Result<Kind, Status> {
    let Target { group, version, resource, .. } = &request.target;
    let kinds = server.registry.catalog().now();
    if let Some(kind) = kinds.find(group, version, resource).filter(|kind| kind.served) {
        return Ok(kind.clone());
    }

    let name = format!("{resource}.{group}");
    if let Some(Moment { history, revision, .. }) = moment
        && let Some(kind) = history.earlier_kind(&name, version, *revision).await?
    {
        return Ok(kind);
    }

    let name = name.trim_end_matches('.');
    let why =
        format!("no history of {name}: they are not stored here, or their definition is gone");
    Err(Status::new(404, "NotFound", why))
}

/// The first revision that the user may read. A right in one namespace does not reach into an
/// earlier namespace of the same name.
async fn first_revision(server: &Server, request: &AuthorizedRequest) -> Result<i64, Status> {
    match &request.target.namespace {
        Some(namespace) if !is_allowed_everywhere(server, request).await? => {
            server.history.namespace_revision(namespace).await
        }
        _ => Ok(0),
    }
}

/// The rule of [`first_revision`] for a backup, whose revisions may be of before a restore.
async fn check_backup(
    server: &Server,
    request: &AuthorizedRequest,
    moment: &Moment,
) -> Result<(), Status> {
    let Some(namespace) = &request.target.namespace else { return Ok(()) };
    if moment.has_namespace(server, namespace).await?
        || is_allowed_everywhere(server, request).await?
    {
        return Ok(());
    }
    Err(Status::bad_request(format!("namespace {namespace:?} was created after that time")))
}

/// Refuses a list or a watch at a `revision` before [`first_revision`]. On the 410 clients list anew.
pub(crate) async fn check_revision(
    server: &Server,
    kind: &Kind,
    request: &AuthorizedRequest,
    revision: i64,
) -> Result<(), Status> {
    // Thousands of nodes resume their watches at once, and are spared the read.
    let is_team = kind.namespaced && Owner::of(&request.actor) != Owner::Cluster;
    if !is_team {
        return Ok(());
    }
    let Some(namespace) = &request.target.namespace else { return Ok(()) };

    let first = server.history.namespace_revision(namespace).await?;
    if revision >= first || is_allowed_everywhere(server, request).await? {
        return Ok(());
    }
    Err(Status::expired(format!(
        "too old resource version: {revision} ({first}): namespace {namespace:?} was created \
         later"
    )))
}

pub(crate) async fn is_allowed_everywhere(
    server: &Server,
    request: &AuthorizedRequest,
) -> Result<bool, Status> {
    let Target { group, resource, name, .. } = &request.target;
    let name = name.as_deref().unwrap_or_default();
    let everywhere = Attributes { verb: request.verb, group, resource, name, ..Default::default() };
    Ok(server.authorizer.decide(&request.actor, &everywhere).await?.allowed)
}

async fn read_at(
    server: &Server,
    kind: &Kind,
    request: &AuthorizedRequest,
    at: Timestamp,
    moment: &Moment,
    turn: Permit,
) -> Result<Response<Body>, Status> {
    let first_revision = if moment.backup.is_some() {
        check_backup(server, request, moment).await?;
        0
    } else {
        first_revision(server, request).await?
    };

    let format = ResponseFormat::of_subresource(request, kind, Subresource::Main)?.at(at);
    if request.verb == "get" {
        let key = resource::key(kind, request)?;
        if moment.revision < first_revision {
            return Err(Status::not_found(kind, &key.name));
        }
        let object = moment.history.get(kind, &key, moment.revision).await?;
        return Ok(respond::value(StatusCode::OK, &format.one(kind, object), format.encoding));
    }

    let options = ListOptions { cached: false, ..options::list(kind, &request.query)? };
    let revision = match options.continue_token.as_deref().map(ContinueToken::decode).transpose()? {
        // A backup's store has only one revision, which differs each time that it is unpacked.
        Some(ContinueToken { revision: revision @ 1.., .. }) if moment.backup.is_none() => revision,
        _ => moment.revision,
    };
    // A namespace is empty at the revision of its creation.
    let namespace = request.target.namespace.as_deref();
    let revision = revision.max(first_revision);
    let listing = moment.history.listing(kind, namespace, &options, revision).await?;
    list::send(server, &request.actor, kind, (listing, Some(turn)), format).await
}

async fn changes(
    server: &Server,
    kind: &Kind,
    request: &AuthorizedRequest,
    first_revision: i64,
) -> Result<Response<Body>, Status> {
    let query = &request.query;
    let (_, encoding) = request.form(&[Form::Object])?;
    let number = |name| query.number(name).map_err(|why| Status::bad_request(why.to_string()));
    let options = ChangesOptions {
        limit: number("limit")?.and_then(|limit| limit.try_into().ok()).unwrap_or(0),
        since: query.get("sinceTime").map(parse_time).transpose()?,
        first_revision,
        from: number("continue")?.map(|revision| revision.max(1)),
        without_status: query.get("status").is_some() && !query.flag("status"),
    };
    let key = resource::key(kind, request)?;
    let Changes { items, next } = server.history.changes(kind, &key, &options).await?;
    let mut page = json!({"complete": items.last().is_some_and(|last| last["type"] == "ADDED")});
    page["items"] = items.into();
    if let Some(next) = next {
        page["continue"] = next.to_string().into();
    }
    Ok(respond::value(StatusCode::OK, &page, encoding))
}

fn parse_time(text: &str) -> Result<Timestamp, Status> {
    let why = || format!("{text:?} is not a time in the form 2006-01-02T15:04:05Z");
    time::parse(text).ok_or_else(|| Status::bad_request(why()))
}
