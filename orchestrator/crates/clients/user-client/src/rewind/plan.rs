//! The writes that put a namespace's objects back as they were. Pure.
//!
//! Objects with a controller follow it, except for claims and Secrets, which it cannot make again.
//! A step that could lose data, run a finished program again or change another namespace is left to
//! the user, with a remedy. `claims` decides on claims.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use serde_json::Value;

use crate::rewind::claims::{self, Claims};
use crate::rewind::images::Images;
use crate::rewind::namespace::needs_same_team;
use crate::rewind::past::{CRD, Contents, Data, Versions, definition_name};
use crate::rewind::scope::Part;
use crate::rewind::step::Remedy::{
    AskAdministrator, Delete, Inspect, Push, RewindByName, SameTeam,
};
use crate::rewind::step::{Action, Decision, Left, OWNERS, Step};
use crate::rewind::{
    api_readers, callees, digests, hosts, items, neighbours, nodes, outside, restarts, text,
    workloads,
};

const VOLUME_SNAPSHOTS: &str = "volumesnapshots.snapshot.storage.k8s.io";
const OLD_TOKEN: Left = Left("its token of that time is no longer valid", Inspect);

/// The facts about other objects that an object's step depends on.
struct Surroundings<'a> {
    contents: &'a Contents,
    claims: Claims<'a>,
    /// The uids of the objects whose deletion would take a claim along; `None` if that is unknown.
    claim_owners: Option<BTreeSet<&'a str>>,
    /// The kinds and names of the workloads that had an autoscaler at both times.
    autoscaled: BTreeSet<(&'a str, &'a str)>,
}

/// The order of steps.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// The Namespace, CRDs, classes and cluster-wide roles.
    ClusterScoped,
    /// New quotas and limits are deleted early, since they may refuse the earlier objects.
    NewLimits,
    /// Files and images precede whatever might create an empty claim, or pull a public image.
    Data,
    /// Secrets precede their owners, whose operators would generate new ones.
    Secrets,
    Objects {
        owners: usize,
        kind_rank: u8,
    },
    /// A webhook is added after its server, and removed before it.
    Webhooks,
    /// Deletions come late, so that a run that is cut short has removed no workload.
    Deletions,
    /// A Service waits until the others have given up its node ports.
    DisplacedServices,
    Restarts,
    /// A pod is made anew once its template, its settings and its claims are back.
    Pods,
    /// As with Helm, a new revision is recorded when its objects are written.
    Records,
}

/// The steps from the live objects to the earlier ones, in the order in which to write them.
pub fn steps(contents: &Contents) -> Vec<Step<'_>> {
    let objects = &contents.objects;
    let knows_claims =
        !contents.unread.forbidden.iter().any(|name| name == "persistentvolumeclaims");
    let surroundings = Surroundings {
        contents,
        claims: Claims::new(contents),
        claim_owners: if knows_claims { Some(claim_owners(objects)) } else { None },
        autoscaled: objects.iter().filter_map(scale_target).collect(),
    };
    let mut steps =
        Vec::from_iter(objects.iter().filter_map(|versions| surroundings.step(versions)));

    let workloads = workloads::group(objects);
    restarts::add(contents, &workloads, &mut steps);
    api_readers::add(contents, &workloads, &mut steps);
    digests::add(contents, &workloads, &mut steps);
    claims::replace_users(contents, &mut steps);
    steps.extend(hosts::steps(contents));
    steps.extend(contents.callees.iter().filter_map(|service| callees::step(contents, service)));
    steps.extend(neighbours::steps(contents));
    steps.extend(workloads.iter().filter_map(|workload| nodes::step(&contents.nodes, workload)));

    let past = by_uid(objects.iter().filter_map(|versions| versions.past.as_ref()));
    let displaced = displaced_services(objects);
    // The server compares a new binding with its role, so roles come first.
    steps.sort_by_cached_key(|step| {
        (phase(step, &past, &displaced), step.versions.kind().ends_with("Binding"))
    });
    steps
}

fn phase<'a>(
    step: &Step<'a>,
    past: &BTreeMap<&'a str, &'a Object>,
    displaced: &BTreeSet<String>,
) -> Phase {
    let versions = step.versions;
    match step.action {
        _ if outside::is_webhook(versions) => Phase::Webhooks,
        Action::Delete if matches!(versions.kind(), "ResourceQuota" | "LimitRange") => {
            Phase::NewLimits
        }
        Action::Delete => Phase::Deletions,
        Action::Restart => Phase::Restarts,
        Action::Replace if versions.kind() == "Pod" => Phase::Pods,
        _ if matches!(versions.data, Some(Data::Record(_))) => Phase::Records,
        _ if displaced.contains(&step.name) => Phase::DisplacedServices,
        _ if versions.namespace.is_empty() && !versions.kind().is_empty() => Phase::ClusterScoped,
        _ if versions.data.is_some() => Phase::Data,
        _ if versions.kind() == "Secret" => Phase::Secrets,
        _ => Phase::Objects {
            owners: ancestors(past, &versions.past).len(),
            kind_rank: object_files::rank(versions.kind()),
        },
    }
}

