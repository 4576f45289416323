//! Finds the times at which Helm had finished a revision.
//!
//! The times that `history` prints for a release lie within Helm's operations, when only a part of
//! the objects may have been written. Such a release goes back to the end of that operation or to its
//! beginning. The rest of the namespace keeps the time that the user has named.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use object_model::Object;
use serde_json::Value;

use crate::rewind::past::{Contents, HISTORY, ONLY_METADATA, Versions, list};
use crate::rewind::records::{DEPLOYED, HOOK, Record, newest, record_name};
use crate::rewind::scope::Scope;
use crate::rewind::step::{Action, Step};
use crate::rewind::{items, text};
use crate::{Client, Discovery, Error, JSON, escape, pages, with_query};

/// The resolution of the history.
const MICROSECOND: SignedDuration = SignedDuration::from_micros(1);

/// A time at which a record was created or deleted, or got another status.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) time: Timestamp,
    /// The new status; `ADDED` or `DELETED`.
    pub(crate) to: String,
}

/// The finished states around an operation of Helm, as far as the history has them.
pub(crate) struct Operation {
    /// The instant before it, if the release existed then.
    pub(crate) before: Option<Timestamp>,
    /// Its end, if it has succeeded.
    pub(crate) end: Option<Timestamp>,
}

/// A time at which this revision of a release was the newest, and finished.
#[tasks::boxed]
pub async fn time_of_revision(client: &Client, release: &str, revision: u32) -> Result<Timestamp> {
    let namespace = client.namespace();
    let collection = |resource| format!("/api/v1/namespaces/{}/{resource}", escape(namespace));
    let selector = format!("owner=helm,name={release}");
    for resource in ["secrets", "configmaps"] {
        let path = format!("{}/{}", collection(resource), escape(&record_name(release, revision)));
        let changes = changes(client, &path).await?;
        // A rewind creates its record as deployed.
        let last = |to| changes.iter().rfind(|change| change.to == to);
        if let Some(change) = last(DEPLOYED).or_else(|| last("ADDED")) {
            return Ok(change.time);
        }

        let path = with_query(&collection(resource), &[("labelSelector", &selector)]);
        let records = list(client, &path, ONLY_METADATA, None).await?;
        let records: Vec<Object> = records.into_iter().filter_map(Object::from_value).collect();
        if let Some(time) = time_by_records(&records, release, revision) {
            return Ok(time);
        }
    }
    anyhow::bail!(
        "found no revision {revision} of the release {release} in {namespace}; `helm history` \
         lists them, and --to takes any time"
    )
}

/// For a revision that is older than the history: the second in which the next one began, or else
/// the one after its last change.
fn time_by_records(records: &[Object], release: &str, revision: u32) -> Option<Timestamp> {
    let find = |revision| records.iter().find(|it| it.name() == record_name(release, revision));
    if let Some(next) = find(revision.checked_add(1)?) {
        return next.creation_timestamp();
    }
    let modified: i64 = find(revision)?.label("modifiedAt")?.parse().ok()?;
    Timestamp::from_second(modified.checked_add(1)?).ok()
}

/// Fails unless `revision` was the deployed one at the earlier time.
pub(crate) fn check_revision(contents: &Contents, revision: u32) -> Result<()> {
    let Scope::Release(release) = &contents.scope else { return Ok(()) };
    let found = newest(contents.objects.iter().filter_map(|versions| versions.past.as_ref()));
    let found = found.get(release.as_str()).context("the release did not exist then")?;
    ensure!(
        found.revision == revision && found.status() == DEPLOYED,
        "found no time at which revision {revision} was deployed: at {:.0}, revision {} was {}. \
         Name another, or a time with --to",
        contents.at,
        found.revision,
        found.status()
    );
    Ok(())
}

/// Takes the objects of each release that Helm was working on from a time at which it had finished.
pub(crate) async fn settle(
    client: &Client,
    discovery: &Discovery,
    contents: &mut Contents,
) -> Result<()> {
    // The history does not reach the times of backups.
    if contents.backup.is_some() {
        return Ok(());
    }

    for (release, path, revision) in unfinished(contents) {
        let Operation { before, end } =
            operation(&changes(client, &path).await?, contents.at, revision);
        let scope = Scope::Release(release.clone());
        let namespace = &contents.namespace;
        let read = |time| read_release(client, discovery, &scope, namespace, time);

        // The change at the named time is kept, and those after it are undone. So the operation stays
        // only if the user has named one of its writes, or if it has written nothing later.
        let mut settled = None;
        if let Some(end) = end {
            let objects = read(end).await?;
            if before.is_none()
                || is_applied(contents, &objects)
                || is_time_of_write(client, &path, contents.at).await?
            {
                settled = Some((end, objects));
            }
        }
        if settled.is_none()
            && let Some(before) = before
        {
            settled = Some((before, read(before).await?));
        }

        let Some((time, objects)) = settled else { continue };
        contents.objects.retain(|versions| !is_of_release(&scope, namespace, versions));
        contents.objects.extend(objects);
        contents.settled.push((release, time));
    }
    Ok(())
}

