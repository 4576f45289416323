//! Finds the add-ons that do the job of a built-in part, and names the flag that turns that part off.
//! Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use api::Object;
use api::validate::error::list;
use join::Addon;

use crate::status::{Health, Line};

pub(crate) const SUBJECT: &str = "add-ons";

/// The end of an image's name, and the part whose job it does.
const PROGRAMS: [(&str, Addon); 8] = [
    ("metallb/controller", Addon::ServiceLb),
    ("kube-vip-cloud-provider", Addon::ServiceLb),
    ("purelb/allocator", Addon::ServiceLb),
    ("cloud-controller-manager", Addon::CloudController),
    ("local-path-provisioner", Addon::LocalStorage),
    ("/kube-proxy", Addon::KubeProxy),
    ("/kube-router", Addon::NetworkPolicy),
    ("/kube-network-policies", Addon::NetworkPolicy),
];
/// These enforce policies only for the pods that they connect. Beside the built-in network, each node
/// reports their unused configuration.
const NETWORK_PLUGINS: [&str; 4] =
    ["calico/node", "cilium/cilium", "/antrea-agent-ubuntu", "/kube-ovn"];
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// The objects that show a counterpart of a built-in part.
#[derive(Default)]
pub(crate) struct Counterparts {
    /// The first sign for each part.
    found: BTreeMap<Addon, String>,
    other_ingress_class: Option<String>,
    /// A LoadBalancer Service for port 80 or 443 without an address.
    waiting_service: Option<String>,
    uninitialized_node: Option<String>,
    network_plugin: Option<String>,
    network_policy: Option<String>,
}

impl Counterparts {
    /// Looks at a Deployment, DaemonSet, Service, IngressClass, NetworkPolicy, ConfigMap or Node.
    pub(crate) fn note(&mut self, object: &Object) {
        let name = format!("{} {}", object.kind(), object.key());
        match object.kind() {
            "Deployment" | "DaemonSet" => self.note_workload(object, &name),
            "Service" => self.note_service(object, name),
            "IngressClass"
                if object.text("/spec/controller") != Some("orchestrator.local/ingress") =>
            {
                self.other_ingress_class = Some(name);
            }
            "NetworkPolicy" => self.network_policy = Some(name),
            "ConfigMap" if object.text("/data/kube-proxy-replacement") == Some("true") => {
                self.add(Addon::KubeProxy, format!("{name} has Cilium serve Services"));
            }
            "Node"
                if object
                    .items("/spec/taints")
                    .iter()
                    .any(|taint| taint["key"] == UNINITIALIZED) =>
            {
                self.uninitialized_node = Some(name);
            }
            _ => {}
        }
    }

    fn note_workload(&mut self, workload: &Object, name: &str) {
        for container in workload.items("/spec/template/spec/containers") {
            let image = container["image"].as_str().unwrap_or_default();
            let repository = repository(image);
            let sign = || format!("{name} runs {repository}");
            for (_, addon) in PROGRAMS.iter().filter(|(end, _)| repository.ends_with(end)) {
                self.add(*addon, sign());
            }
            if list(&container["args"]).contains(&Value::from("--run-service-proxy=true")) {
                self.add(Addon::KubeProxy, sign());
            }
            if NETWORK_PLUGINS.iter().any(|end| repository.ends_with(end)) {
                self.network_plugin = Some(sign());
            }
        }
    }

    fn note_service(&mut self, service: &Object, name: String) {
        let spec = &service["spec"];
        if name == "Service kube-system/kube-dns" && spec["selector"].is_object() {
            return self.add(Addon::Dns, format!("{name} leads to other DNS servers"));
        }
        if spec["type"] != "LoadBalancer" || spec["loadBalancerClass"].is_string() {
            return;
        }

        let is_web = |port: &Value| port["port"] == 80 || port["port"] == 443;
        match service.items("/status/loadBalancer/ingress").first() {
            // The built-in balancer lists the ports that it has granted.
            Some(address) if !address["ports"].is_array() => {
                self.add(
                    Addon::ServiceLb,
                    format!("{name} has its address from another controller"),
                );
            }
            None if list(&spec["ports"]).iter().any(is_web) => self.waiting_service = Some(name),
            _ => {}
        }
    }

