//! The Namespace object, and whether today's is the one of the earlier time.
//!
//! A name can pass to another team. So a Namespace that a rewind creates records its origin. Any other
//! successor gets the objects that users wrote and the files in the trash, and the rest only with
//! `--same-team`.

use anyhow::{Result, ensure};
use object_model::Object;

use crate::rewind::outside::is_webhook;
use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::step::Action;
use crate::rewind::{Request, Scope};
use crate::{Client, Discovery, JSON, pages};

/// The annotation with the uid of the first Namespace, on each one that a rewind has made of it.
const ORIGIN: &str = "/metadata/annotations/orchestrator.local~1rewound-from";

/// Adds the Namespace. Returns its earlier uid if it has been deleted since.
pub(crate) async fn read(
    client: &Client,
    discovery: &Discovery,
    request: &Request,
    contents: &mut Contents,
) -> Result<Option<String>> {
    let name = request.namespace.as_str();
    let resource = discovery.find("namespaces")?.clone();
    let path = resource.path(None, Some(name));
    let live = match client.get(&path, JSON).await {
        Err(error) if error.code() == Some(403) => {
            contents.unread.forbidden_outside.push(resource.plural);
            return Ok(None);
        }
        Err(error) if error.code() == Some(404) => None,
        live => Object::from_value(live?),
    };
    ensure!(
        !live.as_ref().is_some_and(Object::is_deleting),
        "the namespace {name} is being deleted: rewind it when it is gone"
    );

    let past = match client.get(&pages::path_at(&path, Some(request.at)), JSON).await {
        // The user's rights do not reach the earlier Namespace.
        Err(error) if live.is_some() && matches!(error.code(), Some(403 | 404)) => None,
        past => Object::from_value(past?),
    };
    let is_same_team = |live: &Object| {
        past.as_ref().is_some_and(|past| past.uid() == live.uid() || origin(past) == origin(live))
    };
    contents.may_be_other_team = !(request.same_team || live.as_ref().is_none_or(is_same_team));
    ensure!(
        !contents.may_be_other_team || matches!(request.scope, Scope::Namespace),
        "the namespace {name} was deleted and created again after {:.0}, perhaps for another team. \
         If the team is the same, run `{} --same-team`",
        request.at,
        contents.command()
    );

    let Some(mut past) = past else { return Ok(None) };
    ensure!(
        live.is_some() || !past.is_deleting(),
        "the namespace {name} was being deleted then: choose an earlier time"
    );
    // Otherwise the plan would take today's Namespace for a new object.
    past.remove("/metadata/deletionTimestamp");

    let earlier_uid = match &live {
        Some(live) if live.uid() == past.uid() => {
            past.copy(live, ORIGIN);
            None
        }
        _ => {
            let first_uid = origin(&past).to_owned();
            past.set(ORIGIN, first_uid);
            Some(past.uid().to_owned())
        }
    };
    contents.objects.push(Versions::new(resource, "", name, [Some(past), live]));
    Ok(earlier_uid)
}

/// Whether a write into a later namespace of the same name needs `--same-team`.
pub(crate) fn needs_same_team(contents: &Contents, versions: &Versions, action: Action) -> bool {
    match &versions.data {
        Some(Data::Images(_)) => true,
        // The claim of today's team is not replaced.
        Some(Data::Trash(_) | Data::Backup(_)) => versions.live.is_some(),
        Some(Data::Empty | Data::Record(_) | Data::Lacking(_)) => false,
        // The claim is created and stays Pending, so that no pod starts on an empty volume.
        Some(Data::Retained(_)) => versions.live.is_some(),
        // It must not outlive its Service.
        None if action == Action::Delete && is_webhook(versions) => false,
        None => {
            let is_gateway_api = versions.resource.group == "gateway.networking.k8s.io";
            versions.namespace != contents.namespace
                || versions.is_generated_secret()
                || contents.deleted_resources.contains(&versions.resource)
                || matches!(versions.kind(), "Endpoints" | "EndpointSlice")
                || (is_gateway_api && action == Action::Delete)
        }
    }
}

/// Whether the Namespace has to be created, or to be marked as the successor of the earlier one.
pub(crate) fn needs_origin(namespace: &Versions) -> bool {
    namespace.past.as_ref().map(origin) != namespace.live.as_ref().map(origin)
}

fn origin(namespace: &Object) -> &str {
    namespace.text(ORIGIN).unwrap_or_else(|| namespace.uid())
}
