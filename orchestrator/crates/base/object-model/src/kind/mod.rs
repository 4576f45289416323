//! A kind: its names, its paths in the API and in the store, and its strategy.

pub mod custom;
mod scale;
pub mod strategy;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use self::scale::SCALE;
use self::strategy::{
    Allocation, CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor,
    UpdateStrategy, Validation,
};
#[expect(deprecated, reason = "`Kind::strategy` returns it")]
pub use crate::released::Strategy;

/// One kind of object. A cheap handle, so that a kind can be removed while it is still in use.
#[derive(Clone)]
pub struct Kind(Arc<Inner>);

struct Inner {
    resource: Resource,
    strategy: Box<dyn KindStrategy>,
}

impl Kind {
    /// Creates a kind from its strategy.
    pub fn new(strategy: impl KindStrategy) -> Self {
        let resource = strategy.resource();
        Self(Arc::new(Inner { resource, strategy: Box::new(strategy) }))
    }

    /// The kind's defaulting, conversion and schema.
    #[inline]
    pub fn scheme(&self) -> &dyn Scheme {
        &*self.0.strategy
    }

    /// The kind's behaviour on create.
    #[inline]
    pub fn create_strategy(&self) -> &dyn CreateStrategy {
        &*self.0.strategy
    }

    /// The kind's behaviour on update.
    #[inline]
    pub fn update_strategy(&self) -> &dyn UpdateStrategy {
        &*self.0.strategy
    }

    /// The kind's behaviour on delete.
    #[inline]
    pub fn delete_strategy(&self) -> &dyn DeleteStrategy {
        &*self.0.strategy
    }

    /// The kind's validation rules.
    #[inline]
    pub fn validation(&self) -> &dyn Validation {
        &*self.0.strategy
    }

    /// The kind's cluster IPs and node ports.
    #[inline]
    pub fn allocation(&self) -> &dyn Allocation {
        &*self.0.strategy
    }

    /// The kind's table columns.
    #[inline]
    pub fn table_convertor(&self) -> &dyn TableConvertor {
        &*self.0.strategy
    }

    /// All concerns as one trait, under the old method names.
    #[deprecated(note = "use the accessor of the concern, such as `validation`")]
    #[expect(deprecated, reason = "it returns the deprecated trait")]
    pub fn strategy(&self) -> &dyn Strategy {
        &self.0.strategy
    }

    /// The kind's storage version: itself, unless it is served by conversion from another.
    #[inline]
    pub fn stored(&self) -> &Self {
        self.scheme().storage_kind().unwrap_or(self)
    }

    /// The version whose rules apply to its objects: the storage version of a built-in kind, while
    /// each version of a custom resource has its own schema.
    #[inline]
    pub fn hub(&self) -> &Self {
        if self.scheme().custom_resource().is_some() { self } else { self.stored() }
    }

    /// Whether both are the same handle. The kinds of an updated CRD are equal to the old ones, but
    /// not the same.
    #[inline]
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether a finalizer must have a domain, unless it is one of Kubernetes' own.
    pub fn qualifies_finalizers(&self) -> bool {
        let lenient = [
            "admissionregistration",
            "apiextensions",
            "apiregistration",
            "coordination",
            "node",
            "policy",
        ];
        let is_lenient =
            lenient.contains(&self.group.trim_end_matches(".k8s.io")) || self.kind == "Event";
        !is_lenient && self.scheme().custom_resource().is_none()
    }

    fn identity(&self) -> (&str, &str, &str) {
        (&self.group, &self.version, &self.kind)
    }
}

impl Deref for Kind {
    type Target = Resource;

    #[inline]
    fn deref(&self) -> &Resource {
        &self.0.resource
    }
}

impl PartialEq for Kind {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || (self.kind == other.kind && self.identity() == other.identity())
    }
}

impl Eq for Kind {}

impl PartialOrd for Kind {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Kind {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.identity().cmp(&other.identity())
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.api_version(), self.kind)
    }
}

