//! The CRDs that a master brings: they give way while nobody uses them, and only then. The
//! transcript `helm.txt` has the charts.

use std::process::Output;

use serde_json::json;
use tests::cluster::Cluster;
use tests::world::text;

const GROUP: &str = "gateway.networking.k8s.io";

/// Sends a definition that has only the version `v1alpha1`, which no built-in one stores.
fn send_own(cluster: &Cluster, verb: &str, kind: &str) -> Output {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{plural}.{GROUP}"),
            "annotations": {"api-approved.kubernetes.io": "unapproved, a test"},
        },
        "spec": {
            "group": GROUP, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1alpha1", "served": true, "storage": true, "schema": schema}],
        },
    });

    let file = cluster.dir().join("definition.json");
    std::fs::write(&file, definition.to_string()).expect("written");
    cluster.try_kubectl(&format!("{verb} -f {}", file.display()))
}

fn plurals(cluster: &Cluster) -> String {
    cluster.kubectl("get crds -o jsonpath={.items[*].spec.names.plural}")
}

#[test]
fn only_unused_definitions_give_way_or_are_removed() {
    if !tests::root("builtin_crds::only_unused_definitions_give_way_or_are_removed") {
        return;
    }
    let mut cluster = Cluster::up("builtin-crds");
    cluster.eventually_items("volumesnapshotclasses", "the default class", |all| all.len() == 1);
    cluster.apply(&format!(
        "apiVersion: {GROUP}/v1\nkind: HTTPRoute\nmetadata: {{name: used}}\nspec: {{}}"
    ));

    for (verb, kind, refusal) in [
        ("create", "TCPRoute", "already exists"),
        ("apply", "UDPRoute", "storedVersions"),
        ("apply --server-side", "TLSRoute", "storedVersions"),
    ] {
        for verb in [format!("{verb} --dry-run=server"), verb.to_owned()] {
            let of_unused = send_own(&cluster, &verb, kind);
            assert!(of_unused.status.success(), "{verb}: {}", text(&of_unused));
        }
        let of_used = text(&send_own(&cluster, verb, "HTTPRoute"));
        assert!(of_used.contains(refusal), "{verb}: {of_used}");
    }
    let again = text(&send_own(&cluster, "create", "TCPRoute"));
    assert!(again.contains("already exists"), "a client's definition gave way: {again}");

    // The class stays, because the route's Gateway may need it.
    cluster.terminate();
    let off = ["--no-gateway-definitions", "--no-volume-snapshot-definitions"];
    cluster.up_again_by(cluster.up_command().args(off));
    assert_eq!(plurals(&cluster), "gatewayclasses httproutes tcproutes tlsroutes udproutes");
    cluster.kubectl("delete httproute used");

    cluster.terminate();
    cluster.up_again_by(cluster.up_command().args(off));
    assert_eq!(plurals(&cluster), "tcproutes tlsroutes udproutes");
    cluster.purge();
}
