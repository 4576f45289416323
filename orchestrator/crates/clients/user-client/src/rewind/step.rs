//! One step of a rewind: its action, its explanation, and the object that it writes. Pure.

use object_model::Object;
use object_model::object::escape;
use serde_json::{Value, json};

use crate::rewind::images::{GONE, Images};
use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::retained::VOLUME_NAME;
use crate::rewind::scope::{Part, Scope};
use crate::rewind::trash::unbind;
use crate::{LAST_APPLIED, mask_secret, to_yaml};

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
const MAINTAINED: [&str; 7] = [
    "/metadata/finalizers",
    "/metadata/annotations/deployment.kubernetes.io~1revision",
    "/metadata/annotations/deprecated.daemonset.template.generation",
    "/metadata/annotations/orchestrator.local~1acme-challenges",
    "/metadata/annotations/orchestrator.local~1acme-status",
    "/metadata/annotations/orchestrator.local~1pushed-images",
    "/metadata/annotations/orchestrator.local~1refused-hosts",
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
/// The annotation of a pod template by which a rewind replaces the pods. Unlike that of
/// `rollout restart` it is no difference to the next rewind, which would replace them again.
pub(crate) const RESTARTED: &str =
    "/spec/template/metadata/annotations/orchestrator.local~1restarted-by-rewind";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Update,
    Delete,
    /// The workload stays as it is, and its pods are replaced.
    Restart,
    /// A claim makes way for the earlier one of its name, or a pod for the next one.
    Replace,
    /// A claim stays, and gets the files of a backup.
    Restore,
    /// The object differs from its earlier version, and is left to the user.
    Leave,
}

/// Why an object is left alone, and what the user can do about it.
#[derive(Clone, Copy)]
pub(crate) struct Left(pub(crate) &'static str, pub(crate) Remedy);

/// The write that puts an object back, or why there is none.
pub(crate) type Decision = Result<Action, Left>;

#[derive(Clone, Copy)]
pub(crate) enum Remedy {
    /// A rewind that names the object writes it all the same.
    RewindByName,
    RewindLater,
    SameTeam,
    AskAdministrator,
    Delete,
    Restart,
    /// Only the command line restores backups.
    CommandLine,
    HelmRollback,
    Push,
    /// Only the user can judge, from the earlier version.
    Inspect,
}

/// What becomes of one object.
pub struct Step<'a> {
    pub versions: &'a Versions,
    /// The subject, as in `deployment.apps/web` or `image/shop:v2`.
    pub name: String,
    pub action: Action,
    /// Why the object is left or restarted, or what becomes of its data.
    pub reason: Option<String>,
    /// For an object that is left: a purpose, a colon and a command, or else an instruction.
    pub remedy: Option<String>,
    /// Whether the write also replaces the workload's pods.
    pub(crate) restarts: bool,
    /// Whether deleting the live object would lose no data, and concern no other namespace.
    pub(crate) may_be_deleted: bool,
    /// The fields that keep their live values.
    pub(crate) kept: Vec<&'static str>,
}

impl Action {
    pub fn verb(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Restart => "restart",
            Self::Replace => "replace",
            Self::Restore => "restore",
            Self::Leave => "leave",
        }
    }
}

impl Left {
    pub(crate) const BEING_DELETED: Self =
        Self("it is being deleted; rewind again when it is gone", Remedy::RewindLater);
}

