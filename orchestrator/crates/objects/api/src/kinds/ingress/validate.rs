//! Validation of Ingresses.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::class::CLASS_ANNOTATION;
use crate::object::Object;
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::{ip, names};

const PATH_TYPES: [&str; 3] = ["Exact", "ImplementationSpecific", "Prefix"];
/// Substrings and suffixes forbidden in an `Exact` or `Prefix` path.
const PATH_PARTS_REFUSED: [&str; 5] = ["//", "/./", "/../", "%2f", "%2F"];
const PATH_ENDS_REFUSED: [&str; 2] = ["/..", "/."];
const POINTS: &str = "/status/loadBalancer/ingress";

/// Faults that older versions stored; an update may keep them.
#[derive(Debug, Clone, Copy, Default)]
struct Tolerated {
    secret_names: bool,
    wildcard_rules: bool,
}

impl Tolerated {
    fn of(before: Option<&Object>) -> Self {
        let Some(before) = before else { return Self::default() };
        let bad_secret = |tls: &Value| !secret_name(text(tls, "secretName")).is_empty();
        let bad_wildcard = |rule: &Value| {
            let mut causes = Causes::default();
            rule_value(rule, &Path::root("rules"), &mut causes);
            text(rule, "host").contains('*') && !causes.into_vec().is_empty()
        };
        Self {
            secret_names: before.items("/spec/tls").iter().any(bad_secret),
            wildcard_rules: before.items("/spec/rules").iter().any(bad_wildcard),
        }
    }
}

/// Validates an Ingress; `before` is the stored one on update.
pub(super) fn check(ingress: &Object, before: Option<&Object>, causes: &mut Causes) {
    let tolerated = Tolerated::of(before);
    let path = Path::root("spec");
    let empty = json!({});
    let spec = ingress.get("/spec").unwrap_or(&empty);
    if let Some(target) = spec.get("defaultBackend") {
        backend(target, &path.child("defaultBackend"), causes);
    } else if ingress.items("/spec/rules").is_empty() {
        let rules = spec.get("rules").cloned().unwrap_or_default();
        causes.invalid(&path, rules, "either `defaultBackend` or `rules` must be specified");
    }
    for (path, rule) in items(spec, "rules", &path) {
        let host = text(rule, "host");
        check_host(host, &path.child("host"), causes);
        if !host.contains('*') || !tolerated.wildcard_rules {
            rule_value(rule, &path, causes);
        }
    }
    for (path, tls) in items(spec, "tls", &path) {
        for (path, host) in items(tls, "hosts", &path) {
            let host = host.as_str().unwrap_or("");
            causes.invalid_all(&path, host, host_name(host));
        }
        if !tolerated.secret_names {
            let name = text(tls, "secretName");
            causes.invalid_all(&path.child("secretName"), name, secret_name(name));
        }
    }
    if let Some(class) = spec.get("ingressClassName").and_then(Value::as_str) {
        causes.invalid_all(&path.child("ingressClassName"), class, names::dns_subdomain(class));
    }
}

/// On create only: the class annotation and the class field must agree.
pub(super) fn check_new(ingress: &Object, causes: &mut Causes) {
    let named = ingress.text("/spec/ingressClassName");
    let annotated = ingress.annotation(CLASS_ANNOTATION);
    if let (Some(named), Some(annotated)) = (named, annotated)
        && named != annotated
    {
        let field = Path::root("annotations").child(CLASS_ANNOTATION);
        causes.invalid(&field, annotated, "must match `ingressClassName` when both are specified");
    }
}

/// Validates the load balancer addresses in the status.
pub(super) fn check_status(before: &Object, after: &Object, causes: &mut Causes) {
    let known: BTreeSet<&str> =
        before.items(POINTS).iter().map(|point| text(point, "ip")).collect();
    let path = Path::root("status").child("loadBalancer").child("ingress");
    for (nth, point) in after.items(POINTS).iter().enumerate() {
        let path = path.item(nth);
        let (address, host) = (text(point, "ip"), text(point, "hostname"));
        if !address.is_empty()
            && !known.contains(address)
            && let Some(why) = ip::address_error(address)
        {
            causes.invalid(&path.child("ip"), address, why);
        }
        if !host.is_empty() {
            let field = path.child("hostname");
            causes.invalid_all(&field, host, names::dns_subdomain(host));
            no_address(host, &field, causes);
        }
    }
}

