//! Warnings about pods and templates that are valid, but deprecated or probably mistaken.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::validate::annotations::{APPARMOR, CONTAINER_SECCOMP, POD_SECCOMP, profile};
use super::validate::{PREFERRED, REQUIRED, all_containers, paths};
use crate::kinds::storage::fractional_bytes;
use crate::kinds::{node_label, persistent_volume_claim, volume_source};
use crate::object::Object;
use crate::pod_security::metadata_and_spec;
use crate::validate::error::{Path, entries, integer, items, list, strings, text};
use crate::validate::{ip, names};

/// How many ports, and files of a volume, are compared pair by pair.
const COMPARED_MAX: usize = 128;
const BYTES: [&str; 2] = ["memory", "ephemeral-storage"];

/// The warnings about the pod or template at `pointer`.
pub(in crate::kinds) fn warnings(object: &Object, pointer: &str) -> Vec<String> {
    let Some((metadata, spec)) = metadata_and_spec(object, pointer) else { return Vec::new() };
    let root = Path::root(&pointer.trim_start_matches('/').replace('/', "."));
    let path = &root.child("spec");
    let mut all = Vec::new();
    placement(spec, path, &mut all);
    annotations(metadata, spec, &root, &mut all);
    for (path, volume) in items(spec, "volumes", path) {
        all.extend(volume_source::deprecation(volume, &path));
        if let Some(claim) = volume["ephemeral"].get("volumeClaimTemplate") {
            let path = path.child("ephemeral.volumeClaimTemplate.spec");
            all.extend(persistent_volume_claim::size_warnings(&claim["spec"], &path));
        }
        overlapping_files(volume, &mut all);
    }
    for (list, key) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = BTreeSet::new();
        for (path, value) in
            items(spec, list, path).map(|(path, one)| (path.child(key), text(one, key)))
        {
            all.extend((!seen.insert(value)).then(|| format!("{path}: duplicate {key} {value:?}")));
            all.extend(value.is_empty().then(|| format!("{path}: invalid empty {key} \"\"")));
            if key == "ip" {
                all.extend(ip::warning(path.as_str(), value));
            }
        }
    }
    all.extend(
        BYTES.iter().filter_map(|name| {
            fractional_bytes(spec.get("overhead")?, name, &path.child("overhead"))
        }),
    );
    all_containers(spec, path).for_each(|(path, one)| container(one, &path, &mut all));
    ports(spec, path, &mut all);
    if integer(spec, "terminationGracePeriodSeconds") < 0 {
        let why = "must be >= 0; negative values are invalid and will be treated as 1";
        all.push(format!("{path}.terminationGracePeriodSeconds: {why}"));
    }
    let servers = strings(&spec["dnsConfig"], "nameservers", &path.child("dnsConfig"));
    all.extend(servers.filter_map(|(path, server)| ip::warning(path.as_str(), server)));
    all
}

fn placement(spec: &Value, path: &Path, all: &mut Vec<String>) {
    let unselective = |term: &Value, path: &Path| {
        let why = "a null labelSelector results in matching no pod";
        term["labelSelector"].is_null().then(|| format!("{path}.labelSelector: {why}"))
    };
    for (key, _) in entries(spec, "nodeSelector") {
        all.extend(
            node_label::deprecation(key).map(|why| format!("{path}.nodeSelector[{key}]: {why}")),
        );
    }
    for (path, one) in items(spec, "topologySpreadConstraints", path) {
        all.extend(node_label::in_field(one, "topologyKey", &path));
        all.extend(unselective(one, &path));
    }
    for (kind, affinity) in entries(spec, "affinity") {
        let path = path.child("affinity").child(kind);
        all.extend(node_label::in_selector(&affinity[REQUIRED], &path.child(REQUIRED)));
        all.extend(
            items(affinity, REQUIRED, &path).filter_map(|(path, term)| unselective(term, &path)),
        );
        for (path, one) in items(affinity, PREFERRED, &path) {
            all.extend(
                one.get("podAffinityTerm")
                    .and_then(|term| unselective(term, &path.child("podAffinityTerm"))),
            );
            let term = &one["preference"];
            let path = path.child("preference");
            all.extend(node_label::in_expressions(term, &path));
            for (path, value) in items(term, "matchExpressions", &path)
                .flat_map(|(path, one)| strings(one, "values", &path))
            {
                all.extend(
                    names::label_value(value)
                        .iter()
                        .map(|why| format!("{path}: {value} is invalid, {why}")),
                );
            }
        }
    }
}

