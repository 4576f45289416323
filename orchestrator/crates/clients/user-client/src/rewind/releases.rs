//! Finds the times at which Helm had finished a revision.
//!
//! The times that `history` prints for a release lie within Helm's operations, when only a part of
//! the objects may have been written. Such a release goes back to the end of that operation, or to
//! its beginning if it has failed. The rest of the namespace keeps the time that the user has named.

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use object_model::Object;
use serde_json::Value;

use crate::rewind::past::{Contents, HISTORY, ONLY_METADATA, Versions, list};
use crate::rewind::records::{DEPLOYED, Record, newest, record_name};
use crate::rewind::scope::Scope;
use crate::rewind::{items, text};
use crate::{Client, Discovery, Error, JSON, escape, with_query};

/// A time at which a record was created or deleted, or got another status.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) time: Timestamp,
    /// The new status; `ADDED` or `DELETED`.
    pub(crate) to: String,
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
        let Some(time) = finished_near(&changes(client, &path).await?, contents.at, revision)
        else {
            continue;
        };
        let mut settled = Contents::read(client, discovery, &contents.namespace, time).await?;
        settled.read_outside(client, discovery).await?;

        let scope = Scope::Release(release.clone());
        let is_of_release = |versions: &Versions| {
            versions.both().any(|object| scope.matches(&settled.namespace, object))
        };
        contents.objects.retain(|versions| !is_of_release(versions));
        contents.objects.extend(settled.objects.into_iter().filter(is_of_release));
        contents.settled.push((release, time));
    }
    Ok(())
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

/// The end of the operation that ran at `at` if it has succeeded, and else the instant before it.
/// `None` if the history lacks it, or if the release did not exist before.
pub(crate) fn finished_near(changes: &[Change], at: Timestamp, revision: u32) -> Option<Timestamp> {
    let (before, after) = changes.split_at(changes.partition_point(|change| change.time <= at));
    if let Some(end) = after.first().filter(|end| end.to == DEPLOYED) {
        return Some(end.time);
    }

    let start = before.last().filter(|start| revision > 1 || start.to != "ADDED")?;
    start.time.checked_sub(SignedDuration::from_micros(1)).ok()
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
