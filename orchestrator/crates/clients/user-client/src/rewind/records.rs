//! Helm's records, which a rewind continues as `helm rollback` does. Pure.
//!
//! Helm keeps a Secret or a ConfigMap for each revision of a release, and takes the newest for its
//! state. A rewind adds a copy of the earlier newest under the next number, and marks the deployed
//! one as superseded. Only a release that did not exist loses its records, as by `helm uninstall`.
//! See <https://github.com/helm/helm/blob/v4.0.0/pkg/action/rollback.go>.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use jiff::Timestamp;
use object_model::{Object, bytes};
use serde_json::{Value, json};

use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::scope::Part;
use crate::rewind::step::{Left, Remedy};
use crate::rewind::{items, text};

pub(crate) const DEPLOYED: &str = "deployed";
const PAYLOAD: &str = "/data/release";
pub(crate) const HOOK: &str = "helm.sh/hook";
/// The most that a record of 1 MiB is unpacked to.
const PAYLOAD_BYTES_MAX: u64 = 64 << 20;

/// The record of one revision, at one time.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) object: &'a Object,
    pub(crate) release: &'a str,
    pub(crate) revision: u32,
}

impl<'a> Record<'a> {
    pub(crate) fn of(object: &'a Object) -> Option<Self> {
        if !matches!(object.kind(), "Secret" | "ConfigMap") || object.label("owner") != Some("helm")
        {
            return None;
        }
        let release = object.label("name")?;
        let revision = object.label("version")?.parse().ok()?;
        (object.name() == record_name(release, revision)).then_some(Self {
            object,
            release,
            revision,
        })
    }

    pub(crate) fn status(self) -> &'a str {
        self.object.label("status").unwrap_or_default()
    }

    /// Whether Helm was installing, upgrading, rolling back or uninstalling. It refuses to upgrade a
    /// release whose newest record says so.
    pub(crate) fn is_unfinished(self) -> bool {
        self.status().starts_with("pending-") || self.status() == "uninstalling"
    }
}

pub(crate) fn record_name(release: &str, revision: u32) -> String {
    format!("sh.helm.release.v1.{release}.v{revision}")
}

/// The newest of these objects' records for each release.
pub(crate) fn newest<'a>(
    objects: impl IntoIterator<Item = &'a Object>,
) -> BTreeMap<&'a str, Record<'a>> {
    let mut records: Vec<_> = objects.into_iter().filter_map(Record::of).collect();
    records.sort_by_key(|record| record.revision);
    records.into_iter().map(|record| (record.release, record)).collect()
}

/// Selects the hooks of the selected releases, which lack Helm's annotations. A hook's Job or Pod is
/// the trace of one operation: a later one is deleted, and an earlier one does not run again.
pub(crate) fn select_hooks(contents: &mut Contents) {
    let records = contents.objects.iter().filter(|versions| versions.part == Part::Selected);
    let mut hooks = BTreeSet::new();
    for record in records.filter_map(|versions| Record::of(versions.both().last()?)) {
        let payload = decode(record.object).unwrap_or_default();
        let name = |hook: &Value| (text(&hook["kind"]).to_owned(), text(&hook["name"]).to_owned());
        hooks.extend(items(&payload["hooks"]).iter().map(name));
    }

    for versions in &mut contents.objects {
        let is_hook = versions.namespace == contents.namespace
            && versions.both().any(|object| object.annotation(HOOK).is_some())
            && hooks.contains(&(versions.resource.kind.clone(), versions.name.clone()));
        if !is_hook {
            continue;
        }

        versions.part = versions.part.max(Part::Selected);
        let is_same =
            versions.past.as_ref().map(Object::uid) == versions.live.as_ref().map(Object::uid);
        if matches!(versions.kind(), "Job" | "Pod") && !is_same {
            versions.past = None;
        }
    }
    contents.objects.retain(|versions| versions.both().next().is_some());
}

/// Replaces the earlier versions of the selected records by those that the rewind is to leave.
pub(crate) fn continue_releases(contents: &mut Contents) {
    let mut releases = BTreeMap::<String, Vec<Versions>>::new();
    for versions in std::mem::take(&mut contents.objects) {
        let release = versions.both().find_map(Record::of).map(|record| record.release.to_owned());
        match release {
            Some(name) if versions.part == Part::Selected => {
                releases.entry(name).or_default().push(versions);
            }
            _ => contents.objects.push(versions),
        }
    }

    for mut records in releases.into_values() {
        continue_release(&mut records);
        contents.objects.extend(records);
    }
}

