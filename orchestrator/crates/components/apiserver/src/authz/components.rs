//! Fixed permissions of the cluster's own components, independent of RBAC: no change of a role can
//! lock a component out.

use api::rbac::Attributes;
use registry::Actor;

/// A rule: these verbs on these resources, each `group/resource[/subresource]`.
struct Rule {
    verbs: &'static [&'static str],
    resources: &'static [&'static str],
}

const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "update", "patch", "delete"];

const SCHEDULER: &[Rule] = &[
    Rule {
        verbs: READ,
        resources: &[
            "/pods",
            "/nodes",
            "/namespaces",
            "/services",
            "apps/replicasets",
            "coordination.k8s.io/leases",
        ],
    },
    Rule { verbs: &["create"], resources: &["/pods/binding", "/bindings"] },
    Rule { verbs: &["update", "patch"], resources: &["/pods/status"] },
    Rule { verbs: &["delete"], resources: &["/pods"] },
    Rule { verbs: &["create", "update", "patch"], resources: &["/events"] },
    Rule { verbs: &["create", "update"], resources: &["coordination.k8s.io/leases"] },
];

const CONTROLLER_MANAGER: &[Rule] = &[
    Rule { verbs: READ, resources: &["*"] },
    Rule {
        verbs: WRITE,
        resources: &[
            "/pods",
            "/configmaps",
            "/serviceaccounts",
            "/events",
            "/nodes",
            "/namespaces",
            "discovery.k8s.io/endpointslices",
            "apps/replicasets",
            "coordination.k8s.io/leases",
        ],
    },
    Rule {
        verbs: &["update", "patch"],
        resources: &[
            "/pods/status",
            "/nodes/status",
            "/namespaces/status",
            "/namespaces/finalize",
            "/services/status",
            "apps/deployments",
            "apps/deployments/status",
            "apps/deployments/scale",
            "apps/replicasets/status",
            "apps/replicasets/scale",
        ],
    },
    // The garbage collector deletes dependants of any kind.
    Rule { verbs: &["delete", "deletecollection", "patch", "update"], resources: &["*"] },
];

const PROXY: &[Rule] = &[
    Rule {
        verbs: READ,
        resources: &[
            "/services",
            "discovery.k8s.io/endpointslices",
            "/nodes",
            "networking.k8s.io/servicecidrs",
        ],
    },
    Rule { verbs: &["create", "patch"], resources: &["/events"] },
];

/// Whether the user is a component, and this is part of its work.
pub(super) fn allowed(user: &Actor, attributes: &Attributes<'_>) -> bool {
    if attributes.path.is_some() {
        return false;
    }
    match user.user.as_str() {
        "system:kube-scheduler" => any(SCHEDULER, attributes),
        "system:kube-controller-manager" => any(CONTROLLER_MANAGER, attributes),
        "system:kube-proxy" => any(PROXY, attributes),
        _ => false,
    }
}

fn any(rules: &[Rule], attributes: &Attributes<'_>) -> bool {
    let resource = format!("{}/{}", attributes.group, attributes.full_resource());
    // `*` matches no sub-resource: reading all pods must not allow `exec` in them.
    let whole = attributes.subresource.is_empty();
    rules.iter().any(|rule| {
        rule.verbs.contains(&attributes.verb)
            && rule
                .resources
                .iter()
                .any(|allowed| *allowed == resource || (*allowed == "*" && whole))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, groups: &[&str]) -> Actor {
        Actor::new(name, groups)
    }

    fn request<'a>(
        verb: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> Attributes<'a> {
        let (group, resource) = resource.split_once('/').expect("group/resource");
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        Attributes { verb, group, resource, subresource, namespace, name, ..Attributes::default() }
    }

    #[test]
    fn the_table() {
        let scheduler = user("system:kube-scheduler", &[]);
        let controllers = user("system:kube-controller-manager", &[]);
        let nobody = user("jane", &["dev"]);
        let cases = [
            (&scheduler, request("create", "/pods/binding", "a", "p"), true),
            (&scheduler, request("list", "/secrets", "", ""), false),
            (&scheduler, request("create", "/pods", "a", "p"), false),
            (&controllers, request("create", "/pods", "a", ""), true),
            (&controllers, request("update", "apps/deployments/status", "a", "d"), true),
            (&controllers, request("create", "/pods/exec", "a", "p"), false),
            (&controllers, request("get", "/pods/exec", "a", "p"), false),
            (&controllers, request("get", "/secrets", "a", "s"), true),
            (&nobody, request("list", "/pods", "default", ""), false),
        ];
        for (user, attributes, expected) in cases {
            assert_eq!(allowed(user, &attributes), expected, "{} {attributes:?}", user.user);
        }
    }
}
