//! Clusters with both IP families or with IPv6 alone, and further ranges for Services.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine};
use tests::pod::Pod;
use tests::process::{Process, eventually};
use tests::sockets::{Connection, Namespace};
use tests::world::{assert_error, run, text};

use crate::site::{
    DUAL_STACK, IPV6_ALONE, Site, api_url, calls_by_name, ipv6_of, ipv6_on_link, join,
};

/// A firewall that refuses all IPv6 but the uplink's ICMP and the ports of the API and of Ingresses.
const FIREWALL: &str = "
    ip6tables-nft -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    ip6tables-nft -A INPUT -i lo -j ACCEPT
    ip6tables-nft -A INPUT -i eth0 -p ipv6-icmp -j ACCEPT
    for port in 80 6443; do ip6tables-nft -A INPUT -p tcp --dport $port -j ACCEPT; done
    for chain in INPUT FORWARD; do ip6tables-nft -P $chain DROP; done";

/// A master with the pod `client`, and a node with the pod `web`. They have joined over IPv4.
struct Two {
    cluster: Kubectl,
    master: Machine,
    node: Machine,
    client: Pod,
    web: Pod,
}

impl Two {
    fn start(site: &Site, [master, node]: [Machine; 2], flags: &[&str]) -> Self {
        let cluster = site.found(&master, master.address().into(), flags);
        join(&node, &master, master.address().into(), &[]);

        let client = Pod::start(&cluster, "client", &master);
        let web = Pod::start(&cluster, "web", &node);
        Self { cluster, master, node, client, web }
    }
}

/// Applies a Service and returns its ClusterIPs. By default its port 80 leads to the pod `web`.
fn service(cluster: &Kubectl, name: &str, mut spec: Value) -> Vec<IpAddr> {
    let fields = spec.as_object_mut().expect("a spec is an object");
    fields.entry("selector").or_insert_with(|| json!({"app": "web"}));
    fields.entry("ports").or_insert_with(|| json!([{"port": 80, "targetPort": 8080}]));
    apply(cluster, "Service", name, &spec);

    let addresses = cluster.json(&format!("service {name}"))["spec"]["clusterIPs"].take();
    serde_json::from_value(addresses).expect("they are addresses")
}

fn apply(cluster: &Kubectl, kind: &str, name: &str, spec: &Value) {
    cluster.apply(&manifest(kind, name, spec));
}

fn manifest(kind: &str, name: &str, spec: &Value) -> String {
    let version = if kind == "Service" { "v1" } else { "networking.k8s.io/v1" };
    let object =
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
    object.to_string()
}

fn families(addresses: &[IpAddr]) -> Vec<u8> {
    addresses.iter().map(|address| if address.is_ipv4() { 4 } else { 6 }).collect()
}

fn connects(from: &Namespace, address: IpAddr, port: u16) {
    let target = SocketAddr::new(address, port);
    eventually(&format!("{target} accepts a connection"), || from.connect(target).ok());
}

fn is_blocked(from: &Namespace, address: IpAddr, port: u16) {
    let target = SocketAddr::new(address, port);
    eventually(&format!("{target} is blocked"), || from.connect(target).err());
}

/// Waits until the pod of this name answers an HTTP request from outside.
fn serves(site: &Site, pod: &str, address: IpAddr, port: u16) {
    let url = format!("http://{}/", SocketAddr::new(address, port));
    eventually(&format!("{pod} answers at {url}"), || {
        site.host.http(&url).ok().filter(|answer| answer.starts_with(pod))
    });
}

