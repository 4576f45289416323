//! Which objects a rewind is about: those that the user selects, and all that they depended on. Pure.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use jiff::Timestamp;
use object_model::{LabelSelector, Object};

use crate::Discovery;
use crate::rewind::namespace::needs_origin;
use crate::rewind::outside::is_webhook;
use crate::rewind::past::{CRD, Contents, Versions, definition_name};
use crate::rewind::references::{self, Target, includes, service_account};

/// Helm's annotations on each object of a release.
const RELEASE_NAME: &str = "meta.helm.sh/release-name";
const RELEASE_NAMESPACE: &str = "meta.helm.sh/release-namespace";

/// The objects that the user asks for. An object counts if it matched then, or matches now.
#[derive(Debug, Clone, Default)]
pub enum Scope {
    #[default]
    Namespace,
    /// `resource` is a word such as `deploy`.
    Object {
        resource: String,
        name: String,
    },
    Selector(LabelSelector),
    /// A Helm release, by name.
    Release(String),
}

/// The part that an object has in a rewind, from the least to the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Unrelated,
    /// The selected objects need it, and others may too. It is written only if it was deleted.
    Dependency,
    Selected,
    /// The user has named this very object.
    Named,
}

impl Scope {
    /// The command that rewinds these objects.
    pub fn command(&self, namespace: &str, to: Timestamp) -> String {
        match self {
            Self::Namespace => advice::command!("rewind -n {} --to {}", namespace, to),
            Self::Object { resource, name } => {
                advice::command!("rewind {}/{} -n {} --to {}", resource, name, namespace, to)
            }
            Self::Selector(selector) => {
                advice::command!("rewind -l {} -n {} --to {}", selector.to_text(), namespace, to)
            }
            Self::Release(name) => {
                advice::command!("rewind --release {} -n {} --to {}", name, namespace, to)
            }
        }
    }

    /// The subject of a sentence, such as `shop` or `the release web in shop`.
    pub fn describe(&self, namespace: &str) -> String {
        match self {
            Self::Namespace => namespace.to_owned(),
            Self::Object { resource, name } => format!("{resource}/{name} in {namespace}"),
            Self::Selector(selector) => {
                format!("the objects with {} in {namespace}", selector.to_text())
            }
            Self::Release(name) => format!("the release {name} in {namespace}"),
        }
    }

    /// Whether the scope selects the object. For [`Self::Object`], the caller also compares the kind.
    pub fn matches(&self, namespace: &str, object: &Object) -> bool {
        let is_inside = object.namespace() == Some(namespace);
        let is_of_own_release = object.annotation(RELEASE_NAMESPACE) == Some(namespace);
        match self {
            Self::Namespace => is_inside || is_of_own_release,
            Self::Object { name, .. } => {
                object.name() == name && (is_inside || object.namespace().is_none())
            }
            Self::Selector(selector) => is_inside && selector.matches(object),
            Self::Release(name) => {
                let name = Some(name.as_str());
                let is_record =
                    object.label("owner") == Some("helm") && object.label("name") == name;
                (is_inside && is_record)
                    || (is_of_own_release && object.annotation(RELEASE_NAME) == name)
            }
        }
    }
}

/// Gives each object its [`Part`]. Fails if the scope has no object that can be rewound.
pub(crate) fn mark(contents: &mut Contents, discovery: &Discovery) -> Result<()> {
    let named_kind = match &contents.scope {
        Scope::Object { resource, .. } => Some(discovery.find(resource)?.qualified_kind()),
        _ => None,
    };
    for versions in &mut contents.objects {
        let matches =
            versions.both().any(|object| contents.scope.matches(&contents.namespace, object));
        versions.part = match &named_kind {
            None if matches => Part::Selected,
            Some(kind) if matches && *kind == versions.resource.qualified_kind() => Part::Named,
            _ => Part::Unrelated,
        };
    }
    check_selection(contents)?;

    let is_whole = matches!(contents.scope, Scope::Namespace);
    add_dependencies(
        &mut contents.objects,
        if is_whole { Part::Selected } else { Part::Dependency },
    );
    for versions in &mut contents.objects {
        if versions.kind() == "Namespace" && (is_whole || needs_origin(versions)) {
            versions.part = versions.part.max(Part::Selected);
        }
    }
    Ok(())
}

