//! Defaults of services.

use serde_json::{Value, json};

use crate::defaults::{each, ensure, fill, fill_unset, fill_zero, inner};
use crate::object::Object;

/// The default timeout of `ClientIP` session affinity: three hours.
const AFFINITY_S: i64 = 10_800;

pub(super) fn apply(service: &mut Object) {
    let Some(spec) = inner(service.content_mut(), "spec") else { return };
    fill(spec, "type", "ClusterIP");
    fill(spec, "sessionAffinity", "None");
    if spec["sessionAffinity"] == "None" {
        spec.remove("sessionAffinityConfig");
    } else if spec["sessionAffinity"] == "ClientIP" {
        let client = ensure(ensure(spec, "sessionAffinityConfig"), "clientIP");
        fill(client, "timeoutSeconds", AFFINITY_S);
    }
    let kind = spec["type"].as_str().unwrap_or("").to_owned();
    for port in each(spec, "ports") {
        fill(port, "protocol", "TCP");
        if let Some(number) = port.get("port").and_then(Value::as_i64) {
            fill_zero(port, "targetPort", number);
        }
    }
    let external = spec.get("externalIPs").is_some_and(|all| all != &json!([]));
    if matches!(kind.as_str(), "NodePort" | "LoadBalancer") || (kind == "ClusterIP" && external) {
        fill(spec, "externalTrafficPolicy", "Cluster");
    }
    if kind == "LoadBalancer" {
        fill(spec, "allocateLoadBalancerNodePorts", true);
    }
    if kind != "ExternalName" {
        fill_unset(spec, "internalTrafficPolicy", "Cluster");
    }
    if let Some(balancer) = inner(service.content_mut(), "status")
        .and_then(|status| inner(status, "loadBalancer"))
        .filter(|_| kind == "LoadBalancer")
    {
        each(balancer, "ingress")
            .filter(|ingress| ingress.contains_key("ip"))
            .for_each(|ingress| fill_unset(ingress, "ipMode", "VIP"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_service_is_filled_in_as_kubernetes_does() {
        let ports = json!([
            {"port": 80}, {"port": 81, "targetPort": "web"}, {"port": 82, "targetPort": 0},
        ]);
        let value = json!({"spec": {"ports": ports}});
        let mut service = Object::from_value(value).expect("an object");
        apply(&mut service);
        let expected = json!({"spec": {
        "ports": [
            {"port": 80, "protocol": "TCP", "targetPort": 80},
            {"port": 81, "protocol": "TCP", "targetPort": "web"},
            {"port": 82, "protocol": "TCP", "targetPort": 82},
        ],
        "type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
        }});
        assert_eq!(service.as_value(), &expected);
    }
}