impl Remedy {
    fn advise(self, contents: &Contents, versions: &Versions) -> String {
        let Contents { at, namespace: rewound, .. } = contents;
        let name = versions.name();
        let namespace = if versions.namespace.is_empty() { rewound } else { &versions.namespace };
        let (purpose, command) = match self {
            Self::RewindByName => {
                let resource = versions.resource.qualified_kind();
                let scope = Scope::Object { resource, name: versions.name.clone() };
                ("To rewind it all the same", contents.command_for(&scope, namespace))
            }
            Self::RewindLater => ("To try again", contents.command()),
            Self::SameTeam => {
                ("If the team is the same", format!("{} --same-team", contents.command()))
            }
            Self::AskAdministrator => {
                ("An administrator can run", advice::for_administrator(|| contents.command()))
            }
            Self::Delete => ("To delete it", advice::command!("delete {} -n {}", name, namespace)),
            Self::Restart => (
                "If it reads only at its start, run after the rewind",
                advice::command!("rollout restart {} -n {}", name, namespace),
            ),
            Self::CommandLine => ("The command line restores it", contents.command()),
            Self::HelmRollback => return "To see Helm's revisions, run `helm history`".to_owned(),
            Self::Push => (
                "If you still have that build",
                advice::command!("image push {} -n {}", versions.name, namespace),
            ),
            Self::Inspect => (
                "To see it as it was",
                advice::command!("get {} -n {} --at {} -o yaml", name, namespace, at),
            ),
        };
        format!("{purpose}: {command}")
    }
}

impl<'a> Step<'a> {
    pub(crate) fn new(versions: &'a Versions, action: Action) -> Self {
        let name = versions.name();
        let kept = MAINTAINED.to_vec();
        Self {
            versions,
            name,
            action,
            reason: None,
            remedy: None,
            restarts: false,
            may_be_deleted: false,
            kept,
        }
    }

    pub(crate) fn leave(
        contents: &Contents,
        versions: &'a Versions,
        reason: &str,
        remedy: Remedy,
    ) -> Self {
        Self {
            reason: Some(reason.to_owned()),
            remedy: Some(remedy.advise(contents, versions)),
            ..Self::new(versions, Action::Leave)
        }
    }

    /// Whether the user has named this very object.
    pub fn is_named(&self) -> bool {
        self.versions.part == Part::Named
    }

    pub fn is_write(&self) -> bool {
        self.action != Action::Leave
    }

    /// Whether it is the step of a claim that gets its files from a backup. The
    /// [`Writer`](super::Writer) at most creates the claim, naming a volume that does not exist yet, so
    /// that its pods wait.
    pub fn needs_backup(&self) -> bool {
        self.is_write() && matches!(self.versions.data, Some(Data::Backup(_)))
    }

    /// Whether it leaves a claim without its earlier files. An existing claim that has no backups
    /// counts only if the user has named it.
    pub fn lacks_files(&self) -> bool {
        let claim = self.versions;
        let is_never_saved = matches!(claim.data, Some(Data::Lacking(Left(_, Remedy::Inspect))))
            && !claim.is_deleted_claim()
            && !self.is_named();
        !self.is_write() && claim.is_claim() && claim.past.is_some() && !is_never_saved
    }

    /// The way out if the server finds this update invalid. `None` unless the object was created
    /// anew or made immutable, since only then can it differ in a field that no update changes.
    pub(crate) fn remedy_if_invalid(&self, contents: &Contents) -> Option<String> {
        let versions = self.versions;
        let (past, live) = versions.past.as_ref().zip(versions.live.as_ref())?;
        if self.action != Action::Update || (past.uid() == live.uid() && !live.flag("/immutable")) {
            return None;
        }
        if !self.may_be_deleted {
            return Some(Remedy::Inspect.advise(contents, versions));
        }

        let delete = advice::command!("delete {} -n {}", self.name, versions.namespace);
        let rewind = contents.command();
        Some(format!("If that field cannot change, run `{delete}` and then `{rewind}`"))
    }

    /// The object to write in the place of `live`, or to create.
    pub(crate) fn desired(&self, live: Option<&Object>) -> Option<Object> {
        let source =
            if self.action == Action::Restart { live? } else { self.versions.past.as_ref()? };
        let mut desired = without(source, &self.kept);
        let Some(live) = live else {
            self.prepare_creation(source, &mut desired);
            return Some(desired);
        };

        self.kept.iter().for_each(|pointer| desired.copy(live, pointer));
        desired.copy(live, RESTARTED);
        if self.restarts {
            desired.set(RESTARTED, live.resource_version().unwrap_or_default().to_string());
        }
        Some(desired)
    }

