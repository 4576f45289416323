//! Finds the change that a trouble began with, in the cluster's history.
//!
//! The suspects are the objects that the walk has examined, and those that they name. For each of
//! their last changes, the newest first, the walk is repeated on the objects as they were before it:
//!
//! ```text
//! 10:00 a label     10:05 the image     10:09 the replicas     now
//!                 ▲ well              ▲ broken               ▲ broken       so: the image
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use object_model::{Key, Object};
use pod_health::why::change::{self, Change, Write};
use pod_health::why::{Explanation, Level, Question, Step};
use serde_json::Value;

use super::reader::{Reader, namespace, path};
use super::reported::{is_custom, top_owner};
use super::{TIME_MAX, Walk};
use crate::rewind::{HISTORY, ONLY_METADATA, Scope, list, references};
use crate::{JSON, Resource, with_query};

/// The most troubles of one answer, and objects and changes of one trouble, that are looked into.
const TROUBLES_MAX: usize = 3;
const SUSPECTS_MAX: usize = 40;
const CHANGES_MAX: usize = 5;
/// The most writes of one object that are read. Controllers make some of them.
const WRITES_MAX: &str = "20";
/// A change after which all was well for so long has not caused the trouble.
const DELAY_MAX: SignedDuration = SignedDuration::from_mins(2);

/// What a walk has found below one object.
pub(super) struct Trail {
    pub(super) root: Object,
    /// The level of the worst finding that a change may have caused.
    pub(super) blame: Level,
    examined: Vec<Object>,
    /// The kind and name of objects that are involved, although no examined object names them.
    unnamed: BTreeSet<(&'static str, Key)>,
    involves_policies: bool,
    root_waits: bool,
    has_stale_settings: bool,
}

/// How the root of a trail was at some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// It did not exist, or cannot be read.
    Unknown,
    Broken,
    /// It worked, but only because its containers had not read an earlier change yet.
    Stale,
    Well,
}

impl Trail {
    pub(super) fn new(root: Object) -> Self {
        Self {
            root,
            blame: Level::Clear,
            examined: Vec::new(),
            unnamed: BTreeSet::new(),
            involves_policies: false,
            root_waits: false,
            has_stale_settings: false,
        }
    }

    pub(super) fn add(&mut self, object: &Object, explanation: &Explanation) {
        self.blame = self.blame.max(explanation.blame());
        self.root_waits |= explanation.waits && object.uid() == self.root.uid();
        self.has_stale_settings |= explanation.has_stale_settings;
        if self.examined.len() == SUSPECTS_MAX {
            return;
        }

        self.examined.push(object.clone());
        self.unnamed.extend(explanation.missing_callees.iter().map(|key| ("service", key.clone())));
        for finding in &explanation.findings {
            self.involves_policies |= matches!(finding.step, Step::Policy | Step::Calls);
            // Only its name still connects a deleted workload with its Service.
            if finding.step == Step::Endpoints {
                self.unnamed.extend(["deployment", "statefulset"].map(|kind| (kind, object.key())));
            }
        }
    }
}

/// Adds to the report what the history says about the worst troubles.
#[tasks::boxed]
pub(super) async fn find(walk: &mut Walk) {
    let mut troubles = std::mem::take(&mut walk.troubles);
    troubles.retain(|trail| trail.root.namespace().is_some());
    troubles.sort_by_key(|trail| Reverse(trail.blame));

    // One change often breaks several objects.
    let mut named = BTreeSet::new();
    for trail in troubles.iter().take(TROUBLES_MAX) {
        if walk.reader.is_cut_off || walk.began.elapsed() > TIME_MAX {
            return;
        }

        let root = top_owner(&mut walk.reader, &trail.root).await;
        if let Some((time, explanation)) = examine(&mut walk.reader, trail, &root).await
            && named.insert(time)
        {
            walk.report.add_change(&root, explanation);
        }
    }
}

