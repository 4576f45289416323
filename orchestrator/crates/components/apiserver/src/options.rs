//! Parses query parameters and `DeleteOptions` into the registry's options.
//!
//! An option that is not implemented is refused, never ignored. As in Kubernetes, an invalid option
//! gets a 422 with its name.

use std::time::Duration;

use serde_json::{Value, json};

use super::body;
use super::dispatch::AuthorizedRequest;
use super::route::Query;
use api::limits::REQUEST_TIMEOUT;
use api::schema::{self, FieldValidation};
use api::validate::error::Path;
use api::{FieldSelector, Kind, LabelSelector, Selector, Status};
use registry::{
    DeleteOptions, ListOptions, Match, Preconditions, Propagation, WatchOptions, WriteOptions,
};

/// Longest name a field manager may have, as upstream.
const MANAGER_MAX: usize = 128;

/// What the options of a deletion are called.
const DELETE: &str = "DeleteOptions";
/// The option that deletes a stored value which cannot be decoded.
const IGNORE_READ_ERROR: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

/// How long a request may take: `timeout` can only shorten the limit.
pub(crate) fn timeout(query: &Query) -> Result<Duration, Status> {
    let Some(text) = query.get("timeout") else { return Ok(REQUEST_TIMEOUT) };
    let seconds = base::duration::go_seconds(text).ok_or_else(|| {
        Status::bad_request(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))
    })?;
    let requested =
        Duration::try_from_secs_f64(seconds).ok().filter(|requested| !requested.is_zero());
    Ok(requested.map_or(REQUEST_TIMEOUT, |requested| requested.min(REQUEST_TIMEOUT)))
}

/// [`write()`] for a whole request: without a field manager, the product in its `User-Agent` is one.
pub(crate) fn write_of(request: &AuthorizedRequest, what: &str) -> Result<WriteOptions, Status> {
    let mut options =
        WriteOptions { warnings: request.warnings.clone(), ..write(&request.query, what)? };
    let agent = request.headers.get(http::header::USER_AGENT);
    options.field_manager.get_or_insert_with(|| product(agent));
    Ok(options)
}

/// The product in a `User-Agent`, as the name of a field manager.
pub(crate) fn product(agent: Option<&http::HeaderValue>) -> String {
    let agent = agent.and_then(|agent| agent.to_str().ok());
    let product = agent.and_then(|agent| agent.split('/').next()).filter(|name| !name.is_empty());

    // `to_str` lets only ASCII pass, and of the control characters only the tab.
    let mut product = product.unwrap_or("unknown").to_owned();
    product.retain(|letter| letter != '\t');
    product.truncate(MANAGER_MAX);
    product
}

/// Options of a patch, which is a server-side apply or not.
pub(crate) fn patch(request: &AuthorizedRequest, applies: bool) -> Result<WriteOptions, Status> {
    const WHAT: &str = "PatchOptions";
    if applies && request.query.get("fieldManager").is_none() {
        return Err(Status::invalid_options(WHAT, |causes| {
            causes.required(&Path::root("fieldManager"), "is required for apply patch")
        }));
    }
    if !applies && request.query.get("force").is_some() {
        return Err(Status::invalid_options(WHAT, |causes| {
            causes.forbidden(&Path::root("force"), "may not be specified for non-apply patch")
        }));
    }
    Ok(WriteOptions { force: request.query.flag("force"), ..write_of(request, WHAT)? })
}

