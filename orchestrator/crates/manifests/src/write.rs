//! Applies or deletes one object.

use serde_json::Value;

use crate::COMPONENT;
use crate::parse::Document;
use crate::plan::{self, CREATED_FROM, Id};
use api::{Kind, Object, Status, user};
use registry::{Actor, DeleteOptions, Part, Preconditions, Propagation, Registry, WriteOptions};

/// Whoever can write to the folder is root on the machine, and so an administrator.
fn actor() -> Actor {
    Actor::new("system:manifests", &[user::MASTERS, user::AUTHENTICATED])
}

/// Server-side apply, which takes fields from other managers. Returns the object's revision.
pub(crate) async fn apply(
    registry: &Registry,
    kind: &Kind,
    id: &Id,
    document: &Document,
) -> Result<i64, String> {
    let mut config = document.object();
    match apply_config(registry, kind, id, &document.file, &mut config).await {
        Ok(revision) => Ok(revision),
        // `helm template` leaves the namespace out.
        Err(status) if status.is_not_found() && status.message.starts_with("namespaces ") => {
            Err(format!("{}; add a Namespace to the folder", status.message))
        }
        Err(status) if kind.kind == "Secret" => Err(without_secrets(status.message, &config)),
        Err(status) => Err(status.message),
    }
}

async fn apply_config(
    registry: &Registry,
    kind: &Kind,
    id: &Id,
    file: &str,
    config: &mut Object,
) -> Result<i64, Status> {
    let (actor, key) = (actor(), id.key());
    match &key.namespace {
        Some(namespace) => config.set("/metadata/namespace", namespace.as_str()),
        None => drop(config.remove("/metadata/namespace")),
    }
    let live = registry.find(kind, &key).await?;
    if live.as_ref().is_none_or(|live| live.annotation(CREATED_FROM).is_some()) {
        config.set_annotation(CREATED_FROM, file);
    }
    let field_manager = Some(COMPONENT.to_owned());
    let options = WriteOptions { field_manager, force: true, ..WriteOptions::strict() };
    let applied = match live {
        Some(_) => registry.apply(&actor, kind, &key, Part::Main, config, &options).await?,
        None => registry.create_applied(&actor, kind, &key, config, &options).await?,
    };
    if live.is_none_or(|live| live.resource_version() != applied.resource_version()) {
        logging::info!(file, object = %id, "applied");
        for warning in options.warnings.take() {
            logging::warn!(file, object = %id, "{warning}");
        }
    }
    Ok(applied.resource_version().unwrap_or_default())
}

/// Errors may quote a value, and more people read events and logs than Secrets.
fn without_secrets(message: String, secret: &Object) -> String {
    let maps = ["/data", "/stringData"].into_iter().filter_map(|at| secret.get(at)?.as_object());
    let values = maps.flat_map(|map| map.values()).map(|value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    });
    // Shorter values would match parts of words.
    values.filter(|value| value.len() > 3).fold(message, |text, value| text.replace(&value, "***"))
}

/// Deletes an object whose manifest is gone, unless there is a reason to keep it.
pub(crate) async fn prune(registry: &Registry, id: &Id) -> Result<(), Status> {
    let (kinds, key) = (registry.catalog().now(), id.key());
    let Some(kind) = id.kind(&kinds) else { return Ok(()) };
    let Some(live) = registry.find(kind, &key).await? else { return Ok(()) };
    if let Some(reason) = plan::reason_to_keep(id, &live) {
        logging::info!(object = %id, reason, "its manifest is gone; it stays");
        return Ok(());
    }
    let options = DeleteOptions {
        // By default a Job would leave its pods behind.
        propagation: Some(Propagation::Background),
        preconditions: Preconditions { uid: Some(live.uid().to_owned()), resource_version: None },
        ..DeleteOptions::default()
    };
    registry.delete(&actor(), kind, &key, &options).await?;
    logging::info!(object = %id, "its manifest is gone; deleted");
    Ok(())
}
