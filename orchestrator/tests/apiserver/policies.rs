//! What a namespace asks of its objects: quotas, limit ranges, pod security.

use api::kinds::SECRET;
use api::{Key, Object};
use registry::{Actor, WriteOptions};

use super::Api;

/// Goal: writers in several processes get exactly what a quota has left, without any controller.
#[tokio::test(flavor = "multi_thread")]
async fn fifty_racing_creators_fill_a_quota_and_no_more() {
    let Some(api) = Api::start().await else { return };
    api.may("admin", "create secret generic early").await;
    api.may("admin", "create quota q --hard=secrets=11").await;
    let (registries, mut creators) =
        ([(); 5].map(|()| api.registry()), tokio::task::JoinSet::new());
    for (nth, registry) in registries.into_iter().cycle().take(50).enumerate() {
        creators.spawn(async move {
            let secret = Object::new(&SECRET, &Key::namespaced("default", format!("s{nth}")));
            registry.create(&Actor::system("test"), &SECRET, secret, &WriteOptions::default()).await
        });
    }
    let refusals: Vec<_> = creators.join_all().await.into_iter().filter_map(Result::err).collect();
    let full = "exceeded quota: q, requested: secrets=1, used: secrets=11, limited: secrets=11";
    assert!(
        refusals.len() == 40 && refusals.iter().all(|one| one.message.ends_with(full)),
        "{refusals:?}"
    );
    api.may_not("admin", "create secret generic late --dry-run=server", full).await;
    api.may("admin", "delete secret early").await;
    api.may("admin", "create secret generic late").await;

    // What is made while the quota looks away counts when it looks again.
    api.may("admin", r#"patch quota q -p {"spec":{"hard":{"secrets":null}}}"#).await;
    api.may("admin", "create secret generic unseen").await;
    api.may("admin", r#"patch quota q -p {"spec":{"hard":{"secrets":"12"}}}"#).await;
    api.may_not("admin", "create secret generic more", "used: secrets=12").await;
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_range_gives_pods_what_a_quota_counts() {
    let Some(api) = Api::start().await else { return };
    let controllers = api.control();
    api.may("admin", "create quota q --hard=limits.memory=1Gi,services.nodeports=0").await;
    api.may_not("admin", "run a --image=x", "must specify limits.memory for: a").await;
    let range = "apiVersion: v1\nkind: LimitRange\nmetadata: {name: r}\n\
        spec: {limits: [{type: Container, max: {memory: 600Mi}}]}";
    api.may("admin", &api.manifest(range)).await;
    assert_eq!(
        api.may("admin", "run a --image=x -o jsonpath={.status.qosClass}").await,
        "Burstable"
    );
    api.may_not("admin", "run b --image=x", "used: limits.memory=600Mi").await;
    let large = r#"run b --image=x --overrides={"spec":{"containers":[{"name":"b","image":"x","resources":{"limits":{"memory":"1G"}}}]}}"#;
    api.may_not("admin", large, "maximum memory usage per Container is 600Mi, but limit is 1G")
        .await;
    let used = r"get quota q -o jsonpath={.status.used.limits\.memory}";
    api.until(used, "600Mi").await;
    api.may("admin", r#"patch pod a --subresource=status -p {"status":{"phase":"Failed"}}"#).await;
    api.until(used, "0").await;
    api.may("admin", "create service clusterip s --tcp=80").await;
    api.may_not("admin", r#"patch service s -p {"spec":{"type":"NodePort"}}"#, "exceeded quota")
        .await;
    drop(controllers);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_holds_its_pods_to_a_standard() {
    let Some(api) = Api::start().await else { return };
    api.may("admin", "run old --image=x --privileged").await;
    let label = |level| {
        format!("label namespace default --overwrite pod-security.kubernetes.io/enforce={level}")
    };
    api.may_not("admin", &label("strict"), "must be one of privileged, baseline, restricted").await;
    assert!(
        api.attempt("admin", &label("baseline")).await.err.contains("Warning: old: privileged")
    );
    api.may("admin", "run plain --image=x").await;
    let violates = r#"violates PodSecurity "baseline:latest": privileged (container"#;
    api.may_not("admin", "run new --image=x --privileged", violates).await;
    api.may("admin", "label pod old a=b").await;
    api.may_not("admin", "set image pod/old old=y", violates).await;
    api.may("admin", &label("restricted")).await;
    let said = api.attempt("admin", "create deployment web --image=x").await;
    assert!(said.ok && said.err.contains("would violate PodSecurity"), "{}", said.err);
    api.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_that_is_missing_or_ending_takes_nothing_new() {
    let Some(api) = Api::start().await else { return };
    let run = r#"-n a run p --image=x --overrides={"spec":{"serviceAccountName":"robot"}}"#;
    api.may_not("admin", run, r#"namespaces "a" not found"#).await;
    api.line("create namespace a").await;
    api.line("-n a create serviceaccount robot").await;
    api.line("delete namespace a --wait=false").await;
    api.may_not("admin", "-n a create token robot", "being terminated").await;
    api.end().await;
}
