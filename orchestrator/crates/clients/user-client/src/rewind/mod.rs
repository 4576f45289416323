//! Puts the objects of a namespace back as they were, for the command line and the dashboard.
//!
//! [`read`] gathers the facts, [`steps`] plans from them alone, and a [`Writer`] makes the requests,
//! first as a dry run. The user's own rights and every admission rule apply to them. Whatever the
//! earlier workloads depended on gets a step: a write, or else a reason and a remedy. Where the
//! facts do not suffice for a step, [`caveats()`] says so.
//!
//! The earlier objects come from the history or from a backup. Files that come from a backup are
//! left to the caller, who asks the masters for them and follows the copies: see [`Step::needs_backup`].

// Reading.
mod past;
mod namespace;
mod scope;
pub(crate) mod references;
mod releases;
mod trash;
mod retained;
mod images;
mod settings;
mod hosts;
mod callees;
mod neighbours;
mod nodes;
mod rights;
mod baseline;

// Planning.
mod plan;
mod step;
mod claims;
mod records;
mod outside;
mod workloads;
mod restarts;
mod api_readers;
mod digests;
mod caveats;

// Writing.
mod write;
mod replace;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod dependency_tests;
#[cfg(test)]
mod workload_tests;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

pub use self::baseline::Baseline;
pub use self::caveats::caveats;
pub use self::claims::RESTORED_VOLUME;
use self::past::Source;
pub(crate) use self::past::{BUILT_IN_GROUPS, ONLY_METADATA, list, resources};
pub use self::past::{Contents, HISTORY, Versions, Window};
pub use self::plan::steps;
pub use self::releases::time_of_revision;
pub use self::scope::Scope;
pub use self::step::{Action, Step};
pub use self::trash::unbind;
pub use self::write::Writer;
use crate::{Client, Discovery};

/// The namespaces that cannot be rewound whole: they hold the cluster's own keys and tokens.
const SYSTEM_NAMESPACES: [&str; 3] = ["kube-system", "kube-public", "kube-node-lease"];

/// Which objects go back, and to when.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub namespace: String,
    pub at: Timestamp,
    pub scope: Scope,
    /// The user vouches that a namespace which was deleted and created again is the same team's.
    pub same_team: bool,
    /// The revision that the release of `scope` must have had at that time.
    pub revision: Option<u32>,
    /// The URL of the backups to read, instead of the cluster's history and its own backups.
    pub from: Option<String>,
    /// The files of existing claims go back too.
    pub with_volumes: bool,
    /// The caller restores the backups that the steps name.
    pub can_restore: bool,
}

/// Reads the objects of a namespace and their dependencies, as they were and as they are.
#[tasks::boxed]
pub async fn read(client: &Client, request: &Request) -> Result<Contents> {
    let name = request.namespace.as_str();
    let at = request.at;
    ensure!(
        !SYSTEM_NAMESPACES.contains(&name)
            || matches!(request.scope, Scope::Object { .. } | Scope::Release(_)),
        "{name} holds the cluster's own state: rewind one Helm release with --release, or one \
         object with `{}`",
        advice::command!("rewind TYPE/NAME -n {} --to {}", name, at)
    );

    let client = &client.with_backups_at(at, request.from.as_deref());
    let Source { deleted_resources, backup } = Source::fetch(client, request).await?;
    let mut discovery = Discovery::fetch(client).await?;
    discovery.resources.extend(deleted_resources.iter().flatten().cloned());
    let mut contents = Contents::read(client, &discovery, name, at).await?;
    contents.unread.is_old_server = deleted_resources.is_none();
    contents.deleted_resources = deleted_resources.unwrap_or_default();
    contents.scope = request.scope.clone();
    contents.backup = backup;
    contents.from.clone_from(&request.from);
    contents.with_volumes = request.with_volumes;
    contents.can_restore = request.can_restore;
    // This is also what a user sees whose rights do not reach an earlier namespace of the name.
    ensure!(
        contents.objects.iter().any(|versions| versions.past.is_some()),
        "the namespace {name} had no objects at {at:.0} that you may read"
    );

    let earlier_uid = namespace::read(client, &discovery, request, &mut contents).await?;
    contents.read_outside(client, &discovery).await?;
    match request.revision {
        Some(revision) => releases::check_revision(&contents, revision)?,
        None => releases::settle(client, &discovery, &mut contents).await?,
    }
    scope::mark(&mut contents, &discovery)?;
    records::select_hooks(&mut contents);
    records::continue_releases(&mut contents);
    contents.read_changed_definitions(client).await?;

    trash::find(client, name, &mut contents.objects).await?;
    claims::choose_sources(&mut contents);
    images::find(client, earlier_uid.as_deref(), &mut contents).await?;
    settings::find(client, &mut contents).await?;
    hosts::find(client, &discovery, &mut contents).await;
    callees::find(client, &discovery, &mut contents).await;
    neighbours::find(client, &discovery, &mut contents).await;
    nodes::find(client, &mut contents).await;
    digests::keep_pins(&mut contents);
    contents.denied = rights::denied(client, &contents).await?;
    Ok(contents)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
