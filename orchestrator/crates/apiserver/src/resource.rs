//! The verbs of the API, one path for all kinds.
//!
//! What a kind can do is said by its row in the table of kinds; here each verb is decoded, checked
//! for what only the wire can get wrong (the body's kind, name and namespace against those of the
//! path, the query), handed to the registry, and its outcome given the form the client asked for.

use http::{Response, StatusCode};

use super::dispatch::{Ask, Server};
use super::negotiate::Form;
use super::options;
use super::pools::Share;
use super::respond::{self, Body};
use super::{body, health, list, log, patch, present, stream, watch};
use api::kinds::{COMPONENT_STATUS, NAMESPACE};
use api::rbac::Attributes;
use api::{Key, Kind, Object, Status, schema, status};
use registry::{Deleted, Item, Part, WriteOptions, fill_type, parse_revision};

/// Whether the answer may last as long as the client likes.
pub(crate) fn stays(ask: &Ask) -> bool {
    let log = ask.target.resource == "pods" && ask.target.subresource.as_deref() == Some("log");
    ask.verb == "watch" || (log && ask.query.flag("follow")) || stream::runs(&ask.target)
}

/// Answers a request for an object, a collection or a part of an object. A request that
/// [stays] gives its place back when `slot` is dropped.
pub(crate) async fn answer(
    server: &Server,
    ask: Ask,
    slot: Option<Share>,
) -> Result<Response<Body>, Status> {
    let target = &ask.target;
    let kinds = server.registry.catalog().now();
    let place = (&*target.group, &*target.version, &*target.resource);
    let is_health = place == ("", "v1", "componentstatuses");
    let kind =
        if is_health { Some(&*COMPONENT_STATUS) } else { kinds.find(place.0, place.1, place.2) };
    let Some(kind) = kind.filter(|kind| kind.served) else {
        let kind =
            super::resource_metrics::find(server, target).ok_or_else(Status::no_such_path)?;
        check_scope(kind, &ask)?;
        return Box::pin(super::resource_metrics::answer(server, kind, &ask)).await;
    };
    check_scope(kind, &ask)?;
    if let Some(warning) = kind.strategy().deprecation() {
        ask.warnings.add(warning);
    }
    let Some(subresource) = target.subresource.clone() else {
        if is_health {
            return Box::pin(health::components(server, &ask)).await;
        }
        return whole(server, kind, ask, slot).await;
    };
    let known = kind.subresource(&subresource).ok_or_else(Status::no_such_path)?;
    if !known.verbs.contains(&ask.verb) {
        return Err(Status::no_such_method());
    }
    match subresource.as_str() {
        "status" => part(server, kind, Part::Status, ask).await,
        "scale" => part(server, kind, Part::Scale, ask).await,
        "approval" => part(server, kind, Part::Approval, ask).await,
        "finalize" => part(server, kind, Part::Finalize, ask).await,
        "ephemeralcontainers" => part(server, kind, Part::EphemeralContainers, ask).await,
        "resize" => part(server, kind, Part::Resize, ask).await,

        "log" => log::answer(server, ask, slot).await,
        "exec" | "attach" | "portforward" => stream::answer(server, ask, slot).await,
        _ => Err(Status::no_such_path()),
    }
}

/// Refuses paths that no object of the kind can have, and verbs that the kind does not know.
fn check_scope(kind: &Kind, ask: &Ask) -> Result<(), Status> {
    let target = &ask.target;
    // A namespace's own path looks like one in a namespace.
    let within = target.namespace.is_some() && kind != &*NAMESPACE;
    if within != kind.namespaced && (within || target.name.is_some()) {
        return Err(Status::no_such_path());
    }
    if target.subresource.is_some() {
        return Ok(());
    }
    // All namespaces at once can be read, not written.
    let everywhere = kind.namespaced && !within;
    let sound = match ask.verb {
        "list" | "watch" => true,
        "create" => !everywhere && target.name.is_none(),
        "update" | "patch" => target.name.is_some(),
        _ => !everywhere,
    };
    match ask.verb {
        verb if sound && kind.verbs.contains(&verb) => Ok(()),
        "create" if sound && kind.strategy().custom().is_some() => Err(terminating(kind, ask)),
        _ => Err(Status::no_such_method()),
    }
}

/// The refusal to create an object whose definition is being deleted.
pub(super) fn terminating(kind: &Kind, ask: &Ask) -> Status {
    let why = "create not allowed while custom resource definition is terminating";
    Status::forbidden(kind, ask.target.name.as_deref().unwrap_or(""), why)
}

