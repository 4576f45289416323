//! Validation of pods and pod templates.

pub(super) mod annotations;
mod container;
mod os;
mod placement;
mod probe;
mod reference;
mod resources;
mod security;
pub(super) mod status;
mod update;
mod volume;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use self::container::PodContext;
pub(super) use self::placement::{PREFERRED, REQUIRED};
pub(in super::super) use self::placement::{check as placement, node_selector};
pub(in super::super) use self::probe::target_port;
pub(in super::super) use self::resources::{
    amounts, is_extended, is_native, overcommits, resource_name,
};
pub(super) use self::update::check_change;
pub(super) use self::volume::paths;
use crate::object::Object;
use crate::validate::error::{Causes, Path, items, list, strings, text};
use crate::validate::{ip, meta, names};

/// Limits of the C library's resolver.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
/// The default grace period, for a spec that has none.
const GRACE_S: i64 = 30;

/// Validates a pod.
pub(super) fn check(pod: &Object, causes: &mut Causes) {
    let path = Path::root("spec");
    let spec = &pod["spec"];
    annotations::check(&pod["metadata"], &pod["spec"], &Path::root("metadata.annotations"), causes);
    check_spec(spec, pod.name(), &path, causes);

    for (path, container) in all_containers(spec, &path) {
        let image = text(container, "image");
        if image.trim() != image {
            let why = "must not have leading or trailing whitespace";
            causes.invalid(&path.child("image"), image, why);
        }
    }

    if spec["serviceAccountName"].is_null() {
        for (path, volume) in items(spec, "volumes", &path) {
            for (path, source) in items(&volume["projected"], "sources", &path.child("projected")) {
                let why = "must not be specified when serviceAccountName is not set";
                causes.forbid_fields(source, &["serviceAccountToken"], &path, why);
            }
        }
    }
}

/// Checks a template of pods.
pub(in super::super) fn check_template(template: &Value, path: &Path, causes: &mut Causes) {
    meta::labels(&template["metadata"], "labels", path, causes);
    meta::annotations(&template["metadata"], path, causes);
    annotations::check(
        &template["metadata"],
        &template["spec"],
        &path.child("annotations"),
        causes,
    );
    let (spec, path) = (&template["spec"], &path.child("spec"));
    check_spec(spec, "", path, causes);
    annotations::match_fields(&template["metadata"], &template["spec"], path, causes);
    causes.forbid_fields(
        spec,
        &["ephemeralContainers"],
        path,
        "ephemeral containers not allowed in pod template",
    );
}

/// The init, main and ephemeral containers of the spec at `path`.
pub(super) fn all_containers<'a>(
    spec: &'a Value,
    path: &Path,
) -> impl Iterator<Item = (Path, &'a Value)> + use<'a> {
    ["initContainers", "containers", "ephemeralContainers"]
        .map(|list| items(spec, list, path))
        .into_iter()
        .flatten()
}

/// The further checks that apply only on create.
pub(super) fn check_new(pod: &Object, causes: &mut Causes) {
    annotations::match_fields(&pod["metadata"], &pod["spec"], &Path::root("spec"), causes);
    if !pod.items("/spec/ephemeralContainers").is_empty() {
        causes.forbidden(&Path::root("spec.ephemeralContainers"), "cannot be set on create");
    }
    let placed = pod.text("/spec/nodeName").is_some_and(|node| !node.is_empty());
    if placed && !pod.items("/spec/schedulingGates").is_empty() {
        let why = "cannot be set until all schedulingGates have been cleared";
        causes.forbidden(&Path::root("spec.nodeName"), why);
    }
}

/// Checks the spec of the pod called `pod`, or of a template if that is empty.
fn check_spec(spec: &Value, pod: &str, path: &Path, causes: &mut Causes) {
    let volumes = &volume::check(spec, pod, path, causes);
    let claims = &resource_claims(spec, path, causes);
    containers(&PodContext { volumes, claims, spec }, path, causes);
    resources::of_pod(spec, path, causes);

    causes.supported_field(spec, "restartPolicy", path, &["Always", "OnFailure", "Never"]);
    security::of_pod(spec, path, causes);
    security::namespaces(spec, path, causes);
    dns(spec, path, causes);
    placement::check(spec, path, causes);

    for (path, gate) in items(spec, "readinessGates", path) {
        causes.format(gate, "conditionType", &path, names::qualified_name);
    }
    if let Some(policy) = spec["preemptionPolicy"].as_str() {
        causes.one_of(&path.child("preemptionPolicy"), policy, &["PreemptLowerPriority", "Never"]);
    }
    amounts(spec.get("overhead"), &path.child("overhead.limits"), causes);
    causes.between(spec, "activeDeadlineSeconds", path, 1..=i32::MAX.into());
    for field in ["serviceAccountName", "nodeName", "priorityClassName"] {
        causes.optional_name(spec, field, path, names::dns_subdomain);
    }
    causes.format_if_set(spec, "runtimeClassName", path, names::dns_subdomain);
    host_name(spec, path, causes);
    os::check(spec, path, causes);
    environment_files(spec, path, causes);
}

fn host_name(spec: &Value, path: &Path, causes: &mut Causes) {
    causes.optional_name(spec, "hostname", path, names::dns_label);
    causes.optional_name(spec, "subdomain", path, names::dns_label);
    for field in
        ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|field| spec[field] == true)
    {
        causes.forbid_fields(
            spec,
            &["hostnameOverride"],
            path,
            &format!("may not be specified when {field} is true"),
        );
    }
    causes.max_bytes(spec, "hostnameOverride", path, 64);
    causes.format_if_set(spec, "hostnameOverride", path, names::dns_subdomain);
}

