//! `RoleBindings` and `ClusterRoleBindings`: grants of a role to subjects.

use jiff::Timestamp;
use serde_json::Value;

use super::role::GROUP;
use crate::defaults::{each, ensure, fill};
use crate::object::Object;
use crate::table::{Column, Layout, age, column, name, wide};
use crate::validate::error::{Causes, Path, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// The strategy of `RoleBinding`.
pub(super) struct RoleBindings;

impl KindStrategy for RoleBindings {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "RoleBinding", "rolebindings")
    }
}

impl Scheme for RoleBindings {
    fn set_defaults(&self, binding: &mut Object) {
        default_api_groups(binding);
    }
}

impl UpdateStrategy for RoleBindings {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for RoleBindings {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, binding: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(binding, &["Role", "ClusterRole"], causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/roleRef");
    }
}

impl TableConvertor for RoleBindings {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(RoleBindings: CreateStrategy, DeleteStrategy, Allocation);

/// The strategy of `ClusterRoleBinding`, which covers all namespaces and cluster-scoped resources.
pub(super) struct ClusterRoleBindings;

impl KindStrategy for ClusterRoleBindings {
    fn resource(&self) -> Resource {
        let resource = Resource::new(GROUP, "ClusterRoleBinding", "clusterrolebindings");
        resource.cluster_scoped()
    }
}

impl Scheme for ClusterRoleBindings {
    fn set_defaults(&self, binding: &mut Object) {
        default_api_groups(binding);
    }
}

impl UpdateStrategy for ClusterRoleBindings {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for ClusterRoleBindings {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, binding: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(binding, &["ClusterRole"], causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/roleRef");
    }
}

impl TableConvertor for ClusterRoleBindings {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(ClusterRoleBindings: CreateStrategy, DeleteStrategy, Allocation);

fn default_api_groups(binding: &mut Object) {
    let fields = binding.content_mut();
    fill(ensure(fields, "roleRef"), "apiGroup", GROUP);
    for subject in each(fields, "subjects") {
        if matches!(subject.get("kind").and_then(Value::as_str), Some("User" | "Group")) {
            fill(subject, "apiGroup", GROUP);
        }
    }
}

fn check(binding: &Object, roles: &[&str], causes: &mut Causes) {
    let none = Value::Null;
    let path = Path::root("roleRef");
    let role = binding.get("/roleRef").unwrap_or(&none);
    causes.supported(&path.child("apiGroup"), Some(&text(role, "apiGroup").into()), &[GROUP]);
    causes.supported(&path.child("kind"), Some(&text(role, "kind").into()), roles);
    let (name, field) = (text(role, "name"), path.child("name"));
    if name.is_empty() {
        causes.required(&field, "");
    }
    causes.invalid_all(&field, name, names::path_segment(name));
    for (nth, one) in binding.items("/subjects").iter().enumerate() {
        subject(one, roles.contains(&"Role"), &Path::root("subjects").item(nth), causes);
    }
}

fn subject(subject: &Value, within_namespace: bool, path: &Path, causes: &mut Causes) {
    let (name, field) = (text(subject, "name"), path.child("name"));
    if name.is_empty() {
        causes.required(&field, "");
    }
    let group = |known, causes: &mut Causes| {
        let given = text(subject, "apiGroup").into();
        causes.supported(&path.child("apiGroup"), Some(&given), &[known]);
    };
    match text(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                causes.invalid_all(&field, name, names::dns_subdomain(name));
            }
            group("", causes);
            if !within_namespace && text(subject, "namespace").is_empty() {
                causes.required(&path.child("namespace"), "");
            }
        }
        "User" | "Group" => group(GROUP, causes),
        other => {
            let known = ["ServiceAccount", "User", "Group"];
            causes.supported(&path.child("kind"), Some(&other.into()), &known);
        }
    }
}

const COLUMNS: &[Column] = &[
    column("Name"),
    column("Role"),
    column("Age"),
    wide("Users"),
    wide("Groups"),
    wide("ServiceAccounts"),
];

const LAYOUT: Layout = Layout { columns: COLUMNS, cells };

fn cells(binding: &Object, now: Timestamp) -> Vec<Value> {
    let role = |field| binding.text(&format!("/roleRef/{field}")).unwrap_or("");
    let subjects = |kind: &str| {
        let all = binding.items("/subjects").iter().filter(|subject| text(subject, "kind") == kind);
        let given = all.map(|subject| match kind {
            "ServiceAccount" => format!("{}/{}", text(subject, "namespace"), text(subject, "name")),
            _ => text(subject, "name").to_owned(),
        });
        Value::from(given.collect::<Vec<_>>().join(", "))
    };
    vec![
        name(binding),
        format!("{}/{}", role("kind"), role("name")).into(),
        age(binding, now),
        subjects("User"),
        subjects("Group"),
        subjects("ServiceAccount"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    fn binding(subject: Value) -> Value {
        let role = json!({"kind": "ClusterRole", "name": "view"});
        let value = json!({"roleRef": role, "subjects": [subject]});
        let mut binding = Object::from_value(value).expect("an object");
        default_api_groups(&mut binding);
        binding.into_value()
    }

    #[test]
    fn people_and_accounts_have_roles() {
        let cases = [
            (json!({"kind": "User", "name": "ann@example.com"}), vec![]),
            (json!({"kind": "ServiceAccount", "name": "a", "namespace": "b"}), vec![]),
            (
                json!({"kind": "ServiceAccount", "name": "a"}),
                vec!["subjects[0].namespace: Required value"],
            ),
            (
                json!({"kind": "ServiceAccount", "name": "a", "namespace": "b", "apiGroup": GROUP}),
                vec![
                    "subjects[0].apiGroup: Unsupported value: \"rbac.authorization.k8s.io\": supported \
                 values: \"\"",
                ],
            ),
            (
                json!({"kind": "Pod", "name": "a"}),
                vec![
                    "subjects[0].kind: Unsupported value: \"Pod\": supported values: \
                 \"ServiceAccount\", \"User\", \"Group\"",
                ],
            ),
        ];
        for (subject, expected) in cases {
            let everywhere =
                |one: &Object, causes: &mut Causes| check(one, &["ClusterRole"], causes);
            assert_eq!(messages(everywhere, binding(subject)), expected);
        }
        let none = messages(|one, causes| check(one, &["Role"], causes), json!({}));
        assert_eq!(none.len(), 3, "a binding has a role: {none:?}");
    }

    #[test]
    fn a_row_tells_role_and_subjects() {
        let account = binding(json!({"kind": "ServiceAccount", "name": "a", "namespace": "b"}));
        assert_eq!(
            shown(&kinds::ROLE_BINDING, account),
            json!(["x", "ClusterRole/view", "5m", "", "", "b/a"])
        );
    }
}
