//! The row of a Service: where it listens.

use serde_json::Value;

use crate::LabelSelector;
use crate::object::Object;
use crate::table::{Layout, age, column, joined, name, or_none, texts, wide};

pub(super) const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Type"),
        column("Cluster-IP"),
        column("External-IP"),
        column("Port(s)"),
        column("Age"),
        wide("Selector"),
    ],
    cells: |object, now| {
        let selector = object.get("/spec/selector").map(LabelSelector::from_map);
        vec![
            name(object),
            object.text("/spec/type").unwrap_or("").into(),
            or_none(object.text("/spec/clusterIP")),
            external_ip(object),
            service_ports(object),
            age(object, now),
            or_none(selector.map(|selector| selector.to_text()).as_deref()),
        ]
    },
};

fn external_ip(service: &Object) -> Value {
    let mut addresses = texts(service.items("/spec/externalIPs"));
    match service.text("/spec/type") {
        Some("ExternalName") => or_none(service.text("/spec/externalName")),
        Some("LoadBalancer") => {
            let given =
                service.items("/status/loadBalancer/ingress").iter().filter_map(|ingress| {
                    ingress
                        .get("ip")
                        .or_else(|| ingress.get("hostname"))?
                        .as_str()
                        .map(str::to_owned)
                });
            let mut all: Vec<String> = given.collect();
            all.append(&mut addresses);
            joined(&all, "<pending>")
        }
        _ => joined(&addresses, "<none>"),
    }
}

fn service_ports(service: &Object) -> Value {
    let port = |port: &Value| {
        let number = port.get("port").and_then(Value::as_i64).unwrap_or(0);
        let protocol = port.get("protocol").and_then(Value::as_str).unwrap_or("TCP");
        match port.get("nodePort").and_then(Value::as_i64).filter(|node| *node > 0) {
            Some(node) => format!("{number}:{node}/{protocol}"),
            None => format!("{number}/{protocol}"),
        }
    };
    let ports: Vec<String> = service.items("/spec/ports").iter().map(port).collect();
    joined(&ports, "<none>")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;
    use crate::table::shown;

    #[test]
    fn services_tell_where_they_listen() {
        let node_port = json!({"spec": {
            "type": "NodePort", "clusterIP": "10.96.0.9", "selector": {"app": "web"},
            "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}],
        }});
        assert_eq!(
            shown(&kinds::SERVICE, node_port),
            json!(["x", "NodePort", "10.96.0.9", "<none>", "80:30080/TCP,53/UDP", "5m", "app=web"])
        );
        let balanced = json!({"spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.9"}});
        assert_eq!(shown(&kinds::SERVICE, balanced)[3], "<pending>");
        let external = json!({"spec": {"type": "ExternalName", "externalName": "a.b"}});
        assert_eq!(
            shown(&kinds::SERVICE, external),
            json!(["x", "ExternalName", "<none>", "a.b", "<none>", "5m", "<none>"])
        );
    }
}