/// Checks the pod's resource claims, and returns their names.
fn resource_claims<'a>(spec: &'a Value, path: &Path, causes: &mut Causes) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    for (path, claim) in items(spec, "resourceClaims", path) {
        let name = text(claim, "name");
        causes.name(claim, "name", &path, names::dns_label);
        if !name.is_empty() && !seen.insert(name) {
            causes.duplicate(&path.child("name"), name);
        }

        let sources @ [one, other] = ["resourceClaimName", "resourceClaimTemplateName"];
        sources
            .iter()
            .for_each(|field| causes.format_if_set(claim, field, &path, names::dns_subdomain));
        let why = match (claim.get(one), claim.get(other)) {
            (None, None) => format!("must specify one of: `{one}`, `{other}`"),
            (Some(_), Some(_)) => format!("at most one of `{one}` or `{other}` may be specified"),
            _ => continue,
        };
        causes.invalid(&path, claim.clone(), &why);
    }
    seen
}

/// Variables are read from files of emptyDir volumes only.
fn environment_files(spec: &Value, path: &Path, causes: &mut Causes) {
    let volumes: BTreeMap<&str, &Value> =
        list(&spec["volumes"]).iter().map(|volume| (text(volume, "name"), volume)).collect();
    for (path, variable) in
        all_containers(spec, path).flat_map(|(path, one)| items(one, "env", &path))
    {
        let Some(file) = variable["valueFrom"].get("fileKeyRef") else { continue };
        let path = path.child("valueFrom.fileKeyRef.volumeName");
        let name = text(file, "volumeName");
        match volumes.get(name).map(|volume| volume.get("emptyDir")) {
            None => causes.not_found(&path, name),
            Some(None) => causes.invalid(&path, name, "referenced volume must be of type emptyDir"),
            Some(Some(_)) => {}
        }
    }
}

fn containers(context: &PodContext<'_>, path: &Path, causes: &mut Causes) {
    let spec = context.spec;
    if spec.get("containers").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        causes.required(&path.child("containers"), "");
    }

    let shares_network = spec.get("hostNetwork") == Some(&Value::Bool(true));

    let grace = spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64);
    let mut seen = BTreeSet::new();
    let mut together = BTreeSet::new();
    for list in ["containers", "initContainers"] {
        let init = list == "initContainers";
        for (path, one) in items(spec, list, path) {
            container::check(one, context, &path, causes);
            let name = text(one, "name");
            if !name.is_empty() && !seen.insert(name) {
                causes.duplicate(&path.child("name"), name);
            }
            container::restarts(one, &path, causes);
            let long_running = !init || text(one, "restartPolicy") == "Always";
            for (path, policy) in items(one, "resizePolicy", &path) {
                if !long_running && policy["restartPolicy"] == "RestartContainer" {
                    let why =
                        "must not be set to 'RestartContainer' for non-sidecar initContainers";
                    causes.invalid_field(policy, "restartPolicy", &path, why);
                }
            }
            probe::check(one, long_running, grace.unwrap_or(GRACE_S), &path, causes);
            // Init containers run one after the other.
            let ports = if init { &mut BTreeSet::new() } else { &mut together };
            container::check_host_ports(one, &path, ports, causes);
            if shares_network && !init {
                same_ports(one, &path, causes);
            }
        }
    }
    let mut ephemeral = BTreeSet::new();
    for (path, one) in items(spec, "ephemeralContainers", path) {
        container::check(one, context, &path, causes);
        let name = text(one, "name");
        let target = text(one, "targetContainerName");
        if seen.contains(name) || !ephemeral.insert(name) {
            causes.duplicate(&path.child("name"), name);
        }
        if !target.is_empty() && !seen.contains(target) {
            causes.not_found(&path.child("targetContainerName"), target);
        }
        container::ephemeral(one, &path, causes);
    }
}

/// With `hostNetwork`, a host port must equal its container port.
fn same_ports(container: &Value, path: &Path, causes: &mut Causes) {
    for (path, port) in items(container, "ports", path) {
        let number = |field| port.get(field).and_then(Value::as_i64).unwrap_or(0);
        if number("hostPort") != 0 && number("hostPort") != number("containerPort") {
            let why = "must match `containerPort` when `hostNetwork` is true";
            causes.invalid(&path.child("hostPort"), number("hostPort"), why);
        }
    }
}

