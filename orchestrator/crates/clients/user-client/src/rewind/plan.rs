//! The writes that put a namespace's objects back as they were. Pure.
//!
//! Only objects without a controller are written, and their controllers follow. A step that could
//! lose data, or run a finished program again, is left to the user. A deleted claim comes back only
//! with its files.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use object_model::object::escape;
use serde_json::Value;

use crate::rewind::images::{GONE, Images};
use crate::rewind::past::{Data, Versions};
use crate::rewind::retained::VOLUME_NAME;
use crate::rewind::text;
use crate::{LAST_APPLIED, mask_secret, to_yaml};

/// The groups of the built-in kinds that have namespaces. Any other kind is a custom resource.
pub(crate) const BUILT_IN_GROUPS: [&str; 13] = [
    "",
    "apps",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "coordination.k8s.io",
    "discovery.k8s.io",
    "events.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "resource.k8s.io",
    "storage.k8s.io",
];
/// The fields that the server sets.
const SERVER_SET: [&str; 8] = [
    "/metadata/creationTimestamp",
    "/metadata/deletionGracePeriodSeconds",
    "/metadata/deletionTimestamp",
    "/metadata/generation",
    "/metadata/managedFields",
    "/metadata/resourceVersion",
    "/metadata/uid",
    "/status",
];
/// The fields that controllers maintain in objects of any kind.
const MAINTAINED: [&str; 3] = [
    "/metadata/finalizers",
    "/metadata/annotations/deployment.kubernetes.io~1revision",
    "/metadata/annotations/deprecated.daemonset.template.generation",
];
pub(crate) const OWNERS: &str = "/metadata/ownerReferences";
/// The labels and annotations of programs that would undo a rewind.
const RECONCILERS: [(&str, &str); 5] = [
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("kustomize.toolkit.fluxcd.io/name", "Flux"),
    ("helm.toolkit.fluxcd.io/name", "Flux"),
    ("orchestrator.local/created-from", "The manifests folder"),
    ("federation.orchestrator.local/managed", "The federation's hub"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Update,
    Delete,
    /// The object differs from its earlier version, and is left alone for this reason.
    Leave(&'static str),
}

/// What becomes of one object.
pub struct Step<'a> {
    pub versions: &'a Versions,
    pub action: Action,
    /// The fields that keep their live values.
    kept: Vec<&'static str>,
}

/// The facts about other objects that an object's step depends on.
struct Surroundings<'a> {
    /// The uids of the objects whose deletion would take a claim along; `None` if that is unknown.
    claim_owners: Option<BTreeSet<&'a str>>,
    /// The kinds and names of the workloads that had an autoscaler at both times.
    autoscaled: BTreeSet<(&'a str, &'a str)>,
}

/// The steps in their order: what pods need before the pods, owners before their dependents, and
/// deletions last, so that a run that is cut short has removed nothing.
pub(crate) fn plan(objects: &[Versions], knows_claims: bool) -> Vec<Step<'_>> {
    let surroundings = Surroundings {
        claim_owners: if knows_claims { Some(claim_owners(objects)) } else { None },
        autoscaled: objects.iter().filter_map(scale_target).collect(),
    };
    let mut steps =
        Vec::from_iter(objects.iter().filter_map(|versions| surroundings.step(versions)));

    let past = by_uid(objects.iter().filter_map(|versions| versions.past.as_ref()));
    steps.sort_by_cached_key(|step| {
        let Versions { resource, past: earlier, data, .. } = step.versions;
        let is_deletion = step.action == Action::Delete;

        // Data follows the Namespace. It precedes whatever might create an empty claim in its place,
        // or pull a public image of the same name.
        let has_data = data.is_some();
        let owners = match earlier {
            Some(object) if !has_data => ancestors(&past, [object]).len(),
            _ => 0,
        };
        let kind_rank = if has_data { 0 } else { object_files::rank(&resource.kind) };
        (is_deletion, owners, kind_rank, has_data)
    });
    steps
}