/// The explanation, after the time before its change.
#[tasks::boxed]
async fn examine(
    reader: &mut Reader,
    trail: &Trail,
    root: &Object,
) -> Option<(Timestamp, Explanation)> {
    let mut changes = Change::group(read_writes(reader, trail).await);
    changes.truncate(CHANGES_MAX);
    let last = changes.first()?;
    let before_last = state_at(reader, root, last.before()).await;
    if before_last == State::Unknown {
        return None;
    }

    let now = reader.now();
    if trail.blame == Level::Fault
        && let Some(culprits) = culprits(reader, root, &changes, before_last).await
    {
        let before = culprits.last()?.before();
        let undo = undo(reader, root, culprits).await?;
        return Some((before, change::blamed(root, culprits, &undo, now)));
    }
    Some((last.before(), change::suspected(root, last, now)))
}

/// The change that broke the root, and any earlier ones that took effect only with it.
async fn culprits<'a>(
    reader: &mut Reader,
    root: &Object,
    changes: &'a [Change],
    before_last: State,
) -> Option<&'a [Change]> {
    let mut states = vec![before_last];
    for change in &changes[1..] {
        if matches!(states.last(), Some(State::Well | State::Unknown)) {
            break;
        }
        states.push(state_at(reader, root, change.before()).await);
    }
    let culprits = &changes[culprit_range(&states)?];

    let later = culprits.first()?.writes().last()?.time.checked_add(DELAY_MAX).ok()?;
    let has_lasted = later < reader.now() && state_at(reader, root, later).await == State::Well;
    (!has_lasted).then_some(culprits)
}

/// `states` are those before each change, the newest first.
fn culprit_range(states: &[State]) -> Option<std::ops::RangeInclusive<usize>> {
    let breaking = states.iter().position(|state| matches!(state, State::Well | State::Stale))?;
    let settled = states.iter().skip(breaking).position(|state| *state != State::Stale);
    let first = settled.map(|offset| breaking + offset).filter(|it| states[*it] == State::Well);
    Some(breaking..=first.unwrap_or(breaking))
}

/// Applies the rules to the objects of an earlier time.
#[tasks::boxed]
async fn state_at(reader: &mut Reader, root: &Object, at: Timestamp) -> State {
    let discovery = reader.discovery().await;
    let mut walk = Walk::with_reader(reader.rewound(at), Question::Object);
    let Some(resource) = discovery.of_kind(root.api_version(), root.kind()) else {
        return State::Unknown;
    };
    let Ok(root) = walk.reader.try_get_any(resource, &root.key()).await else {
        return State::Unknown;
    };

    match walk.descend(Trail::new(root)).await {
        None => State::Unknown,
        Some(_) if walk.reader.is_incomplete => State::Unknown,
        Some(trail) if trail.root_waits || walk.report.level() == Level::Fault => State::Broken,
        Some(trail) if trail.has_stale_settings => State::Stale,
        Some(_) => State::Well,
    }
}

/// The last writes of the suspects. A server may keep no history, and a user may not read all of it.
#[tasks::boxed]
async fn read_writes(reader: &mut Reader, trail: &Trail) -> Vec<Write> {
    let home = namespace(&trail.root);
    let mut writes = Vec::new();
    for ((word, name), resource) in suspects(reader, trail).await {
        let items = history(reader, &resource.path(Some(home), Some(&name))).await;
        writes.extend(items.iter().filter_map(|item| Write::of(&word, &name, item)));
    }
    writes
}

async fn history(reader: &Reader, path: &str) -> Vec<Value> {
    let path =
        with_query(&format!("{HISTORY}{path}"), &[("limit", WRITES_MAX), ("status", "false")]);
    let page = reader.client.get(&path, JSON).await.unwrap_or_default();
    page["items"].as_array().cloned().unwrap_or_default()
}

