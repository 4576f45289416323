//! Plans one reconcile of a Deployment from its ReplicaSets, without I/O. The rules are those of
//! Kubernetes, which users and tools rely on. Pure.
//!
//! ```text
//! paused ─────────────▶ scale only
//! replicas changed ───▶ scale: all to one set, or in proportion during a roll-out
//! Recreate ───────────▶ old sets to 0 ─▶ their pods gone ─▶ new set up
//! RollingUpdate ──────▶ new set up within maxSurge ─▶ unhealthy old pods, then old pods down
//!                       within maxUnavailable
//! complete ───────────▶ delete old sets beyond revisionHistoryLimit
//! ```
//!
//! Each reconcile takes one step. The step changes a ReplicaSet, whose status then changes, which
//! enqueues the Deployment for the next step.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{recreates, template};
use api::validate::names::SUBDOMAIN_MAX;
use controller_runtime::view::{Deployment, IntOrPercent, ReplicaSet};

/// The latest revision of a ReplicaSet; each rollout and rollback takes the next number.
pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
/// The earlier revisions of a ReplicaSet that a rollback reused.
const HISTORY: &str = "deployment.kubernetes.io/revision-history";
const HISTORY_BYTES_MAX: usize = 2000;
/// `spec.replicas` of the Deployment when the set was last scaled.
const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
/// The desired replicas plus `maxSurge`.
const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// Written by `kubectl apply`; not copied to ReplicaSets.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// A ReplicaSet and the changes planned for it.
#[derive(Debug, Clone)]
pub(super) struct PlannedSet {
    /// The ReplicaSet as cached.
    pub(super) set: Arc<ReplicaSet>,
    /// The desired `spec.replicas`.
    pub(super) replicas: i64,
    /// Annotations to set; others are left unchanged.
    pub(super) annotations: BTreeMap<String, String>,
}

impl PlannedSet {
    fn new(set: Arc<ReplicaSet>) -> Self {
        Self { replicas: set.spec.replicas, set, annotations: BTreeMap::new() }
    }

    /// Whether the ReplicaSet needs an update.
    pub(super) fn is_changed(&self) -> bool {
        self.is_scaled()
            || self
                .annotations
                .iter()
                .any(|(name, text)| self.set.meta.annotation(name) != Some(text))
    }

    /// Whether `spec.replicas` changes.
    pub(super) fn is_scaled(&self) -> bool {
        self.replicas != self.set.spec.replicas
    }

    /// The available replicas, capped by the spec: the status may still count pods that are being
    /// scaled down.
    fn available(&self) -> i64 {
        self.set.status.available_replicas.min(self.set.spec.replicas)
    }

    /// The value of one of the set's annotations, as a number.
    fn number(&self, annotation: &str) -> Option<i64> {
        self.set.meta.annotation(annotation)?.parse().ok()
    }
}

/// The actions of one reconcile.
#[derive(Debug)]
pub(super) struct Plan {
    /// The ReplicaSet of the current template, if it exists.
    pub(super) new: Option<PlannedSet>,
    /// A set to create.
    pub(super) create: Option<NewSet>,
    /// The ReplicaSets of old templates, oldest first.
    pub(super) old: Vec<PlannedSet>,
    /// ReplicaSets to delete, beyond `revisionHistoryLimit`.
    pub(super) cleanup: Vec<Arc<ReplicaSet>>,
    /// The Deployment's new revision annotation.
    pub(super) revision: Option<String>,
}

/// A set to create.
#[derive(Debug, PartialEq)]
pub(super) struct NewSet {
    pub(super) name: String,
    /// The template's hash.
    pub(super) hash: String,
    /// The initial `spec.replicas`.
    pub(super) replicas: i64,
    /// The new set's annotations.
    pub(super) annotations: BTreeMap<String, String>,
}

/// `maxSurge` and `maxUnavailable` as numbers of pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    surge: i64,
    unavailable: i64,
}

impl Bounds {
    pub(super) fn of(deployment: &Deployment) -> Self {
        let strategy = &deployment.spec.strategy;
        if recreates(deployment) {
            return Self { surge: 0, unavailable: 0 };
        }

        let replicas = deployment.spec.replicas;
        let default = IntOrPercent::Percent("25%".to_owned());
        let share = |share: &Option<IntOrPercent>, round_up: bool| {
            share.as_ref().unwrap_or(&default).of(replicas, round_up)
        };
        let surge = share(&strategy.rolling_update.max_surge, true);
        let unavailable = share(&strategy.rolling_update.max_unavailable, false).min(replicas);

        // With both at zero, the rollout could never progress.
        if surge == 0 && unavailable == 0 {
            return Self { surge: 0, unavailable: 1 };
        }
        Self { surge, unavailable }
    }

