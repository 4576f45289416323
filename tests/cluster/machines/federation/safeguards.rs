//! Steps of the placement test, in a namespace of their own: what no change of placement may cost.

use serde_json::{Value, json};

use super::{Cluster, Federation};
use tests::process::eventually;

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const CREATE_JOB: &str = "create job audit -n bank --image=testbox:v1 -- testbox exit 0";

pub(super) fn data_and_pod_security_hold(federation: &Federation) {
    let (hub, eu, ap) = (&federation.hub, federation.member("eu"), federation.member("ap"));
    for (cluster, level) in [(hub, "restricted"), (eu, "baseline")] {
        cluster.kubectl("create namespace bank");
        cluster.kubectl(&format!("label namespace bank {ENFORCE}={level}"));
    }
    hub.apply(&policy(&["eu", "ap"]));
    hub.kubectl("create configmap plain -n bank");
    hub.kubectl("create configmap owner -n bank");
    for member in [eu, ap] {
        member.eventually_json("configmap plain -n bank", "it arrives", |_| true);
        assert_eq!(member.json("namespace bank")["metadata"]["labels"][ENFORCE], "restricted");
    }
    a_typo_is_previewed_and_withdraws_nothing(federation);
    hub.kubectl(&format!("label namespace bank {ENFORCE}-"));
    for (member, own) in [(eu, json!("baseline")), (ap, Value::Null)] {
        member.eventually_json("namespace bank", "its own level is back", |it| {
            it["metadata"]["labels"][ENFORCE] == own
        });
    }
    the_owner_of_a_claim_goes_only_with_its_template(hub, eu);
    hub.kubectl(CREATE_JOB);
    hub.kubectl("wait job/audit -n bank --for=condition=Complete --timeout=90s");
}

/// `ap` has left, with the finished Job.
pub(super) fn a_job_that_was_created_again_runs_after_a_rejoin(federation: &Federation) {
    let (hub, ap) = (&federation.hub, federation.member("ap"));
    let first = ap.json("job audit -n bank");
    hub.eventually_items(
        "clusterprofiles -A --field-selector=metadata.name=ap",
        "it is removed",
        <[_]>::is_empty,
    );
    hub.kubectl("delete job audit -n bank");
    hub.kubectl(CREATE_JOB);
    federation.join(ap, &[]);
    ap.eventually_json("job audit -n bank", "it is new", |it| {
        it["metadata"]["uid"] != first["metadata"]["uid"]
    });
}

fn a_typo_is_previewed_and_withdraws_nothing(federation: &Federation) {
    let (hub, file) = (&federation.hub, federation.machines.dir().join("typo.json"));
    wait_for_status(hub, "configmap/owner ap, eu");
    std::fs::write(&file, policy(&["EU"])).unwrap();
    let plan = words(&hub.federation(&["plan", "-f", file.to_str().unwrap()]));
    assert!(plan.contains("bank configmap/plain eu keep: Unplaced"), "{plan}");
    assert_eq!(hub.json("pp all -n bank")["metadata"]["generation"], 1);
    hub.apply(&policy(&["EU"]));
    wait_for_status(hub, "configmap/plain ap (kept: Unplaced), eu (kept: Unplaced)");
}

fn the_owner_of_a_claim_goes_only_with_its_template(hub: &Cluster, eu: &Cluster) {
    let below = |owner: &str| {
        let uid = &eu.json(&format!("configmap {owner} -n bank"))["metadata"]["uid"];
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid});
        json!({"name": "ledger", "namespace": "bank", "ownerReferences": [owner]})
    };
    eu.apply(
        &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": below("owner")}).to_string(),
    );
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": below("ledger"), "spec": spec});
    eu.apply(&claim.to_string());
    hub.apply(&policy(&["ap"]));
    wait_for_status(hub, "configmap/owner ap, eu (kept: Data) bank configmap/plain ap ");
    hub.eventually_items("events -n bank --field-selector=reason=Kept", "it says why", |all| {
        all.iter().any(|it| it["message"].to_string().contains("PersistentVolumeClaim bank/ledger"))
    });
    assert_eq!(eu.kubectl("get configmap plain -n bank --ignore-not-found"), "");
    eu.kubectl("get configmap/owner pvc/ledger -n bank");
    hub.kubectl("delete configmap owner -n bank");
    eu.eventually_items("pvc -n bank", "the claim goes", <[_]>::is_empty);
}

fn policy(members: &[&str]) -> String {
    let policy = json!({
        "apiVersion": "federation.orchestrator.local/v1alpha1", "kind": "PropagationPolicy",
        "metadata": {"name": "all", "namespace": "bank"},
        "spec": {"placement": {"clusterNames": members}},
    });
    policy.to_string()
}

pub(super) fn wait_for_status(hub: &Cluster, text: &str) {
    eventually(text, || words(&hub.federation(&["status"])).contains(text).then_some(()));
}

fn words(table: &str) -> String {
    Vec::from_iter(table.split_whitespace()).join(" ")
}
