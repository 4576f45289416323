//! Gateways beside Ingresses, on the cluster of their test. The conformance suite has the rest.

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::world::run;

use super::{NODE, answers, shows, stdout, until};

/// Needs the Services `echo` and `web`, and an Ingress for `echo.test`.
pub(super) fn gateways_are_served_beside_ingresses(cluster: &Cluster) {
    let http = json!({"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.shop.test"});
    let tcp = |port: u16| json!({"name": format!("p{port}"), "port": port, "protocol": "TCP"});
    let gateway =
        |listeners: Value| json!({"gatewayClassName": "orchestrator", "listeners": listeners});
    let route = |gateway: &str, service: &str| {
        json!({
            "parentRefs": [{"name": gateway}],
            "rules": [{"backendRefs": [{"name": service, "port": 80}]}],
        })
    };
    apply(
        cluster,
        &[
            ("Gateway", "first", gateway(json!([http, tcp(7000)]))),
            ("Gateway", "second", gateway(json!([http, tcp(6443)]))),
            ("HTTPRoute", "first", route("first", "echo")),
            ("TCPRoute", "first", route("first", "web")),
            ("HTTPRoute", "second", route("second", "web")),
        ],
    );
    shows(cluster, "get gateway first -o jsonpath={.status.addresses[*].value}", NODE);
    answers(cluster, "a.shop.test/cart", &["url=/cart\n"]);
    answers(cluster, "echo.test/ingress", &["url=/ingress\n"]);
    reaches(cluster, &format!("{NODE}:7000"), "web-");

    let reasons = "get gateway second -o jsonpath={.status.listeners[*].conditions[4].reason}";
    shows(cluster, reasons, "HostnameInUse PortUnavailable");
    let address = cluster.kubectl("get gateway second -o jsonpath={.status.addresses[*].value}");
    let service = "get service second-orchestrator -o jsonpath={.spec.clusterIP}";
    assert_eq!(address, cluster.kubectl(service));
    reaches(cluster, &address, "web-");

    cluster.kubectl("delete gateway first");
    answers(cluster, "a.shop.test", &["web-"]);
    cluster.kubectl("delete gateway second");
    let left = "get services,endpointslices -o name";
    let look = || stdout(&mut cluster.kubectl_command(left));
    until(left, look, |names| !names.contains("-orchestrator"));
    a_definition_can_be_replaced(cluster);
}

/// As a chart or upstream's manifest does it, by server-side apply and without force.
fn a_definition_can_be_replaced(cluster: &Cluster) {
    let bundled = cluster.kubectl("get crd udproutes.gateway.networking.k8s.io -o json");
    let mut own: Value = serde_json::from_str(&bundled).expect("JSON");
    own["metadata"]["annotations"]["gateway.networking.k8s.io/bundle-version"] = "v1.99.0".into();
    own["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["description"] = "Newer.".into();
    send(cluster, &own);
}

fn reaches(cluster: &Cluster, address: &str, text: &str) {
    let ask = || {
        let mut curl = cluster.world.command("curl");
        stdout(curl.args([
            "-s",
            "--noproxy",
            "*",
            "--max-time",
            "5",
            "-H",
            "Host: a.shop.test",
            address,
        ]))
    };
    until(address, ask, |body| body.contains(text));
}

fn apply(cluster: &Cluster, objects: &[(&str, &str, Value)]) {
    let items = objects.iter().map(|(kind, name, spec)| {
        let version = "gateway.networking.k8s.io/v1";
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
    });
    send(cluster, &json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items)}));
}

fn send(cluster: &Cluster, object: &Value) {
    let file = cluster.dir().join("gateway.json");
    std::fs::write(&file, object.to_string()).expect("written");
    run(cluster.kubectl_command("apply --server-side --validate=false -f").arg(file));
}
