//! Where the files of each claim come from. Pure.
//!
//! A claim is *lost* if it was deleted, also if a StatefulSet has made an empty one in its place. It
//! gets its files from the trash or its retained volume, and else from a backup. Any other claim
//! keeps its files unless the user asks for the earlier ones: undoing a setting must not lose the
//! writes of a database.
//!
//! The claims of a pod have to be of one instant. So if one of them comes from a backup, the other
//! lost ones do too.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use object_model::storage::{
    BOUND_BY_CONTROLLER, LOCAL_PATH_NODE, LOCAL_PATH_PROVISIONER, PROVISIONED_BY,
};

use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::replace::HOLD;
use crate::rewind::retained::VOLUME_NAME;
use crate::rewind::scope::Part;
use crate::rewind::step::Remedy::{
    AskAdministrator, CommandLine, Inspect, RewindByName, RewindLater,
};
use crate::rewind::step::{Action, Decision, Left, Step};
use crate::rewind::workloads::has_ended;

/// Begins the name of a PersistentVolume that is made to be filled from a backup.
pub const RESTORED_VOLUME: &str = "pvc-restored-";
/// The time that a rewind went back to, on a claim that it has given its undeleted files.
pub(crate) const REWOUND_TO: &str = "orchestrator.local/rewound-to";
/// As in `api::volume_requests`, which the dashboard is built without.
pub(crate) const LAST_BACKUP: &str = "orchestrator.local/last-backup";
pub(crate) const BACKUP_ENABLED: &str = "orchestrator.local/backup";
pub(crate) const REQUEST_STATUS: &str = "orchestrator.local/volume-status";

/// A claim's last backup at or before the earlier time. The masters choose it.
pub(crate) struct Backup {
    /// The time of the last backup that its volume showed then.
    pub(crate) time: Option<String>,
    /// The live claim stays, and only its files are replaced.
    pub(crate) is_in_place: bool,
    /// The other claims of its pods, if they keep later files.
    pub(crate) later_claims: Vec<String>,
}

/// The facts about volumes and pods that the decisions on claims depend on.
pub(crate) struct Claims<'a> {
    contents: &'a Contents,
    /// The PersistentVolumes by name. Empty if the user may not list them.
    volumes: BTreeMap<&'a str, &'a Versions>,
    /// The names of the claims that a live pod without a controller uses.
    of_bare_pods: BTreeSet<&'a str>,
}

/// Sets [`Versions::data`] of the claims that get other files than those in the trash. The claims
/// of one pod get one part.
pub(crate) fn choose_sources(contents: &mut Contents) {
    let claims = Claims::new(contents);
    let mut chosen = BTreeMap::new();
    for group in groups(contents) {
        let is_named = group.iter().any(|claim| claim.part == Part::Named);
        let has_part = group.iter().any(|claim| claim.part != Part::Unrelated);
        if has_part {
            let is_whole = is_named || contents.with_volumes;
            let sources = claims.sources(&group).into_iter().map(|data| (data, is_whole));
            chosen.extend(group.iter().map(|claim| claim.name.clone()).zip(sources));
        }
    }

    for claim in contents.objects.iter_mut().filter(|versions| versions.is_claim()) {
        let Some((data, is_whole)) = chosen.remove(&claim.name) else { continue };
        if data.is_some() {
            claim.data = data;
        }
        if is_whole {
            claim.part = claim.part.max(Part::Selected);
        }
    }
}

/// The earlier claims, grouped by the pods that use them together, then or now.
fn groups(contents: &Contents) -> Vec<Vec<&Versions>> {
    let mut beside = BTreeMap::<&str, BTreeSet<&str>>::new();
    let pods = contents.objects.iter().filter(|versions| versions.kind() == "Pod");
    for pod in pods.flat_map(Versions::both).filter(|pod| !has_ended(pod)) {
        for name in used_by(pod) {
            beside.entry(name).or_default().extend(used_by(pod));
        }
    }

    let claims = contents.objects.iter().filter(|versions| versions.is_claim());
    let mut left: BTreeMap<&str, &Versions> = claims
        .filter(|claim| claim.past.as_ref().is_some_and(|past| !past.is_deleting()))
        .map(|claim| (claim.name.as_str(), claim))
        .collect();

    let mut groups = Vec::new();
    while let Some(&first) = left.keys().next() {
        let mut group = Vec::new();
        let mut pending = vec![first];
        while let Some(name) = pending.pop() {
            if let Some(claim) = left.remove(name) {
                group.push(claim);
                pending.extend(beside.get(name).into_iter().flatten());
            }
        }
        groups.push(group);
    }
    groups
}

