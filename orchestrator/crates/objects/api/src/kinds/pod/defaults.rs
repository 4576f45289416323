//! Defaults of pods and of the pods in templates.

use serde_json::{Value, json};

use crate::defaults::{Fields, each, ensure, fill, fill_zero, inner};
use crate::kinds::{persistent_volume_claim, volume_source};
use crate::object::{Object, Part};
use crate::quantity;

/// Mode of files in volumes made from objects: 0644.
const FILE_MODE: i64 = 0o644;
const GRACE_S: i64 = 30;
const TOKEN_LIFE_S: i64 = 3600;

/// Sets the defaults of a pod.
pub(super) fn apply(pod: &mut Object) {
    if let Some(spec) = pod.undefaulted(Part::Spec) {
        apply_pod_spec(spec);
    }
    if let Some(status) = pod.undefaulted(Part::Status) {
        addresses(status);
    }
}

/// Applies a pod's defaults to a template's spec, giving the spec of the pods made from it.
pub fn of_template(template: &mut Value) {
    if let Some(spec) = template.get_mut("spec").and_then(Value::as_object_mut) {
        apply_pod_spec(spec);
    }
}

/// The defaults of a pod's spec, including those that a template does not get.
fn apply_pod_spec(spec: &mut Fields) {
    requests_from_limits(spec);
    if spec.get("hostNetwork") == Some(&Value::Bool(true)) {
        host_ports(spec);
    }
    // A negative value predates validation, and means the shortest grace period.
    if spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64).is_some_and(|s| s < 0) {
        spec.insert("terminationGracePeriodSeconds".into(), 1.into());
    }
    fill(spec, "enableServiceLinks", true);
    apply_spec(spec);
}

/// The defaults of a pod spec, in a pod or in a template.
pub(in super::super) fn apply_spec(spec: &mut Fields) {
    fill(spec, "dnsPolicy", "ClusterFirst");
    fill(spec, "restartPolicy", "Always");
    fill(spec, "schedulerName", "default-scheduler");
    fill(spec, "terminationGracePeriodSeconds", GRACE_S);
    fill(spec, "securityContext", json!({}));
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in each(spec, list) {
            apply_container(container);
        }
    }
    for volume in each(spec, "volumes") {
        apply_volume(volume);
    }
    round(spec, "overhead");
    if let Some(resources) = inner(spec, "resources") {
        round(resources, "limits");
        round(resources, "requests");
    }
    service_account(spec);
}

/// Keeps the deprecated `serviceAccount` equal to `serviceAccountName`, for old clients.
fn service_account(spec: &mut Fields) {
    if let Some(old) = spec.get("serviceAccount").cloned() {
        fill(spec, "serviceAccountName", old);
    }
    if let Some(account) = spec.get("serviceAccountName").cloned() {
        spec.insert("serviceAccount".into(), account);
    }
}

/// Keeps `podIP` and `podIPs` in step; where they differ, `podIP` wins.
fn addresses(status: &mut Fields) {
    let one = status.get("podIP").and_then(Value::as_str).unwrap_or("").to_owned();
    let first = status.get("podIPs").and_then(|all| all.pointer("/0/ip")).and_then(Value::as_str);
    match first.unwrap_or("").to_owned() {
        first if first == one => {}
        first if one.is_empty() => drop(status.insert("podIP".into(), first.into())),
        _ => drop(status.insert("podIPs".into(), json!([{"ip": one}]))),
    }
}

fn requests_from_limits(spec: &mut Fields) {
    for list in ["initContainers", "containers"] {
        for container in each(spec, list) {
            let Some(resources) = inner(container, "resources") else { continue };
            let Some(limits) = inner(resources, "limits").cloned() else { continue };
            let requests = ensure(resources, "requests");
            for (name, amount) in limits {
                fill(requests, &name, amount);
            }
        }
    }
}

fn host_ports(spec: &mut Fields) {
    for list in ["initContainers", "containers"] {
        for container in each(spec, list) {
            for port in each(container, "ports") {
                if let Some(number) = port.get("containerPort").and_then(Value::as_i64) {
                    fill_zero(port, "hostPort", number);
                }
            }
        }
    }
}

