//! `IngressClass`: which controller serves the Ingresses of a class.

use serde_json::Value;

use super::ingress::{self, is_default};
use crate::defaults::inner;
use crate::object::Object;
use crate::table::{Layout, age, column, or_none};
use crate::validate::error::{Causes, Path};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

const CONTROLLER_BYTES_MAX: usize = 250;

pub(super) struct IngressClasses;

impl KindStrategy for IngressClasses {
    fn resource(&self) -> Resource {
        Resource::new("networking.k8s.io", "IngressClass", "ingressclasses")
            .cluster_scoped()
            .with_generation()
    }
}

impl Scheme for IngressClasses {
    /// Only an absent scope has a default: an empty one is refused.
    fn set_defaults(&self, class: &mut Object) {
        let spec = inner(class.content_mut(), "spec");
        if let Some(parameters) = spec.and_then(|spec| inner(spec, "parameters")) {
            parameters.entry("scope").or_insert_with(|| "Cluster".into());
        }
    }
}

impl Validation for IngressClasses {
    fn validate(&self, class: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(class, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/spec/controller");
    }
}

impl TableConvertor for IngressClasses {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(IngressClasses: CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

fn check(class: &Object, causes: &mut Causes) {
    let path = Path::root("spec");
    let (controller, field) =
        (class.text("/spec/controller").unwrap_or(""), path.child("controller"));
    if controller.len() > CONTROLLER_BYTES_MAX {
        causes.too_long(&field, CONTROLLER_BYTES_MAX);
    }
    domain_prefixed_path(controller, &field, causes);
    if let Some(reference) = class.get("/spec/parameters") {
        parameters(reference, &path.child("parameters"), causes);
    }
}

/// A path below a domain, such as `acme.io/foo`.
fn domain_prefixed_path(given: &str, field: &Path, causes: &mut Causes) {
    if given.is_empty() {
        causes.required(field, "");
        return;
    }
    match given.split_once('/') {
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
            causes.invalid_all(field, domain, names::dns_subdomain(domain));
            causes.invalid_all(field, path, names::http_path(path));
        }
        _ => {
            let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            causes.invalid(field, given, why);
        }
    }
}

fn parameters(reference: &Value, path: &Path, causes: &mut Causes) {
    ingress::reference(reference, path, causes);
    let field = path.child("namespace");
    let namespace = reference.get("namespace").and_then(Value::as_str);
    match (reference.get("scope").and_then(Value::as_str), namespace) {
        (None, _) => causes.required(&path.child("scope"), ""),
        (Some("Namespace"), None) => {
            causes.required(&field, "`parameters.scope` is set to 'Namespace'");
        }
        (Some("Namespace"), Some(namespace)) => {
            causes.invalid_all(&field, namespace, names::dns_label(namespace));
        }
        (Some("Cluster"), Some(_)) => {
            causes.forbidden(&field, "`parameters.scope` is set to 'Cluster'");
        }
        _ => causes.supported(
            &path.child("scope"),
            reference.get("scope"),
            &["Cluster", "Namespace"],
        ),
    }
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Controller"), column("Parameters"), column("Age")],
    cells: |object, now| {
        let default = if is_default(object) { " (default)" } else { "" };
        vec![
            format!("{}{default}", object.name()).into(),
            object.text("/spec/controller").unwrap_or("").into(),
            or_none(parameters_text(object).as_deref()),
            age(object, now),
        ]
    },
};

/// `Kind.group/name`.
fn parameters_text(class: &Object) -> Option<String> {
    let parameters = class.get("/spec/parameters")?;
    let text = |name| parameters.get(name).and_then(Value::as_str).unwrap_or("");
    let dot = if parameters.get("apiGroup").is_some() { "." } else { "" };
    Some(format!("{}{dot}{}/{}", text("kind"), text("apiGroup"), text("name")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown_with_names;

    fn errors(spec: Value) -> Vec<String> {
        let mut causes = Causes::default();
        check(&Object::from_value(json!({"spec": spec})).expect("an object"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn a_controller_is_a_path_below_a_domain() {
        let long = format!("a.b/{}", "c".repeat(250));
        let cases: [(&str, &[&str]); 7] = [
            ("k8s.io/ingress-nginx", &[]),
            ("a.b/c/d~e", &[]),
            ("", &["Required value"]),
            (
                "nginx",
                &["Invalid value: \"nginx\": must be a domain-prefixed path (such as \
                   \"acme.io/foo\")"],
            ),
            (
                "a.b/",
                &["Invalid value: \"a.b/\": must be a domain-prefixed path (such as \
                   \"acme.io/foo\")"],
            ),
            (
                "a.b/c d",
                &["Invalid value: \"c d\": Invalid path (regex used for validation is \
                   '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')"],
            ),
            (&long, &["Too long: may not be more than 250 bytes"]),
        ];
        for (controller, expected) in cases {
            let expected: Vec<String> =
                expected.iter().map(|why| format!("spec.controller: {why}")).collect();
            assert_eq!(errors(json!({"controller": controller})), expected, "{controller}");
        }
        assert_eq!(errors(json!({"controller": "A/b"})).len(), 1, "the domain is a subdomain");
    }

    #[test]
    fn parameters_are_of_the_cluster_or_of_a_namespace() {
        let cases: [(Value, &[&str]); 7] = [
            (json!({"scope": "Cluster"}), &[]),
            (json!({"scope": "Namespace", "namespace": "a", "apiGroup": "a.b"}), &[]),
            (json!({}), &["scope: Required value"]),
            (
                json!({"scope": "Namespace"}),
                &["namespace: Required value: `parameters.scope` is set to 'Namespace'"],
            ),
            (
                json!({"scope": "Cluster", "namespace": "a"}),
                &["namespace: Forbidden: `parameters.scope` is set to 'Cluster'"],
            ),
            (
                json!({"scope": "Node"}),
                &["scope: Unsupported value: \"Node\": supported values: \"Cluster\", \
                   \"Namespace\""],
            ),
            (
                json!({"scope": "Cluster", "kind": "", "name": "a/b"}),
                &["kind: Required value", "name: Invalid value: \"a/b\": may not contain '/'"],
            ),
        ];
        for (fields, expected) in cases {
            let mut parameters = json!({"kind": "K", "name": "n"});
            let all = parameters.as_object_mut().expect("an object");
            all.extend(fields.as_object().expect("an object").clone());
            let expected: Vec<String> =
                expected.iter().map(|why| format!("spec.parameters.{why}")).collect();
            let spec = json!({"controller": "a.b/c", "parameters": parameters});
            assert_eq!(errors(spec), expected, "{fields}");
        }
    }

    #[test]
    fn classes_tell_controller_and_parameters() {
        let row = |name: &str, parameters: &str| {
            json!([
                ["Name", name],
                ["Controller", "a.b/c"],
                ["Parameters", parameters],
                ["Age", "5m"],
            ])
        };
        let mark = json!({"annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}});
        let with =
            |parameters: Value| json!({"spec": {"controller": "a.b/c", "parameters": parameters}});
        let cases = [
            (
                json!({"metadata": mark, "spec": {"controller": "a.b/c"}}),
                row("x (default)", "<none>"),
            ),
            (with(json!({"kind": "K", "name": "n"})), row("x", "K/n")),
            (with(json!({"kind": "K", "name": "n", "apiGroup": "a.b"})), row("x", "K.a.b/n")),
        ];
        for (class, expected) in cases {
            assert_eq!(shown_with_names(&kinds::INGRESS_CLASS, class), expected);
        }
    }

    #[test]
    fn parameters_are_of_the_cluster() {
        let cases = [
            (json!({}), json!({})),
            (json!({"parameters": {}}), json!({"parameters": {"scope": "Cluster"}})),
            (json!({"parameters": {"scope": ""}}), json!({"parameters": {"scope": ""}})),
        ];
        for (spec, expected) in cases {
            let mut class = Object::from_value(json!({"spec": spec})).expect("an object");
            IngressClasses.set_defaults(&mut class);
            assert_eq!(class.get("/spec"), Some(&expected));
        }
    }
}
