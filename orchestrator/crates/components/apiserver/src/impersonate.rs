//! Impersonation: `kubectl --as`. Each part of the identity needs the verb `impersonate`.

use http::{HeaderMap, HeaderName};

use super::authz::Authorizer;
use api::Status;
use api::rbac::Attributes;
use api::user::{self, ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};
use base::text::percent_decode;
use registry::Actor;

const PREFIX: &str = "impersonate-";
const GROUP: &str = "authentication.k8s.io";

/// Whether a request has an `Impersonate-*` header.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name.as_str().starts_with(PREFIX))
}

/// The impersonated user, if any. The `Impersonate-*` headers are removed: a backend must not see
/// them.
pub(super) async fn resolve(
    authorizer: &Authorizer,
    sender: &Actor,
    headers: &mut HeaderMap,
) -> Result<Option<Actor>, Status> {
    let mut other = take(headers)?;
    if other == Actor::default() {
        return Ok(None);
    }
    if other.user.is_empty() {
        return Err(Status::bad_request(
            "requested groups, extra or a UID without impersonating a user",
        ));
    }

    let account = user::account(&other.user);
    let namespace = account.as_ref().and_then(|key| key.namespace.as_deref()).unwrap_or_default();
    let part = |group, resource, name| Attributes {
        verb: "impersonate",
        group,
        resource,
        name,
        ..Attributes::default()
    };
    let mut parts = vec![match &account {
        Some(key) => Attributes { namespace, ..part("", "serviceaccounts", key.name.as_str()) },
        None => part("", "users", &other.user),
    }];
    parts.extend(other.groups.iter().map(|group| part("", "groups", group)));
    for (subresource, values) in &other.extra {
        let extras = values.iter().map(|value| part(GROUP, "userextras", value));
        parts.extend(extras.map(|extra| Attributes { subresource, ..extra }));
    }
    if !other.uid.is_empty() {
        parts.push(part(GROUP, "uids", &other.uid));
    }

    for part in &parts {
        authorizer.require(sender, part).await?;
    }

    // The groups that authentication would have added need no permission.
    if account.is_some() && other.groups.is_empty() {
        other.groups = user::account_groups(namespace);
    }
    let implied = if other.user == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
    if !other.is_in(implied) && !other.is_in(UNAUTHENTICATED) {
        other.groups.push(implied.to_owned());
    }
    Ok(Some(other))
}

/// Removes the `Impersonate-*` headers, and returns the identity that they name.
fn take(headers: &mut HeaderMap) -> Result<Actor, Status> {
    let ours = |name: &&HeaderName| name.as_str().starts_with(PREFIX);
    let names: Vec<HeaderName> = headers.keys().filter(ours).cloned().collect();

    let mut actor = Actor::default();
    for name in names {
        let values = headers.get_all(&name).iter();
        let values = values.map(|value| String::from_utf8(value.as_bytes().to_vec()));
        let mut values = values
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| Status::bad_request(format!("the header {name} is not UTF-8")))?;

        match &name.as_str()[PREFIX.len()..] {
            "user" => actor.user = values.swap_remove(0),
            "uid" => actor.uid = values.swap_remove(0),
            "group" => actor.groups = values,
            other => {
                if let Some(key) = other.strip_prefix("extra-") {
                    let key = percent_decode(key).unwrap_or_else(|| key.to_owned());
                    actor.extra.entry(key).or_default().extend(values);
                }
            }
        }
        headers.remove(name);
    }
    Ok(actor)
}
