//! Services, names and policies across nodes.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine, Machines};
use tests::process::eventually;
use tests::world::{run, text};

/// The node ports of the Services `web`, with the policy `Cluster`, and `near`, with `Local`.
const CLUSTER_PORT: u16 = 30_080;
const LOCAL_PORT: u16 = 30_081;
const HEALTH_PORT: u16 = 30_082;
/// The exit code of curl when nothing answers in time.
const DROPPED: i32 = 28;

/// The pod `web` runs on node-1, and a pod `client-MACHINE` on every machine.
#[test]
fn services_names_and_policies_work_from_and_to_every_node() {
    if !tests::root("services::services_names_and_policies_work_from_and_to_every_node") {
        return;
    }
    let cluster = &Machines::up("services", 1, 2, &[]);
    let mut objects = vec![pod("web", "web", "node-1"), ingress()];
    objects.extend(cluster.all().map(|one| pod(&client(one), "client", one.name())));
    let port = |port, node_port| json!([{"port": port, "targetPort": 8080, "nodePort": node_port}]);
    objects.push(service(
        "web",
        "web",
        json!({"type": "LoadBalancer", "ports": port(8000, CLUSTER_PORT)}),
    ));
    let near = json!({
        "type": "LoadBalancer", "ports": port(8001, LOCAL_PORT),
        "externalTrafficPolicy": "Local", "healthCheckNodePort": HEALTH_PORT,
    });
    objects.push(service("near", "web", near));
    apply(cluster, &objects);
    cluster.kubectl("wait --for=condition=Ready pods --all --timeout=60s");

    pods_and_hosts_reach_services_by_name_and_address(cluster);
    the_policy_cluster_answers_everywhere(cluster);
    the_policy_local_keeps_the_clients_address(cluster);
    an_external_address_answers_through_every_node(cluster);
    every_node_leads_to_the_ingress(cluster);
    a_program_keeps_its_port(cluster);
    an_excluded_node_gives_its_ports_back(cluster);
    traffic_distribution_keeps_connections_near(cluster);
    a_network_policy_sees_the_true_client_on_every_way(cluster);
    nodes_pass_on_the_address_of_an_ingress_client(cluster);
}

fn pods_and_hosts_reach_services_by_name_and_address(cluster: &Machines) {
    let address = cluster.kubectl("get service web -o jsonpath={.spec.clusterIP}");
    for machine in cluster.all() {
        reaches_web(|| machine.http(&format!("{address}:8000")));
        reaches_web(|| from_pod(cluster, machine, "web:8000", 1));
        let own =
            cluster.kubectl(&format!("get pod {} -o jsonpath={{.status.podIP}}", client(machine)));
        let own = hex(own.parse().expect("a pod has an address"));
        assert!(connections_of_web(cluster).contains(&own), "pods are not masqueraded");
    }
}

fn the_policy_cluster_answers_everywhere(cluster: &Machines) {
    has_addresses(cluster, "service/web", cluster.all());
    for machine in cluster.all() {
        for port in [CLUSTER_PORT, 8000] {
            reaches_web(|| cluster.http(&at(machine, port)));
        }
    }
    reaches_web(|| cluster.named("node-2").http(&format!("127.0.0.1:{CLUSTER_PORT}")));
}

fn the_policy_local_keeps_the_clients_address(cluster: &Machines) {
    let (home, other) = (cluster.named("node-1"), cluster.named("node-2"));
    has_addresses(cluster, "service/near", [home]);
    for port in [LOCAL_PORT, 8001] {
        reaches_web(|| cluster.http(&at(home, port)));
        let mut curl = cluster.world.command("curl");
        // So the pod closes first, and is the side that remembers the connection.
        curl.args(["--ignore-content-length", "--max-time", "20"]);
        curl.args(["--noproxy", "*", "-so/dev/null", "-w%{local_port}", &at(home, port)]);
        let own: u16 = run(&mut curl).trim().parse().expect("curl prints its port");
        let own = format!("{}:{own:04X}", hex(cluster.host_address()));
        assert!(connections_of_web(cluster).contains(&own), "the pod sees the client");
    }
    is_dropped(cluster.world.command("curl"), &at(other, LOCAL_PORT));
    let health = |machine| cluster.http(&at(machine, HEALTH_PORT));
    eventually("node-1 is healthy", || health(home).ok());
    eventually("node-2 is not", || health(other).err().filter(|error| error.contains("503")));
    // Clients in the cluster are not bound by it.
    reaches_web(|| from_pod(cluster, other, &at(home, 8001), 1));
    reaches_web(|| other.http(&at(other, LOCAL_PORT)));
}