#[test]
fn dual_stack_pods_services_and_policies_need_no_ipv6_between_nodes() {
    let Some(site) = Site::new("ipv6::dual_stack_pods_services_and_policies", &[]) else { return };
    let two = Two::start(&site, ["m1", "n1"].map(|name| site.host.add(name)), &DUAL_STACK);
    let Two { cluster, client, web, .. } = &two;

    assert_eq!(families(&client.addresses), [4, 6]);
    assert_eq!(families(&web.addresses), [4, 6]);
    client.reaches(web, "in both families");

    let both = service(cluster, "both", json!({"ipFamilyPolicy": "RequireDualStack"}));
    assert_eq!(families(&both), [4, 6]);
    for address in &both {
        connects(&client.network, *address, 80);
    }
    assert_eq!(families(&service(cluster, "plain", json!({}))), [4]);
    assert_eq!(families(&service(cluster, "six", json!({"ipFamilies": ["IPv6"]}))), [6]);
    calls_by_name(cluster, "client", "six");

    apply(cluster, "NetworkPolicy", "closed", &json!({"podSelector": {}}));
    for address in &both {
        is_blocked(&client.network, *address, 80);
    }
}

#[test]
#[ignore = "suite ipv6"]
fn every_way_in_and_every_guard_holds_for_both_families() {
    let Some(site) = Site::new("ipv6::every_way_in_and_every_guard", &[]) else { return };
    let machines = ["m1", "n1"].map(|name| site.add_dual_stack(name));
    for machine in &machines {
        machine.sh(FIREWALL);
    }
    let before = ipv6_state(&machines[1]);
    let two = Two::start(&site, machines, &DUAL_STACK);

    two.client.reaches(&two.web, "through the hosts' firewalls");
    is_masqueraded(&site, &two.web, &two.node);
    node_ports_and_ingresses_answer(&site, &two.cluster, &[&two.master, &two.node]);
    source_ranges_hold_for_each_family(&site, &two);
    the_cluster_keeps_its_own_ports(&site, &two);
    ingress_policies_hold_for_each_family(&two);
    egress_policies_hold_for_each_family(&two);

    run(&mut two.node.orchestrator_command(&["down", "--grace-period=0"]));
    assert_eq!(ipv6_state(&two.node), before, "`down` leaves nothing");
}