/// Validates `dnsPolicy`, `dnsConfig` and `hostAliases`.
fn dns(spec: &Value, path: &Path, causes: &mut Causes) {
    let known = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    causes.supported(&path.child("dnsPolicy"), spec.get("dnsPolicy"), &known);
    for (path, alias) in items(spec, "hostAliases", path) {
        causes.format(alias, "ip", &path, ip::address);
        causes.format_each(alias, "hostnames", &path, names::dns_subdomain);
    }

    let path = path.child("dnsConfig");
    let config = spec.get("dnsConfig");
    let count = |field: &str| {
        config.and_then(|config| config.get(field)).and_then(Value::as_array).map_or(0, Vec::len)
    };
    if text(spec, "dnsPolicy") == "None" && count("nameservers") == 0 {
        match config {
            None => causes.required(&path, "must provide `dnsConfig` when `dnsPolicy` is None"),
            Some(_) => causes.required(
                &path.child("nameservers"),
                "must provide at least one DNS nameserver when `dnsPolicy` is None",
            ),
        }
    }

    let Some(config) = config else { return };
    for (field, max, what) in [
        ("nameservers", NAMESERVERS_MAX, "nameservers"),
        ("searches", SEARCHES_MAX, "search paths"),
    ] {
        if count(field) > max {
            let why = format!("must not have more than {max} {what}");
            causes.invalid(&path.child(field), config[field].clone(), &why);
        }
    }
    causes.format_each(config, "nameservers", &path, ip::address);
    let mut bytes = 0;
    for (path, domain) in strings(config, "searches", &path) {
        bytes += domain.len() + 1;
        if domain != "." {
            let domain = domain.strip_suffix('.').unwrap_or(domain);
            causes.invalid_all(&path, domain, names::search_domain(domain));
        }
    }
    if bytes > 2048 + 1 {
        let why = "must not have more than 2048 characters (including spaces) in the search list";
        causes.invalid_field(config, "searches", &path, why);
    }

    for (path, option) in items(config, "options", &path) {
        if text(option, "name").is_empty() {
            causes.required(&path, "must not be empty");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(spec: &Value) -> Vec<String> {
        let mut causes = Causes::default();
        check_spec(spec, "", &Path::root("spec"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn an_empty_pod_needs_containers() {
        assert_eq!(errors(&json!({})), ["spec.containers: Required value"]);
        let nameless = errors(&json!({"containers": [{}]}));
        assert_eq!(
            nameless,
            ["spec.containers[0].name: Required value", "spec.containers[0].image: Required value"]
        );
    }

    #[test]
    fn names_and_references_are_checked() {
        let reported = errors(&json!({
            "containers": [
                {"name": "a", "image": "i", "volumeMounts": [{"name": "x", "mountPath": "/x"}]},
                {"name": "a", "image": "i"},
            ],
            "volumes": [{"name": "v", "emptyDir": {}, "hostPath": {"path": "/"}}],
            "restartPolicy": "Sometimes",
        }));
        assert_eq!(
            reported,
            [
                "spec.volumes[0].hostPath: Forbidden: may not specify more than 1 volume type",
                "spec.containers[0].volumeMounts[0].name: Not found: \"x\"",
                "spec.containers[1].name: Duplicate value: \"a\"",
                "spec.restartPolicy: Unsupported value: \"Sometimes\": supported values: \
                 \"Always\", \"OnFailure\", \"Never\"",
            ]
        );
    }

    #[test]
    fn ports_of_the_node_are_used_once_and_by_their_own_number() {
        let pod = |network: bool, first: i64, second: i64| {
            let with = |name: &str, port: i64| {
                let port = json!({"containerPort": 80, "hostPort": port, "protocol": "TCP"});
                json!({"name": name, "image": "i", "ports": [port]})
            };
            let list = [with("a", first), with("b", second)];
            errors(&json!({"containers": list, "hostNetwork": network})).len()
        };
        assert_eq!(pod(false, 81, 82), 0);
        assert_eq!(pod(false, 81, 81), 1);
        assert_eq!(pod(true, 0, 80), 0, "a template leaves them to the pod's defaults");
        assert_eq!(pod(true, 0, 81), 1);
    }

    #[test]
    fn a_pod_that_finds_names_by_itself_says_how() {
        let with = |config: Value| {
            let containers = json!([{"name": "a", "image": "i"}]);
            errors(&json!({"containers": containers, "dnsPolicy": "None", "dnsConfig": config}))
        };
        assert!(with(json!({"nameservers": ["10.0.0.10"], "searches": ["a.b"]})).is_empty());
        assert_eq!(with(json!({})).len(), 1);
        assert_eq!(with(json!({"nameservers": ["dns"]})).len(), 1);
    }
}
