//! Writes a manifest to a member, which may be any Kubernetes of a recent release.
//!
//! The usual way is a server-side apply. It refuses two things that the hub has accepted:
//!
//! | the manifest has | the agent |
//! |---|---|
//! | a list with one key twice, such as a repeated variable | creates and updates the copy: [`update`] |
//! | a default of the hub that an older member does not know | leaves it out, and says so: [`defaults`] |

mod defaults;
mod update;
#[cfg(test)]
mod tests;

use super::model::Spec;
use super::resource::list_path;
use crate::{Api, Error};
use api::{Kind, Object, Status};
use user_client::with_query;

/// As in the schema of a Work's status.
const OMITTED_MAX: usize = 16;

pub(super) struct Written {
    pub(super) copy: Object,
    /// The fields that were left out, such as `spec.preventPodSchedulingIfMissing`.
    pub(super) omitted: Vec<String>,
}

/// Fails unless the member's object is still `live`.
pub(super) async fn write(
    api: &Api,
    spec: &Spec,
    config: &Object,
    live: Option<&Object>,
) -> Result<Written, Error> {
    let is_its_kind =
        |kind: &&Kind| kind.kind == config.kind() && kind.api_version() == config.api_version();
    let kind = api::kinds::built_in().find(is_its_kind);
    let mut config = config.clone();
    let mut omitted = Vec::new();
    // A refusal may name only the first unknown field.
    loop {
        let refusal = match send(api, spec, kind, &config, live).await {
            Ok(copy) => return Ok(Written { copy, omitted }),
            Err(refusal) => refusal,
        };
        let unknown = defaults::unknown_fields(&refusal.message());
        let Some(kind) =
            kind.filter(|_| (1..=OMITTED_MAX - omitted.len()).contains(&unknown.len()))
        else {
            return Err(refusal);
        };
        for field in unknown {
            config = defaults::without(kind, &config, &field).ok_or_else(|| {
                Status::bad_request(format!(
                    "the member does not know the field {field}, which can be left out only if \
                     it has its default value"
                ))
            })?;
            omitted.push(field);
        }
    }
}

/// `kind` is `None` for a custom object.
async fn send(
    api: &Api,
    spec: &Spec,
    kind: Option<&Kind>,
    config: &Object,
    live: Option<&Object>,
) -> Result<Object, Error> {
    let id = &spec.object;
    // The agent also updates these for other reasons, and an apply must not prune those fields.
    let kind = kind.filter(|kind| !id.contains_objects() && update::is_needed(kind, config, live));
    // Unlike an apply, these requests would drop an unknown field with only a warning.
    let strict = |path: String| with_query(&path, &[("fieldValidation", "Strict")]);
    match (kind, live) {
        (None, _) => api.apply(&id.path(&spec.version), config.as_value()).await,
        (Some(kind), Some(live)) => {
            api.update(&strict(id.path(&spec.version)), &update::applied(kind, config, live)).await
        }
        (Some(_), None) => {
            let mut new = config.clone();
            new.remove("/metadata/resourceVersion");
            let list = list_path(&id.resource, &spec.version, &id.namespace);
            api.create(&strict(list), new.as_value()).await
        }
    }
}
