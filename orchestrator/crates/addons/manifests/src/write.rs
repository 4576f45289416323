//! Applies or deletes one object.

use std::collections::BTreeSet;

use serde_json::Value;

use api::managed::Managers;
use api::{Key, Kind, Object, Status, user};
use registry::{
    Actor, DeleteOptions, Preconditions, Propagation, Registry, Subresource, WriteOptions,
};

use crate::parse::Document;
use crate::plan::{self, CREATED_FROM, Id};

/// Whoever can write to the folder is root on the machine, and so an administrator.
fn actor() -> Actor {
    Actor::new("system:manifests", &[user::MASTERS, user::AUTHENTICATED])
}

fn is_namespace_missing(status: &Status) -> bool {
    let Some(details) = &status.details else { return false };
    status.is_not_found() && details.group.is_empty() && details.kind == "namespaces"
}

/// The folder of one master, as a writer.
pub(crate) struct Writer<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) manager: &'a str,
}

impl Writer<'_> {
    /// Server-side apply, which takes fields from other managers; from other masters' folders only
    /// if it `overrules` them. Returns the object's revision.
    pub(crate) async fn apply(
        &self,
        kind: &Kind,
        id: &Id,
        document: &Document,
        overrules: bool,
    ) -> Result<i64, String> {
        let mut config = document.object();
        match Box::pin(self.apply_config(kind, id, &document.file, &mut config, overrules)).await {
            Ok(revision) => Ok(revision),
            // `helm template` leaves the namespace out.
            Err(status) if is_namespace_missing(&status) => {
                Err(format!("{}; add a Namespace to the folder", status.message))
            }
            Err(status) if kind.kind == "Secret" => Err(without_secrets(&status.message, &config)),
            Err(status) => Err(status.message),
        }
    }

    async fn apply_config(
        &self,
        kind: &Kind,
        id: &Id,
        file: &str,
        config: &mut Object,
        overrules: bool,
    ) -> Result<i64, Status> {
        let registry = self.registry;
        let actor = actor();
        let key = id.key();
        match &key.namespace {
            Some(namespace) => config.set("/metadata/namespace", namespace.as_str()),
            None => drop(config.remove("/metadata/namespace")),
        }
        let live = registry.find(kind, &key).await?;
        let others = live.as_ref().map(|live| plan::other_folders(live, self.manager));
        let others = others.unwrap_or_default();
        match live.as_ref().map(|live| live.annotation(CREATED_FROM)) {
            Some(None) => {}
            // Another master may have it in a file of another name.
            Some(Some(first)) if !others.is_empty() => config.set_annotation(CREATED_FROM, first),
            Some(Some(_)) | None => config.set_annotation(CREATED_FROM, file),
        }
        if !overrules && !others.is_empty() {
            self.check_agreement(kind, &key, config, &others).await?;
        }
        let options = self.options();
        let applied = match live {
            Some(_) => {
                registry.apply(&actor, kind, &key, Subresource::Main, config, &options).await?
            }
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

    /// Fails if `config` would change a field that one of the `others` has set.
    async fn check_agreement(
        &self,
        kind: &Kind,
        key: &Key,
        config: &Object,
        others: &[&str],
    ) -> Result<(), Status> {
        let options = WriteOptions { force: false, dry_run: true, ..self.options() };
        let tried =
            self.registry.apply(&actor(), kind, key, Subresource::Main, config, &options).await;
        let Err(refusal) = tried else { return Ok(()) };
        let causes = refusal.details.iter().flat_map(|details| &details.causes);
        let conflicts = causes.filter(|cause| cause.reason == "FieldManagerConflict");
        let fields: BTreeSet<&String> = conflicts.map(|cause| &cause.field).collect();
        // Read after the refusal, so that it has the owners that caused it.
        let Some(live) = self.registry.find(kind, key).await? else { return Ok(()) };
        for (manager, entry) in Managers::read(&live).unwrap_or_default().0 {
            if others.contains(&manager.name.as_str())
                && let Some(field) = entry.fields.paths().find(|field| fields.contains(field))
            {
                let master =
                    manager.name.split_once('/').map_or("the first master", |(_, name)| name);
                return Err(Status::bad_request(format!(
                    "the folder of {master} declares {field} differently, and was applied later; \
                     make the files equal, or remove one"
                )));
            }
        }
        Ok(())
    }

    /// Deletes an object whose manifest is gone, unless there is a reason to keep it.
    pub(crate) async fn prune(&self, id: &Id) -> Result<(), Status> {
        let registry = self.registry;
        let key = id.key();
        let kinds = registry.catalog().now();
        let Some(kind) = id.kind(&kinds) else { return Ok(()) };
        let Some(live) = registry.find(kind, &key).await? else { return Ok(()) };
        if !plan::other_folders(&live, self.manager).is_empty() {
            // Gives up its fields. Of two folders that do so at once, one fails and prunes later.
            let mut nothing = Object::new(kind, &key);
            let options = self.options();
            nothing.copy(&live, "/metadata/resourceVersion");
            Box::pin(registry.apply(&actor(), kind, &key, Subresource::Main, &nothing, &options))
                .await?;
            logging::info!(object = %id, "its manifest is gone; another master's folder has it");
            return Ok(());
        }
        if let Some(reason) = plan::reason_to_keep(id, &live) {
            logging::info!(object = %id, reason, "its manifest is gone; it stays");
            return Ok(());
        }
        let options = DeleteOptions {
            // By default a Job would leave its pods behind.
            propagation: Some(Propagation::Background),
            preconditions: Preconditions {
                uid: Some(live.uid().to_owned()),
                resource_version: None,
            },
            ..DeleteOptions::default()
        };
        registry.delete(&actor(), kind, &key, &options).await?;
        logging::info!(object = %id, "its manifest is gone; deleted");
        Ok(())
    }

    fn options(&self) -> WriteOptions {
        let field_manager = Some(self.manager.to_owned());
        WriteOptions { field_manager, force: true, ..WriteOptions::strict() }
    }
}

/// Errors may quote a value, and more people read events and logs than Secrets.
fn without_secrets(message: &str, secret: &Object) -> String {
    let fields = ["/data", "/stringData"].into_iter().filter_map(|at| secret.get(at));
    base::redact::values(message, fields.flat_map(texts).collect())
}

/// The values at any depth. A key without a value counts too: it may be `password:secret`.
fn texts(value: &Value) -> Vec<String> {
    let of_field = |(key, value): (&String, &Value)| match value {
        Value::Null => vec![key.clone()],
        value => texts(value),
    };
    match value {
        Value::Object(fields) => fields.iter().flat_map(of_field).collect(),
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}
