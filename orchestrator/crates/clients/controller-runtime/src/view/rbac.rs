//! Roles and their bindings. Each comes in two scopes with the same fields.

use serde::Deserialize;

use super::{Index, Meta, View, or_default};
use api::rbac::Rule;
use api::{LabelSelector, user};

/// A Role.
pub type Role = Rules<false>;
/// A ClusterRole.
pub type ClusterRole = Rules<true>;
/// A RoleBinding.
pub type RoleBinding = Binding<false>;
/// A ClusterRoleBinding.
pub type ClusterRoleBinding = Binding<true>;

/// A role of either scope.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rules<const CLUSTER: bool> {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The permissions that the role grants.
    #[serde(default, deserialize_with = "or_default")]
    pub rules: Vec<Rule>,
    /// The selectors from which a controller aggregates its rules.
    pub aggregation_rule: Option<Aggregation>,
}

/// Selects the ClusterRoles whose rules are aggregated.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Aggregation {
    /// The selectors of the ClusterRoles to aggregate. One match is enough.
    #[serde(default, deserialize_with = "or_default")]
    pub cluster_role_selectors: Vec<LabelSelector>,
}

impl<const CLUSTER: bool> View for Rules<CLUSTER> {
    meta_field!();
}

/// A binding of either scope.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Binding<const CLUSTER: bool> {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The role.
    pub role_ref: Named,
    /// The users, groups and service accounts that get the role.
    #[serde(default, deserialize_with = "or_default")]
    pub subjects: Vec<Named>,
}

/// A role or a subject, as a binding names it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Named {
    /// `Role` or `ClusterRole`; `User`, `Group` or `ServiceAccount`.
    pub kind: String,
    /// The name of the subject or role.
    pub name: String,
    /// The namespace of a service account, if it is not the binding's.
    #[serde(default, deserialize_with = "or_default")]
    pub namespace: String,
}

/// The value of [`Index::Subject`] for a `User` or a `Group` in the bindings of a namespace.
pub fn subject_index(namespace: &str, kind: &str, name: &str) -> String {
    [namespace, kind, name].join("/")
}

impl<const CLUSTER: bool> Binding<CLUSTER> {
    /// The namespace of a subject that is a service account.
    pub fn namespace_of<'a>(&'a self, subject: &'a Named) -> &'a str {
        if subject.namespace.is_empty() { &self.meta.namespace } else { &subject.namespace }
    }

    /// The [`subject_index`] of one of the binding's subjects.
    pub fn index_of(&self, subject: &Named) -> String {
        if subject.kind == "ServiceAccount" {
            let user = user::of_account(self.namespace_of(subject), &subject.name);
            return subject_index(&self.meta.namespace, "User", &user);
        }
        subject_index(&self.meta.namespace, &subject.kind, &subject.name)
    }
}

impl<const CLUSTER: bool> View for Binding<CLUSTER> {
    meta_field!();

    fn index(&self, add: &mut dyn FnMut(Index, &str)) {
        // A malformed binding grants nothing.
        if self.meta.malformed.is_some() {
            return;
        }
        for subject in &self.subjects {
            add(Index::Subject, &self.index_of(subject));
        }
    }
}
