//! `CustomResourceDefinitions`: kinds that users add to the API.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::defaults::{ensure, fill, inner};
use crate::kinds::webhook;
use crate::limits::VERSIONS_MAX;
use crate::object::Object;
use crate::table::{CREATED, Layout};
use crate::validate::error::{Causes, Path, items, list, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy,
    Validation, impl_defaults,
};

/// Keeps a definition until the objects of its kind are gone.
pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
const API_APPROVED: &str = "api-approved.kubernetes.io";
const MISSING_ANNOTATION: &str = "MissingAnnotation";
const INVALID_ANNOTATION: &str = "InvalidAnnotation";
const SELECTABLE_MAX: usize = 8;
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];

/// The strategy of `CustomResourceDefinition`.
pub(in crate::kinds) struct Definitions;

impl KindStrategy for Definitions {
    fn resource(&self) -> Resource {
        let group = "apiextensions.k8s.io";
        let plural = "customresourcedefinitions";
        Resource {
            definition: "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.\
                         CustomResourceDefinition"
                .into(),
            ..Resource::new(group, "CustomResourceDefinition", plural)
                .short("crd")
                .short("crds")
                .category("api-extensions")
                .cluster_scoped()
                .stored_at("apiextensions.k8s.io/customresourcedefinitions")
                .with_generation()
                .with_status()
        }
    }
}

impl Scheme for Definitions {
    fn set_defaults(&self, definition: &mut Object) {
        let Some(spec) = inner(definition.content_mut(), "spec") else { return };
        let kind = spec.get("names").map_or("", |names| text(names, "kind")).to_owned();
        let names = ensure(spec, "names");
        if !kind.is_empty() {
            fill(names, "singular", kind.to_lowercase());
            fill(names, "listKind", format!("{kind}List"));
        }
        let conversion = ensure(spec, "conversion");
        fill(conversion, "strategy", "None");
        let client = inner(conversion, "webhook").and_then(|hook| inner(hook, "clientConfig"));
        if let Some(service) = client.and_then(|client| inner(client, "service")) {
            fill(service, "port", 443);
        }
    }
}

impl CreateStrategy for Definitions {
    fn initial_status(&self, definition: &Object) -> Option<Value> {
        let versions = definition.items("/spec/versions").iter();
        let stored =
            versions.filter(|version| version.get("storage").is_some_and(|set| set == true));
        let stored: Vec<&str> = stored.map(|version| text(version, "name")).collect();
        Some(json!({
            "acceptedNames": {"kind": "", "plural": ""}, "storedVersions": stored,
        }))
    }
}

impl UpdateStrategy for Definitions {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn finish_update(&self, definition: &mut Object) {
        record_storage_version(definition);
    }
}

impl DeleteStrategy for Definitions {
    fn mark_terminating(&self, definition: &mut Object) {
        if definition.condition("Terminating").is_none() {
            definition.add_finalizer(FINALIZER);
            definition.set_condition(json!({
                "type": "Terminating", "status": "True", "reason": "InstanceDeletionPending",
                "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
                "lastTransitionTime": definition.get("/metadata/deletionTimestamp"),
            }));
        }
    }
}