/// Options of create, update and patch; `what` is their name, as `CreateOptions`.
pub(crate) fn write(query: &Query, what: &str) -> Result<WriteOptions, Status> {
    let field_validation = match query.get("fieldValidation") {
        None | Some("Warn") => FieldValidation::Warn,
        Some("Ignore") => FieldValidation::Ignore,
        Some("Strict") => FieldValidation::Strict,
        Some(other) => {
            let allowed = &["", "Ignore", "Strict", "Warn"];
            return Err(unsupported(what, "fieldValidation", other, allowed));
        }
    };

    let field_manager = query.get("fieldManager").map(str::to_owned);
    if field_manager.as_ref().is_some_and(|name| name.len() > MANAGER_MAX) {
        return Err(Status::invalid_options(what, |causes| {
            causes.too_long(&Path::root("fieldManager"), MANAGER_MAX)
        }));
    }
    let name = field_manager.as_deref().unwrap_or("");
    if let Some((at, letter)) = name.char_indices().find(|(_, letter)| letter.is_control()) {
        let why = format!("invalid character U+{:04X} (at position {at})", u32::from(letter));
        return Err(Status::invalid_options(what, |causes| {
            causes.invalid(&Path::root("fieldManager"), name, &why)
        }));
    }

    Ok(WriteOptions {
        dry_run: dry_run(what, query.all("dryRun"))?,
        field_manager,
        field_validation,
        ..WriteOptions::default()
    })
}