/// The names, scope and verbs of a kind. Discovery, routing, storage keys and watches read them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// API group; empty for the core.
    pub group: String,
    /// Version within the group.
    pub version: String,
    /// Name of the kind, as in `kind: Pod`.
    pub kind: String,
    /// `kind` of a list of its objects.
    pub list_kind: String,
    /// Name in paths.
    pub plural: String,
    /// Singular name that clients accept.
    pub singular: String,
    /// Short names that clients accept.
    pub short_names: Vec<String>,
    /// Categories that it belongs to, such as `all`.
    pub categories: Vec<String>,
    /// Objects live in a namespace.
    pub namespaced: bool,
    /// Clients can use it. The storage version of a custom resource need not be served.
    pub served: bool,
    /// The supported verbs.
    pub verbs: &'static [&'static str],
    /// The subresources, sorted by name.
    pub subresources: Vec<SubresourceInfo>,
    /// Path below `/registry/`.
    pub storage: String,
    /// Name of its definition in the schema.
    pub definition: String,
    /// `metadata.generation` counts changes of the desired state.
    pub has_generation: bool,
    /// A completed deletion returns the object instead of a `Status`.
    pub returns_deleted: bool,
}

/// A subresource, as discovery lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubresourceInfo {
    /// Last step of its path.
    pub name: &'static str,
    /// Group of its request and response body.
    pub group: String,
    /// Version of that body.
    pub version: String,
    /// Kind of that body.
    pub kind: String,
    /// The supported verbs.
    pub verbs: &'static [&'static str],
}

/// All verbs of a stored kind, in the order discovery lists them.
const ALL_VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
/// Some kinds have no `deletecollection`, as in Kubernetes.
const WITHOUT_DELETE_COLLECTION: &[&str] =
    &["create", "delete", "get", "list", "patch", "update", "watch"];