impl Surroundings<'_> {
    /// The step for one name. `None` if nothing differs, or if a controller looks after the object.
    fn step<'a>(&self, versions: &'a Versions) -> Option<Step<'a>> {
        let resource = &versions.resource;
        let is_built_in = BUILT_IN_GROUPS.contains(&resource.group.as_str());
        // A custom resource may have the name of a built-in kind, so its kind counts as "".
        let kind = if is_built_in { resource.kind.as_str() } else { "" };
        let is_root_ca = versions.name() == "configmap/kube-root-ca.crt";
        if (versions.has_controller() && !versions.is_deleted_claim()) || is_root_ca {
            return None;
        }

        let past = versions.past.as_ref().filter(|past| !past.is_deleting());
        let mut step = Step { versions, action: Action::Update, kept: MAINTAINED.to_vec() };
        step.action = match (past, &versions.live) {
            (None, Some(live)) if !live.is_deleting() => self.deletion(kind, live),
            (None, _) => return None,
            (Some(_), None) if kind == "PersistentVolumeClaim" => claim_creation(versions),
            (Some(_), None) if resource.group == "snapshot.storage.k8s.io" => {
                Action::Leave("it was deleted, and a new one would hold today's files")
            }
            (Some(past), None) => creation(kind, past),
            (Some(_), Some(live)) if live.is_deleting() => {
                Action::Leave("it is being deleted; rewind again when it is gone")
            }
            // A claim is never updated: binding has changed it since, and it cannot shrink.
            (Some(past), Some(live)) if kind == "PersistentVolumeClaim" => {
                claim_replacement(past, live, versions.data.as_ref())?
            }
            (Some(past), Some(live)) => {
                step.kept.extend(self.kept(kind, past, live));
                if step.is_same(past, live) {
                    return None;
                }
                self.update(kind, past, live)
            }
        };
        Some(step)
    }

    /// The action for an object that did not exist at the earlier time.
    fn deletion(&self, kind: &str, live: &Object) -> Action {
        Action::Leave(match kind {
            "PersistentVolumeClaim" => "it is new, but holds data",
            // Helm takes its newest Secret for the state of the release.
            "Secret" if live["type"] != "helm.sh/release.v1" => "it is new, but may hold a key",
            "" => "it is new, but its operator may delete data with it",
            _ if self.may_own_claims(live) || deletes_claims(live, "whenDeleted") => {
                "it is new, but claims may be deleted with it"
            }
            _ => return Action::Delete,
        })
    }

    /// The action for an object that has changed.
    fn update(&self, kind: &str, past: &Object, live: &Object) -> Action {
        let ordinals = |set: &Object| {
            let start = set.int("/spec/ordinals/start").unwrap_or(0);
            start..start + set.int("/spec/replicas").unwrap_or(1)
        };
        Action::Leave(match kind {
            "Pod" | "Job" if past.uid() != live.uid() => "it was created anew",
            "Secret" if is_account_token(live) && past.uid() != live.uid() => OLD_TOKEN,
            "" if self.may_own_claims(live) => {
                "its operator may delete claims if it is changed back"
            }
            "StatefulSet"
                if deletes_claims(past, "whenScaled")
                    && (ordinals(live).start < ordinals(past).start
                        || ordinals(live).end > ordinals(past).end) =>
            {
                "scaling it down would delete claims"
            }
            _ => return Action::Update,
        })
    }

    /// The fields of an existing object that are the cluster's to choose.
    fn kept(&self, kind: &str, past: &Object, live: &Object) -> Vec<&'static str> {
        // An owner of that time may be gone, and the garbage collector would delete the object.
        let mut kept = vec![OWNERS];
        if self.autoscaled.contains(&(live.kind(), live.name())) {
            kept.push("/spec/replicas");
        }
        if kind == "Service" && has_cluster_ip(past) && has_cluster_ip(live) {
            kept.extend(["/spec/clusterIP", "/spec/clusterIPs"]);
        }
        if kind == "Pod" {
            kept.extend(["/spec/nodeName", "/spec/ephemeralContainers", "/spec/schedulingGates"]);
        }
        kept
    }

    fn may_own_claims(&self, live: &Object) -> bool {
        self.claim_owners.as_ref().is_none_or(|owners| owners.contains(live.uid()))
    }
}