async fn whole(
    server: &Server,
    kind: &Kind,
    ask: Ask,
    slot: Option<Share>,
) -> Result<Response<Body>, Status> {
    match ask.verb {
        "get" => get(server, kind, Part::Main, &ask).await,
        "list" => {
            list::answer(server, kind, &ask, present::Shape::of_part(&ask, kind, Part::Main)?).await
        }
        "watch" => watch::answer(server, kind, ask, slot).await,
        "create" => create(server, kind, ask).await,
        "update" => update(server, kind, Part::Main, ask).await,
        "patch" => patch::answer(server, kind, Part::Main, ask).await,
        "delete" => delete(server, kind, ask).await,
        "deletecollection" => delete_collection(server, kind, ask).await,
        _ => Err(Status::no_such_method()),
    }
}

async fn part(
    server: &Server,
    kind: &Kind,
    part: Part,
    ask: Ask,
) -> Result<Response<Body>, Status> {
    match ask.verb {
        "get" => get(server, kind, part, &ask).await,
        "update" => update(server, kind, part, ask).await,
        "patch" => patch::answer(server, kind, part, ask).await,
        _ => Err(Status::no_such_method()),
    }
}

/// The object that the path names.
pub(super) fn key(kind: &Kind, ask: &Ask) -> Result<Key, Status> {
    let name = ask.target.name.clone().ok_or_else(Status::no_such_method)?;
    match &ask.target.namespace {
        Some(namespace) if kind.namespaced => Ok(Key::namespaced(namespace.clone(), name)),
        _ => Ok(Key::cluster(name)),
    }
}

async fn get(
    server: &Server,
    kind: &Kind,
    part: Part,
    ask: &Ask,
) -> Result<Response<Body>, Status> {
    let shape = present::Shape::of_part(ask, kind, part)?;
    if ask.query.flag("export") {
        return Err(Status::bad_request(
            "the export parameter, deprecated since v1.14, is no longer supported",
        ));
    }
    if let at_least @ 1.. = parse_revision(ask.query.get("resourceVersion").unwrap_or(""))? {
        let newest = server.registry.newest_revision().await?;
        if newest < at_least {
            return Err(Status::too_large_revision(at_least, newest));
        }
    }
    let object = server.registry.get_part(kind, &key(kind, ask)?, part).await?;
    Ok(respond::value(StatusCode::OK, &shape.one(part.kind(kind), object), shape.spelling))
}

/// The namespace a collection is limited to.
fn namespace<'a>(kind: &Kind, ask: &'a Ask) -> Option<&'a str> {
    ask.target.namespace.as_deref().filter(|_| kind.namespaced)
}

async fn create(server: &Server, kind: &Kind, ask: Ask) -> Result<Response<Body>, Status> {
    let shape = present::Shape::of_part(&ask, kind, Part::Main)?;
    let options = options::write_of(&ask, "CreateOptions")?;
    let mut object = object(kind, &ask, &options, Part::Main)?;
    if let Some(namespace) = namespace(kind, &ask) {
        object.set("/metadata/namespace", namespace);
    }
    let created = server.registry.create(&ask.actor, kind, object, &options).await?;
    Ok(respond::value(StatusCode::CREATED, &shape.one(kind, created), shape.spelling))
}

async fn update(
    server: &Server,
    kind: &Kind,
    part: Part,
    ask: Ask,
) -> Result<Response<Body>, Status> {
    let shape = present::Shape::of_part(&ask, kind, part)?;
    let options = options::write_of(&ask, "UpdateOptions")?;
    let object = object(kind, &ask, &options, part)?;
    let key = key(kind, &ask)?;
    if object.name().is_empty() {
        return Err(Status::nameless(&key.name));
    }
    if object.name() != key.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({}) does not match the name on the URL ({})",
            object.name(),
            key.name
        )));
    }
    let (registry, actor) = (&server.registry, &ask.actor);
    let creates = part == Part::Main && kind.stored().strategy().creates_on_update();
    let (code, updated) = match registry
        .update_existing(actor, kind, &key, part, object, &options)
        .await
    {
        Err(status) if status.is_not_found() && creates => {
            patch::may_create(server, kind, &ask).await?;
            let mut object = self::object(kind, &ask, &options, part)?;
            object.copy(&Object::new(kind, &key), "/metadata/namespace");
            (StatusCode::CREATED, registry.create_by_update(actor, kind, object, &options).await?)
        }
        updated => (StatusCode::OK, updated?),
    };
    Ok(respond::value(code, &shape.one(part.kind(kind), updated), shape.spelling))
}