/// The verbs of a custom resource, in the order discovery lists them.
const CUSTOM_VERBS: &[&str] =
    &["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
/// The verbs of a custom resource whose definition is terminating.
const WITHOUT_CREATE: &[&str] =
    &["delete", "deletecollection", "get", "list", "patch", "update", "watch"];
const GET_PATCH_UPDATE: &[&str] = &["get", "patch", "update"];

impl Resource {
    /// A namespaced `v1` kind with all verbs. The singular name, storage path and definition are
    /// derived from its names, as they mostly are in Kubernetes.
    pub fn new(group: &'static str, kind: &'static str, plural: &'static str) -> Self {
        let package = if group.is_empty() { "core" } else { group.split('.').next().unwrap_or("") };
        Self {
            group: group.into(),
            version: "v1".into(),
            kind: kind.into(),
            list_kind: format!("{kind}List"),
            plural: plural.into(),
            singular: kind.to_lowercase(),
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: true,
            served: true,
            verbs: ALL_VERBS,
            subresources: Vec::new(),
            storage: plural.into(),
            definition: format!("io.k8s.api.{package}.v1.{kind}"),
            has_generation: false,
            returns_deleted: false,
        }
    }

    /// Sets a version other than `v1`. Call this before adding subresources, which copy it.
    #[must_use]
    pub fn version(self, version: &'static str) -> Self {
        let definition = self.definition.replacen(".v1.", &format!(".{version}."), 1);
        Self { version: version.into(), definition, ..self }
    }

    /// Makes the kind cluster-scoped.
    #[must_use]
    pub fn cluster_scoped(self) -> Self {
        Self { namespaced: false, ..self }
    }

    /// Adds a short name.
    #[must_use]
    pub fn short(mut self, name: &'static str) -> Self {
        self.short_names.push(name.into());
        self
    }

    /// Adds a category.
    #[must_use]
    pub fn category(mut self, name: &'static str) -> Self {
        self.categories.push(name.into());
        self
    }

    /// Sets a path below `/registry/` other than the plural name.
    #[must_use]
    pub fn stored_at(self, path: &'static str) -> Self {
        Self { storage: path.into(), ..self }
    }

    /// Makes `metadata.generation` count changes of the desired state.
    #[must_use]
    pub fn with_generation(self) -> Self {
        Self { has_generation: true, ..self }
    }

    /// Makes a deletion return the object.
    #[must_use]
    pub fn returned_when_deleted(self) -> Self {
        Self { returns_deleted: true, ..self }
    }

    /// Removes the verb `deletecollection`.
    #[must_use]
    pub fn without_delete_collection(self) -> Self {
        Self { verbs: WITHOUT_DELETE_COLLECTION, ..self }
    }

    /// Adds a subresource whose body is a kind of the core group.
    #[must_use]
    pub fn with_core_subresource(
        self,
        name: &'static str,
        kind: &'static str,
        verbs: &'static [&'static str],
    ) -> Self {
        let group = "".into();
        let version = "v1".into();
        self.with(SubresourceInfo { name, group, version, kind: kind.into(), verbs })
    }

    /// Adds a create-only subresource whose body is a kind of another group.
    #[must_use]
    pub fn with_create_subresource(
        self,
        name: &'static str,
        group: &'static str,
        kind: &'static str,
    ) -> Self {
        let group = group.into();
        let version = "v1".into();
        let kind = kind.into();
        self.with(SubresourceInfo { name, group, version, kind, verbs: &["create"] })
    }

    /// Adds the `status` subresource, which becomes the only way to write the status.
    #[must_use]
    pub fn with_status(self) -> Self {
        self.with_subresource("status")
    }

    /// Adds a subresource that is read and written as a whole object of the kind.
    #[must_use]
    pub fn with_subresource(self, name: &'static str) -> Self {
        let group = self.group.clone();
        let version = self.version.clone();
        let kind = self.kind.clone();
        let verbs = GET_PATCH_UPDATE;
        self.with(SubresourceInfo { name, group, version, kind, verbs })
    }

    /// Adds the `proxy` subresource; `options` is the kind of its parameters.
    pub fn with_proxy(self, options: &'static str) -> Self {
        self.with_core_subresource(
            "proxy",
            options,
            &["create", "delete", "get", "patch", "update"],
        )
    }

    /// Adds the `scale` subresource.
    #[must_use]
    pub fn with_scale(self) -> Self {
        let group = "autoscaling".into();
        let version = "v1".into();
        let kind = "Scale".into();
        let verbs = GET_PATCH_UPDATE;
        self.with(SubresourceInfo { name: "scale", group, version, kind, verbs })
    }

    fn with(mut self, one: SubresourceInfo) -> Self {
        self.subresources.push(one);
        self.subresources.sort_by_key(|subresource| subresource.name);
        self
    }

    /// `apiVersion` of its objects.
    pub fn api_version(&self) -> String {
        group_version(&self.group, &self.version)
    }

    /// Its name in error messages: `deployments.apps`, `pods`.
    pub fn resource(&self) -> String {
        qualified(&self.plural, &self.group)
    }

    /// Its name in validation messages: `Deployment.apps`, `Pod`.
    pub fn qualified_kind(&self) -> String {
        qualified(&self.kind, &self.group)
    }

    /// A sub-resource by name.
    pub fn subresource(&self, name: &str) -> Option<&SubresourceInfo> {
        self.subresources.iter().find(|sub| sub.name == name)
    }

    /// Whether the kind has a `status` subresource.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }
}

/// `apps/v1`, or `v1` for the core group.
pub fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { [group, "/", version].concat() }
}

/// `deployments.apps`, and plain `pods` for the core group.
pub fn qualified(name: &str, group: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}

/// Orders versions: `v2`, `v1`, `v2beta1`, `v1alpha2`, `v1alpha1`, and last those of another form.
pub fn version_priority(version: &str) -> Option<(u8, u32, u32)> {
    let numbers = version.strip_prefix('v')?;
    let staged = [(0, "alpha"), (1, "beta")]
        .into_iter()
        .find_map(|(stage, word)| Some((stage, numbers.split_once(word)?)));
    let (stage, (major, minor)) = staged.unwrap_or((2, (numbers, "0")));
    Some((stage, major.parse().ok()?, minor.parse().ok()?))
}
