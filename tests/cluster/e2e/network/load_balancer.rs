//! The cloud controller with the local provider.

use serde_json::json;
use tests::cluster::Cluster;
use tests::process::Process;
use tests::tools;

use super::{NODE, answers, apply, has_address, shows, stdout, until};

/// Exit codes of curl.
const ANSWERED: i32 = 0;
const REFUSED: i32 = 7;
const DROPPED: i32 = 28;

#[test]
fn services_get_free_ports_at_the_nodes_address() {
    if !tests::root("network::load_balancer::services_get_free_ports_at_the_nodes_address") {
        return;
    }
    let cluster = &mut Cluster::up("balancer");
    cluster.kubectl("create service loadbalancer web --tcp=8000:8080");
    has_address(cluster, "service/web", NODE);
    shows(cluster, "get ipaddresses", "services/default/web");
    shows(cluster, "get servicecidr kubernetes -o yaml", "type: Ready");
    connects(cluster, REFUSED);
    cluster.kubectl("run web --image=testbox:v1 --labels=app=web");
    connects(cluster, ANSWERED);
    let patch = |spec| cluster.kubectl(&format!("patch service web -p {}", json!({"spec": spec})));
    patch(json!({"loadBalancerSourceRanges": ["10.244.0.2/31", "10.244.0.0/32"]}));
    connects(cluster, DROPPED);
    patch(json!({"loadBalancerSourceRanges": ["10.244.0.2/31", "10.240.0.0/13"]}));
    connects(cluster, ANSWERED);
    patch(json!({"externalTrafficPolicy": "Local"}));
    let port = cluster.kubectl("get service web -o jsonpath={.spec.healthCheckNodePort}");
    answers(cluster, &format!("localhost:{port}"), &["200 OK", "\"localEndpoints\":1"]);

    the_cluster_keeps_its_own_ports(cluster);
    cluster.kubectl("create service loadbalancer later --tcp=8000");
    shows(cluster, "events --for service/later", "Service default/web has it");
    cluster.process.kill();
    cluster.up_again();
    shows(cluster, "get node n1 -o yaml", "providerID: orchestrator://n1");
    has_address(cluster, "service/web", NODE);
    has_address(cluster, "service/later", "");
    cluster.kubectl("delete service web --timeout=60s");
    has_address(cluster, "service/later", NODE);
    until("its IPAddress goes", || cluster.kubectl("get ipaddresses"), |all| !all.contains("/web"));
    written_endpoints_go_with_their_service(cluster);
    flags_switch_controllers_off(cluster);
}

fn the_cluster_keeps_its_own_ports(cluster: &Cluster) {
    cluster.kubectl("create service loadbalancer api --tcp=6443");
    shows(cluster, "events --for service/api", "Address already in use");
    cluster.kubectl("create service loadbalancer peers --tcp=2380");
    shows(cluster, "events --for service/peers", "in use by the masters' store");

    let port = |port: u16| json!({"name": format!("p{port}"), "port": port, "targetPort": 8080});
    let ports = [6443, 10250, 8001].map(port);
    let spec = json!({"externalIPs": [NODE], "selector": {"app": "web"}, "ports": ports});
    apply(cluster, "Service", json!({"name": "external"}), spec);
    shows(cluster, "events --for service/external", "6443 of 10.244.0.1 belongs to the API server");
    let get = |url: String| {
        stdout(cluster.world.command("curl").args(["-sk", "--noproxy", "*", "-m", "5", &url]))
    };
    until("its other port", || get(format!("{NODE}:8001")), |said| said.contains("web v1"));
    assert_eq!(get(format!("https://{NODE}:6443/livez")), "ok");
    assert_eq!(get(format!("https://{NODE}:10250/healthz")), "Unauthorized");
}

fn written_endpoints_go_with_their_service(cluster: &Cluster) {
    apply(cluster, "Service", json!({"name": "manual"}), json!({"ports": [{"port": 80}]}));
    let file = cluster.dir().join("endpoints.json");
    let endpoints = json!({
        "apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "manual"},
        "subsets": [{"addresses": [{"ip": NODE}], "ports": [{"port": 80}]}],
    });
    std::fs::write(&file, endpoints.to_string()).expect("written");
    cluster.kubectl(&format!("create -f {}", file.display()));
    shows(cluster, "get endpointslices", "manual-");
    cluster.kubectl("delete service manual");
    until("they go", || cluster.kubectl("get endpoints"), |all| !all.contains("manual"));
}

fn connects(cluster: &Cluster, outcome: i32) {
    let ask = || {
        let mut curl = cluster.world.command("curl");
        curl.args(["--noproxy", "*", "--max-time", "1", &format!("{NODE}:8000")]);
        curl.output().expect("curl starts").status.code()
    };
    until("the load balancer", ask, |code| *code == Some(outcome));
}

/// In `up` the pod network makes the routes; on a machine wired by hand, the cloud controller.
fn nodes_get_routes(cluster: &Cluster) {
    apply(cluster, "Node", json!({"name": "n2"}), json!({"podCIDR": "10.244.7.0/24"}));
    let status =
        json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.244.0.99"}]}});
    cluster.kubectl(&format!("patch node n2 --subresource=status -p {status}"));
    let routes = || stdout(cluster.world.command("ip").arg("route"));
    until("the route comes", routes, |all| all.contains("10.244.7.0/24 via 10.244.0.99"));
    cluster.kubectl("delete node n2");
    let left = until("and goes", routes, |all| !all.contains("10.244.7.0"));
    assert!(left.contains("10.96.0.0/12") && left.contains("10.244.0.0/16"), "{left}");
}

/// What they had published goes, and comes back when they run alone.
fn flags_switch_controllers_off(cluster: &mut Cluster) {
    cluster.kubectl("create ingress web --default-backend=none:80");
    has_address(cluster, "ingress/web", NODE);
    cluster.process.kill();
    let start = |name: &str, flags: &str| {
        let mut command = cluster.world.command(tools::ours("orchestrator"));
        command.env("HOME", cluster.dir()).env_remove("SUDO_USER").env_remove("KUBECONFIG");
        command.arg(name).args(flags.split(' ')).arg("--data-dir").arg(cluster.data_dir());
        Process::start(&mut command, &cluster.dir().join(name))
    };
    let _up = start("up", "--node-name=n1 --no-ingress --no-cloud-controller");
    has_address(cluster, "ingress/web", "");
    has_address(cluster, "service/later", "");
    assert!(cluster.items("ingressclasses").is_empty());
    shows(cluster, "get services -o jsonpath=<{.items[*].metadata.finalizers}>", "<>");
    let _ingress = start("ingress", "--ingress-http-port=8080");
    // Without it, the cloud controller takes the machine for one that was wired by hand.
    std::fs::remove_file(cluster.data_dir().join("membership.json")).expect("`up` has written it");
    let _cloud = start("cloud-controller", "--node-name=n1");
    answers(cluster, "localhost:8080", &["503 Service Unavailable"]);
    has_address(cluster, "service/later", NODE);
    nodes_get_routes(cluster);
}