    /// `maxUnavailable` as a number of pods.
    pub(super) fn unavailable(self) -> i64 {
        self.unavailable
    }

    /// The desired replicas plus `maxSurge`.
    fn max_replicas(self, deployment: &Deployment) -> i64 {
        deployment.spec.replicas.saturating_add(self.surge)
    }
}

/// Plans one reconcile. `sets` are the Deployment's own; `old_pods` is whether pods of old
/// templates still run.
pub(super) fn plan(deployment: &Deployment, sets: &[Arc<ReplicaSet>], old_pods: bool) -> Plan {
    let mut plan = sorted(deployment, sets);
    if deployment.meta.is_deleting() {
        return plan;
    }

    let bounds = Bounds::of(deployment);

    // Upstream's `isScalingEvent`: an active set was last scaled for another `spec.replicas`.
    let desired = Some(deployment.spec.replicas);
    let mut all = plan.old.iter().chain(&plan.new);
    let rescaled = all.any(|set| {
        set.set.spec.replicas > 0
            && set.number(DESIRED_REPLICAS).is_some_and(|was| Some(was) != desired)
    });
    if deployment.spec.paused || rescaled {
        annotate_new(&mut plan, deployment);
        scale(&mut plan, deployment, bounds);
        if deployment.spec.paused {
            cleanup(&mut plan, deployment);
        }
        annotate_replicas(&mut plan, deployment, bounds);
        return plan;
    }

    match deployment.spec.strategy.kind.as_str() {
        "Recreate" => recreate(&mut plan, deployment, bounds, old_pods),
        _ => roll(&mut plan, deployment, bounds),
    }
    annotate_replicas(&mut plan, deployment, bounds);
    if is_complete(&plan, deployment) {
        cleanup(&mut plan, deployment);
    }
    plan
}