fn no_address(host: &str, field: &Path, causes: &mut Causes) {
    if ip::parse_sloppy(host).is_some() {
        causes.invalid(field, host, "must be a DNS name, not an IP address");
    }
}

fn check_host(host: &str, field: &Path, causes: &mut Causes) {
    if !host.is_empty() {
        no_address(host, field, causes);
        causes.invalid_all(field, host, host_name(host));
    }
}

fn host_name(host: &str) -> Vec<String> {
    if host.contains('*') { names::wildcard_subdomain(host) } else { names::dns_subdomain(host) }
}

fn secret_name(name: &str) -> Vec<String> {
    if name.is_empty() { Vec::new() } else { names::dns_subdomain(name) }
}

fn rule_value(rule: &Value, path: &Path, causes: &mut Causes) {
    let Some(http) = rule.get("http") else { return };
    let path = path.child("http");
    if http.get("paths").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        causes.required(&path.child("paths"), "");
    }
    for (path, one) in items(http, "paths", &path) {
        http_path(one, &path, causes);
    }
}

fn http_path(one: &Value, path: &Path, causes: &mut Causes) {
    let Some(kind) = one.get("pathType") else {
        causes.required(&path.child("pathType"), "pathType must be specified");
        return;
    };
    let (given, field) = (text(one, "path"), path.child("path"));
    let compared = kind == "Exact" || kind == "Prefix";
    let free = kind == "ImplementationSpecific" && !given.is_empty();
    if (compared || free) && !given.starts_with('/') {
        causes.invalid(&field, given, "must be an absolute path");
    }
    if compared {
        for part in PATH_PARTS_REFUSED.into_iter().filter(|part| given.contains(part)) {
            causes.invalid(&field, given, &format!("must not contain '{part}'"));
        }
        for end in PATH_ENDS_REFUSED.into_iter().filter(|end| given.ends_with(end)) {
            causes.invalid(&field, given, &format!("cannot end with '{end}'"));
        }
    }
    causes.supported(&path.child("pathType"), Some(kind), &PATH_TYPES);
    backend(one.get("backend").unwrap_or(&Value::Null), &path.child("backend"), causes);
}

fn backend(target: &Value, path: &Path, causes: &mut Causes) {
    match (target.get("resource"), target.get("service")) {
        (Some(_), Some(_)) => {
            causes.invalid(path, "", "cannot set both resource and service backends");
        }
        (Some(resource), None) => reference(resource, &path.child("resource"), causes),
        (None, Some(service)) => service_backend(service, path, causes),
        (None, None) => causes.invalid(path, "", "resource or service backend is required"),
    }
}

fn service_backend(service: &Value, path: &Path, causes: &mut Causes) {
    let (name, field) = (text(service, "name"), path.child("service").child("name"));
    if name.is_empty() {
        causes.required(&field, "");
    } else {
        causes.invalid_all(&field, name, names::dns_label(name));
    }
    let port = service.get("port").unwrap_or(&Value::Null);
    let number = port.get("number").filter(|number| number.as_i64() != Some(0));
    let field = path.child("service").child("port");
    match (text(port, "name"), number) {
        ("", None) => causes.required(path, "port name or number is required"),
        ("", number) => causes.port(&field.child("number"), number),
        (name, None) => causes.invalid_all(&field.child("name"), name, names::port_name(name)),
        _ => causes.invalid(path, "", "cannot set both port name & port number"),
    }
}