const NAME_IS_TAKEN: &str =
    "a new claim has its name; delete that and rewind again to get the earlier files";
const WAS_REPLACED: &str = "it was created anew, and its earlier files are not in the trash";
const OLD_TOKEN: &str = "its token of that time is no longer valid";

fn claim_creation(versions: &Versions) -> Action {
    Action::Leave(match &versions.data {
        None => {
            "it was deleted, and its files are not in the trash; a StatefulSet or an operator \
             would create it anew, empty"
        }
        Some(Data::Trash(files)) if files.is_pending() && files.is_of_earlier_namespace() => {
            "its node has not put its files into the trash yet; rewind again when it has"
        }
        Some(_) => return Action::Create,
    })
}

/// The step for a claim whose name exists at both times; `None` if it has the same files.
fn claim_replacement(past: &Object, live: &Object, data: Option<&Data>) -> Option<Action> {
    let has_its_files = past.uid() == live.uid()
        || live.text("/spec/dataSourceRef/name") == Some(past.uid())
        || past.text(VOLUME_NAME).is_some_and(|name| live.text(VOLUME_NAME) == Some(name));
    match data {
        // An earlier rewind has created the claim, and may not have got to its volume.
        Some(Data::Retained(volume)) if volume.is_requested_by(live) => {
            if volume.is_bound_to(live) { None } else { Some(Action::Create) }
        }
        _ if has_its_files => None,
        Some(_) => Some(Action::Leave(NAME_IS_TAKEN)),
        None => Some(Action::Leave(WAS_REPLACED)),
    }
}

/// The action for an object that was deleted.
fn creation(kind: &str, past: &Object) -> Action {
    const RUNS_ONCE: &str = "it was deleted, and is not run again because it may have completed";
    Action::Leave(match kind {
        "Job" => RUNS_ONCE,
        "Pod" if past.text("/spec/restartPolicy") != Some("Always") => RUNS_ONCE,
        "Secret" if is_account_token(past) => OLD_TOKEN,
        _ => return Action::Create,
    })
}

impl Step<'_> {
    /// The object to write in the place of `live`, or to create.
    pub(crate) fn desired(&self, live: Option<&Object>) -> Option<Object> {
        let past = self.versions.past.as_ref()?;
        let mut desired = without(past, &self.kept);
        match live {
            Some(live) => self.kept.iter().for_each(|pointer| desired.copy(live, pointer)),
            None if past.kind() == "Pod" => {
                desired.remove("/spec/ephemeralContainers");
                // The pod keeps its node only if its author chose that, and not the scheduler.
                let has_chosen =
                    |entry: &Value| !entry["fieldsV1"]["f:spec"]["f:nodeName"].is_null();
                if !past.items("/metadata/managedFields").iter().any(has_chosen) {
                    desired.remove("/spec/nodeName");
                }
            }
            None => match &self.versions.data {
                Some(Data::Trash(files)) => files.request_in(&mut desired),
                Some(Data::Retained(volume)) => volume.request_in(&mut desired),
                Some(Data::Images(_)) | None => {}
            },
        }
        Some(desired)
    }

    /// What becomes of the data of a claim or a repository that is created.
    pub fn note(&self) -> Option<String> {
        if self.action != Action::Create {
            return None;
        }
        Some(match self.versions.data.as_ref()? {
            Data::Trash(files) if files.is_pending() => format!(
                "it stays Pending unless node {}, which has not answered, has its files",
                files.node()
            ),
            Data::Trash(files) => format!(
                "with its files as they were at its deletion, from the trash of node {}",
                files.node()
            ),
            Data::Retained(retained) => format!("with its retained volume {}", retained.volume),
            Data::Images(Images::Kept { versions, .. }) => {
                format!("{}, as at the deletion of the namespace", versions.join(", "))
            }
            Data::Images(Images::Gone) => format!("this will fail, as {GONE}"),
        })
    }

    /// The YAML before and after an update. The values of Secrets are masked.
    pub fn texts(&self) -> [String; 2] {
        let [mut before, mut after] = self.contents().map(|content| {
            let Some(mut content) = content else { return Value::Null };
            content.remove(&format!("/metadata/annotations/{}", escape(LAST_APPLIED)));
            content.into_value()
        });
        if after["kind"] == "Secret" {
            mask_secret(&mut before, &mut after);
        }
        [to_yaml(&before), to_yaml(&after)]
    }

    /// The live object and the earlier one, without the fields that the step leaves alone.
    pub fn contents(&self) -> [Option<Object>; 2] {
        [&self.versions.live, &self.versions.past]
            .map(|object| Some(self.content(object.as_ref()?)))
    }

    /// An object without the fields that this step leaves alone.
    fn content(&self, object: &Object) -> Object {
        without(object, &self.kept)
    }

    pub(crate) fn is_same(&self, one: &Object, other: &Object) -> bool {
        self.content(one) == self.content(other)
    }

    /// The program that will write its own version again.
    pub fn reconciler(&self) -> Option<&'static str> {
        let object = self.versions.live.as_ref().or(self.versions.past.as_ref())?;
        let is_marked = |key| object.label(key).or_else(|| object.annotation(key)).is_some();
        RECONCILERS.iter().find(|(key, _)| is_marked(key)).map(|(_, name)| *name)
    }
}

