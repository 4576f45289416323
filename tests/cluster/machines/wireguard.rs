//! WireGuard as the pod network: on one link, and between a public master and nodes behind NAT.
//!
//! ```text
//! the public link, which is captured ─┬─ m1
//!                                     ├─ router-1 ── 172.16.1.0/24 ── home-1
//!                                     └─ router-2 ── 172.16.2.0/24 ── home-2
//! ```
//!
//! The nodes use the kernel's WireGuard if it has one, and `wireguard-go` otherwise.
//! `tests/suites/kernel-wireguard` boots a kernel that has it.

mod link;

use std::io::{Write as _, read_to_string};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use serde_json::{Value, json};

use tests::kubectl::Kubectl;
use tests::machines::Machine;
use tests::pod::{PAYLOAD, Pod};
use tests::process::{eventually, eventually_within};
use tests::sockets::{Connection, Namespace};
use tests::world::{assert_error, run, text};

use crate::capture::Capture;
use crate::site::{DUAL_STACK, IPV6_ALONE, Site, ipv6_of, join};

const WIREGUARD: &str = "--pod-network=wireguard";
const PROGRAMS: [&str; 3] = ["wireguard-go", "wg", "tcpdump"];
/// Several keep-alives, which come every 25 s, and the 75 s after which a silent node is named.
const PATIENCE: Duration = Duration::from_secs(120);

/// The name of the machine's WireGuard link. The machines share `/run/wireguard`, so `wg` would
/// list the links of all.
fn link(machine: &Machine) -> String {
    machine.sh("ip -brief link | grep -o '^orch-[^ ]*-w'").trim().to_owned()
}

fn wg_show(machine: &Machine, field: &str) -> String {
    machine.sh(&format!("wg show {} {field}", link(machine))).trim().to_owned()
}

/// Sends the payload by UDP, which unlike TCP would show in a capture though nothing answers.
fn send_datagrams(from: &Pod, to: &Pod) {
    for (source, target) in from.addresses.iter().zip(&to.addresses) {
        let socket = from.network.within(|| UdpSocket::bind((*source, 0))).expect("a port");
        socket.send_to(PAYLOAD.as_bytes(), (*target, 9)).expect("a pod has a default route");
    }
}

/// Waits until each pod reaches each other one, and returns the connections.
fn connect_all(pods: &[Pod], when: &str) -> Vec<Connection> {
    let mut connections = Vec::new();
    for from in pods {
        for to in pods.iter().filter(|to| to.addresses != from.addresses) {
            let what = format!("{:?} reaches {:?} {when}", from.addresses, to.addresses);
            connections.extend(eventually_within(PATIENCE, &what, || {
                send_datagrams(from, to);
                from.connect(to).ok()
            }));
        }
    }
    connections
}

fn exchange_on_all(connections: &[Connection], when: &str) {
    for connection in connections {
        let outcome = connection.exchange(PAYLOAD.as_bytes());
        outcome.unwrap_or_else(|error| panic!("from {} {when}: {error}", connection.source));
    }
}

/// The node and its pod send the payload to an Ingress and a Gateway, whose proxy is on the master.
fn call_through_the_proxy(cluster: &Kubectl, node: &Machine, address: IpAddr, pod: &Pod) {
    cluster.kubectl("expose pod client --name=site --port=80 --target-port=8080");
    cluster.kubectl("create ingress site --rule=site.example/*=site:80");
    cluster.kubectl("create ingress guarded --rule=guarded.example/*=site:80");
    let allow = "annotate ingress guarded nginx.ingress.kubernetes.io/whitelist-source-range";
    cluster.kubectl(&format!("{allow}={address}/{}", if address.is_ipv4() { 32 } else { 128 }));
    for (kind, spec) in [
        (
            "Gateway",
            json!({"gatewayClassName": "orchestrator",
                "listeners": [{"name": "http", "protocol": "HTTP", "port": 8000}]}),
        ),
        (
            "HTTPRoute",
            json!({"parentRefs": [{"name": "site"}],
                "rules": [{"backendRefs": [{"name": "site", "port": 80}]}]}),
        ),
    ] {
        let object = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind,
            "metadata": {"name": "site"}, "spec": spec});
        cluster.apply(&object.to_string());
    }

    let has_address = |service: &Value| service["spec"]["clusterIP"].is_string();
    let service = cluster.eventually_json("service site-orchestrator", "a ClusterIP", has_address);
    let mut targets = vec![SocketAddr::new(address, 80)];
    for address in service["spec"]["clusterIPs"].as_array().expect("a list") {
        let address = address.as_str().and_then(|text| text.parse().ok()).expect("an address");
        targets.push(SocketAddr::new(address, 8000));
    }

    let await_status = |client: &Namespace, target: SocketAddr, host: &str, status: &str| {
        let request = format!("GET / HTTP/1.0\r\nCookie: {PAYLOAD}\r\nHost: {host}\r\n\r\n");
        eventually(&format!("{host} at {target} answers {status}"), || {
            let mut stream = client.connect(target).ok()?;
            stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
            stream.write_all(request.as_bytes()).ok()?;
            read_to_string(stream).ok().filter(|response| response.contains(&format!(" {status} ")))
        });
    };
    for client in [&node.network(), &pod.network] {
        for &target in &targets {
            await_status(client, target, "site.example", "200");
        }
    }

    // What the node forwards has the node's own address, and none of the pod range.
    await_status(&pod.network, targets[0], "guarded.example", "403");
    await_status(&node.network(), targets[0], "guarded.example", "200");
}

