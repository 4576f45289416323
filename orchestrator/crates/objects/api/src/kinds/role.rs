//! Roles and `ClusterRoles`: sets of RBAC rules, for one namespace or the whole cluster.

use serde_json::Value;

use crate::object::Object;
use crate::table::{CREATED, Layout};
use crate::validate::error::{Causes, Path, items};
use crate::validate::{Limits, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// The RBAC API group, which `roleRef` and subjects name too.
pub(super) const GROUP: &str = "rbac.authorization.k8s.io";

/// The strategy of `Role`.
pub(super) struct Roles;

impl KindStrategy for Roles {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "Role", "roles")
    }
}

impl Scheme for Roles {
    fn set_defaults(&self, role: &mut Object) {
        show_rules(role);
    }
}

impl UpdateStrategy for Roles {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for Roles {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, role: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        rules(role, true, causes);
    }
}

impl TableConvertor for Roles {
    fn layout(&self) -> Layout {
        CREATED
    }
}

impl_defaults!(Roles: CreateStrategy, DeleteStrategy, Allocation);

/// The strategy of `ClusterRole`, which covers all namespaces and cluster-scoped resources.
pub(super) struct ClusterRoles;

impl KindStrategy for ClusterRoles {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "ClusterRole", "clusterroles").cluster_scoped()
    }
}

impl Scheme for ClusterRoles {
    fn set_defaults(&self, role: &mut Object) {
        show_rules(role);
    }
}

impl UpdateStrategy for ClusterRoles {
    fn allow_create_on_update(&self) -> bool {
        true
    }
}

impl Validation for ClusterRoles {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, role: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        rules(role, false, causes);
        let Some(aggregation) = role.get("/aggregationRule") else { return };
        let path = Path::root("aggregationRule");
        if role.items("/aggregationRule/clusterRoleSelectors").is_empty() {
            let why = "at least one clusterRoleSelector required if aggregationRule is non-nil";
            causes.required(&path.child("clusterRoleSelectors"), why);
        }
        for (path, selector) in items(aggregation, "clusterRoleSelectors", &path) {
            let count = causes.count();
            meta::selector(selector, &path, causes);
            if causes.count() > count {
                causes.invalid(&path, Value::Null, "invalid label selector.");
            }
        }
    }
}

impl TableConvertor for ClusterRoles {
    fn layout(&self) -> Layout {
        CREATED
    }
}

impl_defaults!(ClusterRoles: CreateStrategy, DeleteStrategy, Allocation);

/// A role without rules has an explicit `rules: null`.
fn show_rules(role: &mut Object) {
    role.content_mut().entry("rules").or_insert(Value::Null);
}

fn rules(role: &Object, within_namespace: bool, causes: &mut Causes) {
    for (nth, rule) in role.items("/rules").iter().enumerate() {
        let path = Path::root("rules").item(nth);
        let has = |field: &str| {
            rule.get(field).and_then(Value::as_array).filter(|all| !all.is_empty()).is_some()
        };
        if !has("verbs") {
            causes.required(&path.child("verbs"), "");
        }
        if !has("nonResourceURLs") {
            if !has("apiGroups") {
                let why = "resource rules must supply at least one api group";
                causes.required(&path.child("apiGroups"), why);
            }
            if !has("resources") {
                let why = "resource rules must supply at least one resource";
                causes.required(&path.child("resources"), why);
            }
            continue;
        }
        let field = path.child("nonResourceURLs");
        let urls = &rule["nonResourceURLs"];
        if within_namespace {
            let why = "namespaced rules cannot apply to non-resource URLs";
            causes.invalid(&field, urls.clone(), why);
        }
        if ["apiGroups", "resources", "resourceNames"].into_iter().any(has) {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            causes.invalid(&field, urls.clone(), why);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::testing::messages;

    #[test]
    fn a_rule_is_about_objects_or_paths() {
        let errors = |rule: Value, within| {
            messages(|role, causes| rules(role, within, causes), json!({"rules": [rule]}))
        };
        let pods = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]});
        let paths = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz"]});
        assert!(errors(pods, true).is_empty() && errors(paths.clone(), false).is_empty());
        assert_eq!(
            errors(paths, true),
            ["rules[0].nonResourceURLs: Invalid value: [\"/healthz\"]: namespaced rules cannot \
              apply to non-resource URLs"]
        );
        assert_eq!(
            errors(json!({}), true),
            [
                "rules[0].verbs: Required value",
                "rules[0].apiGroups: Required value: resource rules must supply at least one api \
                 group",
                "rules[0].resources: Required value: resource rules must supply at least one \
                 resource",
            ]
        );
        let both = json!({"verbs": ["get"], "nonResourceURLs": ["/"], "resources": ["pods"]});
        assert_eq!(errors(both, false).len(), 1);
    }
}
