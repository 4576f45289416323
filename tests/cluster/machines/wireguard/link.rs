//! What is addressed to a machine takes the WireGuard link: its `hostNetwork` pods, the API, and
//! the addresses of load balancers and Ingresses.

use std::io::{Write as _, read_to_string};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use serde_json::{Value, json};

use tests::kubectl::Kubectl;
use tests::machines::Machine;
use tests::pod::Pod;
use tests::process::eventually;
use tests::sockets::Namespace;
use tests::world::{run, text};

use super::{PROGRAMS, WIREGUARD};
use crate::site::{Site, api_url, calls_by_name, join};

fn link_address(cluster: &Kubectl, machine: &Machine) -> IpAddr {
    let range =
        cluster.kubectl(&format!("get node {} -o jsonpath={{.spec.podCIDR}}", machine.name()));
    range.trim().replace(".0/24", ".1").parse().expect("an address")
}

/// Starts a `hostNetwork` pod that prints its `hostIP` and serves at `port`, behind a Service.
fn start_on_host(cluster: &Kubectl, name: &str, node: &Machine, port: u16) -> Pod {
    let mut pod = Pod::manifest(name, node);
    pod["spec"]["hostNetwork"] = true.into();
    let container = &mut pod["spec"]["containers"][0];
    container["args"] = json!(["env", "then", "http", port.to_string()]);
    container["ports"] = json!([{"containerPort": port}]);
    container["env"] =
        json!([{"name": "HOST_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}]);
    cluster.apply(&pod.to_string());
    cluster.kubectl(&format!("expose pod {name} --port=80 --target-port={port}"));
    Pod::running(cluster, name)
}

/// Waits until the kubelet has written the pod's status anew, and returns its `podIP` and `hostIP`.
fn reported_addresses(cluster: &Kubectl, name: &str) -> [IpAddr; 2] {
    let generation = cluster.json(&format!("pod {name}"))["metadata"]["generation"].clone();
    let toleration = json!({"key": format!("generation-{generation}"), "operator": "Exists"});
    let patch = json!([{"op": "add", "path": "/spec/tolerations/-", "value": toleration}]);
    cluster.kubectl(&format!("patch pod {name} --type=json -p {patch}"));

    let is_current =
        |pod: &Value| pod["status"]["observedGeneration"] == pod["metadata"]["generation"];
    let pod = cluster.eventually_json(&format!("pod {name}"), "a new status", is_current);
    ["podIP", "hostIP"]
        .map(|field| serde_json::from_value(pod["status"][field].clone()).expect("an address"))
}

fn await_answer(client: &Namespace, target: SocketAddr) {
    eventually(&format!("{target} answers"), || {
        let mut stream = client.connect(target).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\nHost: site.example\r\n\r\n").ok()?;
        read_to_string(stream).ok().filter(|response| response.contains(" 200 "))
    });
}

#[test]
#[ignore = "suite wireguard"]
fn a_host_network_pod_gets_the_link_address_when_it_starts() {
    let Some(site) = Site::new("wireguard::link::a_host_network_pod", &PROGRAMS) else { return };
    let [master, node] = &["m1", "n1"].map(|name| site.host.add(name));
    let cluster = &site.found(master, master.address().into(), &[]);
    join(node, master, master.address().into(), &[]);
    let private = IpAddr::from(node.address());
    let link = link_address(cluster, node);

    let client = Pod::start(cluster, "client", master);
    assert_eq!(start_on_host(cluster, "early", node, 8081).addresses, [private]);

    master.terminate();
    master.start(&[WIREGUARD]);
    cluster.eventually_json("node n1", "the node has a key", |node| {
        node["metadata"]["annotations"]["orchestrator.local/wireguard-public-key"].is_string()
    });
    let late = start_on_host(cluster, "late", node, 8082);
    assert_eq!(late.addresses, [link]);
    client.reaches(&late, "over the link");
    late.reaches(&client, "from the link address");
    assert!(cluster.kubectl("logs late").contains(&format!("HOST_IP={link}")));
    for path in ["nodes/n1:8082", "namespaces/default/services/late:80"] {
        assert!(cluster.kubectl(&format!("get --raw /api/v1/{path}/proxy/")).contains("v1"));
    }

    node.terminate();
    node.start(&[]);
    for (name, address) in [("early", private), ("late", link)] {
        assert_eq!(reported_addresses(cluster, name), [address; 2], "{name}");
        calls_by_name(cluster, "client", name);
    }
}

/// Nothing answers at the master's external address, and pods cannot reach its private one.
#[test]
#[ignore = "suite wireguard"]
fn pods_reach_the_api_and_the_published_addresses_over_the_link() {
    let Some(site) = Site::new("wireguard::link::pods_reach_the_api", &PROGRAMS) else { return };
    let [master, node] = &["m1", "n1"].map(|name| site.host.add(name));
    let private = IpAddr::from(master.address());
    let external = IpAddr::from(site.host.spare_address(200));
    let flags = [format!("--api-address={private}"), format!("--node-external-ip={external}")];
    let cluster = &site.found(master, private, &[WIREGUARD, &flags[0], &flags[1]]);
    join(node, master, private, &[]);
    node.sh(&format!(
        "nft 'table ip far {{ chain passing {{
            type filter hook forward priority 0; ip daddr {private} drop; }}; }}'"
    ));

    let web = Pod::start(cluster, "web", master);
    let client = Pod::start(cluster, "client", node);
    cluster.kubectl("expose pod web --type=LoadBalancer --port=8000 --target-port=8080");
    cluster.kubectl("create ingress web --rule=site.example/*=web:8000");
    for port in [8000, 80] {
        for inside in [&web.network, &client.network, &node.network()] {
            await_answer(inside, (external, port).into());
        }
        for machine in [master, node] {
            await_answer(&site.outside(), (machine.address(), port).into());
        }
    }

    let to_api = json!({"to": [{"ipBlock": {"cidr": format!("{private}/32")}}],
        "ports": [{"port": 6443}]});
    let to_ingress = json!({"to": [{"ipBlock": {"cidr": format!("{external}/32")}}]});
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "api-and-ingress"},
        "spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": [to_api, to_ingress]}});
    let at_link = SocketAddr::new(link_address(cluster, master), 6443);
    client.network.connect(at_link).expect("the master leads to its API server");
    cluster.apply(&policy.to_string());
    eventually("the policy is in force", || client.network.connect(at_link).err());
    client.network.connect(([10, 96, 0, 1], 443).into()).expect("the policy allows the API");
    client.network.connect((external, 80).into()).expect("the policy allows the Ingress");
}