async fn read_release(
    client: &Client,
    discovery: &Discovery,
    scope: &Scope,
    namespace: &str,
    at: Timestamp,
) -> Result<Vec<Versions>> {
    let mut contents = Contents::read(client, discovery, namespace, at).await?;
    contents.read_outside(client, discovery).await?;
    contents.objects.retain(|versions| is_of_release(scope, namespace, versions));
    Ok(contents.objects)
}

/// The Job of a hook does not name its release. The Namespace is read once, for all releases.
fn is_of_release(scope: &Scope, namespace: &str, versions: &Versions) -> bool {
    let is_hook = |object: &Object| versions.kind() == "Job" && object.annotation(HOOK).is_some();
    versions.kind() != "Namespace"
        && versions.both().any(|object| scope.matches(namespace, object) || is_hook(object))
}

/// Whether the store's revision has changed at this very microsecond. `record` is a path that the
/// user may list the siblings of.
async fn is_time_of_write(client: &Client, record: &str, at: Timestamp) -> Result<bool> {
    let (collection, _) = record.rsplit_once('/').unwrap_or_default();
    let mut revisions = Vec::new();
    for time in [at.checked_sub(MICROSECOND)?, at] {
        let path = with_query(&pages::path_at(collection, Some(time)), &[("limit", "1")]);
        let list = client.get(&path, ONLY_METADATA).await?;
        revisions.push(list["metadata"]["resourceVersion"].clone());
    }
    Ok(revisions[0] != revisions[1])
}

/// Whether a release's objects at the `end` of an operation were all there at the earlier time.
pub(crate) fn is_applied(contents: &Contents, end: &[Versions]) -> bool {
    let earlier: BTreeMap<String, &Object> =
        contents.objects.iter().filter_map(|it| Some((it.path(), it.past.as_ref()?))).collect();
    end.iter().all(|versions| {
        let is_trace =
            |object: &Object| Record::of(object).is_some() || object.annotation(HOOK).is_some();
        match (earlier.get(&versions.path()), &versions.past) {
            _ if versions.is_claim() || versions.both().any(is_trace) => true,
            (Some(one), Some(other)) => Step::new(versions, Action::Update).is_same(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    })
}

/// The name, the path of the newest record and the revision of each such release within the scope.
fn unfinished(contents: &Contents) -> Vec<(String, String, u32)> {
    let is_selected = |record: &Record<'_>| {
        matches!(contents.scope, Scope::Namespace | Scope::Release(_))
            && contents.scope.matches(&contents.namespace, record.object)
    };
    let records = newest(contents.objects.iter().filter_map(|versions| versions.past.as_ref()));
    let records = records.into_values().filter(|record| record.is_unfinished()).filter(is_selected);
    records
        .map(|Record { object, release, revision }| {
            let resource = if object.kind() == "Secret" { "secrets" } else { "configmaps" };
            let namespace = escape(&contents.namespace);
            let path =
                format!("/api/v1/namespaces/{namespace}/{resource}/{}", escape(object.name()));
            (release.to_owned(), path, revision)
        })
        .collect()
}

/// The operation that ran at `at`, by the changes of the record of this revision.
pub(crate) fn operation(changes: &[Change], at: Timestamp, revision: u32) -> Operation {
    let (earlier, later) = changes.split_at(changes.partition_point(|change| change.time <= at));
    let start = earlier.last().filter(|start| revision > 1 || start.to != "ADDED");
    Operation {
        before: start.and_then(|start| start.time.checked_sub(MICROSECOND).ok()),
        end: later.first().filter(|end| end.to == DEPLOYED).map(|end| end.time),
    }
}

/// The changes of a record that the history has, oldest first.
async fn changes(client: &Client, path: &str) -> Result<Vec<Change>, Error> {
    let page = match client.get(&format!("{HISTORY}{path}"), JSON).await {
        Err(error) if matches!(error.code(), Some(403 | 404 | 410)) => Value::Null,
        page => page?,
    };

    let change = |item: &Value| {
        let to = match text(&item["type"]) {
            "MODIFIED" => {
                let mut fields = items(&item["changes"]).iter();
                text(&fields.find(|field| field["path"] == "metadata.labels.status")?["new"])
            }
            other => other,
        };
        Some(Change { time: object_model::time::parse(text(&item["time"]))?, to: to.to_owned() })
    };
    Ok(items(&page["items"]).iter().rev().filter_map(change).collect())
}
