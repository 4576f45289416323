//! The first server-side apply of an object that was applied on the client before.
//!
//! The client-side manager would own its fields for ever, so none that leaves the file would leave
//! the object. As kubectl does, we hand its fields to the new manager and apply once more.

use anyhow::Result;
use api::Object;
use api::managed::{MANAGED_FIELDS, Manager, Managers, last_applied};
use serde_json::{Value, json};

use super::write::{APPLY_PATCH, CONFLICT_RETRIES, Desired, LAST_APPLIED, Writer, warn};

/// Owns the annotation, with which client-side apply can take over again.
const ANNOTATION_MANAGER: &str = "kubectl-last-applied";

/// The object after the migration. A failure is a warning: the apply itself has succeeded.
pub(super) async fn to_server_side(writer: &Writer<'_>, desired: &Desired, live: Object) -> Object {
    migrate(writer, desired, live.clone()).await.unwrap_or_else(|error| {
        warn(&format!(
            "cannot migrate to server-side apply, which the next apply tries again: {error:#}"
        ));
        live
    })
}

async fn migrate(writer: &Writer<'_>, desired: &Desired, mut live: Object) -> Result<Object> {
    let former = annotation_owners(&live, "Update");
    // The server keeps the annotation up to date for one manager only.
    if let Some(annotation) = live.annotation(LAST_APPLIED)
        && writer.manager == last_applied::MANAGER
        && annotation_owners(&live, "Apply").is_empty()
    {
        let metadata = json!({"name": live.name(), "annotations": {LAST_APPLIED: annotation}});
        let kept =
            json!({"apiVersion": live.api_version(), "kind": live.kind(), "metadata": metadata});
        live = writer.patch(desired, ANNOTATION_MANAGER, APPLY_PATCH, &kept).await?;
    }
    let mut retries = 0;
    while let Some(patch) = hand_over(&live, &former, writer.manager) {
        match writer.patch(desired, writer.manager, "application/json-patch+json", &patch).await {
            Ok(_) => return writer.apply_on_server(desired).await,
            Err(error) if error.code() == Some(409) && retries < CONFLICT_RETRIES => {
                live = writer.get(desired).await?.ok_or(error)?;
                retries += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(live)
}

/// The managers that own the annotation by this operation.
fn annotation_owners(live: &Object, operation: &str) -> Vec<String> {
    let field = format!("f:{LAST_APPLIED}");
    let owners = live.items(MANAGED_FIELDS).iter().filter(|entry| {
        entry["operation"] == operation
            && entry["fieldsV1"]["f:metadata"]["f:annotations"].get(&field).is_some()
    });
    owners.filter_map(|entry| entry["manager"].as_str()).map(str::to_owned).collect()
}

/// The JSON patch that gives the fields of the `former` updaters to `applier`, if they have any.
fn hand_over(live: &Object, former: &[String], applier: &str) -> Option<Value> {
    let mut managers = Managers::read(live)?;
    let leaving = Vec::from_iter(managers.0.extract_if(.., |manager, _| {
        manager.updates.is_some()
            && manager.subresource.is_empty()
            && former.contains(&manager.name)
    }));
    let applier = Manager { name: applier.to_owned(), updates: None, subresource: String::new() };
    let heir = managers.0.entry(applier).or_insert(leaving.first()?.1.clone());
    for (_, entry) in leaving {
        // Paths of another version may mean other fields.
        if entry.api_version == heir.api_version {
            heir.fields.extend(entry.fields);
        }
    }
    let mut migrated = live.clone();
    managers.write(&mut migrated);
    let replace = |path| json!({"op": "replace", "path": path, "value": migrated.get(path)});
    Some(json!([replace(MANAGED_FIELDS), replace("/metadata/resourceVersion")]))
}
