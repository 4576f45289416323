//! The downward API: fields of a pod and resources of its containers, as text.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ObjectFieldSelector, Pod, ResourceFieldSelector};

use crate::env::{ConfigError, PodContext};
use crate::limits::with_pod_limits;
use api::quantity::Quantity;

/// A field of the pod, for variables and downward API volumes.
pub fn field_value(
    pod: &Pod,
    field: &ObjectFieldSelector,
    context: &PodContext,
) -> Result<String, ConfigError> {
    let path = field.field_path.as_str();
    let meta = &pod.metadata;
    let owned = |text: Option<&String>| text.cloned().unwrap_or_default();

    if let Some((map, key)) = subscript(path) {
        let map = match map {
            "metadata.labels" => &meta.labels,
            "metadata.annotations" => &meta.annotations,
            _ => {
                let message = format!("fieldPath \"{path}\" does not support subscript");
                return Err(ConfigError(message));
            }
        };
        return Ok(owned(map.as_ref().and_then(|map| map.get(key))));
    }

    let spec = pod.spec.as_ref();
    Ok(match path {
        "metadata.name" => owned(meta.name.as_ref()),
        "metadata.namespace" => owned(meta.namespace.as_ref()),
        "metadata.uid" => owned(meta.uid.as_ref()),
        "metadata.labels" => listing(meta.labels.as_ref()),
        "metadata.annotations" => listing(meta.annotations.as_ref()),
        "spec.nodeName" | "spec.host" => context.node_name.clone(),
        "spec.serviceAccountName" => owned(spec.and_then(|s| s.service_account_name.as_ref())),
        "status.hostIP" => primary_ip(&context.host_ip).to_owned(),
        "status.hostIPs" => context.host_ip.clone(),
        "status.podIP" => primary_ip(&context.pod_ip).to_owned(),
        "status.podIPs" => context.pod_ip.clone(),
        _ => return Err(ConfigError(format!("unsupported fieldPath: {path}"))),
    })
}

/// The first of the addresses that a comma separates.
pub fn primary_ip(addresses: &str) -> &str {
    addresses.split_once(',').map_or(addresses, |(primary, _)| primary)
}

/// Splits `a['b']` into `a` and `b`.
fn subscript(path: &str) -> Option<(&str, &str)> {
    path.strip_suffix("']")?.split_once("['").filter(|(map, _)| !map.is_empty())
}

/// A map as the downward API writes it: one `key="value"` per line, without a final newline.
fn listing(map: Option<&BTreeMap<String, String>>) -> String {
    let line = |(key, value): (&String, &String)| format!("{key}={}", quoted(value));
    map.into_iter().flatten().map(line).collect::<Vec<_>>().join("\n")
}

/// Text in the quotes and escapes of a Go string, which readers of these files expect.
fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for char in text.chars() {
        match char {
            '"' | '\\' => out.extend(['\\', char]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x07' => out.push_str("\\a"),
            '\x08' => out.push_str("\\b"),
            '\x0b' => out.push_str("\\v"),
            '\x0c' => out.push_str("\\f"),
            '\0'..' ' | '\x7f' => out.push_str(&format!("\\x{:02x}", u32::from(char))),
            // No other blank is printable in Go's eyes.
            _ if char.is_control() || (char != ' ' && char.is_whitespace()) => {
                out.push_str(&format!("\\u{:04x}", u32::from(char)));
            }
            _ => out.push(char),
        }
    }
    out.push('"');
    out
}

/// A resource of the container that `resource` names. For volumes, which belong to no container.
pub fn resource_value_of(
    pod: &Pod,
    resource: &ResourceFieldSelector,
    context: &PodContext,
) -> Result<String, ConfigError> {
    let name = resource.container_name.as_deref().unwrap_or("");
    let containers = pod
        .spec
        .iter()
        .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let found = containers.into_iter().find(|container| container.name == name);
    let container = found.ok_or_else(|| ConfigError(format!("container {name} not found")))?;
    extract(pod, container, resource, context)
}

/// A resource of the container that `resource` names, or of `container` itself.
pub fn resource_value(
    pod: &Pod,
    container: &Container,
    resource: &ResourceFieldSelector,
    context: &PodContext,
) -> Result<String, ConfigError> {
    match resource.container_name.as_deref() {
        None | Some("") => extract(pod, container, resource, context),
        Some(_) => resource_value_of(pod, resource, context),
    }
}