/// Options of a list, and of what `deletecollection` selects.
pub(crate) fn list(kind: &Kind, query: &Query) -> Result<ListOptions, Status> {
    const WHAT: &str = "ListOptions";
    if query.get("sendInitialEvents").is_some() {
        return Err(forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }

    let number = |name| query.number(name).map_err(|why| Status::bad_request(why.to_string()));
    // As upstream, it must be a number, and limits only watches.
    number("timeoutSeconds")?;
    let limit = number("limit")?;

    let version_match = match query.get("resourceVersionMatch") {
        None => None,
        Some("Exact") => Some(Match::Exact),
        Some("NotOlderThan") => Some(Match::NotOlderThan),
        Some(other) => {
            let allowed = &["Exact", "NotOlderThan", ""];
            return Err(unsupported(WHAT, "resourceVersionMatch", other, allowed));
        }
    };

    Ok(ListOptions {
        selector: selector(kind, query)?,
        limit: usize::try_from(limit.unwrap_or(0).max(0)).unwrap_or(usize::MAX),
        continue_token: query.get("continue").map(str::to_owned),
        resource_version: query.get("resourceVersion").unwrap_or_default().to_owned(),
        version_match,
        cached: true,
    })
}

/// Options of a watch.
///
/// | `sendInitialEvents` | `resourceVersion` | begins with |
/// |---|---|---|
/// | not given | none, or `0` | all present objects, and a bookmark behind them |
/// | not given, or `false` | N | changes after N |
/// | `false` | none, or `0` | changes from now on |
/// | `true` | none, `0` or N | all present objects, as of N or later, and a bookmark behind them |
pub(crate) fn watch(kind: &Kind, query: &Query) -> Result<WatchOptions, Status> {
    const MATCH: &str = "resourceVersionMatch";
    let initial = query.get("sendInitialEvents").map(|_| query.flag("sendInitialEvents"));
    match (initial, query.get(MATCH)) {
        (None, None) | (Some(_), Some("NotOlderThan")) => {}
        (Some(_), _) => {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            return Err(forbidden(MATCH, why));
        }
        (None, Some(_)) => {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is \
                       provided";
            return Err(forbidden(MATCH, why));
        }
    }

    let revision = match query.get("resourceVersion") {
        None => 0,
        Some(text) => text.parse().ok().filter(|revision| *revision >= 0).ok_or_else(|| {
            Status::bad_request(format!("resourceVersion: Invalid value: {text:?}"))
        })?,
    };

    let bookmarks = query.flag("allowWatchBookmarks");
    let present = initial.unwrap_or(revision == 0);
    Ok(WatchOptions {
        selector: selector(kind, query)?,
        since: (!present).then_some(revision),
        at_least: revision,
        tell_complete: present && bookmarks,
        bookmarks,
        cached: true,
    })
}

fn selector(kind: &Kind, query: &Query) -> Result<Selector, Status> {
    let labels = match query.get("labelSelector") {
        Some(text) => LabelSelector::parse(text)?,
        None => LabelSelector::default(),
    };
    let fields = match query.get("fieldSelector") {
        Some(text) => FieldSelector::parse(kind, text)?,
        None => FieldSelector::default(),
    };
    Ok(Selector { labels, fields })
}

/// Options of a deletion: a `DeleteOptions` body, or else the query.
pub(crate) fn delete(kind: &Kind, request: &AuthorizedRequest) -> Result<DeleteOptions, Status> {
    let mut sent = delete_sent(request)?;
    if !sent.is_null() {
        schema::unknown_fields(schema::DELETE_OPTIONS, &mut sent).map_err(Status::bad_request)?;
    }

    let mut options = DeleteOptions { warnings: request.warnings.clone(), ..delete_body(&sent)? };
    if options.ignore_read_error && request.target.name.is_none() {
        let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
        return Err(Status::invalid_options(DELETE, |causes| {
            causes.invalid(&Path::root(IGNORE_READ_ERROR), true, why)
        }));
    }

    if let Some(warning) = kind.delete_strategy().warning_on_delete(&options) {
        request.warnings.add(warning);
    }

    options.dry_run |= dry_run(DELETE, request.query.all("dryRun"))?;
    if options.grace_period_seconds.is_some_and(|seconds| seconds < 0) {
        // As upstream, a negative grace period means one second.
        options.grace_period_seconds = Some(1);
    }
    Ok(options)
}

/// Whether a deletion says `orphanDependents=false`, whose clients expect a 202 if it has to wait.
pub(crate) fn expects_accepted(request: &AuthorizedRequest) -> bool {
    delete_sent(request).is_ok_and(|sent| sent["orphanDependents"] == false)
}

fn delete_sent(request: &AuthorizedRequest) -> Result<Value, Status> {
    if request.body.is_empty() {
        return delete_query(request);
    }
    Ok(body::decode(&body::media_type(&request.headers), &request.body)?.0)
}

/// The body that the query of a deletion stands for.
fn delete_query(request: &AuthorizedRequest) -> Result<Value, Status> {
    let query = &request.query;
    let grace =
        query.number("gracePeriodSeconds").map_err(|why| Status::bad_request(why.to_string()))?;
    // A collection has no preconditions: its `resourceVersion` parameter belongs to the list.
    let precondition = |name| if request.target.name.is_some() { query.get(name) } else { None };
    Ok(json!({
        "gracePeriodSeconds": grace,
        "propagationPolicy": query.get("propagationPolicy"),
        "orphanDependents": query.get("orphanDependents").map(|_| query.flag("orphanDependents")),
        "preconditions": {"uid": precondition("uid"), "resourceVersion": precondition("resourceVersion")},
        IGNORE_READ_ERROR: query.flag(IGNORE_READ_ERROR),
    }))
}

pub(super) fn delete_body(value: &Value) -> Result<DeleteOptions, Status> {
    let text = |pointer| value.pointer(pointer).and_then(Value::as_str);
    match text("/kind") {
        None | Some("" | "DeleteOptions") => {}
        Some(other) => {
            return Err(Status::bad_request(format!("{other} cannot be handled as DeleteOptions")));
        }
    }

    let policy = text("/propagationPolicy").filter(|policy| !policy.is_empty());
    let orphan = value.get("orphanDependents").and_then(Value::as_bool);
    let propagation = match (policy, orphan) {
        (Some(_), Some(_)) => {
            let why = "orphanDependents and deletionPropagation cannot be both set";
            return Err(Status::invalid_options(DELETE, |causes| {
                causes.invalid(&Path::root("propagationPolicy"), policy, why)
            }));
        }
        (Some(policy), None) => Some(propagation(policy)?),
        (None, Some(true)) => Some(Propagation::Orphan),
        (None, Some(false)) => Some(Propagation::Background),
        (None, None) => None,
    };

    let dry = value.get("dryRun").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    Ok(DeleteOptions {
        grace_period_seconds: value.get("gracePeriodSeconds").and_then(Value::as_i64),
        propagation,
        preconditions: Preconditions {
            uid: text("/preconditions/uid").map(str::to_owned),
            resource_version: text("/preconditions/resourceVersion").map(str::to_owned),
        },
        dry_run: dry_run(DELETE, dry.iter().map(|mode| mode.as_str().unwrap_or_default()))?,
        ignore_read_error: value.get(IGNORE_READ_ERROR).and_then(Value::as_bool).unwrap_or(false),
        ..DeleteOptions::default()
    })
}

fn propagation(text: &str) -> Result<Propagation, Status> {
    match text {
        "Background" => Ok(Propagation::Background),
        "Foreground" => Ok(Propagation::Foreground),
        "Orphan" => Ok(Propagation::Orphan),
        other => Err(unsupported(
            DELETE,
            "propagationPolicy",
            other,
            &["Foreground", "Background", "Orphan", "nil"],
        )),
    }
}

fn dry_run<'a>(what: &str, values: impl Iterator<Item = &'a str>) -> Result<bool, Status> {
    let mut dry = false;
    for value in values {
        if value != "All" {
            return Err(unsupported(what, "dryRun", [value], &["All"]));
        }
        dry = true;
    }
    Ok(dry)
}

