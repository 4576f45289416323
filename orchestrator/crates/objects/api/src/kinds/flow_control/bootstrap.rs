//! The flow schemas and priority levels that every cluster has, with the values of Kubernetes.

use serde_json::{Value, json};

use crate::user::{AUTHENTICATED, MASTERS, NODES, UNAUTHENTICATED};

/// The name of the schema and the level of `system:masters`.
pub const EXEMPT: &str = "exempt";
/// The name of the schema and the level of requests that match nothing else.
pub const CATCH_ALL: &str = "catch-all";

/// The name and the `spec` of each default object of a kind.
pub type Specs = Vec<(&'static str, Value)>;

/// Whether the default object of this name is fixed. The others are only suggested.
pub fn is_mandatory(name: &str) -> bool {
    matches!(name, EXEMPT | CATCH_ALL)
}

/// The default `PriorityLevelConfigurations`.
pub fn priority_levels() -> Specs {
    let limited = |shares: u32, lendable: u32, response: Value| {
        json!({"type": "Limited", "limited": {
            "nominalConcurrencyShares": shares,
            "lendablePercent": lendable,
            "limitResponse": response,
        }})
    };
    let queue = |queues: u32, hand: u32| {
        let queuing = json!({"queues": queues, "handSize": hand, "queueLengthLimit": 50});
        json!({"type": "Queue", "queuing": queuing})
    };
    let no_shares = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});
    vec![
        (EXEMPT, json!({"type": "Exempt", "exempt": no_shares})),
        ("leader-election", limited(10, 0, queue(16, 4))),
        ("node-high", limited(40, 25, queue(64, 6))),
        ("system", limited(30, 33, queue(64, 6))),
        ("workload-high", limited(40, 50, queue(128, 6))),
        ("workload-low", limited(100, 90, queue(128, 6))),
        ("global-default", limited(20, 50, queue(128, 6))),
        (CATCH_ALL, limited(5, 0, json!({"type": "Reject"}))),
    ]
}

/// The default `FlowSchemas`.
pub fn flow_schemas() -> Specs {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let manager = user("system:kube-controller-manager");
    let scheduler = user("system:kube-scheduler");
    let kube_system = json!({"namespace": "kube-system", "name": "*"});
    let kube_system = json!({"kind": "ServiceAccount", "serviceAccount": kube_system});
    let everybody = [group(UNAUTHENTICATED), group(AUTHENTICATED)];

    let probes = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]});
    let probes = json!({"subjects": everybody, "nonResourceRules": [probes]});
    let elections = json!({
        "subjects": [manager, scheduler, kube_system],
        "resourceRules": [leases(&["get", "create", "update"])],
    });
    let heartbeats = json!({
        "subjects": [group(NODES)],
        "resourceRules": [resources("", &["nodes", "nodes/status"]), leases(&["*"])],
    });
    let accounts = all_of(&[group("system:serviceaccounts")]);

    let by_user = Some("ByUser");
    let by_namespace = Some("ByNamespace");
    let high = |precedence, who| schema(precedence, "workload-high", by_namespace, all_of(&[who]));
    vec![
        (EXEMPT, schema(1, EXEMPT, None, all_of(&[group(MASTERS)]))),
        ("probes", schema(2, EXEMPT, None, probes)),
        ("system-leader-election", schema(100, "leader-election", by_user, elections)),
        ("system-node-high", schema(400, "node-high", by_user, heartbeats)),
        ("system-nodes", schema(500, "system", by_user, all_of(&[group(NODES)]))),
        ("kube-controller-manager", high(800, manager)),
        ("kube-scheduler", high(800, scheduler)),
        ("kube-system-service-accounts", high(900, kube_system)),
        ("service-accounts", schema(9000, "workload-low", by_user, accounts)),
        ("global-default", schema(9900, "global-default", by_user, all_of(&everybody))),
        (CATCH_ALL, schema(10_000, CATCH_ALL, by_user, all_of(&everybody))),
    ]
}

fn schema(precedence: u32, level: &str, distinguisher: Option<&str>, rule: Value) -> Value {
    let mut spec = json!({
        "matchingPrecedence": precedence,
        "priorityLevelConfiguration": {"name": level},
        "rules": [rule],
    });
    if let Some(method) = distinguisher {
        spec["distinguisherMethod"] = json!({"type": method});
    }
    spec
}

/// The rule that matches every request of these subjects.
fn all_of(subjects: &[Value]) -> Value {
    json!({
        "subjects": subjects,
        "resourceRules": [resources("*", &["*"])],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
    })
}

fn resources(group: &str, names: &[&str]) -> Value {
    json!({
        "verbs": ["*"], "apiGroups": [group], "resources": names,
        "namespaces": ["*"], "clusterScope": true,
    })
}

fn leases(verbs: &[&str]) -> Value {
    json!({
        "verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
        "namespaces": ["*"],
    })
}