/// A copy of an object without the `kept` fields and those that the server sets.
fn without(object: &Object, kept: &[&str]) -> Object {
    let mut object = object.clone();
    for pointer in SERVER_SET.iter().chain(kept) {
        object.remove(pointer);
    }
    if object.annotations().next().is_none() {
        object.remove("/metadata/annotations");
    }
    object
}

pub(crate) fn has_cluster_ip(service: &Object) -> bool {
    !matches!(service.text("/spec/clusterIP"), None | Some("" | "None"))
}

fn is_account_token(secret: &Object) -> bool {
    secret["type"] == "kubernetes.io/service-account-token"
}

fn deletes_claims(set: &Object, when: &str) -> bool {
    set["spec"]["persistentVolumeClaimRetentionPolicy"][when] == "Delete"
}

/// The kind and the name of an autoscaler's workload, if the autoscaler exists at both times.
fn scale_target(versions: &Versions) -> Option<(&str, &str)> {
    let live = versions.live.as_ref()?;
    if versions.past.is_none() || live.kind() != "HorizontalPodAutoscaler" {
        return None;
    }
    let target = live.get("/spec/scaleTargetRef")?;
    Some((text(&target["kind"]), text(&target["name"])))
}

/// The uids of all direct and indirect owners of live claims. The claim of a pod's ephemeral volume
/// does not count: it is meant to go with the pod.
fn claim_owners(objects: &[Versions]) -> BTreeSet<&str> {
    let live = || objects.iter().filter_map(|versions| versions.live.as_ref());
    let is_lasting_claim = |object: &&Object| {
        object.kind() == "PersistentVolumeClaim"
            && object.controller().is_none_or(|owner| owner.kind != "Pod")
    };
    ancestors(&by_uid(live()), live().filter(is_lasting_claim))
}

fn by_uid<'a>(objects: impl Iterator<Item = &'a Object>) -> BTreeMap<&'a str, &'a Object> {
    objects.map(|object| (object.uid(), object)).collect()
}

/// The uids of the owners of these objects, of their owners, and so on.
fn ancestors<'a>(
    all: &BTreeMap<&'a str, &'a Object>,
    objects: impl IntoIterator<Item = &'a Object>,
) -> BTreeSet<&'a str> {
    let mut pending = Vec::from_iter(objects);
    let mut found = BTreeSet::new();
    while let Some(object) = pending.pop() {
        for owner in object.owner_references() {
            if found.insert(owner.uid) {
                pending.extend(all.get(owner.uid).copied());
            }
        }
    }
    found
}