impl Validation for Definitions {
    fn validate(&self, definition: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(definition, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        super::ca_bundle::validate_update(before, after, causes);
        if is_established(before) {
            for field in ["/spec/scope", "/spec/names/kind"] {
                causes.unchanged(before, after, field);
            }
        }
        for field in ["/spec/group", "/spec/names/plural"] {
            causes.unchanged(before, after, field);
        }
    }
}

impl TableConvertor for Definitions {
    fn layout(&self) -> Layout {
        CREATED
    }
}

impl_defaults!(Definitions: Allocation);

/// Adds a definition's storage version to `status.storedVersions`.
pub fn record_storage_version(definition: &mut Object) {
    let versions = definition.items("/spec/versions");
    let storage = versions.iter().find(|version| version["storage"] == true);
    if let Some(name) = storage.map(|version| version["name"].clone()) {
        definition.add_item("/status/storedVersions", &name);
    }
}

/// Whether objects of the kind are served.
pub fn is_established(definition: &Object) -> bool {
    definition.condition("Established").is_some_and(|condition| text(condition, "status") == "True")
}

fn check(definition: &Object, causes: &mut Causes) {
    let path = Path::root("spec");
    let none = Value::Null;
    let spec = definition.get("/spec").unwrap_or(&none);
    let (group, field) = (text(spec, "group"), path.child("group"));
    let wrong = names::dns_subdomain(group);
    if group.is_empty() {
        causes.required(&field, "");
    } else if !wrong.is_empty() {
        causes.invalid(&field, group, &wrong.join(","));
    } else if !group.contains('.') {
        causes.invalid(&field, group, "should be a domain with at least one dot");
    }
    let all = spec.get("names").unwrap_or(&none);
    if definition.name() != format!("{}.{group}", text(all, "plural")) {
        let why = "must be spec.names.plural+\".\"+spec.group";
        causes.invalid(&Path::root("metadata.name"), definition.name(), why);
    }
    match text(spec, "scope") {
        "" => causes.required(&path.child("scope"), ""),
        scope => {
            causes.supported(&path.child("scope"), Some(&scope.into()), &["Cluster", "Namespaced"])
        }
    }
    if spec["preserveUnknownFields"] == true {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in \
                   spec.versions[*].schema instead";
        causes.invalid(&path.child("preserveUnknownFields"), true, why);
    }
    approval(definition, causes);
    stored_versions(definition, causes);
    versions(spec, &path, causes);
    check_names(all, &path.child("names"), causes);
    conversion(spec, &path.child("conversion"), causes);
}

fn versions(spec: &Value, path: &Path, causes: &mut Causes) {
    let count = list(&spec["versions"]).len();
    if count > VERSIONS_MAX {
        causes.too_many(&path.child("versions"), count, VERSIONS_MAX);
    }
    let mut seen = BTreeSet::new();
    let mut stored = 0;
    let mut unique = true;
    // A schema that all versions share is checked once, under the name that upstream has for it.
    let mut schemas =
        list(&spec["versions"]).iter().map(|version| version.pointer("/schema/openAPIV3Schema"));
    let shared =
        schemas.next().flatten().filter(|first| schemas.all(|other| other == Some(*first)));
    if let Some(schema) = shared {
        let field = path.child("validation.openAPIV3Schema");
        check_schema(schema, list(&spec["versions"]), &field, causes);
    }
    for (path, version) in items(spec, "versions", path) {
        let name = text(version, "name");
        unique &= seen.insert(name);
        stored += usize::from(version.get("storage").is_some_and(|set| set == true));
        let wrong = names::dns_1035_label(name);
        if !wrong.is_empty() {
            causes.invalid(&path.child("name"), name, &wrong.join(","));
        }
        if version["deprecated"] != true && version["deprecationWarning"].is_string() {
            causes.invalid_field(
                version,
                "deprecationWarning",
                &path,
                "can only be set for deprecated versions",
            );
        }
        let field = path.child("schema").child("openAPIV3Schema");
        match version.pointer("/schema/openAPIV3Schema") {
            None => causes.required(&field, ""),
            Some(schema) => {
                if shared.is_none() {
                    check_schema(schema, std::slice::from_ref(version), &field, causes);
                }
                selectable(version, schema, &path, causes);
            }
        }
        for (path, column) in items(version, "additionalPrinterColumns", &path) {
            validate_printer_column(column, &path, causes);
        }
        if let Some(scale) = version.pointer("/subresources/scale") {
            validate_scale(scale, &path.child("subresources").child("scale"), causes);
        }
    }
    let all = spec.get("versions").cloned().unwrap_or_default();
    let path = path.child("versions");
    if !unique {
        causes.invalid(&path, all.clone(), "must contain unique version names");
    }
    if stored != 1 {
        causes.invalid(&path, all, "must have exactly one version marked as storage version");
    }
}

/// Validates the schema that `versions` share.
fn check_schema(schema: &Value, versions: &[Value], path: &Path, causes: &mut Causes) {
    if versions.iter().any(|version| version.pointer("/subresources/status").is_some()) {
        super::structural::validate_root_with_status(schema, path, causes);
    }
    super::structural::validate(schema, path, causes);
    super::rule_validation::validate(schema, path, causes);
}

/// A version stays in the definition while objects may be stored in it.
fn stored_versions(definition: &Object, causes: &mut Causes) {
    for (path, name) in items(&definition["status"], "storedVersions", &Path::root("status")) {
        let name = name.as_str().unwrap_or("");
        if !definition.items("/spec/versions").iter().any(|version| version["name"] == name) {
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain \
                 in spec.versions until a storage migration ensures no data remains persisted in \
                 {name} and removes {name} from status.storedVersions"
            );
            causes.invalid(&path, name, &why);
        }
    }
}

