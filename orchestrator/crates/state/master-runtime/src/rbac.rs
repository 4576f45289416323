//! Role-based access control: the bindings of a user, and the rules that they lead to.
//!
//! Bindings are indexed by subject, so the cost of a request depends on its user's bindings, not on
//! the cluster's.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::Context;
use api::Key;
use api::rbac::{Attributes, Rule};
use api::status::aggregate;
use controller_runtime::view::Index;
use controller_runtime::view::rbac::{
    Binding, ClusterRole, ClusterRoleBinding, Named, Role, RoleBinding, subject_index,
};
use controller_runtime::{Cache, Caches, cache};
use registry::Actor;

/// An authorization decision.
#[derive(Debug, Default)]
pub struct Decision {
    pub allowed: bool,
    /// The reason, which may be empty.
    pub reason: String,
}

/// All roles and bindings.
pub struct Rbac {
    roles: Cache<Role>,
    cluster_roles: Cache<ClusterRole>,
    bindings: Cache<RoleBinding>,
    cluster_bindings: Cache<ClusterRoleBinding>,
}

/// A role that is bound to a user. It holds until [`Rbac::generation`] changes.
pub struct Grant {
    /// The namespace of a RoleBinding; `None` for a ClusterRoleBinding.
    namespace: Option<String>,
    role: AnyRole,
}

impl Grant {
    /// Whether it allows a request of its user.
    pub fn allows(&self, attributes: &Attributes<'_>) -> bool {
        self.namespace.as_deref().is_none_or(|namespace| namespace == attributes.namespace)
            && self.role.allows(attributes)
    }
}

enum AnyRole {
    Namespaced(Arc<Role>),
    Cluster(Arc<ClusterRole>),
}

impl AnyRole {
    fn rules(&self) -> &[Rule] {
        match self {
            Self::Namespaced(role) => &role.rules,
            Self::Cluster(role) => &role.rules,
        }
    }

    fn allows(&self, attributes: &Attributes<'_>) -> bool {
        self.rules().iter().any(|rule| rule.allows(attributes))
    }
}

/// A walk over the roles of one user.
struct Search<'a, F> {
    user: &'a Actor,
    /// The predicate on a role's rules that ends the walk.
    found: F,
    /// Roles that are bound and missing.
    errors: Vec<String>,
}

impl Rbac {
    /// Starts the caches of roles and bindings.
    pub fn new(context: &Context) -> Self {
        Self::of(&context.caches)
    }

    pub(crate) fn of(caches: &Caches) -> Self {
        Self {
            roles: caches.get(),
            cluster_roles: caches.get(),
            bindings: caches.get(),
            cluster_bindings: caches.get(),
        }
    }

    /// Returns once all four caches have reached `revision`.
    pub async fn wait_for(&self, revision: i64) {
        tokio::join!(
            self.roles.wait_for(revision),
            self.cluster_roles.wait_for(revision),
            self.bindings.wait_for(revision),
            self.cluster_bindings.wait_for(revision),
        );
    }

    /// A number that grows with each change of a role or a binding.
    pub fn generation(&self) -> u64 {
        cache::generation(&self.roles)
            + cache::generation(&self.cluster_roles)
            + cache::generation(&self.bindings)
            + cache::generation(&self.cluster_bindings)
    }

    /// Whether a role of the user allows the request.
    pub fn allows(&self, user: &Actor, attributes: &Attributes<'_>) -> bool {
        self.grant(user, attributes).is_some()
    }

    /// A role of the user that allows the request.
    pub fn grant(&self, user: &Actor, attributes: &Attributes<'_>) -> Option<Grant> {
        // The user's own bindings come first: those of its groups mostly grant only discovery.
        subjects_of(user).find_map(|subject| {
            self.grant_in(&self.cluster_bindings, "", subject, attributes).or_else(|| {
                self.grant_in(&self.bindings, attributes.namespace, subject, attributes)
            })
        })
    }

    fn grant_in<const CLUSTER: bool>(
        &self,
        bindings: &Cache<Binding<CLUSTER>>,
        namespace: &str,
        (kind, name): (&str, &str),
        attributes: &Attributes<'_>,
    ) -> Option<Grant> {
        let bound = bindings.by(Index::Subject, &subject_index(namespace, kind, name));
        let role = bound
            .iter()
            .filter(|binding| binding.meta.namespace == namespace)
            .filter_map(|binding| self.role(&binding.role_ref, namespace))
            .find(|role| role.allows(attributes))?;
        Some(Grant { namespace: (!CLUSTER).then(|| namespace.to_owned()), role })
    }

    /// [`Self::allows`] with a reason: the first binding that allows, or the roles that are missing.
    pub fn decide(&self, user: &Actor, attributes: &Attributes<'_>) -> Decision {
        let allows = |rules: &[Rule]| rules.iter().any(|rule| rule.allows(attributes));
        let (allowed, reason) = match self.search(user, attributes.namespace, allows) {
            Ok(binding) => (true, format!("RBAC: allowed by {binding}")),
            Err(errors) if errors.is_empty() => (false, String::new()),
            Err(errors) => (false, format!("RBAC: {}", aggregate(&errors))),
        };
        Decision { allowed, reason }
    }

