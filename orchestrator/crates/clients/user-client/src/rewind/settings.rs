//! The ConfigMaps and Secrets that containers have read at their start.
//!
//! A setting that was changed and changed back looks untouched, while a pod that started in between
//! runs with the other value. So its version at that start is looked up in the history.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use object_model::Object;
use serde_json::Value;

use crate::rewind::past::{Contents, Versions};
use crate::rewind::scope::Part;
use crate::rewind::step::RESTARTED;
use crate::rewind::workloads::{container_statuses, containers};
use crate::rewind::{api_readers, items, text};
use crate::{Client, Error, JSON, pages};

const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// A setting that a pod reads.
pub(crate) struct Read<'a> {
    /// As in `configmap/settings`.
    pub(crate) name: String,
    /// `None` for all keys.
    key: Option<&'a str>,
}

impl Read<'_> {
    pub(crate) fn whole(setting: &Versions) -> Self {
        Self { name: setting.name(), key: None }
    }

    /// Whether the pod gets different values from two versions of the setting.
    pub(crate) fn differs(&self, one: Option<&Object>, other: Option<&Object>) -> bool {
        ["/data", "/binaryData"]
            .iter()
            .any(|field| self.value(one, field) != self.value(other, field))
    }

    fn value<'v>(&self, setting: Option<&'v Object>, field: &str) -> Option<&'v Value> {
        let all = setting?.get(field)?;
        self.key.map_or(Some(all), |key| all.get(key))
    }
}

/// Mounted files count too: the kubelet renews most of them, but few programs read them again.
pub(crate) fn read_by(pod: &Object) -> Vec<Read<'_>> {
    // Each source is the reference to a ConfigMap, or else that to a Secret.
    let mut sources = Vec::new();
    for container in containers(pod) {
        for source in items(&container["envFrom"]) {
            sources.push([&source["configMapRef"], &source["secretRef"]]);
        }
        for source in items(&container["env"]).iter().map(|variable| &variable["valueFrom"]) {
            sources.push([&source["configMapKeyRef"], &source["secretKeyRef"]]);
        }
    }
    for volume in pod.items("/spec/volumes") {
        for source in items(&volume["projected"]["sources"]).iter().chain([volume]) {
            sources.push([&source["configMap"], &source["secret"]]);
        }
    }

    let mut reads = Vec::new();
    for (source, kind) in
        sources.into_iter().flat_map(|pair| pair.into_iter().zip(["configmap", "secret"]))
    {
        if let Some(name) = source["name"].as_str().or_else(|| source["secretName"].as_str()) {
            reads.push(Read { name: format!("{kind}/{name}"), key: source["key"].as_str() });
        }
    }
    reads
}

/// The ConfigMaps and Secrets that have a part in the rewind, by [`Versions::name`].
pub(crate) fn by_name(objects: &[Versions]) -> BTreeMap<String, &Versions> {
    let settings = objects.iter().filter(|versions| {
        matches!(versions.kind(), "ConfigMap" | "Secret") && versions.part != Part::Unrelated
    });
    settings.map(|versions| (versions.name(), versions)).collect()
}

/// When a container of the pod last started. A status has whole seconds, so this is rounded up.
pub(crate) fn last_start(pod: &Object) -> Option<Timestamp> {
    let times =
        container_statuses(pod).map(|status| text(&status["state"]["running"]["startedAt"]));
    let last = times.filter_map(object_model::time::parse).max()?;
    last.checked_add(SECOND).ok()
}

/// The pods that started in the very second in which one of their settings got its values back.
/// Pods that a rewind has restarted are known to have started afterwards.
pub(crate) fn started_during_change(contents: &Contents) -> BTreeSet<String> {
    let mut pods = BTreeSet::new();
    for versions in contents.objects.iter().filter(|versions| versions.kind() == "Pod") {
        let Some(pod) = &versions.live else { continue };
        let Some(start) = last_start(pod) else { continue };
        let has_changed = read_by(pod).iter().any(|read| {
            let at = |time| contents.settings_at_start.get(&(read.name.clone(), time))?.as_ref();
            let before = start.checked_sub(SECOND).ok().and_then(at);
            before.is_some() && read.differs(before, at(start))
        });
        if has_changed && pod.get(RESTARTED.trim_start_matches("/spec/template")).is_none() {
            pods.insert(versions.name());
        }
    }
    pods
}

/// Fills in [`Contents::settings_at_start`].
pub(crate) async fn find(client: &Client, contents: &mut Contents) -> Result<(), Error> {
    for (key, path) in lookups(contents) {
        let setting = match client.get(&path, JSON).await {
            // The node's clock is far ahead, the user may list and not get, or the pod is older
            // than the history.
            Err(error) if matches!(error.code(), Some(400 | 403 | 410)) => continue,
            Err(error) if error.code() == Some(404) => None,
            setting => Object::from_value(setting?),
        };
        contents.settings_at_start.insert(key, setting);
    }
    Ok(())
}

/// The path in the history for each setting that was written since, and has its earlier value.
fn lookups(contents: &Contents) -> BTreeMap<(String, Timestamp), String> {
    let mut settings = by_name(&contents.objects);
    settings.retain(|_, setting| setting.was_written());
    let written = Vec::from_iter(settings.values().copied());
    let pods = contents.objects.iter().filter(|versions| versions.kind() == "Pod");

    let mut paths = BTreeMap::new();
    for pod in pods.filter_map(|versions| versions.live.as_ref()) {
        let Some(start) = last_start(pod).filter(|start| *start > contents.at) else { continue };
        let readable = api_readers::readable(contents, pod, &written);
        for read in read_by(pod).into_iter().chain(readable.into_iter().map(Read::whole)) {
            let Some(setting) = settings.get(&read.name) else { continue };
            if read.differs(setting.past.as_ref(), setting.live.as_ref()) {
                continue;
            }

            let before = start.checked_sub(SECOND).ok().filter(|time| *time > contents.at);
            for time in before.into_iter().chain([start]) {
                paths
                    .insert((read.name.clone(), time), pages::path_at(&setting.path(), Some(time)));
            }
        }
    }
    paths
}
