//! Puts the objects of a namespace back as they were, for the command line and the dashboard.
//!
//! `past` reads the server's history and the live objects, `plan` compares them, and `write` makes
//! the requests, first as a dry run. The user's own rights and every admission rule apply to them.
//! `bin` finds the files of deleted claims.

mod bin;
mod past;
mod plan;
#[cfg(test)]
mod tests;
mod write;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use object_model::Object;
use serde_json::Value;
use user_client::{Client, Discovery, JSON, pages};

pub use self::past::{Contents, HISTORY, Versions, Window};
pub use self::plan::{Action, Step};
pub use self::write::Writer;

/// They hold the cluster's own keys and tokens, which must not go back.
const SYSTEM_NAMESPACES: [&str; 3] = ["kube-system", "kube-public", "kube-node-lease"];

/// The namespace's objects, and the Namespace itself if it has been deleted.
#[tasks::boxed]
pub async fn read(client: &Client, name: &str, at: Timestamp) -> Result<Contents> {
    ensure!(
        !SYSTEM_NAMESPACES.contains(&name),
        "{name} holds the cluster's own state, and cannot be rewound: apply single objects from \
         `orchestrator get --at`"
    );
    let discovery = Discovery::fetch(client).await?;
    let mut contents = Contents::read(client, &discovery, name, at).await?;
    // This is also what a user sees whose rights do not reach an earlier namespace of the name.
    ensure!(
        contents.objects.iter().any(|versions| versions.past.is_some()),
        "the namespace {name} had no objects at {at:.0} that you may read"
    );
    bin::find(client, name, &mut contents.objects).await?;
    let resource = discovery.find("namespaces")?.clone();
    let path = resource.path(None, Some(name));
    match client.get(&path, JSON).await {
        Ok(live) => ensure!(
            live["metadata"]["deletionTimestamp"].is_null(),
            "the namespace {name} is being deleted: rewind it when it is gone"
        ),
        Err(error) if error.code() == Some(404) => {
            let past =
                Object::from_value(client.get(&pages::path_at(&path, Some(at)), JSON).await?);
            let (namespace, name) = (String::new(), name.to_owned());
            let (live, files) = (None, None);
            contents.objects.push(Versions { resource, namespace, name, past, live, files });
        }
        Err(error) if error.code() == Some(403) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(contents)
}

/// The steps from the live objects to the earlier ones, in the order in which to write them.
pub fn steps(contents: &Contents) -> Vec<Step<'_>> {
    let knows_claims = !contents.forbidden.iter().any(|name| name == "persistentvolumeclaims");
    plan::plan(&contents.objects, knows_claims)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
