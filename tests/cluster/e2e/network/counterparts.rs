//! The built-in parts beside the programs that replace them, and `--disable`. The real programs run in
//! `tests/suites/addons`.

use serde_json::{Value, json};
use tests::cluster::Cluster;

use super::{NODE, apply, has_address, shows, until};

const PROGRAMMED: &str =
    r#"get gateway door -o jsonpath=<{.status.conditions[?(@.type=="Programmed")].status}>"#;

#[test]
fn built_in_parts_give_way_and_leave_nothing_behind() {
    if !tests::root("network::counterparts::built_in_parts_give_way_and_leave_nothing_behind") {
        return;
    }
    let cluster = &mut Cluster::up("counterparts");
    the_balancer_gives_way(cluster);
    an_installed_ingress_controller_waits(cluster);
    shows(cluster, "get storageclasses", "local-path-sized");
    shows(cluster, "api-versions", "metrics.k8s.io");
    create_gateway(cluster);
    shows(cluster, PROGRAMMED, "<True>");

    restart(cluster, "--disable=servicelb,traefik,local-storage,metrics-server");
    shows(cluster, "get services -A -o jsonpath=<{.items[*].metadata.finalizers}>", "<>");
    has_address(cluster, "service/own", "");
    has_address(cluster, "service/theirs", "192.0.2.200");
    has_address(cluster, "service/vip", "192.0.2.201");
    until("the classes go", || cluster.items("storageclasses").len(), |count| *count == 0);
    until("the class goes", || cluster.items("ingressclasses").len(), |count| *count == 1);
    until(
        "the Gateways' class goes",
        || cluster.items("gatewayclasses").len(),
        |count| *count == 0,
    );
    assert_eq!(cluster.kubectl(PROGRAMMED), "<False>");
    assert_eq!(cluster.kubectl("get gateway door -o jsonpath=<{.status.addresses}>"), "<>");
    assert!(!cluster.kubectl("get services").contains("door"));
    assert!(!cluster.kubectl("api-versions").contains("metrics.k8s.io"));
    assert!(!status(cluster).contains("--disable"));

    // The real provisioner has the same name, and so has its class.
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": "local-path"}, "provisioner": "rancher.io/local-path"});
    create(cluster, &class);

    restart(cluster, "--disable=cloud-controller,local-storage");
    a_cloud_adopts_the_node(cluster);
    shows(cluster, PROGRAMMED, "<True>");
    assert_eq!(cluster.items("storageclasses").len(), 1);
}

fn the_balancer_gives_way(cluster: &Cluster) {
    cluster.kubectl("create service loadbalancer own --tcp=8000");
    cluster.kubectl("create service loadbalancer theirs --tcp=8001");
    has_address(cluster, "service/theirs", NODE);

    // kube-vip lists the ports, as the built-in balancer does. MetalLB lists none.
    let ports = json!([{"port": 8002, "protocol": "TCP"}]);
    cluster.kubectl("create service loadbalancer vip --tcp=8002");
    has_address(cluster, "service/vip", NODE);
    let address = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.201", "ports": ports}]}});
    write_status(cluster, "service/vip", &address);
    shows(cluster, "events --for service/vip", "--disable servicelb");

    let address = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}});
    write_status(cluster, "service/theirs", &address);
    shows(cluster, "events --for service/theirs", "--disable servicelb");
    shows(cluster, "get service/theirs -o jsonpath=<{.metadata.finalizers}>", "<>");
    has_address(cluster, "service/theirs", "192.0.2.200");
    has_address(cluster, "service/own", NODE);
    assert!(status(cluster).contains("add servicelb to --disable"));
}

fn an_installed_ingress_controller_waits(cluster: &Cluster) {
    cluster.kubectl("create ingress site --default-backend=none:80");
    has_address(cluster, "ingress/site", NODE);

    let release = json!({"meta.helm.sh/release-namespace": "kube-system"});
    let class = json!({"name": "other", "annotations": release});
    apply(cluster, "IngressClass", class, json!({"controller": "a.test/other"}));
    cluster.kubectl("create service loadbalancer other --tcp=80 -n kube-system");
    shows(cluster, "events -n kube-system --for service/other", "--disable ingress");
    has_address(cluster, "ingress/site", NODE);
    assert!(status(cluster).contains("add ingress to --disable"));
}

fn a_cloud_adopts_the_node(cluster: &mut Cluster) {
    let fields = "get node n1 -o jsonpath=<{.spec.providerID}{.spec.taints[*].key}>";
    shows(cluster, fields, "<node.cloudprovider.kubernetes.io/uninitialized>");
    assert!(status(cluster).contains("until a cloud's controller has initialized it"));

    let spec = json!({"spec": {"providerID": "cloud://17", "taints": null}});
    cluster.kubectl(&format!("patch node n1 --type=merge -p {spec}"));
    let addresses = json!([
        {"type": "ExternalIP", "address": NODE},
        {"type": "InternalIP", "address": "192.0.2.17"},
    ]);
    write_status(cluster, "node/n1", &json!({"addresses": addresses}));

    // A start writes the Node. Its logs are read at the kubelet's own address.
    restart(cluster, "--disable=cloud-controller,local-storage");
    cluster.kubectl("run web --image=testbox:v1");
    cluster.kubectl("wait pod/web --for=condition=Ready --timeout=60s");
    cluster.kubectl("logs web");
    assert_eq!(cluster.items("nodes")[0]["status"]["addresses"], addresses);
    shows(cluster, fields, "<cloud://17>");
}

fn create_gateway(cluster: &Cluster) {
    shows(cluster, "get gatewayclasses", "orchestrator");
    let listener = json!({"name": "http", "protocol": "HTTP", "port": 80});
    let gateway = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
        "metadata": {"name": "door"},
        "spec": {"gatewayClassName": "orchestrator", "listeners": [listener]}});
    create(cluster, &gateway);
}

fn create(cluster: &Cluster, object: &Value) {
    let file = cluster.dir().join("object.json");
    std::fs::write(&file, object.to_string()).expect("written");
    cluster.kubectl(&format!("create -f {}", file.display()));
}

fn write_status(cluster: &Cluster, object: &str, status: &Value) {
    let patch = json!({"status": status});
    cluster.kubectl(&format!("patch {object} --subresource=status --type=merge -p {patch}"));
}

fn restart(cluster: &mut Cluster, flag: &str) {
    cluster.terminate();
    cluster.flags = vec![flag.to_owned()];
    cluster.up_again();
}

fn status(cluster: &Cluster) -> String {
    String::from_utf8_lossy(&cluster.orchestrator(&["status"]).stdout).into_owned()
}