/// The status, reason and message of the condition `KubernetesAPIApprovalPolicyConformant`, which
/// only a CRD in a group of the Kubernetes project has.
pub fn approval_condition(definition: &Object) -> Option<(&'static str, &'static str, String)> {
    const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";
    let group = definition.text("/spec/group")?;
    if ![".k8s.io", ".kubernetes.io"].iter().any(|domain| format!(".{group}").ends_with(domain)) {
        return None;
    }

    let why = format!("protected groups must have approval annotation {API_APPROVED:?}");
    Some(match definition.annotation(API_APPROVED).unwrap_or("") {
        "" => ("False", MISSING_ANNOTATION, format!("{why}, {SEE}")),
        given if given.starts_with("unapproved") => {
            ("False", "UnapprovedAnnotation", format!("not approved: {given:?}"))
        }
        given if url::Url::parse(given).is_ok_and(|url| url.has_host()) => {
            ("True", "ApprovedAnnotation", format!("approved in {given}"))
        }
        _ => {
            let with = r#"with either a URL or a reason starting with "unapproved""#;
            ("False", INVALID_ANNOTATION, format!("{why} {with}, {SEE}"))
        }
    })
}

/// A CRD in a group of the Kubernetes project needs the `api-approved` annotation.
fn approval(definition: &Object, causes: &mut Causes) {
    let field = Path::root("metadata.annotations").key(API_APPROVED);
    let given = definition.annotation(API_APPROVED).unwrap_or("");
    match approval_condition(definition) {
        Some((_, MISSING_ANNOTATION, why)) => causes.required(&field, &why),
        Some((_, INVALID_ANNOTATION, why)) => causes.invalid(&field, given, &why),
        _ => {}
    }
}

fn selectable(version: &Value, schema: &Value, path: &Path, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for (path, field) in items(version, "selectableFields", path) {
        let given = text(field, "jsonPath");
        let path = path.child("jsonPath");
        let names = given.strip_prefix('.').filter(|names| !names.contains(['[', '/']));
        let found =
            names.and_then(|names| names.split('.').try_fold(schema, super::structure::property));
        match found.map(|found| text(found, "type")) {
            _ if given.is_empty() => causes.required(&path, ""),
            None => {
                causes.invalid(&path, given, "is an invalid path: does not refer to a valid field")
            }
            _ if given.starts_with(".metadata.") => {
                causes.invalid(&path, given, "must not point to fields in metadata")
            }
            _ if !seen.insert(given) => causes.duplicate(&path, given),
            Some("string" | "boolean" | "integer") => {}
            Some(_) => {
                let why = "must point to a field of type string, boolean or integer. Enum string \
                           fields and strings with formats are allowed.";
                causes.invalid(&path, given, why);
            }
        }
    }
    if seen.len() > SELECTABLE_MAX {
        causes.too_many(&path.child("selectableFields"), seen.len(), SELECTABLE_MAX);
    }
}

fn validate_printer_column(column: &Value, path: &Path, causes: &mut Causes) {
    if text(column, "name").is_empty() {
        causes.required(&path.child("name"), "");
    }
    match text(column, "type") {
        "" => {
            let why = format!("must be one of {}", COLUMN_TYPES.join(","));
            causes.required(&path.child("type"), &why);
        }
        kind if !COLUMN_TYPES.contains(&kind) => {
            let why = format!("must be one of {}", COLUMN_TYPES.join(","));
            causes.invalid(&path.child("type"), kind, &why);
        }
        _ => {}
    }
    match text(column, "jsonPath") {
        "" => causes.required(&path.child("jsonPath"), ""),
        // A path that cannot be read leaves its cells empty.
        given if !given.starts_with('.') => {
            causes.invalid(
                &path.child("jsonPath"),
                given,
                "must be a simple json path starting with .",
            );
        }
        _ => {}
    }
}