fn annotations(metadata: &Value, spec: &Value, root: &Path, all: &mut Vec<String>) {
    let Some(annotations) = metadata.get("annotations") else {
        return;
    };
    let mut warn = |key: &str, state: &str, field: &str| {
        if annotations.get(key).is_some() {
            let path = root.child("metadata.annotations").key(key);
            all.push(format!("{path}: {state}; use the {field:?} field instead"));
        }
    };
    warn(
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+",
        "priorityClassName",
    );
    warn("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+", "sysctls");
    warn("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+", "sysctls");
    let lacks = |owner: &Value, field: &str| owner["securityContext"][field].is_null();
    if lacks(spec, "seccompProfile") {
        warn(POD_SECCOMP, "non-functional in v1.27+", "seccompProfile");
    }
    for (_, container) in all_containers(spec, root) {
        let name = text(container, "name");
        if lacks(container, "seccompProfile") {
            warn(
                &format!("{CONTAINER_SECCOMP}{name}"),
                "non-functional in v1.27+",
                "seccompProfile",
            );
        }
        // In a pod the field has been filled in from the annotation.
        let key = format!("{APPARMOR}{name}");
        let is_inherited = profile(text(annotations, &key))
            .is_some_and(|own| own == spec["securityContext"]["appArmorProfile"]);
        if !is_inherited && (root.as_str().is_empty() || lacks(container, "appArmorProfile")) {
            warn(&key, "deprecated since v1.30", "appArmorProfile");
        }
    }
}

fn container(container: &Value, path: &Path, all: &mut Vec<String>) {
    for (side, amounts) in entries(container, "resources") {
        let path = path.child("resources").child(side);
        all.extend(BYTES.iter().filter_map(|name| fractional_bytes(amounts, name, &path)));
    }
    let mut seen = BTreeSet::new();
    for (path, variable) in
        items(container, "env", path).filter(|(_, one)| !seen.insert(text(one, "name")))
    {
        let name = text(variable, "name");
        let value = text(variable, "value");
        let earlier = format!("$({name})");
        if value == earlier || !value.contains(&earlier) {
            let why = "which may be dropped when using apply";
            all.push(format!("{path}: hides previous definition of {name:?}, {why}"));
        }
    }
}

fn ports(spec: &Value, path: &Path, all: &mut Vec<String>) {
    let ports: Vec<_> = all_containers(spec, path)
        .flat_map(|(path, one)| items(one, "ports", &path))
        .take(COMPARED_MAX)
        .collect();
    for (nth, (path, port)) in ports.iter().enumerate() {
        let name = text(port, "name");
        let address = text(port, "hostIP");
        let earlier = &ports[..nth];
        if !address.is_empty() && port["hostPort"].is_null() {
            let number = &port["containerPort"];
            let protocol = text(port, "protocol");
            all.push(format!(
                "{path}: hostIP set without hostPort: {{Name:{name} HostPort:0 \
                 ContainerPort:{number} Protocol:{protocol} HostIP:{address}}}"
            ));
        }
        for (other_path, other) in earlier {
            let same = |field: &str| port[field] == other[field];
            let one_lacks = |field: &str| port[field].is_null() || other[field].is_null();
            let what = match (same("containerPort") && same("protocol"), same("hostPort")) {
                (true, true) if same("hostIP") => "duplicate",
                (true, _) if one_lacks("hostPort") => "overlapping",
                (true, true) if one_lacks("hostIP") => "dangerously ambiguous",
                _ => continue,
            };
            all.push(format!("{path}: {what} port definition with {other_path}"));
        }
        if let Some((first, _)) = earlier.iter().find(|(_, other)| other["name"] == name) {
            all.push(format!(
                "{path}: duplicate port name {name:?} with {first}, services and probes that \
                 select ports by name will use {first}"
            ));
        }
    }
}

/// One warning for each file that is, or lies in or around, an earlier one.
fn overlapping_files(volume: &Value, all: &mut Vec<String>) {
    let name = text(volume, "name");
    let projected = list(&volume["projected"]["sources"]);
    if projected.contains(&json!({})) {
        all.push(format!("volume {name:?} (Projected) has no sources provided"));
    }
    let owners = if projected.is_empty() { std::slice::from_ref(volume) } else { projected };
    let sources = owners.iter().filter_map(Value::as_object).flatten();
    let files = sources.flat_map(|(kind, source)| {
        paths(source)
            .map(move |(sort, file)| (file.trim_end_matches('/'), (kind.as_str(), source, sort)))
    });
    let files: Vec<_> = files.take(COMPARED_MAX).collect();
    let within = |file: &str, folder: &str| {
        file.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    for (nth, (file, source)) in files.iter().enumerate() {
        let Some((other, theirs)) =
            files[..nth].iter().find(|(other, _)| within(file, other) || within(other, file))
        else {
            continue;
        };
        let source = describe(*source);
        let theirs = describe(*theirs);
        let (kind, pair) = match projected {
            [] => (source.as_str(), format!("{file:?} with {other:?}")),
            _ => ("Projected", format!("{file:?} ({source}) with {other:?} ({theirs})")),
        };
        all.push(format!("volume {name:?} ({kind}): overlapping paths: {pair}"));
    }
}

fn describe((kind, source, sort): (&str, &Value, &str)) -> String {
    let name = ["name", "secretName", "signerName"].iter().find_map(|field| source.get(field));
    let name = match name {
        Some(name) if sort.is_empty() => format!(" {name}"),
        _ => sort.to_owned(),
    };
    let mut letters = kind.chars();
    format!("{}{}{name}", letters.next().unwrap_or_default().to_uppercase(), letters.as_str())
}
