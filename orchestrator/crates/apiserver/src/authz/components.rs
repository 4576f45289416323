//! What the certificates of the cluster's own components allow, whatever roles say: no change of a
//! role locks one of them out.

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
    Rule { verbs: READ, resources: &["/services", "discovery.k8s.io/endpointslices", "/nodes"] },
    Rule { verbs: &["create", "patch"], resources: &["/events"] },
];

/// Whether the user is a component, and this is part of its work.
pub(super) fn allowed(user: &Actor, wanted: &Attributes<'_>) -> bool {
    if wanted.path.is_some() {
        return false;
    }
    match user.user.as_str() {
        "system:kube-scheduler" => any(SCHEDULER, wanted),
        "system:kube-controller-manager" => any(CONTROLLER_MANAGER, wanted),
        "system:kube-proxy" => any(PROXY, wanted),
        _ => false,
    }
}

fn any(rules: &[Rule], wanted: &Attributes<'_>) -> bool {
    let resource = format!("{}/{}", wanted.group, wanted.full_resource());
    // `*` is every resource and no part of one: reading all pods is not running a command in them.
    let whole = wanted.subresource.is_empty();
    rules.iter().any(|rule| {
        rule.verbs.contains(&wanted.verb)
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

    fn ask<'a>(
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
            (&scheduler, ask("create", "/pods/binding", "a", "p"), true),
            (&scheduler, ask("list", "/secrets", "", ""), false),
            (&scheduler, ask("create", "/pods", "a", "p"), false),
            (&controllers, ask("create", "/pods", "a", ""), true),
            (&controllers, ask("update", "apps/deployments/status", "a", "d"), true),
            (&controllers, ask("create", "/pods/exec", "a", "p"), false),
            (&controllers, ask("get", "/pods/exec", "a", "p"), false),
            (&controllers, ask("get", "/secrets", "a", "s"), true),
            (&nobody, ask("list", "/pods", "default", ""), false),
        ];
        for (user, wanted, expected) in cases {
            assert_eq!(allowed(user, &wanted), expected, "{} {wanted:?}", user.user);
        }
    }
}
