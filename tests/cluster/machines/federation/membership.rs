//! Joining, a member's rights, its health and certificate, and leaving.

use std::process::Command;
use std::sync::Arc;

use serde_json::json;

use super::{Cluster, Federation};
use tests::machines::Kubectl;
use tests::process::eventually;
use tests::world::text;

const SECRET: &str = "secret hub -n federation-system";

#[test]
fn members_join_reach_only_their_share_and_leave() {
    if !tests::root("members_join_reach_only_their_share_and_leave") {
        return;
    }
    let federation = Federation::up("membership", &["eu"], &["--member-grace-period=4s"]);
    let (hub, eu) = (&federation.hub, federation.member("eu"));
    hub.kubectl("create deployment template --image=testbox:v1");
    hub.kubectl("create job template --image=testbox:v1");
    let us = federation.add("us", &["--no-node"]);
    mistaken_joins_are_refused(hub, eu, &us);
    federation.join(&us, &["--label", "tier=prod"]);
    assert_eq!(us.json("clusterproperty cluster.clusterset.k8s.io")["spec"]["value"], "us");
    eventually("the status has labels and capacity", || {
        let status = hub.federation(&["status"]);
        (status.contains("tier=prod") && status.contains("110/110")).then_some(())
    });

    let as_eu = with_credential_of(&federation, eu);
    as_eu.kubectl("get works -n federation-member-eu");
    for forbidden in [
        "get works -n federation-member-us",
        "get deployments -n default",
        "get secrets -n federation-member-eu",
        "label clusterprofile eu -n federation-system tier=prod",
        "delete clusterprofile us -n federation-system",
    ] {
        refuses(&mut as_eu.kubectl_command(forbidden), "Forbidden");
    }
    the_certificate_is_renewed(eu);
    assert_eq!(hub.items("replicasets,pods -A").len(), 0, "the hub runs its templates");
    health_follows_the_lease_across_a_restart(&federation, &us);

    assert!(!us.federation(&["leave"]).contains("warning"));
    assert!(us.items("clusterproperties").is_empty());
    refuses(&mut us.federation_command(&["status"]), "neither a hub nor a member");
    hub.federation(&["remove", "eu"]);
    let removed = "the hub has removed this cluster";
    refuses(&mut eu.federation_command(&["status"]), removed);
    eventually("the agent pauses", || eu.machine.log().contains(removed).then_some(()));
    hub.eventually_items("clusterprofiles -A", "no member is left", <[_]>::is_empty);

    // The name is free again, and its old certificate opens nothing.
    federation.join(&Cluster { name: "eu".to_owned(), ..us }, &[]);
    refuses(&mut as_eu.kubectl_command("get works -n federation-member-eu"), "Forbidden");
}

fn mistaken_joins_are_refused(hub: &Cluster, eu: &Cluster, us: &Cluster) {
    let [token, revoked] = [(); 2].map(|()| hub.federation(&["token"]).trim().to_owned());
    hub.federation(&["token", "--revoke", &revoked]);
    for (cluster, server, token, name, why) in [
        (us, hub, &revoked, "us", "was revoked"),
        (us, eu, &token, "us", "is not the hub that made this token"),
        (us, hub, &token, "eu", "the name eu is taken"),
        (eu, hub, &token, "other", "this cluster is the member eu"),
        (hub, hub, &token, "hub", "this cluster is a hub"),
    ] {
        let words = ["join", &server.machine.url(), "--token", token, "--name", name];
        refuses(&mut cluster.federation_command(&words), why);
    }
    refuses(&mut eu.federation_command(&["token"]), "this cluster is not a hub");
}

fn the_certificate_is_renewed(member: &Cluster) {
    let before = member.json(SECRET)["data"].take();
    let due = json!({"stringData": {"renew-at": "2000-01-01T00:00:00Z"}});
    member.kubectl(&format!("patch {SECRET} -p {due}"));
    member.eventually_json(SECRET, "the certificate is new", |secret| {
        secret["data"]["tls.crt"] != before["tls.crt"]
    });
    assert!(member.federation(&["status"]).contains("FREE CPU"));
}

/// While each is stopped, neither can be started as the other.
fn health_follows_the_lease_across_a_restart(federation: &Federation, member: &Cluster) {
    let hub = &federation.hub;
    member.machine.terminate();
    refuses(&mut member.federation_command(&["up"]), "cannot become a hub");
    federation.wait_for_health(&member.name, false);
    hub.machine.terminate();
    assert!(hub.machine.refusal(&[]).contains("holds the hub of a federation"));
    hub.machine.start(&["--no-node"]);
    assert!(hub.federation(&["status"]).contains("Silent"));
    member.machine.start(&["--no-node"]);
    federation.wait_for_health(&member.name, true);
    assert_eq!(hub.items("replicasets,pods -A").len(), 0, "a plain `up` runs the templates");
}

/// kubectl at the hub, with a member's certificate.
fn with_credential_of(federation: &Federation, member: &Cluster) -> Kubectl {
    let (data, server) = (member.json(SECRET)["data"].take(), federation.hub.machine.url());
    let cluster = json!({"server": server, "certificate-authority-data": data["ca.crt"]});
    let user =
        json!({"client-certificate-data": data["tls.crt"], "client-key-data": data["tls.key"]});
    let config = json!({
        "clusters": [{"name": "hub", "cluster": cluster}],
        "users": [{"name": "member", "user": user}],
        "contexts": [{"name": "hub", "context": {"cluster": "hub", "user": "member"}}],
        "current-context": "hub",
    });
    let home = federation.machines.dir().join("as-member");
    std::fs::create_dir(&home).unwrap();
    std::fs::write(home.join("kubeconfig"), config.to_string()).unwrap();
    Kubectl::new(Arc::clone(&federation.machines.world), &home)
}

#[track_caller]
fn refuses(command: &mut Command, why: &str) {
    let output = command.output().unwrap();
    assert!(!output.status.success() && text(&output).contains(why), "{why}: {}", text(&output));
}