/// The routes, tables, firewall rules and forwarding that `up` may change for IPv6.
fn ipv6_state(machine: &Machine) -> String {
    machine.sh("ip -6 route | grep -v ^fe80; nft list tables; ip6tables-nft -S
        cd /proc/sys/net/ipv6/conf; grep . all/forwarding eth0/*forwarding eth0/accept_ra")
}

fn is_masqueraded(site: &Site, pod: &Pod, node: &Machine) {
    let listener = site.outside().listen(ipv6_on_link(1), 0);
    let target = listener.local_addr().expect("it is bound");
    let connection = eventually("the pod reaches the outside", || {
        Connection::open(&pod.network, target, &listener).ok()
    });
    assert_eq!(connection.source, ipv6_of(node));
}

fn node_ports_and_ingresses_answer(site: &Site, cluster: &Kubectl, machines: &[&Machine]) {
    let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": 30080}]);
    service(cluster, "entry", json!({"type": "NodePort", "ipFamilies": ["IPv6"], "ports": ports}));
    cluster.kubectl("create ingress entry --default-backend=entry:80");

    for machine in machines {
        serves(site, "web", ipv6_of(machine), 30080);
        serves(site, "web", ipv6_of(machine), 80);
    }
}

fn source_ranges_hold_for_each_family(site: &Site, two: &Two) {
    let ipv4 = IpAddr::from(two.master.address());
    let ipv6 = ipv6_of(&two.master);
    let ipv4_client = format!("{}/32", site.host.host_address());
    let ipv6_client = format!("{}/128", ipv6_on_link(1));

    for (ranges, open, closed) in [
        ([ipv4_client.as_str(), "2001:db8::/32"], ipv4, ipv6),
        ([ipv6_client.as_str(), "192.0.2.0/24"], ipv6, ipv4),
    ] {
        let spec = json!({
            "type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack",
            "ports": [{"port": 8000, "targetPort": 8080}], "loadBalancerSourceRanges": ranges,
        });
        service(&two.cluster, "balanced", spec);
        serves(site, "web", open, 8000);
        is_blocked(&site.outside(), closed, 8000);
    }
}

/// A Service and a pod each ask for the API server's port and for a free one.
fn the_cluster_keeps_its_own_ports(site: &Site, Two { cluster, master, .. }: &Two) {
    let address = ipv6_of(master);
    let ports = [6443, 8001]
        .map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": 8080}));
    let spec = json!({"ipFamilies": ["IPv6"], "externalIPs": [address], "ports": ports});
    service(cluster, "external", spec);
    serves(site, "web", address, 8001);

    let mut pod = Pod::manifest("ports", master);
    pod["spec"]["containers"][0]["ports"] = json!([
        {"containerPort": 8081, "hostPort": 6443}, {"containerPort": 8080, "hostPort": 8002},
    ]);
    cluster.apply(&pod.to_string());
    serves(site, "ports", address, 8002);
    serves(site, "ports", master.address().into(), 8002);

    assert_eq!(cluster.at(&api_url(address)).kubectl("get --raw /livez"), "ok");
}

fn ingress_policies_hold_for_each_family(Two { cluster, node, client, web, .. }: &Two) {
    let neighbour = Pod::start(cluster, "neighbour", node);
    let allow = |peer: Value| {
        let selector = json!({"matchLabels": {"app": "web"}});
        let spec = json!({"podSelector": selector, "ingress": [{"from": [peer]}]});
        apply(cluster, "NetworkPolicy", "in", &spec);
    };

    // These two pods share a bridge and have not met, so neighbour discovery must pass the policy.
    allow(json!({"podSelector": {"matchLabels": {"app": "neighbour"}}}));
    for address in &web.addresses {
        is_blocked(&client.network, *address, 8080);
    }
    neighbour.reaches(web, "as the policy allows");

    let except = format!("{}/128", neighbour.addresses[1]);
    allow(json!({"ipBlock": {"cidr": "::/0", "except": [except]}}));
    connects(&client.network, web.addresses[1], 8080);
    is_blocked(&client.network, web.addresses[0], 8080);
    is_blocked(&neighbour.network, web.addresses[1], 8080);

    cluster.kubectl("delete networkpolicy in");
    client.reaches(web, "without a policy");
}

fn egress_policies_hold_for_each_family(Two { cluster, client, web, .. }: &Two) {
    let rule = json!({"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]});
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]});
    apply(cluster, "NetworkPolicy", "out", &spec);

    is_blocked(&client.network, web.addresses[1], 8080);
    connects(&client.network, web.addresses[0], 8080);
}

#[test]
#[ignore = "suite ipv6"]
fn machines_with_ipv6_alone_join_and_share_an_address() {
    let Some(site) = Site::new("ipv6::machines_with_ipv6_alone", &[]) else { return };
    let machines = ["m1", "m2", "m3", "n1"].map(|name| site.add_ipv6_alone(name));
    let [first, second, third, node] = &machines;

    let shared = ipv6_on_link(200);
    let flags = [IPV6_ALONE[0], IPV6_ALONE[1], &format!("--api-vip={shared}")];
    let cluster = &site.found(first, shared, &flags);
    join(second, first, ipv6_of(first), &["--master"]);
    join(third, first, ipv6_of(first), &["--master"]);
    join(node, first, shared, &[]);

    let client = Pod::start(cluster, "client", first);
    let web = Pod::start(cluster, "web", node);
    assert_eq!(families(&web.addresses), [6]);
    client.reaches(&web, "by vxlan over IPv6");
    assert_eq!(families(&service(cluster, "web", json!({}))), [6]);
    calls_by_name(cluster, "client", "web");
    connects(&web.network, "fd00:10:96::1".parse().expect("an address"), 443);
    assert!(cluster.kubectl("logs web").contains("serves on port 8080"));
    node_ports_and_ingresses_answer(&site, cluster, &[first, node]);

    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig().display());
    let simulation = first.orchestrator(&["simulate", "--nodes=1", &kubeconfig]);
    assert_error(&simulation, "primary family is IPv6");

    // The kernel would prefer the newest address of a link, but the shared one may move away.
    is_masqueraded(&site, &client, first);
    the_shared_address_moves(&site, cluster, &machines[..3], shared);
}

fn the_shared_address_moves(site: &Site, cluster: &Kubectl, masters: &[Machine], shared: IpAddr) {
    // The client's entry for the address must not expire, so that only an advertisement changes it.
    let script = "for link in /proc/sys/net/ipv6/neigh/orch*; do
        echo 600 >$link/delay_first_probe_time; done";
    run(site.host.world.command("sh").args(["-ec", script]));
    connects(&site.outside(), shared, 6443);

    let holds = |master: &&Machine| master.sh("ip -6 address").contains(&format!(" {shared}/"));
    eventually("a master holds the shared address", || masters.iter().find(holds)).power_off();
    eventually("another master writes at the shared address", || {
        let label = "label --overwrite service web moved=yes --request-timeout=3s";
        cluster.try_kubectl(label).status.success().then_some(())
    });
}

#[test]
#[ignore = "suite ipv6"]
fn a_running_cluster_turns_dual_stack_on() {
    let Some(site) = Site::new("ipv6::a_running_cluster_turns_dual_stack_on", &[]) else { return };
    let two = Two::start(&site, ["m1", "n1"].map(|name| site.add_dual_stack(name)), &[]);
    let Two { cluster, master, node, client, web } = &two;
    let before = service(cluster, "kept", json!({"ports": [{"port": 9000}]}));
    let listener = web.network.listen(web.addresses[0], 9000);
    let kept = eventually("the Service answers", || {
        Connection::open(&client.network, (before[0], 9000).into(), &listener).ok()
    });

    // This node misses the change, and has a route within the new pod range.
    let late = site.add_dual_stack("n2");
    join(&late, master, master.address().into(), &[]);
    let old = Pod::start(cluster, "old", &late);
    old.reaches(client, "before the change");
    late.sh("ip -6 route add fd00:10:244:ff::/64 dev eth0");
    late.terminate();

    a_node_with_ipv6_off_prevents_dual_stack(master, node);
    master.terminate();
    master.start(&DUAL_STACK);
    becomes_dual_stack(cluster, master);
    becomes_dual_stack(cluster, node);

    let here = Pod::start(cluster, "here", master);
    let there = Pod::start(cluster, "there", node);
    assert_eq!(families(&here.addresses), [4, 6]);
    assert_eq!(families(&there.addresses), [4, 6]);
    here.reaches(&there, "in both families");
    here.reaches(web, "which has one address");
    assert_eq!(Pod::running(cluster, "web").addresses, web.addresses);
    kept.exchange(b"still there").expect("a connection outlives the change");

    let spec = json!({"ipFamilyPolicy": "PreferDualStack", "selector": {"app": "there"}});
    let after = service(cluster, "kept", spec);
    assert_eq!(families(&after), [4, 6]);
    assert_eq!(after[0], before[0]);
    connects(&here.network, after[1], 80);

    here.reaches(&old, "whose node has not changed");
    old.reaches(&here, "from a node that has not changed");
    late.start(&[]);
    becomes_dual_stack(cluster, &late);
    late.wait_for("overlaps fd00:10:244:ff::/64");
    let new = Pod::start(cluster, "new", &late);
    assert_eq!(families(&new.addresses), [4, 6]);
    new.reaches(&there, "from the node that has followed");
    connects(&new.network, after[1], 80);

    master.terminate();
    let refusal = master.refusal(&IPV6_ALONE);
    assert!(refusal.contains("the pods use the ranges"), "{refusal}");
    master.start(&[]);
    assert_eq!(families(&Pod::start(cluster, "later", master).addresses), [4, 6]);
}

#[test]
#[ignore = "suite ipv6"]
fn masters_follow_into_dual_stack_despite_a_route() {
    let Some(site) = Site::new("ipv6::masters_follow_into_dual_stack", &[]) else { return };
    let masters = ["m1", "m2", "m3"].map(|name| site.add_dual_stack(name));
    let [first, second, third] = &masters;
    let cluster = &site.found(first, first.address().into(), &[]);
    for master in [second, third] {
        join(master, first, first.address().into(), &["--master"]);
        master.sh("ip -6 route add fd00:10:244:ff::/64 dev eth0");
    }

    first.terminate();
    first.start(&DUAL_STACK);
    for master in &masters {
        becomes_dual_stack(cluster, master);
    }

    let here = Pod::start(cluster, "here", second);
    let there = Pod::start(cluster, "there", third);
    assert_eq!(families(&there.addresses), [4, 6]);
    here.reaches(&there, "between the masters that have followed");
}

fn becomes_dual_stack(cluster: &Kubectl, machine: &Machine) {
    let object = format!("node {}", machine.name());
    cluster.eventually_json(&object, "it has two ranges and an IPv6 address", |node| {
        let addresses = node["status"]["addresses"].to_string();
        node["spec"]["podCIDRs"][1].is_string() && addresses.contains("fd00:240::")
    });
}

fn a_node_with_ipv6_off_prevents_dual_stack(master: &Machine, node: &Machine) {
    let restart_node = |disable_ipv6: u8| {
        node.terminate();
        node.sh(&format!("echo {disable_ipv6} >/proc/sys/net/ipv6/conf/lo/disable_ipv6"));
        node.start(&[]);
    };

    restart_node(1);
    master.terminate();
    let refusal = master.refusal(&DUAL_STACK);
    assert!(refusal.contains(&format!("machines lack it: {}.", node.name())), "{refusal}");

    master.start(&[]);
    restart_node(0);
}

const ROUTE_LIFETIME: Duration = Duration::from_secs(9);

#[test]
#[ignore = "suite ipv6"]
fn the_host_keeps_its_advertised_route_and_routes_for_no_neighbour() {
    let test = "ipv6::the_host_keeps_its_advertised_route";
    let Some(site) = Site::new(test, &["radvd"]) else { return };
    let [master, router] = ["m1", "router"].map(|name| site.add_dual_stack(name));
    master.sh("ip -6 route del default; echo 1 >/proc/sys/net/ipv6/conf/eth0/accept_ra");
    let _radvd = advertise(&site, &router);
    let has_route = || master.sh("ip -6 route show default").contains("proto ra");
    eventually("the host learns its route", || has_route().then_some(()));

    // A second network of the host, which the router tries to reach through it.
    let private = site.host.add("private");
    master.sh(&format!(
        "ip link add eth1 up type veth peer name eth1 netns {}
         ip address add fd00:241::1/64 dev eth1 nodad",
        private.network().0.display()
    ));
    private.sh("ip link set eth0 down; ip link set eth1 up
        ip address add fd00:241::2/64 dev eth1 nodad; ip -6 route add default via fd00:241::1");
    router.sh(&format!("ip route add fd00:241::/64 via {}", ipv6_of(&master)));
    let server = private.network().listen("fd00:241::2".parse().expect("an address"), 0);
    let target = server.local_addr().expect("it is bound");

    let cluster = site.found(&master, master.address().into(), &DUAL_STACK);
    let pod = Pod::start(&cluster, "web", &master);
    let start = Instant::now();
    connects(&pod.network, target.ip(), target.port());
    router.network().connect(target).expect_err("the host forwards only for pods");
    while start.elapsed() < ROUTE_LIFETIME.mul_f32(1.5) {
        assert!(has_route(), "the route is lost after {:?}", start.elapsed());
        std::thread::sleep(Duration::from_secs(1));
    }

    let on_bridge = master.sh("cat /proc/sys/net/ipv6/conf/orch-*/accept_ra | sort -u");
    assert_eq!(on_bridge, "0\n", "no pod becomes the host's router");
    let in_pod = cluster.kubectl("exec web -- testbox cat /proc/sys/net/ipv6/conf/eth0/accept_ra");
    assert_eq!(in_pod, "0\n", "nor that of another pod");
}

/// Starts radvd, which advertises the machine as the link's default router.
fn advertise(site: &Site, router: &Machine) -> Process {
    let config = site.host.dir().join("radvd.conf");
    let lifetime = ROUTE_LIFETIME.as_secs();
    let settings = format!(
        "interface eth0 {{ AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4;
         AdvDefaultLifetime {lifetime}; }};"
    );
    std::fs::write(&config, settings).expect("the folder is ours");

    router.sh("echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
        ip -6 address flush dev eth0 scope link; ip address add fe80::99/64 dev eth0 nodad");
    let mut radvd = router.command("radvd");
    radvd.args(["--nodaemon", "--logmethod=stderr", "--config"]).arg(&config);
    radvd.arg("--pidfile").arg(config.with_extension("pid"));
    Process::start(&mut radvd, &config.with_extension("log"))
}