    /// All rules of a user in a namespace, and the errors from resolving them.
    pub fn rules(&self, user: &Actor, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        let mut all = Vec::new();
        let searched = self.search(user, namespace, |rules| {
            all.extend_from_slice(rules);
            false
        });
        (all, searched.err().unwrap_or_default())
    }

    /// Calls `look` with the rules of the role that a binding in a namespace refers to, if it
    /// exists.
    pub fn with_role<T>(
        &self,
        role: &Named,
        namespace: &str,
        look: impl FnOnce(&[Rule]) -> T,
    ) -> Option<T> {
        self.role(role, namespace).map(|role| look(role.rules()))
    }

    fn role(&self, Named { kind, name, .. }: &Named, namespace: &str) -> Option<AnyRole> {
        if kind == "Role" {
            self.roles.get_well_formed(&Key::namespaced(namespace, name)).map(AnyRole::Namespaced)
        } else {
            self.cluster_roles.get_well_formed(&Key::cluster(name)).map(AnyRole::Cluster)
        }
    }

    /// A description of the first binding whose rules satisfy `found`, or else the resolution
    /// errors.
    fn search(
        &self,
        user: &Actor,
        namespace: &str,
        found: impl FnMut(&[Rule]) -> bool,
    ) -> Result<String, Vec<String>> {
        let mut search = Search { user, found, errors: Vec::new() };
        self.search_in(&self.cluster_bindings, "", &mut search)
            .or_else(|| self.search_in(&self.bindings, namespace, &mut search))
            .ok_or(search.errors)
    }

    fn search_in<const CLUSTER: bool>(
        &self,
        bindings: &Cache<Binding<CLUSTER>>,
        namespace: &str,
        search: &mut Search<'_, impl FnMut(&[Rule]) -> bool>,
    ) -> Option<String> {
        let mut seen = BTreeSet::new();
        for (kind, name) in subjects_of(search.user) {
            let index = subject_index(namespace, kind, name);
            for binding in bindings.by(Index::Subject, &index) {
                if binding.meta.namespace != namespace || !seen.insert(binding.meta.name.clone()) {
                    continue;
                }
                let role = &binding.role_ref;
                match self.with_role(role, namespace, &mut search.found) {
                    Some(true) => return describe(&binding, &index),
                    Some(false) => {}
                    None => search.errors.push(format!(
                        "{}.rbac.authorization.k8s.io {:?} not found",
                        role.kind.to_lowercase(),
                        role.name
                    )),
                }
            }
        }
        None
    }
}

/// The kind and name of each subject by which a binding can refer to a user.
fn subjects_of(user: &Actor) -> impl Iterator<Item = (&'static str, &str)> {
    let groups = user.groups.iter().map(|group| ("Group", group.as_str()));
    std::iter::once(("User", user.user.as_str())).chain(groups)
}

fn describe<const CLUSTER: bool>(binding: &Binding<CLUSTER>, index: &str) -> Option<String> {
    let Binding { meta, role_ref: role, subjects } = binding;
    let subject = subjects.iter().find(|subject| binding.index_of(subject) == index)?;
    let who = match subject.kind.as_str() {
        "ServiceAccount" => format!("{}/{}", subject.name, binding.namespace_of(subject)),
        _ => subject.name.clone(),
    };
    let (kind, name) = if CLUSTER {
        ("ClusterRoleBinding", meta.name.clone())
    } else {
        ("RoleBinding", format!("{}/{}", meta.name, meta.namespace))
    };
    Some(format!("{kind} {name:?} of {} {:?} to {} {who:?}", role.kind, role.name, subject.kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_holds_in_its_namespace_until_a_role_or_binding_changes() {
        let rbac = Rbac {
            roles: Cache::default(),
            cluster_roles: Cache::default(),
            bindings: Cache::default(),
            cluster_bindings: Cache::default(),
        };
        let named = |kind: &str, name: &str| Named {
            kind: kind.into(),
            name: name.into(),
            namespace: String::new(),
        };
        let mut role = ClusterRole { rules: Rule::everything().into(), ..ClusterRole::default() };
        role.meta.name = "all".into();
        rbac.cluster_roles.put(role);
        let mut binding = RoleBinding {
            role_ref: named("ClusterRole", "all"),
            subjects: vec![named("User", "ann")],
            ..RoleBinding::default()
        };
        binding.meta.namespace = "own".into();
        let binding_key = binding.meta.key();
        rbac.bindings.put(binding);

        let get = |namespace: &'static str| Attributes {
            verb: "get",
            namespace,
            ..Attributes::default()
        };
        let grant = rbac.grant(&Actor::new("ann", &[]), &get("own")).expect("bound");
        assert!(grant.allows(&get("own")));
        assert!(!grant.allows(&get("other")) && !grant.allows(&get("")));

        let before = rbac.generation();
        rbac.bindings.delete(&binding_key);
        rbac.cluster_roles.delete(&Key::cluster("all"));
        assert_eq!(rbac.generation(), before + 2);
    }
}