#[test]
fn traffic_between_pods_is_encrypted_or_dropped() {
    let Some(site) = Site::new("wireguard::traffic_between_pods", &PROGRAMS) else { return };
    let [master, node] = &["m1", "n1"].map(|name| site.host.add(name));
    let mut capture = Capture::start(&site.host.world, site.host.dir());
    let cluster = &site.found(master, master.address().into(), &[WIREGUARD]);
    join(node, master, master.address().into(), &[]);

    let pods = [Pod::start(cluster, "web", master), Pod::start(cluster, "client", node)];
    let connections = connect_all(&pods, "by WireGuard");
    assert_eq!(wg_show(master, "peers"), wg_show(node, "public-key"));
    call_through_the_proxy(cluster, node, node.address().into(), &pods[1]);

    node.kill();
    exchange_on_all(&connections, "without `up`");

    node.sh(&format!("ip link delete {}", link(node)));
    send_datagrams(&pods[1], &pods[0]);
    capture.shows_no_payload(&node.network(), master.address());
}

#[test]
#[ignore = "suite wireguard"]
fn wireguard_replaces_vxlan_on_machines_with_ipv6_alone() {
    let Some(site) = Site::new("wireguard::wireguard_replaces_vxlan", &PROGRAMS) else { return };
    let [master, node] = &["m1", "n1"].map(|name| site.add_ipv6_alone(name));
    let cluster = &site.found(master, ipv6_of(master), &IPV6_ALONE);
    join(node, master, ipv6_of(master), &[]);
    let pods = [Pod::start(cluster, "web", master), Pod::start(cluster, "client", node)];
    connect_all(&pods, "by vxlan");

    master.terminate();
    master.start(&[WIREGUARD, "--wireguard-port=51000"]);
    for machine in [master, node] {
        eventually("vxlan is gone", || {
            machine.sh("ip link show type vxlan").is_empty().then_some(())
        });
    }
    connect_all(&pods, "by WireGuard");
    let endpoints = wg_show(node, "endpoints");
    assert!(endpoints.ends_with(&format!("[{}]:51000", ipv6_of(master))), "{endpoints}");
    call_through_the_proxy(cluster, node, ipv6_of(node), &pods[1]);

    let key = wg_show(node, "public-key");
    node.sh(&format!("ip link delete {}", link(node)));
    connect_all(&pods, "after the link was deleted");
    assert_eq!(wg_show(node, "public-key"), key);

    run(&mut node.orchestrator_command(&["down", "--grace-period=0"]));
    let traces = "nft list tables; ss -Huan sport = :51000; ip -brief link | grep orch- || true";
    eventually("`down` leaves nothing", || node.sh(traces).is_empty().then_some(()));
}

/// A node behind a router that lets no connection in, and takes a random port for each flow. So two
/// such nodes have no direct path.
struct Home {
    router: Machine,
    node: Machine,
}

impl Home {
    fn new(site: &Site, nth: u8) -> Self {
        let [router, node] = ["router", "home"].map(|name| site.host.add(&format!("{name}-{nth}")));
        router.sh(&format!(
            "ip link add lan up type veth peer name lan netns {}
             ip address add 172.16.{nth}.1/24 dev lan
             echo 1 >/proc/sys/net/ipv4/ip_forward
             nft 'table ip router {{
                 chain leaving {{
                     type nat hook postrouting priority 100; oifname eth0 masquerade fully-random
                 }}
                 chain arriving {{
                     type filter hook prerouting priority 0; iifname eth0 ct state new drop
                 }}
             }}'",
            node.network().0.display()
        ));
        node.sh(&format!(
            "ip address flush dev eth0; ip link set eth0 down
             ip link set lan up; ip address add 172.16.{nth}.2/24 dev lan
             ip route add default via 172.16.{nth}.1"
        ));
        Self { router, node }
    }
}