/// Separates the new ReplicaSet from the old. If several match the template, the oldest is the new
/// one.
fn sorted(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> Plan {
    let mut sets: Vec<PlannedSet> = sets.iter().cloned().map(PlannedSet::new).collect();
    sets.sort_by_cached_key(|set| (set.set.meta.created, set.set.meta.name.clone()));

    let present =
        |set: &PlannedSet| template::same(&set.set.spec.template, &deployment.spec.template);
    let new = sets.iter().position(present).map(|at| sets.remove(at));
    Plan { new, create: None, old: sets, cleanup: Vec::new(), revision: None }
}

/// The size to which the new set may grow now, within `maxSurge`: upstream's `NewRSNewReplicas`.
fn new_set_replicas(plan: &Plan, deployment: &Deployment, bounds: Bounds) -> i64 {
    let present = plan.new.as_ref().map_or(0, |new| new.replicas);
    if recreates(deployment) {
        return deployment.spec.replicas;
    }

    let pods: i64 = plan.old.iter().chain(&plan.new).map(|set| set.replicas).sum();
    let room = (bounds.max_replicas(deployment) - pods).max(0);
    present + room.min(deployment.spec.replicas - present).max(0)
}

/// One step of a rolling update.
fn roll(plan: &mut Plan, deployment: &Deployment, bounds: Bounds) {
    let wanted = deployment.spec.replicas;
    let up_to = new_set_replicas(plan, deployment, bounds);
    ensure_new(plan, deployment, up_to);

    // A step that creates or scales the new set leaves the old ones alone.
    let Some(new) = &mut plan.new else { return };
    if new.replicas != wanted {
        new.replicas = if new.replicas > wanted { wanted } else { up_to };
        if new.is_scaled() {
            return;
        }
    }

    scale_down_old(plan, deployment, bounds);
}

/// Scales old ReplicaSets down as far as `maxUnavailable` allows. Unhealthy replicas go first,
/// since that costs no availability.
fn scale_down_old(plan: &mut Plan, deployment: &Deployment, bounds: Bounds) {
    let Some(new) = &plan.new else { return };

    // New pods that are not available yet use up the allowance, so a broken template stops here.
    let old_pods: i64 = plan.old.iter().map(|set| set.replicas).sum();
    let min_available = deployment.spec.replicas - bounds.unavailable;
    let new_unavailable = new.replicas - new.available();
    let spare = old_pods + new.replicas - min_available - new_unavailable;
    if old_pods == 0 || spare <= 0 {
        return;
    }

    let mut left = spare;
    for set in &mut plan.old {
        let unhealthy = (set.replicas - set.available()).max(0);
        let down = unhealthy.min(left);
        set.replicas -= down;
        left -= down;
    }

    // Then healthy replicas go, from the oldest set on, while enough stay available.
    let available: i64 = plan.old.iter().map(PlannedSet::available).sum::<i64>() + new.available();
    let mut left = available - min_available;
    for set in &mut plan.old {
        if left <= 0 {
            break;
        }
        let down = set.replicas.min(left);
        set.replicas -= down;
        left -= down;
    }
}

/// One step of the `Recreate` strategy: stop all old pods, then start the new pods.
fn recreate(plan: &mut Plan, deployment: &Deployment, bounds: Bounds, old_pods: bool) {
    annotate_new(plan, deployment);
    if plan.old.iter().any(|set| set.replicas > 0) {
        plan.old.iter_mut().for_each(|set| set.replicas = 0);
        return;
    }

    // A ReplicaSet whose scale-down has not been observed yet may still be creating pods.
    let busy = |set: &ReplicaSet| {
        set.status.replicas > 0 || set.status.observed_generation < set.meta.generation
    };
    if old_pods || plan.old.iter().any(|old| busy(&old.set)) {
        return;
    }

    let up_to = new_set_replicas(plan, deployment, bounds);
    ensure_new(plan, deployment, up_to);
    if let Some(new) = &mut plan.new {
        new.replicas = deployment.spec.replicas;
    }
}

/// Creates the ReplicaSet of the current template, or updates its revision.
fn ensure_new(plan: &mut Plan, deployment: &Deployment, replicas: i64) {
    if plan.new.is_some() {
        annotate_new(plan, deployment);
        return;
    }

    let revision = next_revision(plan).to_string();
    let mut annotations = copied(deployment);
    annotations.insert(REVISION.to_owned(), revision.clone());
    plan.revision = Some(revision);

    let collisions = deployment.status.collision_count.unwrap_or(0);
    let hash = template::hash(&deployment.spec.template, collisions);
    let name = format!("{:.*}-{hash}", SUBDOMAIN_MAX - 1 - hash.len(), deployment.meta.name);
    plan.create = Some(NewSet { name, hash, replicas, annotations });
}

fn next_revision(plan: &Plan) -> i64 {
    plan.old.iter().filter_map(|set| set.number(REVISION)).max().unwrap_or(0) + 1
}

/// The newest set carries the highest revision, and the Deployment's own annotations. A set that
/// comes back by a rollback gets a new revision and keeps its old one as history.
fn annotate_new(plan: &mut Plan, deployment: &Deployment) {
    let next = next_revision(plan);
    let Some(new) = &mut plan.new else { return };
    new.annotations.extend(copied(deployment));

    let was = new.number(REVISION);
    if was.is_none_or(|was| was < next) {
        new.annotations.insert(REVISION.to_owned(), next.to_string());
        if let Some(was) = was {
            let mut history = match new.set.meta.annotation(HISTORY) {
                Some(history) if !history.is_empty() => format!("{history},{was}"),
                _ => was.to_string(),
            };
            while history.len() > HISTORY_BYTES_MAX
                && let Some(comma) = history.find(',')
            {
                history.drain(..=comma);
            }
            new.annotations.insert(HISTORY.to_owned(), history);
        }
    }

    plan.revision =
        new.annotations.get(REVISION).cloned().or_else(|| was.map(|was| was.to_string()));
}

/// The Deployment's annotations that are copied to its ReplicaSets.
fn copied(deployment: &Deployment) -> BTreeMap<String, String> {
    let own = [LAST_APPLIED, REVISION, HISTORY, DESIRED_REPLICAS, MAX_REPLICAS];
    let all = deployment.meta.annotations.iter();
    all.filter(|(name, _)| !own.contains(&name.as_str()))
        .map(|(name, text)| (name.clone(), text.clone()))
        .collect()
}

/// Records the desired and maximum replicas on each active ReplicaSet, to detect later scaling.
fn annotate_replicas(plan: &mut Plan, deployment: &Deployment, bounds: Bounds) {
    let notes = [
        (DESIRED_REPLICAS.to_owned(), deployment.spec.replicas.to_string()),
        (MAX_REPLICAS.to_owned(), bounds.max_replicas(deployment).to_string()),
    ];

    let noted = plan.old.iter_mut().filter(|set| set.replicas > 0 || set.is_scaled());
    noted.chain(&mut plan.new).for_each(|set| set.annotations.extend(notes.clone()));
    if let Some(create) = &mut plan.create {
        create.annotations.extend(notes);
    }
}

/// Handles a change of `spec.replicas`, during a rollout or outside of one.
fn scale(plan: &mut Plan, deployment: &Deployment, bounds: Bounds) {
    let wanted = deployment.spec.replicas;
    let mut sets: Vec<&mut PlannedSet> = plan.old.iter_mut().chain(&mut plan.new).collect();
    let active: Vec<usize> = (0..sets.len()).filter(|&at| sets[at].replicas > 0).collect();
    if let [] | [_] = active.as_slice() {
        // The only active set is scaled; if none is active, the new set, else the latest.
        if let Some(at) = active.first().copied().or_else(|| sets.len().checked_sub(1)) {
            sets[at].replicas = wanted;
        }
        return;
    }

    // The new set already has all desired pods available, so the old sets are not needed.
    let saturated = plan.new.as_ref().is_some_and(|new| {
        new.replicas == wanted
            && new.number(DESIRED_REPLICAS) == Some(wanted)
            && new.available() == wanted
    });
    if saturated {
        plan.old.iter_mut().for_each(|set| set.replicas = 0);
        return;
    }

    if !recreates(deployment) {
        let mut active: Vec<&mut PlannedSet> =
            plan.old.iter_mut().chain(&mut plan.new).filter(|set| set.replicas > 0).collect();
        scale_proportionally(&mut active, deployment, bounds);
    }
}

/// Proportional scaling: spreads a change over the active sets by their size. The rounding
/// remainder goes to the largest.
fn scale_proportionally(active: &mut [&mut PlannedSet], deployment: &Deployment, bounds: Bounds) {
    let allowed = if deployment.spec.replicas > 0 { bounds.max_replicas(deployment) } else { 0 };
    let pods: i64 = active.iter().map(|set| set.replicas).sum();
    let to_add = allowed - pods;

    // Largest first; of equal ones the newer grows first and the older shrinks first.
    active.sort_by(|one, other| {
        let by_age = one.set.meta.created.cmp(&other.set.meta.created);
        let by_age = if to_add > 0 { by_age.reverse() } else { by_age };
        other.replicas.cmp(&one.replicas).then(by_age)
    });

    let mut added = 0;
    for set in active.iter_mut() {
        let share = fraction(set, deployment, bounds);
        let left = to_add - added;
        let change = if to_add > 0 { share.clamp(0, left) } else { share.clamp(left, 0) };
        set.replicas += change;
        added += change;
    }

    if let Some(largest) = active.first_mut() {
        largest.replicas = (largest.replicas + to_add - added).max(0);
    }
}

/// By how many replicas a set must change to keep its share of the Deployment's maximum.
fn fraction(set: &PlannedSet, deployment: &Deployment, bounds: Bounds) -> i64 {
    if deployment.spec.replicas == 0 {
        return -set.replicas;
    }

    let before =
        set.number(MAX_REPLICAS).filter(|most| *most > 0).unwrap_or(deployment.status.replicas);
    if before <= 0 {
        return 0;
    }

    // Rounded to the nearest, half up.
    let scaled = (2 * set.replicas * bounds.max_replicas(deployment) + before) / (2 * before);
    scaled - set.replicas
}

/// Whether all pods are updated and available.
pub(super) fn is_complete(plan: &Plan, deployment: &Deployment) -> bool {
    let wanted = deployment.spec.replicas;
    let pods: i64 = plan.old.iter().chain(&plan.new).map(|set| set.set.status.replicas).sum();
    plan.create.is_none()
        && plan.new.as_ref().is_some_and(|new| {
            new.set.status.replicas == wanted && new.available() == wanted && pods == wanted
        })
}

/// Deletes the oldest ReplicaSets beyond `revisionHistoryLimit`, unless they have pods.
fn cleanup(plan: &mut Plan, deployment: &Deployment) {
    let Some(limit) = deployment.spec.revision_history_limit else { return };
    let mut alive: Vec<&PlannedSet> =
        plan.old.iter().filter(|set| !set.set.meta.is_deleting()).collect();
    let surplus = alive.len().saturating_sub(limit);
    alive.sort_by_key(|set| set.number(REVISION).unwrap_or(0));

    let unused = |set: &&&PlannedSet| {
        let ReplicaSet { meta, spec, status } = &*set.set;
        set.replicas == 0
            && spec.replicas == 0
            && status.replicas == 0
            && status.observed_generation >= meta.generation
    };
    plan.cleanup =
        alive.iter().take(surplus).filter(unused).map(|set| Arc::clone(&set.set)).collect();
}
