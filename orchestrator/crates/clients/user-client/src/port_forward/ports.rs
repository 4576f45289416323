//! The ports that an argument `[LOCAL:]REMOTE` of `port-forward` means. Pure.

use anyhow::{Context as _, Result, ensure};
use object_model::Object;
use serde_json::Value;

/// The local port, which is 0 for any, and the pod's. With a Service, `REMOTE` is one of its ports.
pub fn resolve(word: &str, pod: &Object, service: Option<&Object>) -> Result<(u16, u16)> {
    let (local, remote) = word.split_once(':').map_or((None, word), |(a, b)| (Some(a), b));
    ensure!(!remote.is_empty(), "remote port cannot be empty");
    let (outer, inner) = match service {
        Some(service) => of_service(remote, service, pod)?,
        None => of_pod(remote, pod).map(|port| (port, port))?,
    };
    ensure!(inner > 0, "remote port must be > 0");
    let local = match local {
        None => outer,
        Some("") => 0,
        Some(local) => {
            local.parse().with_context(|| format!("error parsing local port '{local}'"))?
        }
    };
    Ok((local, inner))
}

/// The Service's port, and the pod's behind it.
fn of_service(word: &str, service: &Object, pod: &Object) -> Result<(u16, u16)> {
    let name = service.name();
    let ports = Vec::from_iter(service.items("/spec/ports"));
    let port = find(word, &ports, "port")?.with_context(|| match word.parse::<u16>() {
        Ok(number) => format!("Service {name} does not have a service port {number}"),
        Err(_) => format!("Service '{name}' does not have a named port '{word}'"),
    })?;
    let own = number(&port["port"]);
    let target = match &port["targetPort"] {
        // The clients of a headless Service connect to its pods directly.
        _ if service.text("/spec/clusterIP") == Some("None") => own,
        Value::String(name) => of_pod(name, pod)?,
        Value::Null => own,
        target => number(target),
    };
    Ok((own, target))
}

/// A pod need not declare the ports that it listens on.
fn of_pod(word: &str, pod: &Object) -> Result<u16> {
    let mut ports = Vec::new();
    for container in pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers")) {
        ports.extend(container["ports"].as_array().into_iter().flatten());
    }
    let declared = find(word, &ports, "containerPort")?.map(|port| number(&port["containerPort"]));
    let port = declared.or_else(|| word.parse().ok());
    port.with_context(|| format!("Pod '{}' does not have a named port '{word}'", pod.name()))
}

/// The TCP port with this name, or with this number in `field`.
fn find<'a>(word: &str, ports: &[&'a Value], field: &str) -> Result<Option<&'a Value>> {
    let mut named = ports.to_vec();
    named.retain(|port| port["name"] == word || word.parse() == Ok(number(&port[field])));
    let tcp = named.iter().find(|port| port["protocol"].as_str().is_none_or(|name| name == "TCP"));
    ensure!(tcp.is_some() || named.is_empty(), "UDP protocol is not supported for {word}");
    Ok(tcp.copied())
}

fn number(port: &Value) -> u16 {
    port.as_u64().and_then(|port| port.try_into().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_services_port_leads_to_that_of_its_pod() {
        let object = |spec| Object::from_value(json!({"spec": spec})).expect("an object");
        let pod = object(json!({"containers": [{"ports": [
            {"name": "web", "containerPort": 8080}, {"containerPort": 53, "protocol": "UDP"},
        ]}]}));
        let service = object(json!({"ports": [
            {"name": "http", "port": 80, "targetPort": "web"},
            {"port": 53, "protocol": "UDP", "targetPort": 53},
            {"port": 53, "protocol": "TCP", "targetPort": 5353},
        ]}));
        for (word, of_pod, of_service) in [
            ("80", Some((80, 80)), Some((80, 8080))),
            ("http", None, Some((80, 8080))),
            (":web", Some((0, 8080)), None),
            ("1053:53", None, Some((1053, 5353))),
            ("1:0", None, None),
            ("1:", None, None),
            ("x:80", None, None),
            ("70000", None, None),
        ] {
            assert_eq!(resolve(word, &pod, None).ok(), of_pod, "{word}");
            assert_eq!(resolve(word, &pod, Some(&service)).ok(), of_service, "{word}");
        }
    }
}