#[test]
#[ignore = "suite wireguard"]
fn a_removed_node_loses_access_to_the_relay() {
    let Some(site) = Site::new("wireguard::a_removed_node", &PROGRAMS) else { return };
    let master = &site.host.add("m1");
    let [first, second] = &[1, 2].map(|nth| Home::new(&site, nth));
    let mut capture = Capture::start(&site.host.world, site.host.dir());

    let flags = [WIREGUARD, DUAL_STACK[0], DUAL_STACK[1]];
    let cluster = &site.found(master, master.address().into(), &flags);
    for home in [first, second] {
        join(&home.node, master, master.address().into(), &[]);
    }
    let machines = [master, &first.node, &second.node];
    let pods = machines.map(|machine| Pod::start(cluster, machine.name(), machine));

    connect_all(&pods, "across NAT");

    remove_node(machines, &pods);
    capture.shows_no_payload(&first.node.network(), master.address());
}

/// The node's `up` is killed first, so that it keeps its key, its link and its pod.
fn remove_node([master, staying, removed]: [&Machine; 3], pods: &[Pod; 3]) {
    let key = wg_show(removed, "public-key");
    removed.kill();
    run(&mut master.orchestrator_command(&["node", "remove", removed.name(), "--force"]));

    for machine in [master, staying] {
        let what = format!("{} forgets the removed node's key", machine.name());
        eventually_within(PATIENCE, &what, || {
            (!wg_show(machine, "peers").contains(&key)).then_some(())
        });
    }

    let [others @ .., orphan] = pods;
    for pod in others {
        send_datagrams(pod, orphan);
        for address in &pod.addresses {
            orphan.network.connect((*address, 8080).into()).expect_err("its key is unknown");
        }
    }
    connect_all(others, "without the removed node");
}

#[test]
#[ignore = "suite wireguard"]
fn status_names_a_peer_without_a_handshake_and_the_port() {
    let Some(site) = Site::new("wireguard::status_names_a_peer", &PROGRAMS) else { return };
    let master = &site.host.add("m1");
    let Home { router, node } = &Home::new(&site, 1);
    router.sh("nft 'table ip closed { chain passing {
        type filter hook forward priority 0; udp dport 51820 drop; }; }'");
    let mut capture = Capture::start(&site.host.world, site.host.dir());

    let cluster = &site.found(master, master.address().into(), &[WIREGUARD]);
    join(node, master, master.address().into(), &[]);
    let pods = [Pod::start(cluster, "web", master), Pod::start(cluster, "client", node)];

    let status = || {
        std::thread::sleep(Duration::from_secs(1));
        text(&master.orchestrator(&["status"]))
    };
    let report = eventually_within(PATIENCE, "`status` misses a handshake", || {
        Some(status()).filter(|report| report.contains("handshake"))
    });
    assert!(report.contains(node.name()) && report.contains("51820"), "{report}");
    send_datagrams(&pods[0], &pods[1]);
    send_datagrams(&pods[1], &pods[0]);

    router.sh("nft delete table ip closed");
    connect_all(&pods, "once the port is open");
    eventually("`status` misses no handshake", || (!status().contains("handshake")).then_some(()));
    capture.shows_no_payload(&node.network(), master.address());
}

#[test]
#[ignore = "suite wireguard"]
fn a_restore_undoes_dual_stack_but_keeps_the_encryption() {
    let Some(site) = Site::new("wireguard::a_restore_undoes", &PROGRAMS) else { return };
    let master = &site.add_dual_stack("m1");
    let cluster = &site.found(master, master.address().into(), &[]);
    Pod::start(cluster, "web", master);
    let saved = run(&mut master.orchestrator_command(&["snapshot", "save"]));
    let file = saved.split(' ').nth(1).expect("it names the file");
    let restore = ["snapshot", "restore", "--force", file];

    master.terminate();
    master.start(&[DUAL_STACK[0], DUAL_STACK[1], WIREGUARD]);
    master.terminate();
    assert_error(&master.orchestrator(&restore), "other address ranges");

    run(&mut master.orchestrator_command(&["down", "--grace-period=0"]));
    let report = run(&mut master.orchestrator_command(&restore));
    assert!(report.contains("keeps WireGuard"), "{report}");

    master.start(&[]);
    assert_eq!(Pod::start(cluster, "later", master).addresses.len(), 1);
    eventually("WireGuard listens", || master.sh("wg show all listen-port").find("51820"));
}
