//! Custom resources whose definition has several versions, or changes.

use registry::custom::Definitions;

use super::Api;

fn definition(pattern: &str) -> String {
    let version = |name, stored| {
        format!(
            "
  - name: {name}
    served: true
    storage: {stored}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          suspend: {{type: boolean, default: false}}
          share: {{type: number}}
          legs:
            type: array
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [to]
            items: {{type: object, required: [to], properties: {{to: {{type: string, pattern: '{pattern}'}}}}}}"
        )
    };
    format!(
        "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: trips.a.example}}
spec:
  group: a.example
  scope: Cluster
  names: {{plural: trips, kind: Trip}}
  versions:{}{}",
        version("v1", true),
        version("v1beta1", false)
    )
}

fn trip(version: &str, fields: &str) -> String {
    format!("apiVersion: a.example/{version}\nkind: Trip\nmetadata: {{name: t}}\n{fields}")
}

async fn start() -> Option<Api> {
    let api = Api::start().await?;
    api.apply(&[], &definition(".")).await.succeeded();
    api.until("get crd/trips.a.example -o jsonpath={.status.acceptedNames.kind}", "Trip").await;
    Some(api)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_omitted_field_returns_to_its_default_beside_a_manager_of_another_version() {
    let Some(api) = start().await else { return };
    api.apply(&[], &trip("v1", "suspend: true")).await.succeeded();
    // A number that a fast parser rounds wrongly.
    let other = trip("v1beta1", "share: 0.21759939713061338");
    api.apply(&["--field-manager=other"], &other).await.succeeded();
    api.apply(&[], &trip("v1", "")).await.succeeded();
    assert_eq!(
        api.line("get trip/t -o jsonpath={.suspend},{.share}").await,
        "false,0.21759939713061338"
    );
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_item_that_a_newer_schema_refuses_may_move() {
    let Some(api) = start().await else { return };
    api.apply(&[], &trip("v1", "legs: [{to: a}, {to: B}]")).await.succeeded();
    api.apply(
        &[],
        &definition("[a-z]").replace(
            "default: false}",
            "default: false}\n          new: {type: string, default: schema}",
        ),
    )
    .await
    .succeeded();
    api.until("get trip/t -o jsonpath={.new}", "schema").await;
    api.apply(&[], &trip("v1", "legs: [{to: C}]")).await.failed("should match");
    api.apply(&[], &trip("v1", "legs: [{to: B}]")).await.succeeded();
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_stay_with_their_definition_over_a_restart() {
    let Some(api) = start().await else { return };
    api.apply(&[], &definition(".").replace("trips", "journeys")).await.succeeded();
    let restarted = api.registry();
    drop(Box::pin(Definitions::read(&restarted, false)).await.expect("a store"));
    let kinds = restarted.catalog().now();
    assert_eq!(kinds.of("a.example/v1", "Trip").expect("served").plural, "trips");
    api.end().await;
}