fn unsupported(options: &str, option: &str, value: impl Into<Value>, known: &[&str]) -> Status {
    Status::invalid_options(options, |causes| {
        causes.unsupported(&Path::root(option), &value.into(), known)
    })
}

fn forbidden(option: &str, why: &str) -> Status {
    Status::invalid_options("ListOptions", |causes| causes.forbidden(&Path::root(option), why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds;

    fn query(text: &str) -> Query {
        Query::parse(text).expect("well formed")
    }

    #[test]
    fn options_that_are_not_understood_are_refused() {
        let pods = &kinds::POD;
        let codes = [
            write(&query("dryRun=Some"), "CreateOptions").map(|_| ()),
            write(&query("fieldValidation=Maybe"), "CreateOptions").map(|_| ()),
            list(pods, &query("resourceVersionMatch=Odd&resourceVersion=1")).map(|_| ()),
            list(pods, &query("sendInitialEvents=false")).map(|_| ()),
            watch(pods, &query("sendInitialEvents=true")).map(|_| ()),
            watch(pods, &query("sendInitialEvents=true&resourceVersionMatch=Exact")).map(|_| ()),
            watch(pods, &query("resourceVersionMatch=NotOlderThan")).map(|_| ()),
            delete_body(&json!({"propagationPolicy": "Both"})).map(|_| ()),
            delete_body(&json!({"propagationPolicy": "Orphan", "orphanDependents": true}))
                .map(|_| ()),
        ]
        .map(|outcome| outcome.expect_err("refused").code);
        assert_eq!(codes, [422; 9]);
    }

    #[test]
    fn a_watch_begins_where_it_is_told() {
        let begins = |text: &str| {
            let options = watch(&kinds::POD, &query(text)).map_err(|status| status.code)?;
            Ok((options.since, options.at_least, options.tell_complete))
        };
        assert_eq!(begins(""), Ok((None, 0, false)));
        assert_eq!(begins("resourceVersion=0"), Ok((None, 0, false)));
        assert_eq!(begins("resourceVersion=7"), Ok((Some(7), 7, false)));
        assert_eq!(begins("resourceVersion=x"), Err(400));
        let sent = "resourceVersionMatch=NotOlderThan&sendInitialEvents";
        assert_eq!(begins(&format!("{sent}=false")), Ok((Some(0), 0, false)));
        assert_eq!(begins(&format!("{sent}=false&resourceVersion=7")), Ok((Some(7), 7, false)));
        assert_eq!(begins(&format!("{sent}=true")), Ok((None, 0, false)), "no bookmarks");
        let client_go = format!("{sent}=true&allowWatchBookmarks=true&resourceVersion=7");
        assert_eq!(begins(&client_go), Ok((None, 7, true)));
    }

    #[test]
    fn the_body_of_a_deletion() {
        let options = delete_body(&json!({
            "kind": "DeleteOptions", "gracePeriodSeconds": 0, "propagationPolicy": "Orphan",
            "preconditions": {"uid": "u"}, "dryRun": ["All"],
        }))
        .expect("understood");
        assert_eq!(options.grace_period_seconds, Some(0));
        assert_eq!(options.propagation, Some(Propagation::Orphan));
        assert_eq!(options.preconditions.uid.as_deref(), Some("u"));
        assert!(options.dry_run);
    }
}
