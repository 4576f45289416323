//! Custom resources, as kubectl defines, makes and reads them.

use super::Api;

const DEFINITION: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec:
  group: stable.example.com
  scope: Namespaced
  names: {plural: crontabs, kind: CronTab, shortNames: [ct]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}
    additionalPrinterColumns:
    - {name: Spec, type: string, jsonPath: .spec.cronSpec}
    - {name: Replicas, type: integer, jsonPath: .spec.replicas}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [cronSpec]
            properties:
              cronSpec: {type: string, description: When it runs.}
              replicas: {type: integer, minimum: 1, maximum: 10, default: 2}
          status: {type: object, properties: {replicas: {type: integer}}}
"#;

const OBJECT: &str = r#"
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: backup}
spec: {cronSpec: "0 3 * * *"}
"#;

/// Goal: once a definition is established, its kind is like any other.
#[tokio::test(flavor = "multi_thread")]
async fn a_defined_kind_is_like_any_other() {
    let Some(api) = Api::start().await else { return };
    let said = api.feed(&["create", "-f", "-"], OBJECT).await;
    assert!(said.err.contains("no matches for kind \"CronTab\""), "{}", said.err);
    assert!(api.feed(&["create", "-f", "-"], DEFINITION).await.ok);
    let established = ["wait", "--for=condition=Established", "--timeout=30s"];
    api.do_(&[&established[..], &["crd/crontabs.stable.example.com"]].concat()).await;
    assert!(api.do_(&["api-resources"]).await.contains("crontabs"));

    let said = api.feed(&["apply", "-f", "-"], OBJECT).await;
    assert!(said.ok, "{}", said.err);
    let shown = api.do_(&["get", "ct"]).await;
    assert!(shown.contains("SPEC") && shown.contains("0 3 * * *"), "{shown}");
    let replicas =
        ["get", "crontab", "backup", "-o", "jsonpath={.spec.replicas} {.metadata.generation}"];
    assert_eq!(api.do_(&replicas).await, "2 1");
    api.do_(&["scale", "crontab", "backup", "--replicas=5"]).await;
    assert_eq!(api.do_(&replicas).await, "5 2");
    let explained = api.do_(&["explain", "crontab.spec.cronSpec"]).await;
    assert!(explained.contains("When it runs."), "{explained}");

    let too_many = r#"{"spec": {"replicas": 11}}"#;
    let refused = api.fail(&["patch", "crontab", "backup", "--type=merge", "-p", too_many]).await;
    assert!(refused.contains("should be less than or equal to 10"), "{refused}");
    let odd = OBJECT.replace("cronSpec:", "image: a, cronSpec:");
    let refused = api.feed(&["apply", "-f", "-"], &odd).await;
    assert!(refused.err.contains("unknown field \"spec.image\""), "{}", refused.err);
    api.do_(&["delete", "crontab", "backup"]).await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discovered_kind_has_an_established_definition() {
    let Some(api) = Api::start().await else { return };
    assert!(api.feed(&["create", "-f", "-"], DEFINITION).await.ok);
    let discovered =
        async { while !api.kubectl(&["get", "--raw", "/apis/stable.example.com/v1"]).await.ok {} };
    tokio::time::timeout(super::PATIENCE, discovered).await.expect("discovered");
    let conditions = api.line("get crds -o jsonpath={.items[0].status.conditions[*].type}").await;
    assert!(conditions.contains("Established"), "{conditions}");
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_scope_and_applied_nulls_are_as_upstream() {
    let Some(api) = Api::start().await else { return };
    assert!(api.feed(&["create", "-f", "-"], DEFINITION).await.ok);
    api.line("wait --for=condition=Established crd/crontabs.stable.example.com").await;

    let resources = api.line("get --raw /apis/stable.example.com/v1").await;
    let (_, rest) = resources.split_once("crontabs/status").expect("listed");
    assert!(rest.contains("crontabs/scale"), "{resources}");

    let refused = api.fail(&["delete", "--raw", "/apis/stable.example.com/v1/crontabs"]).await;
    assert!(refused.contains("NotFound"), "{refused}");

    let null = OBJECT.replace(r#""0 3 * * *""#, "null");
    let refused = api.feed(&["apply", "--server-side", "-f", "-"], &null).await;
    assert!(refused.err.contains("must be of type string"), "{}", refused.err);
    api.end().await;
}

/// Goal: names of a group belong to who defined them first, until that definition is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_taken_name_is_refused() {
    let Some(api) = Api::start().await else { return };
    assert!(api.feed(&["create", "-f", "-"], DEFINITION).await.ok);
    let other = DEFINITION.replace("crontabs", "tables").replace("shortNames: [ct]", "singular: t");
    assert!(api.feed(&["create", "-f", "-"], &other).await.ok);
    let refused = ["wait", "--for=condition=NamesAccepted=False", "--timeout=30s"];
    api.do_(&[&refused[..], &["crd/tables.stable.example.com"]].concat()).await;
    let first = "crd/crontabs.stable.example.com";
    api.do_(&["delete", first]).await;
    api.do_(&["wait", "--for=condition=Established", "crd/tables.stable.example.com"]).await;
    api.end().await;
}