/// By the word for their kind and their name. Only objects of the root's namespace count: those of
/// another are not for this user to rewind.
async fn suspects(reader: &mut Reader, trail: &Trail) -> BTreeMap<(String, String), Resource> {
    let home = namespace(&trail.root);
    let discovery = reader.discovery().await;
    let mut found = BTreeMap::new();
    let mut add = |resource: Option<&Resource>, key: &Key| {
        if let Some(resource) = resource
            && key.namespace.as_deref() == Some(home)
            && (resource.namespaced || resource.kind == "Namespace")
            && found.len() < SUSPECTS_MAX
        {
            found.insert((word(resource), key.name.clone()), resource.clone());
        }
    };

    // The labels of a namespace decide which pods it admits, and which policies select it.
    add(discovery.find("namespace").ok(), &Key::namespaced(home, home));
    for (kind, key) in &trail.unnamed {
        add(discovery.find(kind).ok(), key);
    }
    for object in &trail.examined {
        let top = top_owner(reader, object).await;
        if top.controller().is_none() {
            add(discovery.of_kind(top.api_version(), top.kind()), &top.key());
        }
        for target in references::of(object).iter().filter(|it| it.kind != references::IMAGE) {
            let key = Key::namespaced(&target.namespace, &target.name);
            add(discovery.find(&target.kind).ok(), &key);
        }
    }
    if trail.involves_policies {
        for policy in reader.list_each(&["networkpolicies"], home).await {
            add(discovery.find("networkpolicies.networking.k8s.io").ok(), &policy.key());
        }
    }
    found
}

/// `deployment`, or for a custom resource `cart.shop.example`.
fn word(resource: &Resource) -> String {
    if is_custom(&resource.api_version()) {
        return resource.qualified_kind();
    }
    resource.kind.to_lowercase()
}

/// The command that takes back these changes, which have the newest first, and nothing else.
async fn undo(reader: &Reader, root: &Object, changes: &[Change]) -> Option<String> {
    let home = namespace(root);
    let before = changes.last()?.before();
    let writes = || changes.iter().flat_map(Change::writes);

    if writes().all(Write::is_by_helm)
        && let Some(release) = root.annotation("meta.helm.sh/release-name")
        && let Some(before) = before_helm(reader, home, release, before).await
    {
        return Some(Scope::Release(release.to_owned()).command(home, before));
    }

    let objects: BTreeSet<_> = writes().map(|write| (&write.resource, &write.name)).collect();
    let commands = objects.into_iter().map(|(resource, name)| {
        Scope::Object { resource: resource.clone(), name: name.clone() }.command(home, before)
    });
    Some(commands.collect::<Vec<_>>().join(" && "))
}

/// The last moment before the operation of Helm that was under way at `during`. Each operation
/// begins by creating a Secret.
async fn before_helm(
    reader: &Reader,
    home: &str,
    release: &str,
    during: Timestamp,
) -> Option<Timestamp> {
    let secrets = path("secrets", home);
    let selected =
        with_query(&secrets, &[("labelSelector", &format!("owner=helm,name={release}"))]);
    let records = list(&reader.client, &selected, ONLY_METADATA, Some(during)).await.ok()?;
    let records = records.into_iter().filter_map(Object::from_value);
    let record =
        records.max_by_key(|it| it.label("version").and_then(|it| it.parse::<u64>().ok()))?;

    if !record.label("status")?.starts_with("pending-") {
        return None;
    }

    let items = history(reader, &format!("{secrets}/{}", crate::escape(record.name()))).await;
    let created = items.iter().find(|item| item["type"] == "ADDED")?;
    Some(object_model::time::parse(created["time"].as_str()?)? - SignedDuration::from_micros(1))
}

#[cfg(test)]
mod tests {
    use super::State::{Broken, Stale, Unknown, Well};
    use super::*;

    #[test]
    fn a_change_is_blamed_only_if_all_was_well_before_it() {
        for (states, expected) in [
            (&[Well][..], Some(0..=0)),
            (&[Broken, Broken, Well], Some(2..=2)),
            (&[Broken, Stale, Well], Some(1..=2)),
            (&[Stale, Stale], Some(0..=0)),
            (&[Stale, Broken, Well], Some(0..=0)),
            (&[Broken, Unknown], None),
        ] {
            assert_eq!(culprit_range(states), expected, "{states:?}");
        }
    }
}
