//! Validation of the downward API: `fieldRef` and `resourceFieldRef`.

use serde_json::Value;

use crate::quantity::Quantity;
use crate::validate::error::{Causes, Path, text};
use crate::validate::names;

/// Every field that a `fieldRef` can name; variables and files each allow a subset.
const FIELDS: [&str; 14] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.serviceAccountName",
    "spec.schedulerName",
    "status.phase",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// Fields that a variable can have.
pub(super) const IN_VARIABLES: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// Fields that a file can hold.
pub(super) const IN_FILES: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const BYTES: [&str; 13] =
    ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// Validates a `fieldRef` against the `offered` fields.
pub(super) fn field(reference: &Value, offered: &[&str], path: &Path, causes: &mut Causes) {
    let at = path.child("fieldPath");
    let given = text(reference, "fieldPath");
    let version = text(reference, "apiVersion");
    if given.is_empty() {
        return causes.required(&at, "");
    }
    let refuse = |why: String| format!("error converting fieldPath: {why}");
    if version != "v1" {
        let why = refuse(format!("unsupported pod version: {version}"));
        return causes.invalid(&at, given, &why);
    }
    match subscript(given) {
        Some(("metadata.annotations", key)) => {
            causes.invalid_all(path, key, names::qualified_name(&key.to_lowercase()));
        }
        Some(("metadata.labels", key)) => {
            causes.invalid_all(path, key, names::qualified_name(key));
        }
        Some(_) => {
            let why = refuse(format!("field label does not support subscript: {given}"));
            causes.invalid(&at, given, &why);
        }
        // The legacy name of `spec.nodeName`.
        None if given == "spec.host" && offered.contains(&"spec.nodeName") => {}
        None if !FIELDS.contains(&given) => {
            causes.invalid(&at, given, &refuse(format!("field label not supported: {given}")));
        }
        None => causes.supported(&at, reference.get("fieldPath"), offered),
    }
}

/// Splits `metadata.labels['app']`.
fn subscript(path: &str) -> Option<(&str, &str)> {
    path.strip_suffix("']")?.split_once("['")
}

/// A `resourceFieldRef`. A file must name the container, a variable is in one.
pub(super) fn resource(reference: &Value, in_file: bool, path: &Path, causes: &mut Causes) {
    let name = text(reference, "resource");
    let pages = name.starts_with("limits.hugepages-") || name.starts_with("requests.hugepages-");
    if in_file && text(reference, "containerName").is_empty() {
        causes.required(&path.child("containerName"), "");
    } else if name.is_empty() {
        causes.required(&path.child("resource"), "");
    } else if !pages {
        causes.supported(&path.child("resource"), reference.get("resource"), &RESOURCES);
    }
    let Some(divisor) = reference.get("divisor") else { return };
    if Quantity::from_json(divisor).is_none_or(Quantity::is_zero) {
        return;
    }
    let (known, what) = match name.split_once('.').map_or("", |(_, resource)| resource) {
        "cpu" => (&["1m", "1"][..], "cpu"),
        "memory" => (&BYTES[..], "memory"),
        "ephemeral-storage" => (&BYTES[..], "local ephemeral storage"),
        _ if pages => (&BYTES[..], "hugepages"),
        _ => return,
    };
    if !known.iter().any(|allowed| divisor == allowed) {
        let all = if what == "cpu" { "1m and 1".to_owned() } else { BYTES.join(", ") };
        let why = format!("only divisor's values {all} are supported with the {what} resource");
        causes.invalid(&path.child("divisor"), name, &why);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(check: impl Fn(&Path, &mut Causes)) -> Vec<String> {
        let mut causes = Causes::default();
        check(&Path::root("f"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn each_place_offers_its_fields() {
        let reported = |path: &str, offered: &[&str]| {
            let reference = json!({"apiVersion": "v1", "fieldPath": path});
            errors(|at, causes| field(&reference, offered, at, causes))
        };
        for good in ["metadata.name", "metadata.labels['a/b']", "spec.host", "status.podIPs"] {
            assert!(reported(good, &IN_VARIABLES).is_empty(), "{good}");
        }
        assert_eq!(
            reported("spec.hostname", &IN_VARIABLES),
            ["f.fieldPath: Invalid value: \"spec.hostname\": error converting fieldPath: field \
              label not supported: spec.hostname"]
        );
        assert!(
            reported("status.podIP", &IN_FILES)[0].contains("Unsupported value: \"status.podIP\"")
        );
        assert!(reported("metadata.labels", &IN_FILES).is_empty());
        assert_eq!(reported("metadata.labels['-']", &IN_VARIABLES).len(), 1);
        assert_eq!(reported("", &IN_VARIABLES), ["f.fieldPath: Required value"]);
    }

    #[test]
    fn a_resource_has_a_fitting_divisor() {
        let reported = |value: Value| errors(|at, causes| resource(&value, false, at, causes));
        assert!(reported(json!({"resource": "limits.cpu", "divisor": "1m"})).is_empty());
        assert!(reported(json!({"resource": "limits.memory", "divisor": "0"})).is_empty());
        assert!(reported(json!({"resource": "requests.hugepages-2Mi"})).is_empty());
        assert_eq!(
            reported(json!({"resource": "limits.cpu", "divisor": "2"})),
            ["f.divisor: Invalid value: \"limits.cpu\": only divisor's values 1m and 1 are \
              supported with the cpu resource"]
        );
        assert_eq!(reported(json!({"resource": "limits.shoes"})).len(), 1);
    }
}