    /// Removes the fields that tie an object to its earlier life.
    fn prepare_creation(&self, past: &Object, desired: &mut Object) {
        match (self.versions.kind(), &self.versions.data) {
            (_, Some(Data::Trash(files))) => files.request_in(desired),
            (_, Some(Data::Retained(volume))) => volume.request_in(desired),
            (_, Some(Data::Backup(_))) => unbind(desired),
            (_, Some(Data::Empty)) if past.get(VOLUME_NAME).is_some() => unbind(desired),
            ("Pod", _) => {
                desired.remove("/spec/ephemeralContainers");
                // The pod keeps its node only if its author chose that, and not the scheduler.
                let has_chosen =
                    |entry: &Value| !entry["fieldsV1"]["f:spec"]["f:nodeName"].is_null();
                if !past.items("/metadata/managedFields").iter().any(has_chosen) {
                    desired.remove("/spec/nodeName");
                }
            }
            ("Job", _) if !past.flag("/spec/manualSelector") => {
                desired.remove("/spec/selector");
                for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                    desired.remove(&format!("{labels}/controller-uid"));
                    desired.remove(&format!("{labels}/batch.kubernetes.io~1controller-uid"));
                }
            }
            _ => {}
        }
    }

    /// Whether this is an update that gives a workload another pod template.
    pub(crate) fn changes_template(&self) -> bool {
        let [Some(live), Some(past)] = self.contents() else { return false };
        self.action == Action::Update && !live.same_at(&past, "/spec/template")
    }

    /// Whether a workload gets new pods by this step.
    pub(crate) fn makes_pods(&self) -> bool {
        self.action == Action::Create || self.restarts || self.changes_template()
    }

    /// What becomes of the data of a claim or a repository.
    pub(crate) fn note(&self, contents: &Contents) -> Option<String> {
        let mut note = match self.versions.data.as_ref()? {
            Data::Trash(files) if files.is_pending() => format!(
                "it stays Pending unless node {}, which has not answered, has its files",
                files.node()
            ),
            Data::Trash(files) => format!(
                "with its files as they were at its deletion, from the trash of node {}",
                files.node()
            ),
            Data::Retained(retained) if contents.may_be_other_team => format!(
                "it stays Pending until a rewind with --same-team gives it its retained volume {}",
                retained.volume
            ),
            Data::Retained(retained) => format!("with its retained volume {}", retained.volume),
            Data::Images(Images::Kept { versions, .. }) => {
                format!("{}, as at the deletion of the namespace", versions.join(", "))
            }
            Data::Images(Images::Tag(_)) => "the tag gets its earlier image".to_owned(),
            Data::Images(Images::Removed) | Data::Lacking(_) => return None,
            Data::Images(Images::Gone) => format!("this will fail, as {GONE}"),
            Data::Backup(backup) => return Some(backup.note(self.action != Action::Create)),
            Data::Empty => "without files, since it had none or wanted no backups".to_owned(),
            Data::Record(note) => note.clone(),
        };
        if self.action == Action::Replace {
            note += "; the new claim is deleted, and undoing the rewind returns its files";
        }
        Some(note)
    }

    /// Whether [`Self::texts`] tell more than the reason does.
    pub fn has_difference(&self) -> bool {
        self.action == Action::Update && !matches!(self.versions.data, Some(Data::Record(_)))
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

    let of_template = "/spec/template/metadata/annotations";
    if object.remove(RESTARTED).is_some() && object.get(of_template) == Some(&json!({})) {
        object.remove(of_template);
    }
    if object.annotations().next().is_none() {
        object.remove("/metadata/annotations");
    }
    object
}
