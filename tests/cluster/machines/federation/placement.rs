//! Placement in three members with real containers: division, conflicts, a chart's life, and outages.

use std::process::Command;

use serde_json::{Value, json};

use super::{Cluster, Federation, problems, safeguards};
use tests::process::eventually;
use tests::world::{run, text};
use tests::{browser, tools};

const TEST: &str = "federation::placement::objects_run_where_the_policy_says_through_outages";
const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/machines/federation/chart");
const WEB: &str = r#"
apiVersion: federation.orchestrator.local/v1alpha1
kind: PropagationPolicy
metadata: {name: web}
spec:
  resourceSelectors: [{apiVersion: apps/v1, kind: Deployment}]
  placement: {clusterSelector: {matchLabels: {tier: prod}}, replicaScheduling: Divided, weights: {eu: 2}}
  overrides:
  - clusterNames: [eu]
    resourceSelectors: [{kind: ConfigMap}]
    patch: [{op: replace, path: /data/greeting, value: hallo}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 9
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: c
        image: testbox:v1
        args: [sleep, "600"]
        envFrom: [{configMapRef: {name: settings}}, {secretRef: {name: login}}]
"#;
const EVERYTHING: &str = "
apiVersion: federation.orchestrator.local/v1alpha1
kind: PropagationPolicy
metadata: {name: all, namespace: shop}
spec: {placement: {clusterNames: [eu, ap]}}
";

#[test]
fn objects_run_where_the_policy_says_through_outages() {
    if !tests::root(TEST) {
        return;
    }
    let federation = Federation::up("placement", &["eu", "us", "ap"], &["--secrets-encryption"]);
    std::thread::scope(|scope| {
        scope.spawn(|| a_chart_lives_through_the_hub(&federation));
        scope.spawn(|| safeguards::data_and_pod_security_hold(&federation));
        scope.spawn(|| problems::the_hub_says_why_a_workload_does_not_run(&federation));
        replicas_are_divided_and_dependencies_follow(&federation);
        the_dashboard_shows_it(&federation);
        a_rejected_change_is_reported_and_retried(&federation);
        replicas_follow_the_labels(&federation);
        an_orphaning_deletion_leaves_the_pods(&federation);
        encryption_covers_the_secrets_in_works(&federation);
    });
    members_outlive_the_hub_and_a_restore_prunes_nothing(&federation);
    replicas_fail_over_and_come_back(&federation);
    leaving_keeps_the_objects_unless_told_otherwise(&federation);
    safeguards::a_job_that_was_created_again_runs_after_a_rejoin(&federation);
}

fn replicas_are_divided_and_dependencies_follow(federation: &Federation) {
    let (hub, [eu, us, ap]) = clusters(federation);
    us.kubectl("create secret generic login --from-literal=own=1");
    hub.kubectl("create secret generic login --from-literal=hubs=1");
    hub.kubectl("create configmap settings --from-literal=greeting=hello");
    hub.kubectl("label clusterprofile eu us -n federation-system tier=prod");
    hub.apply(WEB);
    wait_for_replicas(hub, &[(eu, 6), (us, 3)]);
    assert!(ap.items("deployments,secrets").is_empty());
    assert_eq!(eu.json("configmap settings")["data"]["greeting"], "hallo");
    assert_eq!(us.json("configmap settings")["data"]["greeting"], "hello");
    hub.kubectl("scale deployment web --replicas=3");
    wait_for_replicas(hub, &[(eu, 2), (us, 1)]);
    eventually("the status says what runs where", || {
        let status = hub.federation(&["status"]);
        (status.contains("eu 2/2, us 1/1") && status.contains("eu, us Conflict")).then_some(())
    });
    hub.eventually_items("events --field-selector=reason=Conflict", "it warns", |all| {
        all.len() == 1
    });
}

fn the_dashboard_shows_it(federation: &Federation) {
    if browser::can_run(TEST) {
        let home = federation.machines.dir().join("browser");
        std::fs::create_dir(&home).unwrap();
        let config = federation.hub.kubectl("config view --flatten -o json");
        let mut config: Value = serde_json::from_str(&config).unwrap();
        config["clusters"][0]["cluster"]["server"] = federation.hub.machine.url().into();
        std::fs::write(home.join("kubeconfig"), config.to_string()).unwrap();
        federation.hub.kubectl("create service clusterip forgotten --tcp=80");
        federation.hub.apply(&problems::stuck_deployment("stuck", "default"));
        browser::browse(&federation.machines.world, &home, "hub.js");
        federation.hub.kubectl("delete service/forgotten deployment/stuck");
    }
}

fn a_rejected_change_is_reported_and_retried(federation: &Federation) {
    let (hub, [_, us, _]) = clusters(federation);
    us.kubectl(r#"patch configmap settings -p {"immutable":true}"#);
    hub.kubectl(r#"patch configmap settings -p {"data":{"greeting":"hi"}}"#);
    hub.eventually_items("events --field-selector=reason=Rejected", "it says why", |all| {
        all.iter().any(|event| event["message"].to_string().contains("immutable"))
    });
    us.kubectl("delete configmap settings --wait=false");
    us.eventually_json("configmap settings", "it is new", |it| it["data"]["greeting"] == "hi");
}

fn replicas_follow_the_labels(federation: &Federation) {
    let (hub, [eu, us, ap]) = clusters(federation);
    hub.kubectl("label clusterprofile ap -n federation-system tier=prod");
    hub.kubectl("label clusterprofile us -n federation-system tier-");
    hub.eventually_items("works -n federation-member-us", "us has nothing", <[_]>::is_empty);
    wait_for_replicas(hub, &[(eu, 2), (ap, 1)]);
    assert_eq!(us.kubectl("get deployment/web configmap/settings --ignore-not-found"), "");
    assert_eq!(us.json("secret login")["data"], json!({"own": "MQ=="}));
}

fn an_orphaning_deletion_leaves_the_pods(federation: &Federation) {
    let (hub, [eu, ..]) = clusters(federation);
    hub.kubectl("create deployment parent --image=testbox:v1 -- testbox sleep 600");
    let sets = "replicasets -l app=parent";
    eu.eventually_items(sets, "it has a ReplicaSet", |all| all.len() == 1);
    hub.kubectl("delete deployment parent --cascade=orphan");
    eu.eventually_items("deployments -l app=parent", "the copy is gone", <[_]>::is_empty);
    assert_eq!(eu.items(sets)[0]["metadata"]["ownerReferences"], Value::Null);
}

fn encryption_covers_the_secrets_in_works(federation: &Federation) {
    let is_on_disk = |text: &str| {
        let mut grep = Command::new("grep");
        grep.args(["-rqF", text]).arg(federation.hub.machine.data_dir());
        grep.status().unwrap().success()
    };
    assert!(is_on_disk(r#""greeting":"hi""#));
    assert!(!is_on_disk(r#""hubs":"MQ==""#));
}

fn members_outlive_the_hub_and_a_restore_prunes_nothing(federation: &Federation) {
    let (hub, [eu, ..]) = clusters(federation);
    let file = federation.machines.dir().join("older");
    run(hub.machine.orchestrator_command(&["snapshot", "save"]).arg(&file));
    let create = "create deployment newer --image=testbox:v1 -- testbox sleep 600";
    hub.kubectl(create);
    let newer = eu.eventually_json("deployment newer", "it arrives", |_| true);
    hub.machine.kill();
    eu.kubectl("delete configmap settings --wait=false");
    eu.kubectl("scale deployment web --replicas=1");
    eu.eventually_json("configmap settings", "it is back", |it| it["data"]["greeting"] == "hallo");
    eu.eventually_json("deployment web", "it is mended", |it| it["spec"]["replicas"] == 2);

    run(hub.machine.orchestrator_command(&["snapshot", "restore", "--force"]).arg(&file));
    // Only now, because Helm would not have waited for a member that seemed silent.
    hub.spawn_hub(&["--member-grace-period=5s"]);
    hub.machine.wait_ready();
    hub.kubectl(r#"patch configmap settings -p {"data":{"restored":"1"}}"#);
    eu.eventually_json("configmap settings", "it follows again", |it| {
        it["data"]["restored"] == "1"
    });
    hub.kubectl(create);
    hub.kubectl("rollout status deployment newer --timeout=90s");
    assert_eq!(uid(&eu.json("deployment newer")), uid(&newer), "it is kept, and adopted");
}

fn replicas_fail_over_and_come_back(federation: &Federation) {
    let (hub, [eu, _, ap]) = clusters(federation);
    let before = ap.json("deployment web");
    ap.machine.cut_from(&hub.machine);
    federation.wait_for_health("ap", false);
    hub.eventually_json("deployment web", "one is missing", |it| {
        it["status"]["readyReplicas"] == 2
    });
    assert_eq!(eu.json("deployment web")["spec"]["replicas"], 2, "no fail-over was asked for");
    let failover = json!({"spec": {"failover": {"tolerationSeconds": 1}}});
    hub.kubectl(&format!("patch pp web --type=merge -p {failover}"));
    wait_for_replicas(hub, &[(eu, 3), (ap, 1)]);
    ap.machine.heal();
    wait_for_replicas(hub, &[(eu, 2), (ap, 1)]);
    assert_eq!(uid(&ap.json("deployment web")), uid(&before));
}

fn leaving_keeps_the_objects_unless_told_otherwise(federation: &Federation) {
    let (_, [eu, _, ap]) = clusters(federation);
    assert!(ap.federation(&["leave"]).contains("--label tier=prod"));
    eu.kubectl("create secret generic own");
    eu.federation(&["leave", "--delete-objects"]);
    assert_eq!(eu.kubectl("get deployments,secrets -o name").trim(), "secret/own");
    ap.kubectl("get deployment/web configmap/settings");
}

fn a_chart_lives_through_the_hub(federation: &Federation) {
    let Some(program) = tools::theirs("helm-4") else { return tests::skip(TEST, "needs Helm 4") };
    let (hub, [eu, _, ap]) = clusters(federation);
    let helm = |words: &str| -> Command {
        let mut command = federation.machines.world.command(&program);
        command.env("HOME", federation.machines.dir()).env("HELM_KUBEAPISERVER", hub.machine.url());
        command.args(words.split(' ')).args(["--namespace=shop", "--timeout=90s", "--kubeconfig"]);
        command.arg(hub.kubeconfig()).current_dir(CHART);
        command
    };
    hub.kubectl("create namespace shop");
    hub.apply(EVERYTHING);
    run(&mut helm("install shop . --wait"));
    run(&mut helm("test shop"));
    the_hub_and_the_members_keep_their_own(hub, eu);
    let first_hook = eu.json("job migrate -n shop");
    run(&mut helm("upgrade shop . --wait --set=tag=v2"));
    for workload in [eu, ap].iter().flat_map(|it| it.items("deploy,sts,ds -n shop")) {
        let status = &workload["status"];
        let ready = status.get("readyReplicas").or_else(|| status.get("numberReady"));
        let updated =
            status.get("updatedReplicas").or_else(|| status.get("updatedNumberScheduled"));
        assert_eq!(workload["spec"]["template"]["spec"]["containers"][0]["image"], "testbox:v2");
        assert_eq!(status["observedGeneration"], workload["metadata"]["generation"]);
        assert!(ready.is_some() && ready == updated, "Helm has not waited for {workload}");
    }
    assert_ne!(uid(&eu.json("job migrate -n shop")), uid(&first_hook));
    ap.eventually_json("widget shop -n shop", "v1 is gone", |it| it["spec"] == json!({"v2": true}));
    let failed = helm("upgrade shop . --set=hookExitCode=1").output().unwrap();
    assert!(text(&failed).contains("Job Failed"), "{}", text(&failed));
    run(&mut helm("rollback shop 1"));
    ap.eventually_json("widget shop -n shop", "v1 is back", |it| it["spec"] == json!({"v1": true}));
    run(&mut helm("uninstall shop --wait"));
    let kinds = "deploy,sts,ds,pvc,svc,hpa,pdb,sa,clusterrolebindings,widgets";
    let left = format!("{kinds} -n shop --field-selector=metadata.name=shop");
    eu.eventually_items(&left, "the release is gone", <[_]>::is_empty);
}

/// What each cluster allocates stays there, and the members' statuses reach the hub.
fn the_hub_and_the_members_keep_their_own(hub: &Cluster, member: &Cluster) {
    member.kubectl("get clusterrolebinding shop");
    assert!(member.items("secrets -n shop").is_empty(), "Helm's records have travelled");
    assert_eq!(member.json("service headless -n shop")["spec"]["clusterIP"], "None");
    let works = hub.items(&format!("works -n federation-member-{}", member.name));
    let mut specs = works.iter().map(|work| &work["spec"]["manifest"]["spec"]);
    let service = specs.find(|spec| spec["type"] == "LoadBalancer").expect("it has a Work");
    let allocated = ["/ports/0/nodePort", "/ports/1/nodePort", "/clusterIP"];
    assert_eq!(allocated.map(|it| service.pointer(it)), [Some(&json!(30001)), None, None]);
    hub.eventually_json("service shop -n shop", "it has both addresses", |service| {
        service["status"]["loadBalancer"]["ingress"][1]["ip"].is_string()
    });
    hub.eventually_json("pdb shop -n shop", "it adds up", |it| it["status"]["currentHealthy"] == 2);
    hub.eventually_json("hpa shop -n shop", "both scale", |it| {
        it["status"]["desiredReplicas"] == 4
    });
    member.eventually_json("deploy shop -n shop", "it stays", |it| {
        it["status"]["readyReplicas"] == 2
    });
}

fn clusters(federation: &Federation) -> (&Cluster, [&Cluster; 3]) {
    (&federation.hub, ["eu", "us", "ap"].map(|name| federation.member(name)))
}

fn wait_for_replicas(hub: &Cluster, shares: &[(&Cluster, i64)]) {
    hub.kubectl("rollout status deployment web --timeout=90s");
    for &(member, share) in shares {
        member.eventually_json("deployment web", &format!("{} runs {share}", member.name), |web| {
            web["spec"]["replicas"] == share && web["status"]["availableReplicas"] == share
        });
    }
}

fn uid(object: &Value) -> &Value {
    &object["metadata"]["uid"]
}