fn an_external_address_answers_through_every_node(cluster: &Machines) {
    let address = cluster.spare_address(200);
    let spec = json!({"externalIPs": [address], "ports": [{"port": 8080}]});
    apply(cluster, &[service("external", "web", spec)]);
    for machine in cluster.all() {
        let route = format!("route replace {address} via {}", machine.address());
        run(cluster.world.command("ip").args(route.split(' ')));
        reaches_web(|| cluster.http(&format!("{address}:8080")));
    }
}

fn every_node_leads_to_the_ingress(cluster: &Machines) {
    has_addresses(cluster, "ingress/web", cluster.all());
    for machine in cluster.all() {
        reaches_web(|| cluster.http(&at(machine, 80)));
    }
    apply(cluster, &[balancer("late", 443)]);
    has_event(cluster, "service/late", "in use by the ingress controller");
}

fn a_program_keeps_its_port(cluster: &Machines) {
    let (busy, free) =
        (cluster.named("node-2"), [cluster.named("master-1"), cluster.named("node-1")]);
    let mut program = pod("program", "program", busy.name());
    program["spec"]["hostNetwork"] = true.into();
    program["spec"]["containers"][0]["args"] = json!(["http", "9000"]);
    apply(cluster, &[program]);
    let answer = eventually("the program listens", || cluster.http(&at(busy, 9000)).ok());
    apply(cluster, &[balancer("first", 9000)]);
    has_addresses(cluster, "service/first", free);
    reaches_web(|| cluster.http(&at(free[0], 9000)));
    assert_eq!(cluster.http(&at(busy, 9000)), Ok(answer));
    apply(cluster, &[balancer("second", 9000)]);
    has_event(cluster, "service/second", "Service default/first has it");
    cluster.kubectl("delete pod program --grace-period=1 --wait=false");
    has_addresses(cluster, "service/first", cluster.all());
}

fn an_excluded_node_gives_its_ports_back(cluster: &Machines) {
    let listens = || !cluster.named("node-2").sh("ss -Htln sport = :9000").is_empty();
    assert!(listens());
    cluster.kubectl("label node node-2 node.kubernetes.io/exclude-from-external-load-balancers=");
    has_addresses(cluster, "service/first", ["master-1", "node-1"].map(|name| cluster.named(name)));
    eventually("the port is free", || (!listens()).then_some(()));
}

fn traffic_distribution_keeps_connections_near(cluster: &Machines) {
    cluster.kubectl("label node master-1 node-1 topology.kubernetes.io/zone=a");
    cluster.kubectl("label node node-2 topology.kubernetes.io/zone=b");
    for (distribution, expected) in [
        ("PreferSameZone", &["client-master-1", "client-node-1"][..]),
        ("PreferSameNode", &["client-node-1"]),
    ] {
        let spec = json!({"ports": [{"port": 8080}], "trafficDistribution": distribution});
        apply(cluster, &[service("clients", "client", spec)]);
        eventually(distribution, || {
            let answers = from_pod(cluster, cluster.named("node-1"), "clients:8080", 30).ok()?;
            let pods: BTreeSet<_> =
                answers.lines().filter_map(|line| line.split(' ').next()).collect();
            pods.iter().eq(expected).then_some(())
        });
    }
}