fn continue_release(records: &mut Vec<Versions>) {
    let earlier = newest(records.iter().filter_map(|record| record.past.as_ref())).pop_first();
    let live = newest(records.iter().filter_map(|record| record.live.as_ref())).pop_first();
    let Some((_, earlier)) = earlier else { return };
    let live = live.map(|(_, live)| live);

    let status = match earlier.status() {
        "superseded" => DEPLOYED,
        _ if earlier.is_unfinished() => "failed",
        status => status,
    };
    let is_there = match live {
        Some(live) => live.status() == status && has_same_content(earlier, live),
        // The records of an uninstalled release return as they were.
        None => earlier.status() == status,
    };
    let revision = earlier.revision.max(live.map_or(0, |live| live.revision)).saturating_add(1);
    let added = (!is_there).then(|| rollback(&records[0], earlier, revision, status));
    let is_installed = live.is_some();

    if is_installed {
        let supersedes =
            added.as_ref().is_some_and(|added| matches!(added.data, Some(Data::Record(_))));
        records.retain(|record| record.live.is_some());
        for record in records.iter_mut() {
            record.past.clone_from(&record.live);
            if supersedes {
                supersede(record);
            }
        }
    }
    records.extend(added);
}

/// Whether two records have the same chart, values and objects.
fn has_same_content(one: Record<'_>, other: Record<'_>) -> bool {
    if one.object.same_at(other.object, PAYLOAD) {
        return true;
    }
    let Some((one, other)) = decode(one.object).zip(decode(other.object)) else { return false };
    ["chart", "config", "manifest"].iter().all(|field| one[field] == other[field])
}

/// A copy of the `earlier` record as a new `revision`. `sibling` is any record of the release.
fn rollback(sibling: &Versions, earlier: Record<'_>, revision: u32, status: &str) -> Versions {
    let name = record_name(earlier.release, revision);
    let mut object = earlier.object.clone();
    object.set("/metadata/name", name.as_str());
    object.remove("/metadata/uid");
    object.set_label("version", &revision.to_string());
    object.set_label("status", status);

    let description = format!("Rollback to {}", earlier.revision);
    let edited = edit_payload(&mut object, &|payload| {
        payload["version"] = revision.into();
        payload["info"]["status"] = status.into();
        payload["info"]["description"] = description.as_str().into();
    });

    let mut note = format!("revision {revision} of the release, a copy of {}", earlier.revision);
    if earlier.is_unfinished() {
        note +=
            ". Helm had not finished that one, so it counts as failed; --revision names another";
    }
    let data = match edited {
        Some(()) => Data::Record(note),
        None => Data::Lacking(Left("Helm's earlier record cannot be read", Remedy::HelmRollback)),
    };
    let sides = [Some(object), None];
    let versions = Versions::new(sibling.resource.clone(), &sibling.namespace, &name, sides);
    Versions { data: Some(data), ..versions }
}

fn supersede(record: &mut Versions) {
    let Some(object) = record.past.as_mut().filter(|past| past.label("status") == Some(DEPLOYED))
    else {
        return;
    };
    if edit_payload(object, &|payload| payload["info"]["status"] = "superseded".into()).is_some() {
        object.set_label("status", "superseded");
        record.data = Some(Data::Record("the revision is superseded".to_owned()));
    }
}

/// Gives a new record its time. The plan has none, so that it stays the same until it is confirmed.
pub(crate) fn stamp(record: &mut Object, now: Timestamp) {
    record.set_label("modifiedAt", &now.as_second().to_string());
    edit_payload(record, &|payload| payload["info"]["last_deployed"] = json!(now.to_string()));
}

/// `None` if the payload is not as Helm writes it.
fn edit_payload(record: &mut Object, edit: &dyn Fn(&mut Value)) -> Option<()> {
    let mut payload = decode(record).filter(|payload| payload["info"].is_object())?;
    edit(&mut payload);
    encode(record, &payload)
}

/// The payload is JSON, compressed by gzip, in base64. A Secret adds its own base64.
pub(crate) fn decode(record: &Object) -> Option<Value> {
    let mut packed = bytes::decode(record.text(PAYLOAD)?).ok()?;
    if record.kind() == "Secret" {
        packed = bytes::decode(std::str::from_utf8(&packed).ok()?).ok()?;
    }

    let mut json = Vec::new();
    GzDecoder::new(&packed[..]).take(PAYLOAD_BYTES_MAX).read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

pub(crate) fn encode(record: &mut Object, payload: &Value) -> Option<()> {
    let mut packed = Vec::new();
    GzEncoder::new(payload.to_string().as_bytes(), Compression::best())
        .read_to_end(&mut packed)
        .ok()?;

    let mut text = bytes::encode(&packed);
    if record.kind() == "Secret" {
        text = bytes::encode(text.as_bytes());
    }
    record.set(PAYLOAD, text);
    Some(())
}