/// The names of a pod's claims, except those of its ephemeral volumes.
pub(crate) fn used_by(pod: &Object) -> impl Iterator<Item = &str> {
    let volumes = pod.items("/spec/volumes").iter();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Adds a step for each pod that has to make way for an earlier claim, or that an interrupted rewind
/// has left stopped.
pub(crate) fn replace_users<'a>(contents: &'a Contents, steps: &mut Vec<Step<'a>>) {
    let replaced: BTreeSet<&str> = steps
        .iter()
        .filter(|step| step.action == Action::Replace && step.versions.is_claim())
        .map(|step| step.versions.name.as_str())
        .collect();

    for versions in contents.objects.iter().filter(|versions| versions.kind() == "Pod") {
        let Some(pod) = &versions.live else { continue };
        let reason = match used_by(pod).find(|name| replaced.contains(name)) {
            _ if pod.has_finalizer(HOLD) => "an interrupted rewind has stopped it".to_owned(),
            Some(name) if !has_ended(pod) => format!("it uses the new claim {name}"),
            _ => continue,
        };
        steps.retain(|step| !std::ptr::eq(step.versions, versions));
        steps.push(Step { reason: Some(reason), ..Step::new(versions, Action::Replace) });
    }
}

impl<'a> Claims<'a> {
    pub(crate) fn new(contents: &'a Contents) -> Self {
        let mut volumes = BTreeMap::new();
        let mut of_bare_pods = BTreeSet::new();
        for versions in &contents.objects {
            match (versions.kind(), &versions.live) {
                ("PersistentVolume", _) => _ = volumes.insert(versions.name.as_str(), versions),
                ("Pod", Some(pod)) if pod.controller().is_none() && !has_ended(pod) => {
                    of_bare_pods.extend(used_by(pod));
                }
                _ => {}
            }
        }
        Self { contents, volumes, of_bare_pods }
    }

    /// The new source of each claim of a group. `None` keeps the one that it has.
    fn sources(&self, group: &[&Versions]) -> Vec<Option<Data>> {
        let is_undeleted = |claim: &Versions| {
            (self.is_lost(claim) && claim.data.is_some()) || self.was_undeleted(claim)
        };
        let is_asked = self.contents.with_volumes
            || group.iter().any(|claim| claim.part == Part::Named && !is_undeleted(claim));
        let needs_backup = |claim: &&Versions| {
            self.is_lost(claim) && claim.data.is_none() && self.last_backup(claim).is_some()
        };
        let uses_backups = is_asked || group.iter().any(needs_backup);

        let mut sources: Vec<_> =
            group.iter().map(|claim| self.source(claim, is_asked, uses_backups)).collect();

        let later_claims: Vec<String> = (group.iter().zip(&sources))
            .filter(|(_, source)| source.is_none())
            .map(|(claim, _)| claim.name.clone())
            .collect();
        for source in &mut sources {
            if let Some(Data::Backup(backup)) = source {
                backup.later_claims.clone_from(&later_claims);
            }
        }
        sources
    }