fn a_network_policy_sees_the_true_client_on_every_way(cluster: &Machines) {
    let (master, home, other) = (&cluster.masters[0], &cluster.nodes[0], &cluster.nodes[1]);
    let admit = |from: Value| {
        let spec =
            json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": [from]}]});
        apply(cluster, &[object("networking.k8s.io/v1", "NetworkPolicy", "web", spec)]);
    };
    admit(json!({"podSelector": {"matchLabels": {"app": "client"}}}));
    for machine in [home, other] {
        is_dropped(cluster.world.command("curl"), &at(machine, CLUSTER_PORT));
    }
    reaches_web(|| from_pod(cluster, other, "web:8000", 1));
    reaches_web(|| cluster.http(&at(other, 80)));
    let web = cluster.kubectl("get pod web -o jsonpath={.status.podIP}:8080");
    reaches_web(|| master.http(&web));
    reaches_web(|| home.http(&web));
    is_dropped(other.command("curl"), &web);
    // A masqueraded pod would look the same.
    is_dropped(other.command("curl"), &at(home, CLUSTER_PORT));

    admit(json!({"ipBlock": {"cidr": format!("{}/32", cluster.host_address())}}));
    for machine in cluster.all() {
        reaches_web(|| cluster.http(&at(machine, CLUSTER_PORT)));
    }
    cluster.kubectl("delete networkpolicy web");
    reaches_web(|| other.http(&web));
}

fn nodes_pass_on_the_address_of_an_ingress_client(cluster: &Machines) {
    let (master, node) = (&cluster.masters[0], cluster.named("node-2"));
    let allowed = format!("allowlist-source-range={}", cluster.host_address());
    cluster.kubectl(&format!("annotate ingress web nginx.ingress.kubernetes.io/{allowed}"));
    let is_refused = |answer: Result<String, String>| answer.err().filter(|it| it.contains("403"));
    eventually("the node is taken for the client", || is_refused(cluster.http(&at(node, 80))));
    master.terminate();
    master.start(&["--ingress-preserve-client-ip"]);
    for machine in cluster.all() {
        reaches_web(|| cluster.http(&at(machine, 80)));
    }
    eventually("another client is refused", || is_refused(master.http(&at(node, 80))));
}

#[test]
fn three_masters_publish_as_one_and_the_ingress_outlives_the_first() {
    if !tests::root("services::three_masters_publish_as_one_and_the_ingress_outlives_the_first") {
        return;
    }
    let cluster = &Machines::up("exposure", 3, 1, &[]);
    apply(cluster, &[pod("web", "web", "node-1"), balancer("web", 8000), ingress()]);
    has_addresses(cluster, "service/web", cluster.all());
    has_addresses(cluster, "ingress/web", cluster.all());
    for machine in cluster.all() {
        reaches_web(|| cluster.http(&at(machine, 80)));
    }
    nothing_is_written_again(cluster);
    for master in &cluster.masters {
        let slice = format!("-n kube-system endpointslice ingress-{}", master.name());
        cluster.eventually_json(&slice, "the slice goes with its Node", |slice| {
            slice["metadata"]["ownerReferences"][0]["name"] == master.name()
        });
    }

    no_request_fails_while_a_master_restarts(cluster);

    cluster.masters[0].kill();
    let rest = &cluster.via(&cluster.masters[1]);
    has_addresses(rest, "ingress/web", cluster.all().skip(1));
    let through_node = || cluster.http(&at(&cluster.nodes[0], 80)).is_ok();
    eventually("the node avoids the master", || (0..15).all(|_| through_node()).then_some(()));
    apply(rest, &[balancer("later", 8000)]);
    has_event(rest, "service/later", "Service default/web has it");
}

/// One client opens a connection for each request, and the other keeps its connection.
fn no_request_fails_while_a_master_restarts(cluster: &Machines) {
    let (url, is_over) = (at(&cluster.nodes[0], 80) + "/?[1-30]", AtomicBool::new(false));
    let deadline = Instant::now() + Duration::from_secs(120);
    let load = |connection: &str| {
        while !is_over.load(Ordering::Relaxed) && Instant::now() < deadline {
            let mut curl = cluster.world.command("curl");
            curl.args(["--noproxy", "*", "-sSf", "--fail-early", "-m20", "--rate", "100/s"]);
            assert_eq!(run(curl.args(["-H", connection, &url])).matches("web ").count(), 30);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| load("Connection: close"));
        scope.spawn(|| load("Connection: keep-alive"));
        cluster.masters[2].terminate();
        has_addresses(cluster, "ingress/web", cluster.masters[..2].iter().chain(&cluster.nodes));
        cluster.masters[2].start(&[]);
        has_addresses(cluster, "ingress/web", cluster.all());
        is_over.store(true, Ordering::Relaxed);
    });
}