async fn delete(server: &Server, kind: &Kind, ask: Ask) -> Result<Response<Body>, Status> {
    let shape = present::Shape::of_part(&ask, kind, Part::Main)?;
    let options = options::delete(kind, &ask)?;
    let key = key(kind, &ask)?;
    if options.ignore_read_error {
        const VERB: &str = "unsafe-delete-ignore-read-errors";
        let wanted = Attributes::on(VERB, kind, key.namespace.as_deref().unwrap_or(""), &key.name);
        let decision = server.authorizer.decide(&ask.actor, &wanted).await?;
        if !decision.allowed {
            let why = format!("not permitted to do {VERB:?}, reason: {}", decision.reason);
            return Err(Status::forbidden(kind, &key.name, &why));
        }
    }
    let answer = match server.registry.delete(&ask.actor, kind, &key, &options).await? {
        Deleted::Gone(object) if !kind.returns_deleted => {
            status::deleted(kind, object.name(), object.uid())
        }
        Deleted::Gone(object) | Deleted::Waiting(object) => shape.one(kind, object),
    };
    Ok(respond::value(StatusCode::OK, &answer, shape.spelling))
}

async fn delete_collection(
    server: &Server,
    kind: &Kind,
    ask: Ask,
) -> Result<Response<Body>, Status> {
    let shape = present::Shape::of(&ask, &[Form::Object, Form::Table, Form::Partial])?;
    let options = options::delete(kind, &ask)?;
    let which = options::list(kind, &ask.query)?;
    let namespace = namespace(kind, &ask);
    let _turn = server.pools.list().await;
    let (mut text, mut first) = (Vec::new(), true);
    shape.begin_list(kind, &mut text);
    let gone =
        |object| shape.element(kind, Item::Decoded(object), std::mem::take(&mut first), &mut text);
    let (actor, registry) = (&ask.actor, &server.registry);
    let end = registry.delete_collection(actor, kind, namespace, &options, &which, gone).await?;
    shape.end_list(kind, &end, &mut text);
    Ok(respond::bytes(StatusCode::OK, shape.spelling.media, text))
}

/// The object in the body of a `POST` that stores none.
pub(super) fn posted(kind: &Kind, ask: &Ask) -> Result<(Object, WriteOptions), Status> {
    let options = options::write(&ask.query, "CreateOptions")?;
    Ok((object(kind, ask, &options, Part::Main)?, options))
}

/// Checks the type of an object. Kind and version may be left out and are then those of the path.
fn check_type(wanted: &Kind, object: &mut Object) -> Result<(), Status> {
    let (kind, api_version) = (object.kind(), object.api_version());
    if !kind.is_empty() && kind != wanted.kind {
        return Err(Status::bad_request(format!(
            "{kind} in version {:?} cannot be handled as a {1}: the path takes a {1}",
            api_version.rsplit('/').next().unwrap_or_default(),
            wanted.kind,
        )));
    }
    // Upstream still takes the evictions of kubectl before 1.22.
    if wanted.kind == "Eviction" && api_version == "policy/v1beta1" {
        object.remove("/apiVersion");
    }
    fill_type(wanted, object)
}

/// The object in a body, which must be what the path says it is.
fn object(kind: &Kind, ask: &Ask, options: &WriteOptions, part: Part) -> Result<Object, Status> {
    let media = body::media_type(&ask.headers);
    let (value, twice) = body::decode(&media, &ask.body)?;
    let mut object = Object::from_value(value)
        .ok_or_else(|| Status::bad_request("the body of the request must be one object"))?;
    let wanted = part.kind(kind);
    check_type(wanted, &mut object)?;
    let refusal = |why: String| schema::refusal(&wanted.version, &wanted.kind, &why);
    let unknown = schema::unknown_fields_of(wanted, object.as_value_mut()).map_err(refusal)?;
    let complaints = body::complaints(&media, &ask.body, twice, unknown);
    let warnings = options.field_validation.judge(complaints).map_err(refusal)?;
    warnings.into_iter().for_each(|warning| options.warnings.add(warning));
    let inside = object.namespace().filter(|namespace| !namespace.is_empty());
    let on_path = namespace(kind, ask);
    match (inside, on_path) {
        (Some(inside), Some(on_path)) if inside != on_path => {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the \
                 request",
            ));
        }
        (Some(_), None) if !kind.namespaced => {
            object.remove("/metadata/namespace");
        }
        _ => {}
    }
    Ok(object)
}
