//! The built-in DNS, Service proxy and policies beside the programs that can replace them.

use serde_json::json;
use tests::cluster::Cluster;
use tests::world::run;

use super::{NODE, apply, pod_address, shows, until};

const RESOLVES: &str = "exec web -- /bin/testbox get web.default:80";
const SYSTEM: &str = "get services,endpoints,endpointslices -n kube-system -o name";

#[test]
fn dns_proxy_and_policies_give_way_and_come_back() {
    if !tests::root("network::node_parts::dns_proxy_and_policies_give_way_and_come_back") {
        return;
    }
    let cluster = &mut Cluster::up_with("node-parts", &["--expose-metrics"]);
    shows(cluster, "get serviceaccounts", "default");
    let ports = json!([{"containerPort": 8080, "hostPort": 8081}]);
    let containers = json!([{"name": "web", "image": "testbox:v1", "ports": ports}]);
    let metadata = json!({"name": "web", "labels": {"run": "web"}});
    apply(cluster, "Pod", metadata, json!({"containers": containers}));
    cluster.kubectl("expose pod web --port=80 --target-port=8080");
    let policy = json!({"podSelector": {}, "ingress": [{"ports": [{"port": 8080}]}]});
    apply(cluster, "NetworkPolicy", json!({"name": "in"}), policy);
    shows(cluster, RESOLVES, "web v1");

    a_service_finds_the_dns_server_by_the_label_of_coredns(cluster);
    nothing_is_left_of_disabled_parts(cluster);

    restart(cluster, &[]);
    shows(cluster, RESOLVES, "web v1");
    until("policies are back", || ruleset(cluster), |rules| rules.contains("policy-"));
    kube_dns_passes_to_the_first_ready_pod(cluster);
}

fn a_service_finds_the_dns_server_by_the_label_of_coredns(cluster: &Cluster) {
    let ports = json!([
        {"name": "queries", "port": 5353, "targetPort": "dns-tcp"},
        {"name": "http-metrics", "port": 9153},
    ]);
    let spec =
        json!({"clusterIP": "10.96.0.11", "selector": {"k8s-app": "kube-dns"}, "ports": ports});
    apply(cluster, "Service", json!({"name": "upstream", "namespace": "kube-system"}), spec);

    let page = || cluster.http("http://10.96.0.11:9153/metrics").unwrap_or_default();
    until("it leads to the metrics", page, |page| page.contains("coredns_build_info"));
    run(cluster.world.command("bash").args(["-c", ": </dev/tcp/10.96.0.11/5353"]));
    for port in ["53", "9153"] {
        let addresses = format!("{{.subsets[?(@.ports[0].port=={port})].addresses[*].ip}}");
        shows(
            cluster,
            &format!("get endpoints upstream -n kube-system -o jsonpath={addresses}"),
            NODE,
        );
    }
}

fn nothing_is_left_of_disabled_parts(cluster: &mut Cluster) {
    restart(cluster, &["--expose-metrics", "--disable=dns,kube-proxy,network-policy"]);
    let has_none = |text: &str, words: &[&str]| !words.iter().any(|word| text.contains(word));
    let objects = || cluster.kubectl(SYSTEM);
    until("the objects go", objects, |all| has_none(all, &["-dns", "kube-proxy"]));
    until("the rules go", || ruleset(cluster), |all| has_none(all, &["10.96.", "policy-"]));

    let sockets = run(cluster.world.command("ss").arg("-Hlntu"));
    assert!(has_none(&sockets, &[":53 ", ":9153 ", ":10249 "]), "{sockets}");
    cluster.http(&format!("http://{NODE}:8081")).expect("a host port is no Service");
}

/// A pod stands for CoreDNS, whose manifest gives the Service a selector.
fn kube_dns_passes_to_the_first_ready_pod(cluster: &mut Cluster) {
    let addresses = |cluster: &Cluster| {
        let slices = "get endpointslices -n kube-system -l kubernetes.io/service-name=kube-dns";
        cluster.kubectl(&format!("{slices} -o jsonpath={{..addresses[0]}}"))
    };
    cluster.kubectl("set selector service kube-dns -n kube-system k8s-app=kube-dns");
    shows(cluster, "get endpoints kube-dns -n kube-system --show-labels", "endpoint-controller");
    shows(cluster, RESOLVES, "web v1");

    cluster.kubectl("run coredns -n kube-system --image=testbox:v1 -l k8s-app=kube-dns");
    let pod = pod_address(cluster, "coredns -n kube-system");
    until("only the pod is left", || addresses(cluster), |all| *all == pod);

    // The pod's label would also take the Service `upstream` from the built-in server.
    cluster.kubectl("set selector service kube-dns -n kube-system app=coredns");
    cluster.kubectl("label pod coredns -n kube-system app=coredns k8s-app-");
    shows(cluster, SYSTEM, "upstream-cluster-dns");
    restart(cluster, &["--disable=dns"]);
    let objects = || cluster.kubectl(SYSTEM);
    until("our slices are gone", objects, |all| !all.contains("cluster-dns"));
    until("the user's Service stays", || addresses(cluster), |all| *all == pod);
}

fn restart(cluster: &mut Cluster, flags: &[&str]) {
    cluster.terminate();
    cluster.flags = flags.iter().map(ToString::to_string).collect();
    cluster.up_again();
}

fn ruleset(cluster: &Cluster) -> String {
    run(cluster.world.command("nft").args(["list", "ruleset"]))
}
