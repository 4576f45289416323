//! The variables by which containers find Services: `REDIS_SERVICE_HOST` and its relatives.

use std::collections::BTreeMap;

use api::ip::join_host_port;
use controller_runtime::view::{Service, ServicePort};

/// The variables of `services`. Of two with the same name, the last wins.
pub fn variables<'a>(services: impl IntoIterator<Item = &'a Service>) -> BTreeMap<String, String> {
    let reachable = services.into_iter().filter(|service| has_address(service));
    reachable.flat_map(of_service).collect()
}

/// Whether a Service has a cluster IP and a port. Headless and ExternalName Services have no such
/// IP.
fn has_address(service: &Service) -> bool {
    !matches!(service.spec.cluster_ip.as_str(), "" | "None") && !service.spec.ports.is_empty()
}

fn of_service(service: &Service) -> Vec<(String, String)> {
    let address = &service.spec.cluster_ip;
    let name = env_name(&service.meta.name);
    let mut all = vec![(format!("{name}_SERVICE_HOST"), address.clone())];
    for (nth, port) in service.spec.ports.iter().enumerate() {
        if nth == 0 {
            all.push((format!("{name}_SERVICE_PORT"), port.port.to_string()));
            all.push((format!("{name}_PORT"), url(address, port)));
        }
        if !port.name.is_empty() {
            let key = format!("{name}_SERVICE_PORT_{}", env_name(&port.name));
            all.push((key, port.port.to_string()));
        }

        // The variables of Docker's container links, which Kubernetes sets too.
        let prefix = format!("{name}_PORT_{}_{}", port.port, protocol(port).to_uppercase());
        all.push((format!("{prefix}_PROTO"), protocol(port)));
        all.push((format!("{prefix}_PORT"), port.port.to_string()));
        all.push((format!("{prefix}_ADDR"), address.clone()));
        all.push((prefix, url(address, port)));
    }
    all
}

fn env_name(name: &str) -> String {
    name.replace('-', "_").to_uppercase()
}

fn protocol(port: &ServicePort) -> String {
    if port.protocol.is_empty() { "tcp".to_owned() } else { port.protocol.to_lowercase() }
}

fn url(address: &str, port: &ServicePort) -> String {
    format!("{}://{}", protocol(port), join_host_port(address, port.port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn run(services: &[Value]) -> Vec<String> {
        let parse = |value: &Value| serde_json::from_value(value.clone()).expect("a Service");
        let services: Vec<Service> = services.iter().map(parse).collect();
        variables(&services).iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn a_service_is_told_in_all_forms_programs_look_for() {
        let service = json!({"metadata": {"name": "redis-main"}, "spec": {
            "clusterIP": "10.96.0.7",
            "ports": [{"port": 6379}, {"name": "peer-sync", "port": 53, "protocol": "UDP"}]}});
        assert_eq!(
            run(&[service]),
            [
                "REDIS_MAIN_PORT=tcp://10.96.0.7:6379",
                "REDIS_MAIN_PORT_53_UDP=udp://10.96.0.7:53",
                "REDIS_MAIN_PORT_53_UDP_ADDR=10.96.0.7",
                "REDIS_MAIN_PORT_53_UDP_PORT=53",
                "REDIS_MAIN_PORT_53_UDP_PROTO=udp",
                "REDIS_MAIN_PORT_6379_TCP=tcp://10.96.0.7:6379",
                "REDIS_MAIN_PORT_6379_TCP_ADDR=10.96.0.7",
                "REDIS_MAIN_PORT_6379_TCP_PORT=6379",
                "REDIS_MAIN_PORT_6379_TCP_PROTO=tcp",
                "REDIS_MAIN_SERVICE_HOST=10.96.0.7",
                "REDIS_MAIN_SERVICE_PORT=6379",
                "REDIS_MAIN_SERVICE_PORT_PEER_SYNC=53",
            ]
        );
    }

    #[test]
    fn services_without_an_address_are_left_out() {
        let service = |address: &str, ports: Value| {
            let spec = json!({"clusterIP": address, "ports": ports});
            json!({"metadata": {"name": "s"}, "spec": spec})
        };
        let port = json!([{"port": 1}]);
        assert!(run(&[service("None", port.clone()), service("", port)]).is_empty());
        let six = run(&[service("fd00::1", json!([{"port": 1}]))]);
        assert!(six.contains(&"S_PORT=tcp://[fd00::1]:1".to_owned()), "{six:?}");
    }
}