/// A limit or request, in units of the divisor, rounded up. A missing limit defaults to the pod's,
/// then to the node's allocatable amount.
fn extract(
    pod: &Pod,
    container: &Container,
    resource: &ResourceFieldSelector,
    context: &PodContext,
) -> Result<String, ConfigError> {
    let unsupported =
        || ConfigError(format!("unsupported container resource : {}", resource.resource));
    let (kind, name) = resource.resource.split_once('.').ok_or_else(unsupported)?;

    let container =
        with_pod_limits(container, pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()));
    let resources = container.resources.as_ref();
    let map = match kind {
        "limits" => resources.and_then(|all| all.limits.as_ref()),
        "requests" => resources.and_then(|all| all.requests.as_ref()),
        _ => return Err(unsupported()),
    };
    let allocatable = match name {
        "cpu" => Quantity::from_milli(context.node_cpu_milli),
        "memory" => Quantity::from_units(context.node_memory),
        "ephemeral-storage" => Quantity::from_units(context.node_storage),
        _ if name.starts_with("hugepages-") => Quantity::ZERO,
        _ => return Err(unsupported()),
    };
    let otherwise = if kind == "limits" { allocatable } else { Quantity::ZERO };
    let set = map.and_then(|map| map.get(name)).and_then(|text| Quantity::parse(&text.0));
    let amount = set.filter(|set| !set.is_zero()).unwrap_or(otherwise);

    let divisor = resource.divisor.as_ref().and_then(|text| Quantity::parse(&text.0));
    let divisor =
        divisor.filter(|divisor| !divisor.is_zero()).unwrap_or_else(|| Quantity::from_units(1));
    // Only CPU comes in fractions.
    let (amount, divisor) = match name {
        "cpu" => (amount.milli(), divisor.milli()),
        _ => (amount.units(), divisor.units()),
    };
    let amount = i128::from(amount);
    let divisor = i128::from(divisor.max(1));
    Ok(((amount + divisor - 1) / divisor).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod() -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "labels": {"app": "x", "tier": "a \"b\"\n\u{1}é"}},
            "spec": {
                "containers": [{"name": "c", "resources": {
                    "limits": {"cpu": "1500m", "memory": "100Mi", "hugepages-2Mi": "4Mi"},
                    "requests": {"cpu": "250m"}}}],
                "initContainers": [{"name": "i"}]},
        }))
        .expect("a pod")
    }

    #[test]
    fn fields_read_as_upstream_writes_them() {
        let context = PodContext { node_name: "node".into(), ..PodContext::default() };
        let get = |path: &str| {
            let field = ObjectFieldSelector { field_path: path.into(), ..Default::default() };
            field_value(&pod(), &field, &context).map_err(|error| error.0)
        };
        let table = [
            ("metadata.labels", "app=\"x\"\ntier=\"a \\\"b\\\"\\n\\x01é\""),
            ("metadata.annotations", ""),
            ("metadata.labels['app']", "x"),
            ("metadata.labels['a[b]c']", ""),
            ("spec.nodeName", "node"),
        ];
        for (path, expected) in table {
            assert_eq!(get(path).as_deref(), Ok(expected), "{path}");
        }
        assert_eq!(get("spec.x"), Err("unsupported fieldPath: spec.x".into()));
        assert!(get("spec.x['a']").is_err());
    }

    #[test]
    fn resources_are_divided_and_rounded_up() {
        let context = PodContext {
            node_cpu_milli: 4000,
            node_memory: 1 << 30,
            node_storage: 7,
            ..PodContext::default()
        };
        let get = |container: &str, resource: &str, divisor: &str| {
            let selector = serde_json::from_value(json!({
                "containerName": container, "resource": resource, "divisor": divisor}));
            resource_value_of(&pod(), &selector.expect("a selector"), &context)
                .map_err(|error| error.0)
        };
        let table = [
            ("c", "limits.cpu", "0", "2"),
            ("c", "limits.cpu", "1m", "1500"),
            ("c", "requests.cpu", "1", "1"),
            ("c", "requests.memory", "1Mi", "0"),
            ("c", "limits.memory", "1Mi", "100"),
            ("c", "limits.memory", "1G", "1"),
            ("c", "limits.ephemeral-storage", "1", "7"),
            ("c", "limits.hugepages-2Mi", "1Mi", "4"),
            ("i", "limits.cpu", "1", "4"),
            ("i", "limits.memory", "1Ki", "1048576"),
        ];
        for (container, resource, divisor, expected) in table {
            let found = get(container, resource, divisor);
            assert_eq!(found.as_deref(), Ok(expected), "{container} {resource} / {divisor}");
        }
        assert_eq!(get("no", "limits.cpu", "1"), Err("container no not found".into()));
        assert!(get("c", "limits.gpu", "1").is_err());
    }
}
