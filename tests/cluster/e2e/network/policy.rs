//! NetworkPolicies, by who reaches which port of a pod.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::world::run;

use super::{NODE, apply, pod_address, shows, until};

/// Connections from the networks of pods.
struct Probes {
    /// A pod's name and a process in it.
    clients: Vec<(&'static str, i32)>,
    /// A name and a URL.
    targets: Vec<(&'static str, String)>,
}

impl Probes {
    /// Waits until exactly these pairs of `client>target` connect.
    fn expect(&self, wanted: &str) {
        let open = || {
            let mut running = Vec::new();
            for (client, pid) in &self.clients {
                for (target, url) in &self.targets {
                    let mut curl = Command::new("nsenter");
                    curl.arg(format!("--net=/proc/{pid}/ns/net")).stdout(Stdio::null());
                    curl.args(["curl", "-sk", "--noproxy", "*", "--connect-timeout", "1", url]);
                    running.push((format!("{client}>{target}"), curl.spawn().expect("it starts")));
                }
            }
            running.retain_mut(|(_, curl)| curl.wait().expect("it ends").success());
            running.into_iter().map(|(pair, _)| pair).collect::<Vec<_>>().join(" ")
        };
        until(wanted, open, |open| open == wanted);
    }
}

#[test]
fn policies_decide_who_connects() {
    if !tests::root("network::policy::policies_decide_who_connects") {
        return;
    }
    let cluster = &mut Cluster::up("policy");
    let mut probes = start_pods(cluster);
    probes.expect("a>web a>admin b>web b>admin");
    let allow = |rules: Value| {
        let spec = json!({"podSelector": {"matchLabels": {"run": "server"}}, "ingress": rules});
        apply(cluster, "NetworkPolicy", json!({"name": "in"}), spec);
    };
    allow(json!([]));
    probes.expect("");
    cluster.http(&probes.targets[1].1).expect("the node reaches its pods");
    allow(json!([{"from": [{"podSelector": {}}], "ports": [{"port": "web"}]}]));
    probes.expect("a>web");
    let except = [format!("{}/32", pod_address(cluster, "a"))];
    let ports = json!([{"port": 9000, "endPort": 9090}, {"port": 8080, "protocol": "UDP"}]);
    allow(
        json!([{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": except}}], "ports": ports}]),
    );
    probes.expect("b>admin");
    let trusted = json!({"matchLabels": {"trusted": "yes"}});
    allow(json!([{"from": [{"namespaceSelector": trusted, "podSelector": trusted}]}]));
    cluster.kubectl("label pod/a namespace/other trusted=yes");
    probes.expect("");
    cluster.kubectl("label namespace default trusted=yes");
    probes.expect("a>web a>admin");
    cluster.kubectl("label pod a trusted-");
    cluster.kubectl("label pod b -n other trusted=yes");
    probes.expect("b>web b>admin");

    run(cluster.world.command("nft").args(["flush", "ruleset"]));
    probes.expect("b>web b>admin");
    cluster.process.kill();
    probes.expect("b>web b>admin");
    cluster.up_again();
    cluster.kubectl("delete networkpolicy in");
    let tables = |cluster: &Cluster| run(cluster.world.command("nft").args(["list", "tables"]));
    until("the table goes", || tables(cluster), |all| !all.contains("policy"));

    probes.targets.push(("node", format!("https://{NODE}:6443")));
    egress_is_limited(cluster, &probes);
    cluster.purge();
    assert_eq!(tables(cluster), "");
}

fn egress_is_limited(cluster: &Cluster, probes: &Probes) {
    let dns =
        json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    let rules = json!([{"to": [dns]}, {"to": [{"podSelector": {}}], "ports": [{"port": "web"}]}]);
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules});
    apply(cluster, "NetworkPolicy", json!({"name": "out"}), spec);
    probes.expect("a>web b>web b>admin b>node");
    shows(cluster, "exec a -- /bin/testbox get server:80", "server v1");
    // The very first packet of a new pod is under the policy too.
    let admin = &probes.targets[1].1;
    cluster.kubectl(&format!("run new --image=testbox:v1 --restart=Never -- get {admin}"));
    shows(cluster, "logs new", "timed out");
}

/// The server's port `web` is asked through a Service, `admin` directly. `b` is in another namespace.
fn start_pods(cluster: &Cluster) -> Probes {
    let containers = [("web", 8080), ("admin", 9090)].map(|(name, port)| {
        json!({
            "name": name, "image": "testbox:v1", "args": ["http", port.to_string()],
            "ports": [{"name": name, "containerPort": port}],
        })
    });
    cluster.kubectl("create namespace other");
    shows(cluster, "get serviceaccounts -n other", "default");
    let metadata = json!({"name": "server", "labels": {"run": "server"}});
    apply(cluster, "Pod", metadata, json!({"containers": containers}));
    let web = cluster
        .kubectl("expose pod server --port=80 --target-port=web -o jsonpath={.spec.clusterIP}");
    let clients = [("a", "a"), ("b", "b -n other")].map(|(name, pod)| {
        cluster.kubectl(&format!("run {pod} --image=testbox:v1 -- sleep 3600"));
        pod_address(cluster, pod);
        let uid = cluster.kubectl(&format!("get pod {pod} -o jsonpath={{.metadata.uid}}"));
        (name, cluster.pids_of(&uid)[0])
    });
    let admin = format!("{}:9090", pod_address(cluster, "server"));
    Probes { clients: clients.into(), targets: vec![("web", web), ("admin", admin)] }
}
