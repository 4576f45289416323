//! Containers of every list: name, image, ports, environment and mounts.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::volume::descending;
use super::{reference, resources, security};
use crate::kinds::volume_source::no_backsteps;
use crate::validate::error::{Causes, Path, entries, items, list, text};
use crate::validate::names;

/// The parts of the pod that a container's validation depends on.
pub(super) struct PodContext<'a> {
    /// Names of the pod's volumes.
    pub volumes: &'a BTreeMap<&'a str, &'a Value>,
    /// The names of its resource claims.
    pub claims: &'a BTreeSet<&'a str>,
    pub spec: &'a Value,
}

/// Validates a regular, init or ephemeral container.
pub(super) fn check(container: &Value, context: &PodContext<'_>, path: &Path, causes: &mut Causes) {
    let name = text(container, "name");
    if name.is_empty() {
        causes.required(&path.child("name"), "");
    } else {
        causes.invalid_all(&path.child("name"), name, names::dns_label(name));
    }
    if text(container, "image").is_empty() {
        causes.required(&path.child("image"), "");
    }

    causes.supported(
        &path.child("terminationMessagePolicy"),
        container.get("terminationMessagePolicy"),
        &["File", "FallbackToLogsOnError"],
    );

    ports(container, path, causes);
    environment(container, path, causes);
    environment_from(container, path, causes);
    mounts(container, context.volumes, path, causes);
    devices(container, context.volumes, path, causes);

    causes.supported(
        &path.child("imagePullPolicy"),
        container.get("imagePullPolicy"),
        &["Always", "IfNotPresent", "Never"],
    );

    if let Some(requested) = container.get("resources") {
        resources::check(requested, &path.child("resources"), causes);
        resources::claims(requested, context.claims, &path.child("resources"), causes);
    }
    resize_policy(container, context.spec, path, causes);
    security::of_container(container, context.spec["hostUsers"] == false, path, causes);
}

fn ports(container: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (path, port) in items(container, "ports", path) {
        let name = text(port, "name");
        if !name.is_empty() {
            causes.invalid_all(&path.child("name"), name, names::port_name(name));
            if !seen.insert(name) {
                causes.duplicate(&path.child("name"), name);
            }
        }

        match port.get("containerPort").filter(|number| **number != 0) {
            None => causes.required(&path.child("containerPort"), ""),
            number => causes.port(&path.child("containerPort"), number),
        }
        if port.get("hostPort").is_some_and(|number| *number != 0) {
            causes.port(&path.child("hostPort"), port.get("hostPort"));
        }
        let known = ["SCTP", "TCP", "UDP"];
        causes.supported(&path.child("protocol"), port.get("protocol"), &known);
    }
}

/// No two containers that run together may use the same host port.
pub(super) fn check_host_ports(
    container: &Value,
    path: &Path,
    seen: &mut BTreeSet<(String, String, i64)>,
    causes: &mut Causes,
) {
    for (path, port) in items(container, "ports", path) {
        let Some(number) = port.get("hostPort").and_then(Value::as_i64).filter(|n| *n != 0) else {
            continue;
        };
        let key = (text(port, "protocol").to_owned(), text(port, "hostIP").to_owned(), number);
        if !seen.insert(key) {
            let given = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            causes.duplicate(&path.child("hostPort"), given);
        }
    }
}

fn environment(container: &Value, path: &Path, causes: &mut Causes) {
    for (path, variable) in items(container, "env", path) {
        let name = text(variable, "name");
        if name.is_empty() {
            causes.required(&path.child("name"), "");
        } else {
            causes.invalid_all(&path.child("name"), name, names::env_name(name));
        }

        let Some(source) = variable.get("valueFrom") else { continue };
        let path = path.child("valueFrom");
        for (kind, from) in source.as_object().into_iter().flatten() {
            value_source(kind, from, &path.child(kind), causes);
        }

        let sources = source.as_object().map_or(0, serde_json::Map::len);
        if sources == 0 {
            let why = "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, \
                       `secretKeyRef` or `fileKeyRef`";
            causes.invalid(&path, "", why);
        } else if !text(variable, "value").is_empty() {
            causes.invalid(&path, "", "may not be specified when `value` is not empty");
        } else if sources > 1 {
            causes.invalid(&path, "", "may not have more than one field specified at a time");
        }
    }
}