impl Surroundings<'_> {
    /// The step for one name. `None` if nothing differs, or if a controller looks after the object.
    fn step<'a>(&self, versions: &'a Versions) -> Option<Step<'a>> {
        let is_root_ca = versions.name() == "configmap/kube-root-ca.crt";
        if versions.part == Part::Unrelated || versions.follows_controller() || is_root_ca {
            return None;
        }

        let mut step = Step::new(versions, Action::Update);
        match self.compare(&mut step)?.and_then(|action| self.permit(versions, action)) {
            Ok(action) => {
                step.action = action;
                step.reason = step.note(self.contents);
                step.may_be_deleted = versions.namespace == self.contents.namespace
                    && versions
                        .live
                        .as_ref()
                        .is_some_and(|live| self.deletion(versions.kind(), live).is_ok());
            }
            Err(Left(reason, RewindByName)) if versions.part == Part::Named => {
                step.action = if versions.live.is_some() { Action::Update } else { Action::Create };
                step.reason = Some(format!("take care: {reason}"));
            }
            Err(Left(reason, remedy)) => {
                step = Step::leave(self.contents, versions, reason, remedy)
            }
        }
        Some(step)
    }

    /// Decides by the two versions of an object, and notes in `step` the fields that stay.
    fn compare(&self, step: &mut Step<'_>) -> Option<Decision> {
        let versions = step.versions;
        let kind = versions.kind();
        let past = versions.past.as_ref().filter(|past| !past.is_deleting());
        Some(match (past, &versions.live) {
            _ if matches!(versions.data, Some(Data::Images(Images::Removed))) => {
                Err(Left("its image of that time was removed", Push))
            }
            _ if kind == "PersistentVolume" => Err(outside::lost_volume(versions)?),
            (None, Some(live)) if !live.is_deleting() => self.deletion(kind, live),
            (None, _) => return None,
            (Some(_), _) if versions.is_claim() => self.claims.decide(versions)?,
            _ if let Some(Data::Lacking(left)) = versions.data => Err(left),
            (Some(_), None) if definition_name(&versions.resource) == VOLUME_SNAPSHOTS => {
                Err(Left("it was deleted, and a new one would hold today's files", Inspect))
            }
            (Some(past), None) => creation(kind, past),
            (Some(_), Some(live)) if live.is_deleting() => Err(Left::BEING_DELETED),
            (Some(past), Some(live)) => {
                step.kept.extend(self.kept(kind, past, live));
                if step.is_same(past, live) {
                    return None;
                }
                if versions.is_generated_secret() && !is_account_token(live) {
                    return self.generated_secret(past, live);
                }
                self.update(kind, past, live)
            }
        })
    }

    /// Holds back a write that goes beyond the selection, the namespace or the user's rights.
    fn permit(&self, versions: &Versions, action: Action) -> Decision {
        let contents = self.contents;
        if versions.part == Part::Dependency && matches!(action, Action::Update | Action::Delete) {
            return Err(Left("the selected objects use it, and it has changed", RewindByName));
        }
        if versions.namespace != contents.namespace {
            outside::permit(contents, versions, action)?;
        }
        if contents.may_be_other_team && needs_same_team(contents, versions, action) {
            return Err(Left(
                "the namespace was created again, perhaps for another team",
                SameTeam,
            ));
        }
        if contents.denied.contains(&versions.name()) {
            return Err(Left("you may not write it", AskAdministrator));
        }

        if contents.deleted_resources.contains(&versions.resource) {
            let name = definition_name(&versions.resource);
            let definition =
                contents.objects.iter().find(|other| other.kind() == CRD && other.name == name);
            if definition.is_none_or(|definition| contents.denied.contains(&definition.name())) {
                return Err(Left("its CustomResourceDefinition was deleted", AskAdministrator));
            }
        }
        Ok(action)
    }

    /// Decides on an object that did not exist at the earlier time.
    fn deletion(&self, kind: &str, live: &Object) -> Decision {
        let reason = match kind {
            "PersistentVolumeClaim" => "it is new, but holds data",
            // Helm takes its newest Secret for the state of the release.
            "Secret" if live["type"] != "helm.sh/release.v1" => "it is new, but may hold a key",
            "" => "it is new, but its operator may delete data with it",
            _ if self.may_own_claims(live.uid()) || deletes_claims(live, "whenDeleted") => {
                "it is new, but claims may be deleted with it"
            }
            _ => return Ok(Action::Delete),
        };
        Err(Left(reason, Delete))
    }

    /// Decides on an object that has changed.
    fn update(&self, kind: &str, past: &Object, live: &Object) -> Decision {
        let ordinals = |set: &Object| {
            let start = set.int("/spec/ordinals/start").unwrap_or(0);
            start..start + set.int("/spec/replicas").unwrap_or(1)
        };
        Err(match kind {
            "Pod" | "Job" if past.uid() != live.uid() => Left("it was created anew", Inspect),
            "Secret" if is_account_token(live) && past.uid() != live.uid() => OLD_TOKEN,
            "" if self.may_own_claims(live.uid()) => {
                Left("its operator may delete claims if it is changed back", RewindByName)
            }
            "StatefulSet"
                if deletes_claims(past, "whenScaled")
                    && (ordinals(live).start < ordinals(past).start
                        || ordinals(live).end > ordinals(past).end) =>
            {
                Left("scaling it down would delete claims", Inspect)
            }
            _ => return Ok(Action::Update),
        })
    }

    /// A password must fit the files of a database, and those seldom go back. So the earlier one
    /// returns only with them, or if the Secret was lost and its operator has generated another.
    fn generated_secret(&self, past: &Object, live: &Object) -> Option<Decision> {
        if past.same_at(live, "/data") {
            return None;
        }
        if self.contents.with_volumes && self.claims.restores_any() {
            return Some(Ok(Action::Update));
        }

        let [earlier_owner, owner] =
            [past, live].map(|secret| secret.controller().map(|owner| owner.uid));
        let reason = if past.uid() == live.uid() {
            "its operator may have rotated it, and today's data may need the new values"
        } else if owner != earlier_owner && owner.is_some_and(|uid| self.may_own_claims(uid)) {
            "its owner was created anew, and the data in its claims may need the new values"
        } else {
            return Some(Ok(Action::Update));
        };
        Some(Err(Left(reason, RewindByName)))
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
            // The Service was created anew in the other family, which goes with its address.
            if !past.same_at(live, "/spec/ipFamilies/0") {
                kept.extend(["/spec/ipFamilies", "/spec/ipFamilyPolicy"]);
            }
        }
        if kind == "Pod" {
            kept.extend(["/spec/nodeName", "/spec/ephemeralContainers", "/spec/schedulingGates"]);
        }
        if kind == "ClusterRole" && past.get("/aggregationRule").is_some() {
            kept.push("/rules");
        }
        kept
    }

    fn may_own_claims(&self, uid: &str) -> bool {
        self.claim_owners.as_ref().is_none_or(|owners| owners.contains(uid))
    }
}