/// Two nodes are behind one public address, at which nothing answers.
#[test]
#[ignore = "suite wireguard"]
fn a_workers_public_address_leads_over_the_link_and_takes_no_port_of_a_neighbour() {
    let Some(site) = Site::new("wireguard::link::a_workers_public", &PROGRAMS) else { return };
    let [master, worker, neighbour] = &["m1", "n1", "n2"].map(|name| site.host.add(name));
    let private = IpAddr::from(master.address());
    let cluster = &site.found(master, private, &[WIREGUARD, "--node-external-ip=198.51.100.1"]);
    let hint = text(&master.orchestrator(&["token", "create"]));
    assert!(hint.contains("--join https://198.51.100.1:6443"), "{hint}");

    let public = IpAddr::from([198, 51, 100, 7]);
    let at_neighbour = SocketAddr::from((neighbour.address(), 8000));
    let program = neighbour.network().within(|| TcpListener::bind(at_neighbour)).expect("a port");
    for node in [worker, neighbour] {
        let token = run(&mut master.orchestrator_command(&["token", "create"]));
        let external = format!("--node-external-ip={public}");
        node.start(&["--join", &api_url(private), "--token", token.trim(), &external]);
    }

    let web = Pod::start(cluster, "web", master);
    cluster.kubectl("expose pod web --type=LoadBalancer --port=8000 --target-port=8080");
    cluster.kubectl("create ingress web --rule=site.example/*=web:8000");
    await_answer(&web.network, (public, 80).into());
    await_answer(&neighbour.network(), (public, 8000).into());

    let _visitor = site.outside().connect(at_neighbour).expect("the port is open");
    program.set_nonblocking(true).expect("a socket");
    eventually("the neighbour's program gets the connection", || program.accept().ok());
}