/// Writers that disagree write many times a second.
fn nothing_is_written_again(cluster: &Machines) {
    let kinds = "services,endpoints,endpointslices,ingresses,ingressclasses,nodes";
    let get = format!("get {kinds} -A -o jsonpath={{..metadata.resourceVersion}}");
    eventually("the cluster comes to rest", || {
        let before = cluster.kubectl(&get);
        std::thread::sleep(Duration::from_millis(2500));
        (cluster.kubectl(&get) == before).then_some(())
    });
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn pod(name: &str, app: &str, node: &str) -> Value {
    let spec = json!({"nodeName": node, "containers": [{"name": "a", "image": "testbox:v1"}]});
    let mut pod = object("v1", "Pod", name, spec);
    pod["metadata"]["labels"] = json!({"app": app});
    pod
}

fn service(name: &str, app: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"app": app});
    object("v1", "Service", name, spec)
}

fn balancer(name: &str, port: u16) -> Value {
    let ports = json!([{"port": port, "targetPort": 8080}]);
    service(name, "web", json!({"type": "LoadBalancer", "ports": ports}))
}

fn ingress() -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 8000}}});
    object("networking.k8s.io/v1", "Ingress", "web", json!({"defaultBackend": backend}))
}

fn apply(cluster: &Kubectl, objects: &[Value]) {
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
}

fn client(machine: &Machine) -> String {
    format!("client-{}", machine.name())
}

fn at(machine: &Machine, port: u16) -> String {
    format!("{}:{port}", machine.address())
}

/// The answers to requests from the client pod of a machine.
fn from_pod(cluster: &Machines, machine: &Machine, to: &str, count: u8) -> Result<String, String> {
    let output =
        cluster.try_kubectl(&format!("exec {} -- testbox get {to} {count}", client(machine)));
    if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
}

#[track_caller]
fn reaches_web(ask: impl Fn() -> Result<String, String>) {
    let what = format!("the pod answers for {}", std::panic::Location::caller());
    eventually(&what, || ask().ok().filter(|answer| answer.starts_with("web ")));
}

fn is_dropped(mut curl: std::process::Command, to: &str) {
    curl.args(["--noproxy", "*", "--connect-timeout", "0.5", "--max-time", "5", to]);
    let mut code = || curl.output().expect("curl starts").status.code();
    eventually(&format!("packets to {to} are dropped"), || (code() == Some(DROPPED)).then_some(()));
}

/// The pod's `/proc/net/tcp`, which keeps for a minute the connections that the pod has closed.
fn connections_of_web(cluster: &Machines) -> String {
    cluster.kubectl("exec web -- testbox cat /proc/net/tcp")
}

/// An address as that file has it.
fn hex(address: Ipv4Addr) -> String {
    format!("{:08X}", u32::from_ne_bytes(address.octets()))
}

fn has_addresses<'a>(
    cluster: &Kubectl,
    object: &str,
    machines: impl IntoIterator<Item = &'a Machine>,
) {
    let expected: BTreeSet<_> = machines.into_iter().map(|one| one.address().to_string()).collect();
    cluster.eventually_json(object, &format!("{object} is at {expected:?}"), |found| {
        let points = found["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
        points.filter_map(|one| Some(one["ip"].as_str()?.to_owned())).collect::<BTreeSet<_>>()
            == expected
    });
}

fn has_event(cluster: &Kubectl, object: &str, message: &str) {
    let events = || text(&cluster.try_kubectl(&format!("events --for {object}")));
    eventually(message, || events().contains(message).then_some(()));
}
