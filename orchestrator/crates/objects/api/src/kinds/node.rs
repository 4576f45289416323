//! Nodes: machines that run pods.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{pod, resource_quota};
use crate::defaults::ensure;
use crate::object::Object;
use crate::table::{Layout, age, column, joined, name, or_none, wide};
use crate::validate::error::{Causes, Path, entries, items, list, strings, text};
use crate::validate::{Limits, ip, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// The name of the built-in cloud provider, and the scheme of its provider IDs.
pub const BUILT_IN_PROVIDER: &str = "orchestrator";
/// The kubelet's own addresses, on a Node whose `status.addresses` a cloud's controller writes.
pub const PROVIDED_NODE_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// The annotation of a Node that lists the `ExternalIP`s at which it accepts connections. Any other
/// `ExternalIP` is only the source address that its NAT gives it.
pub const PUBLIC_IP: &str = "orchestrator.local/public-ip";

pub(super) struct Nodes;

impl KindStrategy for Nodes {
    fn resource(&self) -> Resource {
        Resource::new("", "Node", "nodes")
            .short("no")
            .cluster_scoped()
            .stored_at("minions")
            .with_status()
            .with_proxy("NodeProxyOptions")
    }
}

impl Scheme for Nodes {
    fn set_defaults(&self, node: &mut Object) {
        let spec = ensure(node.content_mut(), "spec");
        spec.remove("configSource");
        // Where the two disagree the older field wins, which is all that older clients know.
        match (spec.get("podCIDR").cloned(), spec.get("podCIDRs").map(|all| all[0].clone())) {
            (Some(one), first) if first.as_ref() != Some(&one) => {
                drop(spec.insert("podCIDRs".into(), json!([one])))
            }
            (None, Some(first)) => drop(spec.insert("podCIDR".into(), first)),
            _ => {}
        }
        for amounts in ["capacity", "allocatable"] {
            pod::round(ensure(node.content_mut(), "status"), amounts);
        }
        if let Some(capacity) = node.get("/status/capacity").cloned()
            && node.get("/status/allocatable").is_none()
        {
            node.set("/status/allocatable", capacity);
        }
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[("spec.unschedulable", "/spec/unschedulable")]
    }
}

impl CreateStrategy for Nodes {
    /// A kubelet registers its node with a status, which is kept.
    fn initial_status(&self, _: &Object) -> Option<Value> {
        None
    }
}

impl DeleteStrategy for Nodes {
    fn ends_node_binding(&self) -> bool {
        true
    }
}

impl Validation for Nodes {
    fn validate(&self, node: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(node, causes);
        check_status(node, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        let old = &before["spec"];
        let new = &after["spec"];
        let path = Path::root("spec");
        let changed = |field: &str| !old[field].is_null() && old[field] != new[field];

        // Unlike upstream, a second family may be appended: a cluster can turn dual stack on.
        let ranges = list(&new["podCIDRs"]);
        let adds_family = ranges.starts_with(list(&old["podCIDRs"]))
            && ip::one_per_family(&Vec::from_iter(ranges.iter().filter_map(Value::as_str)));
        if changed("podCIDRs") && !adds_family {
            let why = "node updates may not change podCIDR except from \"\" to valid";
            causes.forbidden(&path.child("podCIDRs"), why);
        }
        // Unlike upstream, the built-in provider's ID may go, so that a cloud can adopt the node.
        let provider = before.text("/spec/providerID").and_then(|id| id.split_once("://"));
        if changed("providerID") && provider.is_none_or(|(name, _)| name != BUILT_IN_PROVIDER) {
            let verb = if new["providerID"].is_null() { "cleared" } else { "modified" };
            causes.invalid(
                &path.child("providerID"),
                Value::Null,
                &format!("field cannot be {verb} once set"),
            );
        }
        if old["externalID"] != new["externalID"] {
            causes.forbidden(&path.child("externalID"), "may not be updated");
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        check_status(after, causes);
        causes.unique(&after["status"], "addresses", &Path::root("status"), &[]);
    }

    fn spec_warnings(&self, node: &Object) -> Vec<String> {
        let unused = "spec.externalID: this field is deprecated, and is unused by Kubernetes";
        let ranges = strings(&node["spec"], "podCIDRs", &Path::root("spec"));
        let ranges = ranges.flat_map(|(path, range)| ip::range_warnings(path.as_str(), range));
        node.get("/spec/externalID").map(|_| unused.into()).into_iter().chain(ranges).collect()
    }
}

impl TableConvertor for Nodes {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Nodes: UpdateStrategy, Allocation);

fn check(node: &Object, causes: &mut Causes) {
    let (spec, path, mut seen) = (&node["spec"], Path::root("spec"), BTreeSet::new());
    // Upstream reports taints under `metadata`.
    for (path, taint) in items(spec, "taints", &Path::root("metadata")) {
        causes.format(taint, "key", &path, names::qualified_name);
        causes.format(taint, "value", &path, |value| names::joined(value, names::label_value, ";"));
        let effect = text(taint, "effect");
        causes.one_of(
            &path.child("effect"),
            effect,
            &["NoSchedule", "PreferNoSchedule", "NoExecute"],
        );
        if !seen.insert((text(taint, "key"), effect)) {
            causes.duplicate(&path, taint.clone());
            causes.explain("taints must be unique by key and effect pair");
        }
    }
    causes.format_each(spec, "podCIDRs", &path, ip::range);
    let ranges: Vec<&str> = list(&spec["podCIDRs"]).iter().filter_map(Value::as_str).collect();
    if !ip::one_per_family(&ranges) {
        causes.invalid_field(
            spec,
            "podCIDRs",
            &path,
            "may specify no more than one CIDR for each IP family",
        );
    }
}

fn check_status(node: &Object, causes: &mut Causes) {
    let (status, path) = (&node["status"], Path::root("status"));
    for field in ["capacity", "allocatable"] {
        for (name, amount) in entries(status, field) {
            resource_quota::amount(name, amount, &path.child(field).child(name), causes);
        }
    }
    causes.format_each(status, "declaredFeatures", &path, feature_name);
    let mut last = None;
    for (path, feature) in strings(status, "declaredFeatures", &path) {
        match last.replace(feature) {
            Some(last) if last == feature => causes.duplicate(&path, feature),
            Some(last) if last > feature => {
                causes.invalid(&path, feature, "list must be sorted alphabetically")
            }
            _ => {}
        }
    }
}

fn feature_name(name: &str) -> Vec<String> {
    let is_word = |word: &str| {
        word.starts_with(char::is_alphabetic)
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let why = if name.len() > names::SUBDOMAIN_MAX {
        "must be no more than 253 characters"
    } else if !name.starts_with(char::is_uppercase) || !name.split('/').all(is_word) {
        "must start with an UpperCamelCase segment, with subsequent segments separated by '/' \
         (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and \
         slashes"
    } else {
        return Vec::new();
    };
    vec![format!("invalid feature name {name:?}: {why}")]
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Status"),
        column("Roles"),
        column("Age"),
        column("Version"),
        wide("Internal-IP"),
        wide("External-IP"),
        wide("OS-Image"),
        wide("Kernel-Version"),
        wide("Container-Runtime"),
    ],
    cells: |object, now| {
        let info = |field: &str| object.text(&format!("/status/nodeInfo/{field}"));
        let unknown = |text: Option<&str>| -> Value {
            text.filter(|text| !text.is_empty()).unwrap_or("<unknown>").into()
        };
        let mut kernel =
            info("kernelVersion").filter(|text| !text.is_empty()).unwrap_or("<unknown>").to_owned();
        kernel.extend(
            info("architecture").filter(|text| !text.is_empty()).map(|text| format!(" ({text})")),
        );
        vec![
            name(object),
            node_status(object).into(),
            joined(&roles(object), "<none>"),
            age(object, now),
            info("kubeletVersion").unwrap_or("").into(),
            or_none(node_address(object, "InternalIP")),
            or_none(node_address(object, "ExternalIP")),
            unknown(info("osImage")),
            kernel.into(),
            unknown(info("containerRuntimeVersion")),
        ]
    },
};

fn node_status(node: &Object) -> String {
    let ready = node.condition("Ready").map(|condition| condition["status"] == "True");
    let word = match ready {
        Some(true) => "Ready",
        Some(false) => "NotReady",
        None => "Unknown",
    };
    let closed = node.flag("/spec/unschedulable");
    if closed { format!("{word},SchedulingDisabled") } else { word.into() }
}

fn roles(node: &Object) -> Vec<String> {
    let role = |(key, value): (&str, &str)| match key.strip_prefix("node-role.kubernetes.io/") {
        Some(role) if !role.is_empty() => Some(role.to_owned()),
        None if key == "kubernetes.io/role" && !value.is_empty() => Some(value.to_owned()),
        _ => None,
    };
    let mut roles: Vec<String> = node.labels().filter_map(role).collect();
    roles.sort();
    roles.dedup();
    roles
}

fn node_address<'a>(node: &'a Object, kind: &str) -> Option<&'a str> {
    let all = node.items("/status/addresses").iter();
    let mut found = all.filter(|address| address["type"] == kind);
    found.next()?.get("address")?.as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;
    use crate::table::shown;

    #[test]
    fn nodes_tell_state_roles_and_address() {
        let node = json!({
            "metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}},
            "spec": {"unschedulable": true},
            "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
                "nodeInfo": {"kubeletVersion": "v1", "osImage": "Debian", "kernelVersion": "6",
                    "containerRuntimeVersion": "r"},
            },
        });
        assert_eq!(
            shown(&kinds::NODE, node),
            json!([
                "x",
                "Ready,SchedulingDisabled",
                "control-plane",
                "5m",
                "v1",
                "10.0.0.1",
                "<none>",
                "Debian",
                "6",
                "r"
            ])
        );
    }
}