fn apply_container(container: &mut Fields) {
    let policy = pull_policy(container.get("image"));
    fill(container, "imagePullPolicy", policy);
    fill(container, "terminationMessagePath", "/dev/termination-log");
    fill(container, "terminationMessagePolicy", "File");

    fill(container, "resources", json!({}));
    if let Some(resources) = inner(container, "resources") {
        round(resources, "limits");
        round(resources, "requests");
    }

    for port in each(container, "ports") {
        fill(port, "protocol", "TCP");
    }
    for variable in each(container, "env") {
        if let Some(source) = inner(variable, "valueFrom") {
            field_reference(source);
            if let Some(file) = inner(source, "fileKeyRef") {
                fill(file, "optional", false);
            }
        }
    }

    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = inner(container, probe) {
            apply_probe(probe);
        }
    }
    if let Some(lifecycle) = inner(container, "lifecycle") {
        for hook in ["postStart", "preStop"] {
            if let Some(hook) = inner(lifecycle, hook) {
                http_get(hook);
            }
        }
    }
}

/// Rounds the quantities of a resource list up to thousandths.
pub(in crate::kinds) fn round(owner: &mut Fields, list: &str) {
    for (_, amount) in inner(owner, list).into_iter().flatten() {
        if let Some(text) = quantity::rounded_to_milli(amount) {
            *amount = text.into();
        }
    }
}

fn pull_policy(image: Option<&Value>) -> &'static str {
    let image = image.and_then(Value::as_str).unwrap_or("");
    if tag(image) == Some("latest") && has_valid_name(image) { "Always" } else { "IfNotPresent" }
}

/// Whether the repository of an image reference follows the grammar of Docker's references.
fn has_valid_name(image: &str) -> bool {
    let name = image.split('@').next().unwrap_or(image);
    let name = name.strip_suffix(":latest").unwrap_or(name);

    let is_host = |host: &str| {
        (host.contains(['.', ':']) || host.contains(char::is_uppercase))
            && host.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
            && host.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-:[]".contains(letter))
    };
    let path =
        name.split_once('/').filter(|(host, _)| is_host(host)).map_or(name, |(_, path)| path);

    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_separator =
        |run: &str| matches!(run, "." | "_" | "__") || run.chars().all(|letter| letter == '-');
    path.len() <= 255
        && path.split('/').all(|part| {
            part.starts_with(is_plain)
                && part.ends_with(is_plain)
                && part.split(is_plain).all(is_separator)
        })
}

/// The tag of an image reference: `latest` when it names neither tag nor digest, none when only a
/// digest.
fn tag(image: &str) -> Option<&str> {
    let (name, digest) = match image.split_once('@') {
        Some((name, digest)) => (name, Some(digest)),
        None => (image, None),
    };
    let last = name.rsplit('/').next().unwrap_or(name);
    match (last.split_once(':'), digest) {
        (Some((_, tag)), _) => Some(tag),
        (None, Some(_)) => None,
        (None, None) => Some("latest"),
    }
}

fn apply_probe(probe: &mut Fields) {
    fill_zero(probe, "timeoutSeconds", 1);
    fill_zero(probe, "periodSeconds", 10);
    fill_zero(probe, "successThreshold", 1);
    fill_zero(probe, "failureThreshold", 3);
    http_get(probe);
    if let Some(grpc) = inner(probe, "grpc") {
        fill(grpc, "service", "");
    }
}

fn http_get(handler: &mut Fields) {
    if let Some(request) = inner(handler, "httpGet") {
        fill(request, "path", "/");
        fill(request, "scheme", "HTTP");
    }
}

fn field_reference(source: &mut Fields) {
    if let Some(field) = inner(source, "fieldRef") {
        fill(field, "apiVersion", "v1");
    }
}