/// Decides on an object that was deleted.
fn creation(kind: &str, past: &Object) -> Decision {
    const RUNS_ONCE: Left =
        Left("it was deleted, and would run again although it may have completed", RewindByName);
    Err(match kind {
        "Job" => RUNS_ONCE,
        "Pod" if past.text("/spec/restartPolicy") != Some("Always") => RUNS_ONCE,
        "Secret" if is_account_token(past) => OLD_TOKEN,
        _ => return Ok(Action::Create),
    })
}

pub(crate) fn has_cluster_ip(service: &Object) -> bool {
    !matches!(service.text("/spec/clusterIP"), None | Some("" | "None"))
}

pub(crate) fn node_ports(service: &Value) -> BTreeSet<i64> {
    let spec = &service["spec"];
    let ports = items(&spec["ports"]).iter().map(|port| &port["nodePort"]);
    ports.chain([&spec["healthCheckNodePort"]]).filter_map(Value::as_i64).collect()
}

/// The names of the Services that had a node port which another one of the namespace has today.
fn displaced_services(objects: &[Versions]) -> BTreeSet<String> {
    let services = || objects.iter().filter(|versions| versions.kind() == "Service");
    let ports = |service: Option<&Object>| {
        service.map(|service| node_ports(service.as_value())).unwrap_or_default()
    };
    let taken: BTreeSet<i64> =
        services().flat_map(|versions| ports(versions.live.as_ref())).collect();

    let mut displaced = BTreeSet::new();
    for versions in services() {
        let needed = &ports(versions.past.as_ref()) - &ports(versions.live.as_ref());
        if !needed.is_disjoint(&taken) {
            displaced.insert(versions.name());
        }
    }
    displaced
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
