//! The class of an Ingress, and the warnings about Ingresses.
//!
//! The class decides which ingress controller serves it. Manifests older than the field
//! `spec.ingressClassName` name it in an annotation.

use serde_json::Value;

use crate::object::Object;
use crate::validate::ip;

/// Names the class in old manifests.
pub const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
/// Marks the `IngressClass` of Ingresses that name none.
pub const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

/// The class that an Ingress names, in the field or in the annotation.
pub fn class(ingress: &Object) -> Option<&str> {
    ingress.text("/spec/ingressClassName").or_else(|| ingress.annotation(CLASS_ANNOTATION))
}

/// Whether an `IngressClass` is marked as the default.
pub fn is_default(class: &Object) -> bool {
    class.annotation(DEFAULT_ANNOTATION) == Some("true")
}

/// Warns of the annotation that the field has replaced.
pub(super) fn deprecation(ingress: &Object) -> Option<String> {
    let old = ingress.annotation(CLASS_ANNOTATION).is_some();
    (old && ingress.get("/spec/ingressClassName").is_none()).then(|| {
        format!(
            "annotation {CLASS_ANNOTATION:?} is deprecated, please use 'spec.ingressClassName' \
             instead"
        )
    })
}

/// Warns that nothing acts on an Ingress whose class does not exist.
pub fn unserved(ingress: &Object) -> String {
    let why = match class(ingress) {
        Some(class) => format!(
            "there is no IngressClass {class:?}; to use the built-in controller, create that class \
             with spec.controller: orchestrator.local/ingress"
        ),
        None => "it names no IngressClass and none is the default".to_owned(),
    };
    format!("no ingress controller serves this Ingress yet: {why}")
}

/// Warns of non-canonical addresses in the load balancer status.
pub(in crate::kinds) fn status_warnings(ingress: &Object) -> Vec<String> {
    let all = ingress.items("/status/loadBalancer/ingress").iter().enumerate();
    let warning = |(nth, point): (usize, &Value)| {
        let field = format!("status.loadBalancer.ingress[{nth}]");
        ip::warning(&field, point.get("ip")?.as_str()?)
    };
    all.filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ingress(annotation: Option<&str>, class: Option<&str>) -> Object {
        let mut ingress = Object::from_value(json!({"spec": {}})).expect("an object");
        if let Some(class) = annotation {
            ingress.set_annotation(CLASS_ANNOTATION, class);
        }
        if let Some(class) = class {
            ingress.set("/spec/ingressClassName", class);
        }
        ingress
    }

    #[test]
    fn the_field_comes_before_the_annotation() {
        let old = "annotation \"kubernetes.io/ingress.class\" is deprecated, please use \
                   'spec.ingressClassName' instead";
        let cases = [
            (None, None, None, None),
            (Some("a"), None, Some("a"), Some(old)),
            (Some(""), None, Some(""), Some(old)),
            (None, Some("b"), Some("b"), None),
            (Some("a"), Some("b"), Some("b"), None),
        ];
        for (annotation, field, expected, warning) in cases {
            let ingress = ingress(annotation, field);
            assert_eq!(class(&ingress), expected, "{ingress:?}");
            assert_eq!(deprecation(&ingress).as_deref(), warning, "{ingress:?}");
        }
    }

    #[test]
    fn an_unserved_ingress_is_told_why() {
        assert_eq!(
            unserved(&ingress(None, Some("nginx"))),
            "no ingress controller serves this Ingress yet: there is no IngressClass \"nginx\"; \
             to use the built-in controller, create that class with spec.controller: \
             orchestrator.local/ingress"
        );
        assert_eq!(
            unserved(&ingress(None, None)),
            "no ingress controller serves this Ingress yet: it names no IngressClass and none is \
             the default"
        );
    }

    #[test]
    fn addresses_in_unusual_form_are_warned_of() {
        let value = json!({"status": {"loadBalancer": {"ingress": [
            {"ip": "10.0.0.1"}, {"hostname": "a.b"}, {"ip": "FE80:0::1"}, {"ip": "010.0.0.1"},
        ]}}});
        assert_eq!(
            status_warnings(&Object::from_value(value).expect("an object")),
            [
                "status.loadBalancer.ingress[2]: IPv6 address \"FE80:0::1\" should be in RFC 5952 \
                 canonical format (\"fe80::1\")",
                "status.loadBalancer.ingress[3]: non-standard IP address \"010.0.0.1\" is invalid: \
                 use \"10.0.0.1\"",
            ]
        );
    }
}