fn value_source(kind: &str, from: &Value, path: &Path, causes: &mut Causes) {
    match kind {
        "fieldRef" => reference::field(from, &reference::IN_VARIABLES, path, causes),
        "resourceFieldRef" => reference::resource(from, false, path, causes),
        "configMapKeyRef" | "secretKeyRef" => {
            let name = text(from, "name");
            let key = text(from, "key");
            causes.invalid_all(&path.child("name"), name, names::dns_subdomain(name));
            if key.is_empty() {
                causes.required(&path.child("key"), "");
            } else {
                causes.invalid_all(&path.child("key"), key, names::config_key(key));
            }
        }
        "fileKeyRef" => {
            causes.name(from, "key", path, names::env_name);
            causes.name(from, "volumeName", path, names::dns_label);
            causes.name(from, "path", path, no_backsteps);
        }
        _ => {}
    }
}

/// As in Kubernetes, errors about the number of sources name the list and not the item.
fn environment_from(container: &Value, path: &Path, causes: &mut Causes) {
    let list = path.child("envFrom");
    for (path, from) in items(container, "envFrom", path) {
        let prefix = text(from, "prefix");
        causes.invalid_all(&path.child("prefix"), prefix, names::env_name(prefix));

        let mut sources = 0;
        for kind in ["configMapRef", "secretRef"] {
            let Some(source) = from.get(kind) else { continue };
            sources += 1;
            let path = path.child(kind).child("name");
            let name = text(source, "name");
            if name.is_empty() {
                causes.required(&path, "");
            } else {
                causes.invalid_all(&path, name, names::dns_subdomain(name));
            }
        }

        match sources {
            0 => causes.invalid(&list, "", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => causes.invalid(&list, "", "may not have more than one field specified at a time"),
        }
    }
}

fn mounts(container: &Value, volumes: &BTreeMap<&str, &Value>, path: &Path, causes: &mut Causes) {
    let list = path.child("volumeMounts");
    let privileged = container.pointer("/securityContext/privileged") == Some(&Value::Bool(true));
    let mut seen = BTreeSet::new();

    for (path, mount) in items(container, "volumeMounts", path) {
        let name = text(mount, "name");
        if name.is_empty() {
            causes.required(&path.child("name"), "");
        }
        if !volumes.contains_key(name) {
            causes.not_found(&path.child("name"), name);
        }

        let at = text(mount, "mountPath");
        if at.is_empty() {
            causes.required(&path.child("mountPath"), "");
        }
        if !seen.insert(at) {
            causes.invalid(&path.child("mountPath"), at, "must be unique");
        }

        let sub = text(mount, "subPath");
        let expression = text(mount, "subPathExpr");
        descending(sub, &list.child("subPath"), causes);
        descending(expression, &list.child("subPathExpr"), causes);
        if !sub.is_empty() && !expression.is_empty() {
            let why = "subPathExpr and subPath are mutually exclusive";
            causes.invalid(&path.child("subPathExpr"), expression, why);
        }

        recursive_read_only(mount, &list, causes);
        let field = list.child("mountPropagation");
        let known = ["Bidirectional", "HostToContainer", "None"];
        causes.supported(&field, mount.get("mountPropagation"), &known);
        if text(mount, "mountPropagation") == "Bidirectional" && !privileged {
            let why = "Bidirectional mount propagation is available only to privileged containers";
            causes.forbidden(&field, why);
        }
    }
}

fn recursive_read_only(mount: &Value, path: &Path, causes: &mut Causes) {
    const FIELD: &str = "recursiveReadOnly";
    causes.supported_field(mount, FIELD, path, &["Disabled", "Enabled", "IfPossible"]);
    if matches!(text(mount, FIELD), "Enabled" | "IfPossible") {
        if mount["readOnly"] != true {
            causes.forbidden(&path.child(FIELD), "may only be specified when readOnly is true");
        }
        if mount.get("mountPropagation").is_some_and(|mode| mode != "None") {
            let why = "may only be specified when mountPropagation is None or not specified";
            causes.forbidden(&path.child(FIELD), why);
        }
    }
}

/// A block device must come from a PVC, and share neither a volume nor a path with a mount.
fn devices(container: &Value, volumes: &BTreeMap<&str, &Value>, path: &Path, causes: &mut Causes) {
    if container.get("volumeDevices").is_none() {
        return;
    }

    let mut seen = BTreeSet::new();
    for (path, device) in items(container, "volumeDevices", path) {
        for field in ["name", "devicePath"] {
            causes.require_fields(device, &[field], &path);
            if !seen.insert((field, text(device, field))) {
                causes.invalid_field(device, field, &path, "must be unique");
            }
        }

        match volumes.get(text(device, "name")) {
            None => causes.not_found(&path.child("name"), text(device, "name")),
            Some(one) if one["persistentVolumeClaim"].is_null() && one["ephemeral"].is_null() => {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral \
                           for block mode";
                causes.invalid_field(device, "name", &path, why);
            }
            Some(_) => {}
        }
        if !no_backsteps(text(device, "devicePath")).is_empty() {
            causes.invalid_field(device, "devicePath", &path, "can not contain backsteps ('..')");
        }
    }

    let mounts = ("volumeMounts", "mountPath");
    let devices = ("volumeDevices", "devicePath");
    for ((own, own_path), (other, other_path)) in [(mounts, devices), (devices, mounts)] {
        for (field, theirs, how) in [("name", "name", ""), (own_path, other_path, " as a path")] {
            let taken: BTreeSet<&str> =
                list(&container[other]).iter().map(|entry| text(entry, theirs)).collect();
            for (path, one) in
                items(container, own, path).filter(|(_, one)| taken.contains(text(one, field)))
            {
                causes.invalid_field(
                    one,
                    field,
                    &path,
                    &format!("must not already exist{how} in {other}"),
                );
            }
        }
    }
}

fn resize_policy(container: &Value, spec: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (item, policy) in items(container, "resizePolicy", path) {
        let path = path.child("resizePolicy");
        let resource = text(policy, "resourceName");
        let restart = text(policy, "restartPolicy");
        if !seen.insert(resource) {
            causes.duplicate(&item, resource);
        }
        causes.one_of(&path, resource, &["cpu", "memory"]);
        causes.one_of(&path, restart, &["NotRequired", "RestartContainer"]);
        if spec["restartPolicy"] == "Never" && restart != "NotRequired" {
            let why = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            causes.invalid(&path, restart, why);
        }
    }
}

/// Checks a container's own restart policy and its rules.
pub(super) fn restarts(container: &Value, path: &Path, causes: &mut Causes) {
    causes.supported_field(container, "restartPolicy", path, &["Always", "Never", "OnFailure"]);
    if container.get("restartPolicyRules").is_some() && container.get("restartPolicy").is_none() {
        let why = "must specify restartPolicy when restart rules are used";
        causes.required(&path.child("restartPolicy"), why);
    }

    causes.max_items(container, "restartPolicyRules", path, 20);
    for (path, rule) in items(container, "restartPolicyRules", path) {
        let action = text(rule, "action").into();
        causes.supported(
            &path.child("action"),
            Some(&action),
            &["Restart", "RestartAllContainers"],
        );

        let path = path.child("exitCodes");
        let Some(codes) = rule.get("exitCodes") else {
            causes.required(&path, "must be specified");
            continue;
        };
        causes.supported(
            &path.child("operator"),
            Some(&text(codes, "operator").into()),
            &["In", "NotIn"],
        );
        causes.max_items(codes, "values", &path, 255);
    }
}

/// Forbids the fields that an ephemeral container may not have.
pub(super) fn ephemeral(container: &Value, path: &Path, causes: &mut Causes) {
    const WHY: &str = "cannot be set for an Ephemeral Container";
    causes.forbid_fields(
        container,
        &["ports", "resizePolicy", "restartPolicy", "restartPolicyRules"],
        path,
        WHY,
    );
    causes.forbid_fields(
        container,
        &["livenessProbe", "readinessProbe", "startupProbe", "lifecycle"],
        path,
        WHY,
    );

    if entries(container, "resources").next().is_some() {
        causes.forbidden(&path.child("resources"), WHY);
    }
    for (path, mount) in items(container, "volumeMounts", path) {
        causes.forbid_fields(mount, &["subPath", "subPathExpr"], &path, WHY);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(field: &str, value: Value) -> Vec<String> {
        let mut causes = Causes::default();
        let context = PodContext {
            volumes: &[("v", &Value::Null)].into(),
            claims: &BTreeSet::new(),
            spec: &Value::Null,
        };
        let container = json!({"name": "a", "image": "i", field: value});
        check(&container, &context, &Path::root("c"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn ports_are_in_range_and_distinct() {
        let ports = json!([
            {"containerPort": 0, "protocol": "TCP"},
            {"containerPort": 80, "name": "web", "protocol": "ICMP"},
            {"containerPort": 65_536, "name": "web"},
        ]);
        assert_eq!(
            errors("ports", ports),
            [
                "c.ports[0].containerPort: Required value",
                "c.ports[1].protocol: Unsupported value: \"ICMP\": supported values: \"SCTP\", \
                 \"TCP\", \"UDP\"",
                "c.ports[2].name: Duplicate value: \"web\"",
                "c.ports[2].containerPort: Invalid value: 65536: must be between 1 and 65535, \
                 inclusive",
            ]
        );
    }

    #[test]
    fn variables_have_one_source() {
        let name = json!({"apiVersion": "v1", "fieldPath": "metadata.name"});
        let env = json!([
            {"name": "A", "value": "x", "valueFrom": {"fieldRef": name}},
            {"name": "B", "valueFrom": {}},
            {"name": "C", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
            {"value": "x"},
        ]);
        let reported = errors("env", env);
        assert_eq!(reported.len(), 3, "{reported:?}");
        assert_eq!(reported[2], "c.env[3].name: Required value");
        let from = json!([{"prefix": "A_", "secretRef": {"name": "s"}}, {"configMapRef": {}}, {}]);
        assert_eq!(
            errors("envFrom", from),
            [
                "c.envFrom[1].configMapRef.name: Required value",
                "c.envFrom: Invalid value: \"\": must specify one of: `configMapRef` or `secretRef`",
            ]
        );
    }

    #[test]
    fn mounts_are_of_volumes_and_stay_inside() {
        let good = json!([{"name": "v", "mountPath": "/v", "subPath": "a/b", "readOnly": true}]);
        assert_eq!(errors("volumeMounts", good), Vec::<String>::new());
        let bad = json!([{"name": "w", "mountPath": "/v"}, {"name": "v", "mountPath": "/v",
            "subPath": "../x", "mountPropagation": "Bidirectional"}]);
        assert_eq!(
            errors("volumeMounts", bad),
            [
                "c.volumeMounts[0].name: Not found: \"w\"",
                "c.volumeMounts[1].mountPath: Invalid value: \"/v\": must be unique",
                "c.volumeMounts.subPath: Invalid value: \"../x\": must not contain '..'",
                "c.volumeMounts.mountPropagation: Forbidden: Bidirectional mount propagation is \
                 available only to privileged containers",
            ]
        );
    }
}