    fn source(&self, claim: &Versions, is_asked: bool, uses_backups: bool) -> Option<Data> {
        let past = claim.past.as_ref()?;
        let time = self.last_backup(claim);
        let is_lost = self.is_lost(claim);
        let is_wanted = match &claim.data {
            _ if !is_lost => is_asked || self.is_unfilled(claim),
            // A volume shows its backup only a moment later, so the user may know of one more.
            Some(Data::Trash(_)) => {
                (is_asked || (uses_backups && time.is_some())) && self.check_backups(past).is_ok()
            }
            Some(_) => false,
            None => true,
        };
        if !is_wanted {
            return None;
        }

        if past.text(VOLUME_NAME).is_none() || past.annotation(BACKUP_ENABLED) == Some("false") {
            return match (&claim.live, &claim.data) {
                (None, None) => Some(Data::Empty),
                (Some(_), None) if is_asked => {
                    Some(Data::Lacking(Left("it has no backups", Inspect)))
                }
                _ => None,
            };
        }
        if let Err(left) = self.check_backups(past) {
            return Some(Data::Lacking(left));
        }

        // A live claim is deleted only for a backup that is known to exist.
        let is_in_place = claim.live.is_some() && (!is_lost || time.is_none());
        if is_in_place && is_lost && !is_asked {
            let reason = "it was created anew, its earlier files are not in the trash, and no \
                          backup of them is known";
            return Some(Data::Lacking(Left(reason, RewindByName)));
        }
        let time = time.map(str::to_owned);
        Some(Data::Backup(Backup { time, is_in_place, later_claims: Vec::new() }))
    }