/// A reference to an object of any kind, by group, kind and name.
pub(in super::super) fn reference(reference: &Value, path: &Path, causes: &mut Causes) {
    if let Some(group) = reference.get("apiGroup").and_then(Value::as_str) {
        causes.invalid_all(&path.child("apiGroup"), group, names::dns_subdomain(group));
    }
    for field in ["kind", "name"] {
        let given = text(reference, field);
        if given.is_empty() {
            causes.required(&path.child(field), "");
        } else {
            causes.invalid_all(&path.child(field), given, names::path_segment(given));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ingress(spec: Value) -> Object {
        Object::from_value(json!({"spec": spec})).expect("an object")
    }

    fn messages(causes: Causes) -> Vec<String> {
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    fn errors(spec: Value, before: Option<Value>) -> Vec<String> {
        let mut causes = Causes::default();
        check(&ingress(spec), before.map(ingress).as_ref(), &mut causes);
        messages(causes)
    }

    fn web() -> Value {
        json!({"service": {"name": "web", "port": {"number": 80}}})
    }

    #[test]
    fn a_spec_needs_a_backend_or_rules() {
        let none = "either `defaultBackend` or `rules` must be specified";
        let cases: [(Value, &[&str]); 6] = [
            (json!({"defaultBackend": web()}), &[]),
            (json!({"rules": [{"host": "a.b"}, {"host": "*.a.b"}, {}]}), &[]),
            (json!({}), &["spec: Invalid value: null: "]),
            (json!({"rules": []}), &["spec: Invalid value: []: "]),
            (
                json!({"rules": [{"host": "10.0.0.1"}]}),
                &[
                    "spec.rules[0].host: Invalid value: \"10.0.0.1\": must be a DNS name, not an IP \
                   address",
                ],
            ),
            (json!({"rules": [{"http": {}}]}), &["spec.rules[0].http.paths: Required value"]),
        ];
        for (spec, expected) in cases {
            let whole = |text: &&str| {
                if text.ends_with(": ") { format!("{text}{none}") } else { (*text).to_owned() }
            };
            let expected: Vec<String> = expected.iter().map(whole).collect();
            assert_eq!(errors(spec.clone(), None), expected, "{spec}");
        }
    }

    #[test]
    fn names_are_checked() {
        let spec = json!({
            "defaultBackend": web(), "ingressClassName": "",
            "rules": [{"host": "a.*"}],
            "tls": [{"hosts": ["a.b", "*.a.b", "*"], "secretName": "A"}, {"secretName": ""}],
        });
        let errors = errors(spec, None);
        let fields: Vec<&str> =
            errors.iter().filter_map(|error| error.split(": ").next()).collect();
        assert_eq!(
            fields,
            [
                "spec.rules[0].host",
                "spec.tls[0].hosts[2]",
                "spec.tls[0].secretName",
                "spec.ingressClassName",
            ]
        );
        let wildcard = "\"a.*\": a wildcard DNS-1123 subdomain must start with '*.', followed by";
        assert!(errors[0].contains(wildcard), "{}", errors[0]);
    }

    #[test]
    fn paths_are_absolute_and_plain() {
        let cases: [(&str, &str, &[&str]); 9] = [
            ("Prefix", "/a", &[]),
            ("ImplementationSpecific", "", &[]),
            ("ImplementationSpecific", "/a//b", &[]),
            ("ImplementationSpecific", "a", &["\"a\": must be an absolute path"]),
            ("Exact", "", &["\"\": must be an absolute path"]),
            ("Exact", "/a//b", &["\"/a//b\": must not contain '//'"]),
            ("Prefix", "/a%2Fb", &["\"/a%2Fb\": must not contain '%2F'"]),
            (
                "Prefix",
                "/a/./..",
                &["\"/a/./..\": must not contain '/./'", "\"/a/./..\": cannot end with '/..'"],
            ),
            ("Prefix", "/a/.", &["\"/a/.\": cannot end with '/.'"]),
        ];
        for (kind, path, expected) in cases {
            let path = json!({"pathType": kind, "path": path, "backend": web()});
            let spec = json!({"rules": [{"http": {"paths": [path]}}]});
            let field = "spec.rules[0].http.paths[0].path: Invalid value: ";
            let expected: Vec<String> =
                expected.iter().map(|why| format!("{field}{why}")).collect();
            assert_eq!(errors(spec.clone(), None), expected, "{spec}");
        }
        let cases = [
            (json!({}), "Required value: pathType must be specified"),
            (
                json!({"pathType": "Regex", "backend": web()}),
                "Unsupported value: \"Regex\": supported values: \"Exact\", \
                 \"ImplementationSpecific\", \"Prefix\"",
            ),
        ];
        for (path, expected) in cases {
            let spec = json!({"rules": [{"http": {"paths": [path]}}]});
            let expected = format!("spec.rules[0].http.paths[0].pathType: {expected}");
            assert_eq!(errors(spec, None), [expected]);
        }
    }

    #[test]
    fn a_backend_is_one_service_port_or_one_resource() {
        let port = |port: Value| json!({"service": {"name": "web", "port": port}});
        let cases: [(Value, &[&str]); 10] = [
            (port(json!({"name": "http"})), &[]),
            (json!({"resource": {"kind": "Bucket", "name": "b", "apiGroup": "a.b"}}), &[]),
            (json!({}), &[": Invalid value: \"\": resource or service backend is required"]),
            (
                json!({"resource": {}, "service": {}}),
                &[": Invalid value: \"\": cannot set both resource and service backends"],
            ),
            (
                json!({"resource": {"name": ".."}}),
                &[
                    ".resource.kind: Required value",
                    ".resource.name: Invalid value: \"..\": may not be '..'",
                ],
            ),
            (json!({"service": {"port": {"number": 80}}}), &[".service.name: Required value"]),
            (port(json!({})), &[": Required value: port name or number is required"]),
            (port(json!({"number": 0})), &[": Required value: port name or number is required"]),
            (
                port(json!({"number": 1, "name": "a"})),
                &[": Invalid value: \"\": cannot set both port name & port number"],
            ),
            (
                port(json!({"number": 70000})),
                &[".service.port.number: Invalid value: 70000: must be between 1 and 65535, \
                   inclusive"],
            ),
        ];
        for (backend, expected) in cases {
            let expected: Vec<String> =
                expected.iter().map(|why| format!("spec.defaultBackend{why}")).collect();
            assert_eq!(errors(json!({"defaultBackend": backend}), None), expected, "{backend}");
        }
    }

    #[test]
    fn updates_may_keep_what_older_versions_took() {
        let secret = json!({"defaultBackend": web(), "tls": [{"secretName": "A_B"}]});
        let wildcard = json!({"rules": [{"host": "*.a.b", "http": {}}]});
        for faulty in [secret, wildcard] {
            assert_eq!(errors(faulty.clone(), None).len(), 1, "{faulty}");
            assert_eq!(errors(faulty.clone(), Some(json!({}))).len(), 1, "{faulty}");
            assert!(errors(faulty.clone(), Some(faulty.clone())).is_empty(), "{faulty}");
        }
    }

    #[test]
    fn the_annotation_must_match_the_class() {
        let mut both = ingress(json!({"ingressClassName": "a"}));
        for (annotation, expected) in [("a", None), ("b", Some("b"))] {
            both.set_annotation(CLASS_ANNOTATION, annotation);
            let mut causes = Causes::default();
            check_new(&both, &mut causes);
            let expected = expected.map(|class| {
                format!(
                    "annotations.kubernetes.io/ingress.class: Invalid value: {class:?}: must match \
                     `ingressClassName` when both are specified"
                )
            });
            assert_eq!(messages(causes), expected.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn reported_addresses_are_sound() {
        let report = |points: Value| {
            let value = json!({"status": {"loadBalancer": {"ingress": points}}});
            Object::from_value(value).expect("an object")
        };
        let after = report(json!([
            {"ip": "10.0.0.1", "hostname": "a.b"}, {"ip": "010.0.0.1"}, {"ip": "011.0.0.1"},
            {"hostname": "1.2.3.4"},
        ]));
        let mut causes = Causes::default();
        check_status(&report(json!([{"ip": "010.0.0.1"}])), &after, &mut causes);
        assert_eq!(
            messages(causes),
            [
                "status.loadBalancer.ingress[2].ip: Invalid value: \"011.0.0.1\": must not have \
                 leading 0s",
                "status.loadBalancer.ingress[3].hostname: Invalid value: \"1.2.3.4\": must be a DNS \
                 name, not an IP address",
            ]
        );
    }
}