    fn add(&mut self, addon: Addon, sign: String) {
        self.found.entry(addon).or_insert(sign);
    }

    /// A warning for each part that runs beside its counterpart.
    pub(crate) fn lines(mut self, disabled: &BTreeSet<Addon>) -> Vec<Line> {
        if let Some((class, service)) =
            self.other_ingress_class.take().zip(self.waiting_service.take())
        {
            self.add(
                Addon::Ingress,
                format!("{class} is another controller's, and {service} waits for its ports"),
            );
        }

        if disabled.contains(&Addon::Network)
            && let Some(sign) = self.network_plugin.take()
        {
            self.add(Addon::NetworkPolicy, sign);
        }

        let mut lines = Vec::new();
        if disabled.contains(&Addon::NetworkPolicy)
            && !self.found.contains_key(&Addon::NetworkPolicy)
            && let Some(policy) = &self.network_policy
        {
            let text = format!(
                "{policy} may have no effect: network-policy is in --disable, and no known program \
                 enforces policies on this pod network"
            );
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        for (addon, sign) in self.found.iter().filter(|(addon, _)| !disabled.contains(addon)) {
            let text = format!(
                "{sign}, while the built-in part is on; to turn it off, add {addon} to --disable on a \
                 master, and restart that master"
            );
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        if let Some(node) = self.uninitialized_node {
            let text = format!(
                "{node} takes no new pods until a cloud's controller has initialized it; install one, \
                 or take cloud-controller out of --disable"
            );
            lines.push(Health::Warning.line(SUBJECT, text));
        }
        lines
    }
}

/// An image's name without its tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(objects: &[Value], disabled: &[Addon]) -> Vec<String> {
        let mut found = Counterparts::default();
        for object in objects {
            found.note(&Object::from_value(object.clone()).unwrap());
        }
        let lines = found.lines(&disabled.iter().copied().collect());
        lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn a_counterpart_is_named_until_the_built_in_part_is_off() {
        let deployment = |image: &str| {
            [json!({"kind": "Deployment", "metadata": {"namespace": "a", "name": "b"},
                "spec": {"template": {"spec": {"containers": [{"image": image}]}}}})]
        };
        let metallb = deployment("mirror.test:5000/metallb/controller:v0.16.2@sha256:00");
        let [line] = &lines(&metallb, &[])[..] else { panic!("one line") };
        assert!(line.starts_with("Deployment a/b runs") && line.contains("servicelb to --disable"));
        assert!(lines(&metallb, &[Addon::ServiceLb]).is_empty());
        assert!(lines(&deployment("a.test/kube-rbac-proxy"), &[]).is_empty());
    }

    #[test]
    fn policies_are_left_only_to_a_plugin_that_connects_the_pods() {
        let objects = [
            json!({"kind": "DaemonSet", "metadata": {"name": "calico"},
                "spec": {"template": {"spec": {"containers": [{"image": "quay.io/calico/node"}]}}}}),
            json!({"kind": "NetworkPolicy", "metadata": {"name": "deny"}}),
        ];
        assert!(lines(&objects, &[]).is_empty());
        assert!(lines(&objects, &[Addon::NetworkPolicy])[0].contains("may have no effect"));
        assert!(lines(&objects, &[Addon::Network])[0].contains("add network-policy"));
        assert!(lines(&objects, &[Addon::Network, Addon::NetworkPolicy]).is_empty());
    }

    #[test]
    fn another_ingress_controller_is_named_only_if_it_waits_for_the_ports() {
        let class = json!({"kind": "IngressClass", "metadata": {"name": "traefik"}, "spec": {}});
        let service = json!({"kind": "Service", "metadata": {"namespace": "a", "name": "b"},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 443}]}});
        let both = [class, service];
        assert!(lines(&both[..1], &[]).is_empty() && lines(&both[1..], &[]).is_empty());
        assert!(lines(&both, &[])[0].contains("add ingress to --disable"));
    }
}