    /// Fails if this rewind cannot restore a backup of the earlier claim.
    fn check_backups(&self, past: &Object) -> Result<(), Left> {
        match self.volume(past).and_then(|volume| volume.past.as_ref()) {
            None => Err(Left("its files can only come from a backup", AskAdministrator)),
            Some(volume) if !is_built_in(volume) => Err(Left(
                "its earlier files have no backup, since its volume is not built in",
                Inspect,
            )),
            Some(_) if !self.contents.can_restore => {
                Err(Left("its files can only come from a backup", CommandLine))
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether any claim gets the files of a backup.
    pub(crate) fn restores_any(&self) -> bool {
        self.contents.objects.iter().any(|claim| {
            matches!(claim.data, Some(Data::Backup(_))) && matches!(self.decide(claim), Some(Ok(_)))
        })
    }

    /// Decides on a claim that existed at the earlier time; `None` if it stays as it is.
    ///
    /// A claim is never updated: binding has changed it since, and it cannot shrink.
    pub(crate) fn decide(&self, claim: &Versions) -> Option<Decision> {
        let live = claim.live.as_ref();
        if live.is_some_and(Object::is_deleting) && !self.is_lost(claim) {
            return Some(Err(Left::BEING_DELETED));
        }

        let action = match (&claim.data, live) {
            (Some(Data::Lacking(left)), _) => return Some(Err(*left)),
            (None, None) => return Some(Err(Left("its files are gone", Inspect))),
            (None, Some(_)) => return None,
            (Some(Data::Backup(backup)), _) if backup.is_in_place => Action::Restore,
            // An earlier rewind has created the claim, and may not have got to its volume.
            (Some(Data::Retained(volume)), Some(live)) if volume.is_requested_by(live) => {
                return if volume.is_bound_to(live) { None } else { Some(Ok(Action::Create)) };
            }
            _ if !self.is_lost(claim) => return None,
            (Some(Data::Trash(files)), _)
                if files.is_pending() && files.is_of_earlier_namespace() =>
            {
                let reason =
                    "its node has not put its files into the trash yet; rewind again when it has";
                return Some(Err(Left(reason, RewindLater)));
            }
            (Some(_), None) => return Some(Ok(Action::Create)),
            (Some(_), Some(live)) if !self.outlasts_deletion(claim, live) => {
                let reason = "a new claim has its name, and no trash would keep that one's files; \
                              stop its pods, delete it, and rewind again";
                return Some(Err(Left(reason, RewindLater)));
            }
            (Some(_), Some(_)) => Action::Replace,
        };

        if self.of_bare_pods.contains(claim.name.as_str()) {
            let reason = "a pod without a controller uses it; delete that pod, and rewind again";
            return Some(Err(Left(reason, RewindLater)));
        }
        Some(Ok(action))
    }

    fn is_lost(&self, claim: &Versions) -> bool {
        let Some((past, live)) = claim.past.as_ref().zip(claim.live.as_ref()) else { return true };
        let has_its_files = past.uid() == live.uid()
            || live.text("/spec/dataSourceRef/name") == Some(past.uid())
            || is_restored_from(live, past)
            || past.text(VOLUME_NAME).is_some_and(|name| live.text(VOLUME_NAME) == Some(name));
        let has_exact_files = matches!(claim.data, Some(Data::Trash(_) | Data::Retained(_)));
        let is_replaced = matches!(&claim.data, Some(Data::Backup(backup)) if !backup.is_in_place);
        !has_its_files && (has_exact_files || is_replaced || self.has_started_empty(live))
    }

    /// Whether nobody has chosen a claim's files: by a source, a volume, or a request to the mover.
    fn has_started_empty(&self, live: &Object) -> bool {
        let volume = self.volume(live).and_then(|volume| volume.live.as_ref());
        live.get("/spec/dataSource").is_none()
            && live.get("/spec/dataSourceRef").is_none()
            && (live.text(VOLUME_NAME).is_none() || live.annotation(BOUND_BY_CONTROLLER).is_some())
            && volume.is_none_or(|volume| volume.annotation(REQUEST_STATUS).is_none())
    }

    /// Whether a rewind to the same time has brought the claim back. Repeating that one must not
    /// replace the files by an older backup.
    fn was_undeleted(&self, claim: &Versions) -> bool {
        let time = claim.live.as_ref().and_then(|live| live.annotation(REWOUND_TO));
        time == Some(&self.contents.at.to_string())
    }

    /// Whether an earlier rewind has created the claim, and its backup has not arrived.
    fn is_unfilled(&self, claim: &Versions) -> bool {
        let Some((past, live)) = claim.past.as_ref().zip(claim.live.as_ref()) else { return false };
        let volume = self.volume(live).and_then(|volume| volume.live.as_ref());
        is_restored_from(live, past)
            && !self.volumes.is_empty()
            && volume.is_none_or(|volume| volume.annotation(LOCAL_PATH_NODE).is_none())
    }

    /// Whether the files of the live claim can be had again after its deletion.
    fn outlasts_deletion(&self, claim: &Versions, live: &Object) -> bool {
        match self.volume(live).and_then(|volume| volume.live.as_ref()) {
            Some(volume) => {
                volume.text("/spec/persistentVolumeReclaimPolicy") == Some("Retain")
                    || is_built_in(volume)
            }
            None if live.text(VOLUME_NAME).is_none() => true,
            // The user may not list volumes, but the trash has kept an earlier one of this class.
            None => {
                matches!(claim.data, Some(Data::Trash(_)))
                    && claim.both().all(|other| other.same_at(live, "/spec/storageClassName"))
            }
        }
    }

    fn last_backup(&self, claim: &Versions) -> Option<&'a str> {
        self.volume(claim.past.as_ref()?)?.past.as_ref()?.annotation(LAST_BACKUP)
    }

    fn volume(&self, claim: &Object) -> Option<&'a Versions> {
        self.volumes.get(claim.text(VOLUME_NAME)?).copied()
    }
}

impl Backup {
    pub(crate) fn note(&self, is_replaced: bool) -> String {
        let mut note = match &self.time {
            Some(time) => format!("with the files of its last backup before that time ({time})"),
            None => "with the files of its last backup before that time, if it has one".to_owned(),
        };
        if is_replaced {
            note += "; its present files go into the trash";
        }
        if !self.later_claims.is_empty() {
            let claims = self.later_claims.join(", ");
            note += &format!(". Take care: its pods also use {claims}, whose files are later");
        }
        note
    }
}

/// The beginning of the name of the volume that a rewind makes for a backup of this claim.
pub(crate) fn restored_volume_prefix(past: &Object) -> String {
    format!("{RESTORED_VOLUME}{}-", past.uid())
}

fn is_restored_from(live: &Object, past: &Object) -> bool {
    live.text(VOLUME_NAME).is_some_and(|name| name.starts_with(&restored_volume_prefix(past)))
}

fn is_built_in(volume: &Object) -> bool {
    volume.annotation(PROVISIONED_BY) == Some(LOCAL_PATH_PROVISIONER)
}