fn check_selection(contents: &Contents) -> Result<()> {
    let selected = || contents.objects.iter().filter(|versions| versions.part != Part::Unrelated);
    if selected().any(|versions| !versions.follows_controller()) {
        return Ok(());
    }

    let subject = contents.scope.describe(&contents.namespace);
    if let Some(owner) = selected().flat_map(Versions::both).find_map(Object::controller) {
        bail!(
            "cannot rewind {subject}: the {} {} would undo it. Rewind the workload or custom \
             resource that you have created",
            owner.kind,
            owner.name
        );
    }
    bail!(
        "found no trace of {subject}, at {:.0} or now, among the kinds that can be rewound and that \
         you may list",
        contents.at
    )
}

/// The relations of the objects that have a part so far.
#[derive(Default)]
struct Relations {
    members: BTreeSet<Target>,
    /// The objects that the earlier versions of the members named.
    needed: BTreeSet<Target>,
    /// The earlier uids of the members that are selected, or that come back as dependencies.
    owners: BTreeSet<String>,
    /// The names of the selected CRDs, whose deletion has taken custom resources along.
    definitions: BTreeSet<String>,
}

/// Follows relations until no object gets a greater part. A dependency gets the part `dependency`.
fn add_dependencies(objects: &mut [Versions], dependency: Part) {
    let mut relations = Relations::default();
    for versions in objects.iter().filter(|versions| versions.part != Part::Unrelated) {
        relations.add(versions);
    }

    let mut has_grown = true;
    while has_grown {
        has_grown = false;
        for versions in objects.iter_mut().filter(|versions| versions.part < Part::Selected) {
            if relations.owns(versions) {
                versions.part = Part::Selected;
            } else if versions.part == Part::Unrelated && relations.needs(versions) {
                versions.part = dependency;
            } else {
                continue;
            }
            relations.add(versions);
            has_grown = true;
        }
    }
}

impl Relations {
    fn add(&mut self, versions: &Versions) {
        self.members.insert(target(versions));
        let Some(past) = &versions.past else { return };
        // Old revisions of a workload name settings that nothing uses any more.
        if !is_revision(versions) {
            self.needed.extend(references::of(past));
        }
        self.needed.insert(Target::new(CRD, "", &definition_name(&versions.resource)));

        if goes_back(versions) {
            self.owners.insert(past.uid().to_owned());
        }
        if versions.kind() == CRD && versions.part >= Part::Selected && versions.live.is_none() {
            self.definitions.insert(versions.name.clone());
        }
    }

    fn owns(&self, versions: &Versions) -> bool {
        let mut owners = versions.past.iter().flat_map(Object::owner_references);
        owners.any(|owner| self.owners.contains(owner.uid))
    }

    fn needs(&self, versions: &Versions) -> bool {
        // A binding names its accounts and a webhook its Service, and not the other way round.
        let names_member = |kind: &str| {
            let mut targets = versions.both().flat_map(references::of);
            targets.any(|target| target.kind == kind && self.members.contains(&target))
        };
        self.needed.contains(&target(versions))
            || self.definitions.contains(&definition_name(&versions.resource))
            || (versions.kind().ends_with("RoleBinding") && names_member("ServiceAccount"))
            || (versions.kind().ends_with("RoleBinding") && self.had_rights_by(versions))
            || (is_webhook(versions) && names_member("Service"))
    }

    /// Whether the earlier binding applied to an account among the members, as by a group.
    /// A RoleBinding for everybody does not count: as a dependency it would be granted again.
    fn had_rights_by(&self, binding: &Versions) -> bool {
        let Some(past) = &binding.past else { return false };
        let mut subjects = Vec::from_iter(past.items("/subjects"));
        if binding.kind() == "RoleBinding" {
            subjects.retain(|subject| service_account(subject).is_some());
        }

        let members = self.members.range(Target::new("ServiceAccount", "", "")..);
        let mut accounts = members.take_while(|member| member.kind == "ServiceAccount");
        accounts.any(|account| subjects.iter().any(|subject| includes(subject, account)))
    }
}

/// Whether the object is selected, or a deleted dependency.
pub(crate) fn goes_back(versions: &Versions) -> bool {
    versions.part >= Part::Selected
        || (versions.part == Part::Dependency && versions.live.is_none())
}

pub(crate) fn is_revision(versions: &Versions) -> bool {
    matches!(versions.kind(), "ReplicaSet" | "ControllerRevision") && versions.has_controller()
}

pub(crate) fn target(versions: &Versions) -> Target {
    Target::new(&versions.resource.kind, &versions.namespace, &versions.name)
}