fn validate_scale(scale: &Value, path: &Path, causes: &mut Causes) {
    for (field, below) in [
        ("specReplicasPath", ".spec."),
        ("statusReplicasPath", ".status."),
        ("labelSelectorPath", ".s"),
    ] {
        let given = text(scale, field);
        if given.is_empty() && field != "labelSelectorPath" {
            causes.required(&path.child(field), "");
        } else if !given.is_empty() && !given.starts_with(below) {
            let below =
                if below == ".s" { ".spec or .status" } else { below.trim_end_matches('.') };
            let why = format!("should be a json path under {below}");
            causes.invalid(&path.child(field), given, &why);
        }
    }
}

fn check_names(all: &Value, path: &Path, causes: &mut Causes) {
    for field in ["plural", "singular", "kind", "listKind"] {
        let given = text(all, field);
        let path = path.child(field);
        if given.is_empty() {
            causes.required(&path, "");
            continue;
        }
        let is_kind = matches!(field, "kind" | "listKind");
        let wrong =
            names::dns_1035_label(&if is_kind { given.to_lowercase() } else { given.into() });
        if !wrong.is_empty() {
            let why =
                format!("may have mixed case, but should otherwise match: {}", wrong.join(","));
            causes.invalid(&path, given, if is_kind { &why } else { &wrong[0] });
        }
    }
    if text(all, "kind") == text(all, "listKind") && !text(all, "kind").is_empty() {
        let why = "kind and listKind may not be the same";
        causes.invalid(&path.child("listKind"), text(all, "listKind"), why);
    }
    for field in ["shortNames", "categories"] {
        for (path, one) in items(all, field, path) {
            let given = one.as_str().unwrap_or("");
            causes.invalid_all(&path, given, names::dns_1035_label(given));
        }
    }
}

fn conversion(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(conversion) = spec.get("conversion") else { return };
    let strategy = text(conversion, "strategy");
    causes.supported(&path.child("strategy"), Some(&strategy.into()), &["None", "Webhook"]);
    match conversion.get("webhook") {
        None if strategy == "Webhook" => {
            let why = "required when strategy is set to Webhook";
            causes.required(&path.child("webhookClientConfig"), why);
        }
        Some(hook) if strategy == "Webhook" => {
            let none = json!({});
            let client = hook.get("clientConfig").unwrap_or(&none);
            webhook::address(client, &path.child("webhookClientConfig"), causes);
            webhook::reviews(
                &hook["conversionReviewVersions"],
                &path.child("conversionReviewVersions"),
                causes,
            );
        }
        Some(_) => {
            let why = "should not be set when strategy is not set to Webhook";
            causes.forbidden(&path.child("webhookClientConfig"), why);
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::testing::messages;

    fn definition() -> Value {
        json!({
            "metadata": {"name": "crontabs.example.com"},
            "spec": {
                "group": "example.com", "scope": "Namespaced",
                "names": {"plural": "crontabs", "kind": "CronTab"},
                "versions": [{
                    "name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object"}},
                }],
            },
        })
    }

    fn errors(change: impl Fn(&mut Value)) -> Vec<String> {
        let mut value = definition();
        change(&mut value);
        let mut definition = Object::from_value(value).expect("an object");
        Definitions.set_defaults(&mut definition);
        messages(check, definition.into_value())
    }

    #[test]
    fn a_definition_names_a_kind_and_a_version_to_store() {
        assert!(errors(|_| {}).is_empty());
        let other = errors(|value| value["metadata"]["name"] = json!("crontabs"));
        assert_eq!(
            other,
            [
                "metadata.name: Invalid value: \"crontabs\": must be spec.names.plural+\".\"+spec.group"
            ]
        );
        let unstored = errors(|value| value["spec"]["versions"][0]["storage"] = json!(false));
        assert!(unstored[0].ends_with("must have exactly one version marked as storage version"));
        let bare = errors(|value| value["spec"] = json!({}));
        assert!(bare.contains(&"spec.group: Required value".to_owned()), "{bare:?}");
    }

    #[test]
    fn columns_are_paths_of_known_types() {
        let column = json!({"name": "A", "type": "text", "jsonPath": "spec"});
        let wrong = errors(|value| {
            value["spec"]["versions"][0]["additionalPrinterColumns"] = json!([column]);
        });
        assert_eq!(wrong.len(), 2, "{wrong:?}");
    }
}
