//! Addresses that change under running components, and those that a NAT gives a machine.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine};
use tests::pod::Pod;
use tests::process::eventually;
use tests::world::text;

use crate::site::{DUAL_STACK, Site, api_url, ipv6_of, ipv6_on_link, join};

const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: front}
spec: {gatewayClassName: orchestrator, listeners: [{name: http, port: 80, protocol: HTTP}]}";

/// Waits until the values at `path` are these, separated by blanks.
fn shows(cluster: &Kubectl, object: &str, path: &str, expected: &str) {
    eventually(&format!("{object} shows {expected:?} at {path}"), || {
        let output = cluster.try_kubectl(&format!("get {object} -o jsonpath={{{path}}}"));
        (output.status.success() && output.stdout == expected.as_bytes()).then_some(())
    });
}

fn has_addresses(cluster: &Kubectl, node: &str, kind: &str, expected: &str) {
    let path = format!(r#".status.addresses[?(@.type=="{kind}")].address"#);
    shows(cluster, &format!("node {node}"), &path, expected);
}

fn can_exec(cluster: &Kubectl, pod: &str) {
    eventually(&format!("the master reaches the kubelet of {pod}"), || {
        cluster.try_kubectl(&format!("exec {pod} -- testbox id")).status.success().then_some(())
    });
}

/// Waits until a Gateway's slice leads to `address`, and returns its socket there.
fn gateway_socket(cluster: &Kubectl, address: IpAddr) -> SocketAddr {
    eventually(&format!("the Gateway has a socket at {address}"), || {
        let slices =
            cluster.items("endpointslices -l kubernetes.io/service-name=front-orchestrator");
        let is_there =
            |slice: &&Value| slice["endpoints"][0]["addresses"][0] == address.to_string();
        let port = slices.iter().find(is_there)?["ports"][0]["port"].as_u64()?;
        Some(SocketAddr::new(address, port.try_into().ok()?))
    })
}

#[test]
fn a_node_and_a_masters_second_family_move_without_a_restart() {
    let Some(site) = Site::new("addresses::a_node_and_a_masters_second", &[]) else { return };
    let [master, node] = &["m1", "n1"].map(|name| site.add_dual_stack(name));
    let cluster = &site.found(master, master.address().into(), &DUAL_STACK);
    join(node, master, master.address().into(), &[]);
    let [near, far] =
        [("near", master), ("far", node)].map(|(name, at)| Pod::start(cluster, name, at));
    near.reaches(&far, "at first");
    let connections = near.connect(&far).expect("the pods reach each other");

    let mut probed = Pod::manifest("probed", node);
    probed["spec"]["hostNetwork"] = true.into();
    probed["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1});
    cluster.apply(&probed.to_string());
    shows(cluster, "pod probed", ".status.containerStatuses[0].ready", "true");

    let node_ipv6 = ipv6_of(node);
    node.change_address(site.host.spare_address(210));
    let both = format!("{} {node_ipv6}", node.address());
    has_addresses(cluster, "n1", "InternalIP", &both);
    shows(cluster, "pod far", ".status.hostIPs[*].ip", &both);
    can_exec(cluster, "far");
    near.reaches(&far, "after the node has moved");
    for connection in &connections {
        connection.exchange(b"still open").expect("the pods' connection has lasted");
    }
    eventually("the kubelet shows a certificate of the cluster's CA for its new address", || {
        let ca = master.data_dir().join("pki/ca.crt");
        let url = format!("https://{}:10250/healthz", node.address());
        let curl = master.command("curl").args(["-sv", "--cacert"]).arg(ca).arg(url).output();
        text(&curl.expect("curl runs")).contains("SSL certificate verify ok").then_some(())
    });

    shows(cluster, "pod probed", ".status.podIP", &node.address().to_string());
    shows(cluster, "pod probed", ".status.containerStatuses[0].ready", "true");

    cluster.apply(GATEWAY);
    let old = gateway_socket(cluster, ipv6_of(master));
    let new = ipv6_on_link(211);
    master.sh(&format!(
        "ip address add {new}/64 dev eth0 nodad; ip address del {}/64 dev eth0",
        old.ip()
    ));
    has_addresses(cluster, "m1", "InternalIP", &format!("{} {new}", master.address()));
    site.outside().connect(gateway_socket(cluster, new)).expect("the Gateway listens there");
    eventually("the API's certificate names the new address", || {
        cluster.at(&api_url(new)).try_kubectl("get nodes").status.success().then_some(())
    });

    for machine in [master, node] {
        assert!(!machine.output().contains("Restarting"), "{}", machine.output());
    }
}

/// Stands for both the provider's NAT, which leads 198.51.100.10 to the master, and a home's router.
/// It counts the home's TCP packets to the master's private address. vxlan goes there in any case.
fn translate(router: &Machine, master: &Machine, home: &Machine) {
    let private = master.address();
    router.sh(&format!(
        "ip link add lan up type veth peer name lan netns {}
         ip address add 172.16.0.1/24 dev lan
         echo 1 >/proc/sys/net/ipv4/ip_forward
         nft 'table ip router {{
             chain private {{
                 type filter hook prerouting priority -300
                 iifname lan ip daddr {private} meta l4proto tcp counter
                 iifname lan ip daddr {private} drop
             }}
             chain arriving {{
                 type nat hook prerouting priority -100; ip daddr 198.51.100.10 dnat to {private}
             }}
             chain leaving {{
                 type nat hook postrouting priority 100; oifname eth0 snat to 198.51.100.20
             }}
         }}'",
        home.network().0.display()
    ));
    master.sh(&format!("ip route add 198.51.100.0/24 via {}", router.address()));
    home.sh("ip address flush dev eth0; ip link set eth0 down
             ip link set lan up; ip address add 172.16.0.2/24 dev lan
             ip route add default via 172.16.0.1");
}

#[test]
fn translated_machines_learn_their_external_addresses() {
    let Some(site) = Site::new("addresses::translated_machines_learn", &[]) else { return };
    let [master, router, home] = &["m1", "router", "home"].map(|name| site.host.add(name));
    translate(router, master, home);
    let flags = ["--tls-san=198.51.100.10"];
    let cluster = &site.found(master, master.address().into(), &flags);
    let hint = text(&master.orchestrator(&["token", "create"]));
    let private = format!("--join https://{}:6443", master.address());
    assert!(hint.contains(&private), "without WireGuard, nodes are at the same site: {hint}");

    join(home, master, [198, 51, 100, 10].into(), &[]);
    has_addresses(cluster, "m1", "ExternalIP", "198.51.100.10");
    has_addresses(cluster, "home", "ExternalIP", "198.51.100.20");
    Pod::start(cluster, "web", home);
    can_exec(cluster, "web");

    cluster.kubectl("expose pod web --port=8000 --target-port=8080 --type=LoadBalancer");
    cluster.kubectl("create ingress web --rule=/*=web:8000");
    for object in ["service web", "ingress web"] {
        shows(cluster, object, ".status.loadBalancer.ingress[*].ip", "198.51.100.10");
    }

    eventually("the home has forgotten the master's private address", || {
        let saved = std::fs::read(home.data_dir().join("membership.json")).ok()?;
        let saved: Value = serde_json::from_slice(&saved).ok()?;
        (saved["masters"] == json!(["198.51.100.10:6443"])).then_some(())
    });
    let sent = || router.sh("nft list chain ip router private");
    let before = sent();

    // The connections from the former address get no more answers.
    router.sh("nft 'flush chain ip router leaving
                    add rule ip router leaving oifname eth0 snat to 198.51.100.21'");
    master.sh("ip route add blackhole 198.51.100.20");
    has_addresses(cluster, "home", "ExternalIP", "198.51.100.21");
    can_exec(cluster, "web");
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(sent(), before, "the node no longer dials the private address");

    // Without a node to tell it, a master that restarts still knows its address.
    home.kill();
    master.terminate();
    master.start(&flags);
    has_addresses(cluster, "m1", "ExternalIP", "198.51.100.10");

    master.terminate();
    master.start(&["--node-external-ip=203.0.113.7"]);
    shows(cluster, "ingress web", ".status.loadBalancer.ingress[*].ip", "203.0.113.7");
    cluster.kubectl("--tls-server-name=203.0.113.7 get nodes");
}