fn apply_volume(volume: &mut Fields) {
    if volume.keys().all(|name| name == "name") {
        volume.insert("emptyDir".into(), json!({}));
    }

    for source in ["configMap", "secret", "downwardAPI", "projected"] {
        if let Some(source) = inner(volume, source) {
            fill(source, "defaultMode", FILE_MODE);
        }
    }
    volume_source::default(volume);

    if let Some(claim) =
        inner(volume, "ephemeral").and_then(|ephemeral| inner(ephemeral, "volumeClaimTemplate"))
    {
        persistent_volume_claim::default_spec(claim);
    }
    if let Some(image) = inner(volume, "image") {
        let policy = pull_policy(image.get("reference"));
        fill(image, "pullPolicy", policy);
    }

    if let Some(downward) = inner(volume, "downwardAPI") {
        each(downward, "items").for_each(field_reference);
    }
    if let Some(projected) = inner(volume, "projected") {
        for source in each(projected, "sources") {
            if let Some(downward) = inner(source, "downwardAPI") {
                each(downward, "items").for_each(field_reference);
            }
            if let Some(token) = inner(source, "serviceAccountToken") {
                fill(token, "expirationSeconds", TOKEN_LIFE_S);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_pod_is_filled_in_as_kubernetes_does() {
        let value = json!({"spec": {
            "containers": [{
                "name": "a", "image": "web",
                "ports": [{"containerPort": 80}],
                "resources": {"limits": {"cpu": "1"}},
                "readinessProbe": {"httpGet": {"port": 80}},
                "env": [{"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            }],
            "volumes": [{"name": "v"}, {"name": "c", "configMap": {"name": "c"}}],
        }});
        let mut pod = Object::from_value(value).expect("an object");
        apply(&mut pod);
        let expected = json!({"spec": {
            "containers": [{
                "name": "a", "image": "web", "imagePullPolicy": "Always",
                "ports": [{"containerPort": 80, "protocol": "TCP"}],
                "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}},
                "readinessProbe": {
                    "httpGet": {"path": "/", "port": 80, "scheme": "HTTP"}, "timeoutSeconds": 1,
                    "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3,
                },
                "env": [{"name": "N", "valueFrom": {
                    "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"},
                }}],
                "terminationMessagePath": "/dev/termination-log",
                "terminationMessagePolicy": "File",
            }],
            "volumes": [
                {"name": "v", "emptyDir": {}},
                {"name": "c", "configMap": {"name": "c", "defaultMode": 420}},
            ],
            "enableServiceLinks": true, "dnsPolicy": "ClusterFirst", "restartPolicy": "Always",
            "schedulerName": "default-scheduler", "terminationGracePeriodSeconds": 30,
            "securityContext": {},
        }});
        assert_eq!(pod.as_value(), &expected);
        apply(&mut pod);
        assert_eq!(pod.as_value(), &expected);
    }

    #[test]
    fn zeros_that_go_clients_write_out_mean_the_default() {
        let value = json!({"spec": {
            "terminationGracePeriodSeconds": -1,
            "containers": [{"livenessProbe": {"failureThreshold": 0, "initialDelaySeconds": 0}}],
        }});
        let mut pod = Object::from_value(value).expect("an object");
        apply(&mut pod);
        assert_eq!(pod.int("/spec/terminationGracePeriodSeconds"), Some(1));
        let probe = pod.get("/spec/containers/0/livenessProbe").expect("it is there");
        let expected = json!({"failureThreshold": 3, "initialDelaySeconds": 0, "periodSeconds": 10,
            "successThreshold": 1, "timeoutSeconds": 1});
        assert_eq!(probe, &expected);
    }

    #[test]
    fn a_template_goes_without_what_only_pods_have() {
        let value = json!({
            "hostNetwork": true,
            "containers": [{"ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": "1"}}}],
        });
        let Value::Object(mut spec) = value else { unreachable!("made as an object above") };
        apply_spec(&mut spec);
        assert!(spec.get("enableServiceLinks").is_none());
        assert_eq!(
            spec["containers"][0]["ports"],
            json!([{"containerPort": 80, "protocol": "TCP"}])
        );
        assert_eq!(spec["containers"][0]["resources"], json!({"limits": {"cpu": "1"}}));
    }

    #[test]
    fn the_address_and_the_list_of_addresses_agree() {
        let filled = |status: Value| {
            let mut pod = Object::from_value(json!({"status": status})).expect("an object");
            apply(&mut pod);
            pod.get("/status").cloned()
        };
        let both = Some(json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]}));
        assert_eq!(filled(json!({"podIP": "10.0.0.1"})), both);
        assert_eq!(filled(json!({"podIPs": [{"ip": "10.0.0.1"}]})), both);
        assert_eq!(filled(json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.2"}]})), both);
    }

    #[test]
    fn the_tag_decides_when_to_pull() {
        for (image, expected) in [
            ("web", Some("latest")),
            ("web:1", Some("1")),
            ("host:5000/web", Some("latest")),
            ("host:5000/web:2", Some("2")),
            ("web@sha256:0", None),
            ("web:3@sha256:0", Some("3")),
        ] {
            assert_eq!(tag(image), expected, "{image}");
        }
    }

    #[test]
    fn only_a_valid_name_can_mean_the_latest_image() {
        for image in ["web", "a-b__c.d/e--f:latest", "Host/web", "localhost:5000/web", "[::1]:1/a"]
        {
            assert_eq!(pull_policy(Some(&image.into())), "Always", "{image}");
        }
        for image in ["web:1", "", "Web", "a b", "../a", "a//b", "a..b", "a-", &"x".repeat(256)] {
            assert_eq!(pull_policy(Some(&image.into())), "IfNotPresent", "{image}");
        }
    }
}
