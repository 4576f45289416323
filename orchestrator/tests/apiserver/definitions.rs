//! What is checked of schemas and expressions when they are written, and storage migration.

use super::Api;

fn definition(versions: &[(&str, bool)], spec: &str) -> String {
    let schema = format!("{{openAPIV3Schema: {{type: object, properties: {{spec: {{{spec}}}}}}}}}");
    let version = |(name, stored): &(&str, bool)| {
        format!("{{name: {name}, served: true, storage: {stored}, schema: {schema}}}")
    };
    format!(
        "---\napiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n\
         metadata: {{name: days.a.example}}\n\
         spec: {{group: a.example, scope: Cluster, names: {{plural: days, kind: Day}}, versions: [{}]}}\n",
        versions.iter().map(version).collect::<Vec<_>>().join(", ")
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_is_structural_and_its_rules_are_affordable() {
    let Some(api) = Api::start().await else { return };
    let cases = [
        (
            "minimum: 1",
            "[spec].type: Required value: must not be empty for specified object fields",
        ),
        ("type: string, $schema: a", "$schema is not supported"),
        ("type: array", "[spec].items: Required value"),
        ("type: string, oneOf: [{type: string}]", "oneOf[0].type: Forbidden"),
        ("type: string, pattern: '(?=a)'", "must be a valid regular expression"),
        ("type: integer, maximum: 1, default: 2", "[spec].default: Invalid value: 2"),
        ("type: object, default: {a: 1}", "must not have unknown fields"),
        ("type: array, items: {type: object}, x-kubernetes-list-type: map", "map-keys: Required"),
        ("type: string, x-kubernetes-validations: [{rule: self > 1}]", "'(string, int)'"),
        ("type: string, x-kubernetes-validations: [{rule: self}]", "must evaluate to a bool"),
        (
            "type: array, items: {type: string, x-kubernetes-validations: [{rule: isIP(self)}]}",
            "estimated rule cost exceeds budget by factor of more than 100x",
        ),
    ];
    let all: String = cases.iter().map(|(spec, _)| definition(&[("v1", true)], spec)).collect();
    let said = api.attempt("admin", &api.manifest(&all)).await;
    for (_, why) in cases {
        assert!(said.err.contains(why), "{why}: {}", said.err);
    }
    let map = "type: object, additionalProperties: {type: object, required: [a], default: {}}";
    api.may("admin", &api.manifest(&definition(&[("v1", true)], map))).await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_can_go_once_its_objects_are_migrated() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    let define = |versions: &[(&str, bool)]| {
        api.manifest(&definition(versions, "type: string, format: date"))
            .replacen("create", "apply", 1)
    };
    let day = |date| {
        api.manifest(&format!(
            "apiVersion: a.example/v1\nkind: Day\nmetadata: {{name: d}}\nspec: '{date}'"
        ))
    };
    api.may("admin", &define(&[("v1", true)])).await;
    api.until(&day("2026-01-31"), "day.a.example/d created").await;
    assert!(api.attempt("admin", &day("2026-02-31")).await.err.contains("must be of type date"));
    let night = serde_json::json!({"kind": "Night", "metadata": {"name": "n"}});
    api.may_not("admin", &api.posting("/apis/a.example/v1/days", &night), "must be Day").await;
    api.may("admin", &define(&[("v1", false), ("v2", true)])).await;
    let only_new = define(&[("v2", true)]);
    assert!(
        api.attempt("admin", &only_new).await.err.contains("v1 was previously a storage version")
    );
    let revision = "get days.v1.a.example d -o jsonpath={.metadata.resourceVersion}";
    let before = api.may("admin", revision).await;
    let migration = "apiVersion: storagemigration.k8s.io/v1\nkind: StorageVersionMigration\n\
                     metadata: {name: m}\nspec: {resource: {group: a.example, resource: days}}";
    api.may("admin", &api.manifest(migration)).await;
    api.may("admin", "wait storageversionmigration/m --for=condition=Succeeded --timeout=60s")
        .await;
    assert_ne!(api.may("admin", revision).await, before);
    api.may("admin", &only_new).await;
    drop(controllers);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_told_its_type_errors() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    let policy = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: p}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], resources: [deployments], operations: [CREATE]}]
  variables: [{name: count, expression: object.spec.replicas}]
  validations: [{expression: variables.count > 1}, {expression: variables.count > '1'}]
";
    api.may("admin", &api.manifest(policy)).await;
    let warned = "get validatingadmissionpolicy p -o jsonpath={.status.typeChecking.expressionWarnings[*].fieldRef}";
    api.until(warned, "spec.validations[1].expression").await;
    drop(controllers);
    api.end().await;
}