#[test]
#[ignore = "suite ipv6"]
fn a_further_service_cidr_extends_a_full_range() {
    let Some(site) = Site::new("ipv6::a_further_service_cidr", &[]) else { return };
    let flags = [DUAL_STACK[0], "--service-cidr=10.96.0.0/28,fd00:10:96::/112"];
    let two = Two::start(&site, ["m1", "n1"].map(|name| site.host.add(name)), &flags);
    let Two { cluster, node, client, .. } = &two;

    let create = |nth| cluster.try_kubectl(&format!("create service clusterip s{nth} --tcp=80"));
    let refusal = (0..16).map(create).find(|output| !output.status.success());
    assert_error(&refusal.expect("a /28 has no room for 16 Services"), "full");

    let file = site.host.dir().join("overlapping.json");
    let of_node = format!("{}/32", node.address());
    for range in ["fd00:10:244::/112", &of_node, "127.1.0.0/16", "169.254.0.0/24", "fe80::/112"] {
        let object = manifest("ServiceCIDR", "overlapping", &json!({"cidrs": [range]}));
        std::fs::write(&file, object).expect("the folder is ours");
        assert_error(&cluster.try_kubectl(&format!("create -f {}", file.display())), "overlaps");
    }

    apply(cluster, "ServiceCIDR", "more", &json!({"cidrs": ["10.200.0.0/24", "fd00:200::/112"]}));
    cluster.kubectl("wait servicecidr/more --for=condition=Ready --timeout=30s");
    let allocated = service(cluster, "allocated", json!({}))[0];
    assert!(allocated.to_string().starts_with("10.200.0."), "{allocated}");
    let chosen = service(cluster, "chosen", json!({"clusterIP": "fd00:200::80"}))[0];

    // Without a default route, the host needs one for the new range.
    node.sh("ip route del default");
    for (name, address) in [("allocated", allocated), ("chosen", chosen)] {
        calls_by_name(cluster, "client", name);
        connects(&node.network(), address, 80);
        cluster.eventually_json(&format!("ipaddress {address}"), "it names its Service", |ip| {
            ip["spec"]["parentRef"]["name"] == name
        });
    }

    // A range that is being deleted serves its Services, and gives no further address.
    cluster.kubectl("delete servicecidr more --wait=false");
    cluster.kubectl("wait servicecidr/more --for=condition=Ready=False --timeout=30s");
    assert_error(&create(16), "full");
    connects(&client.network, allocated, 80);

    cluster.kubectl("delete service allocated chosen");
    eventually("the range goes with its last Service", || {
        text(&cluster.try_kubectl("get servicecidr more")).contains("NotFound").then_some(())
    });
}
