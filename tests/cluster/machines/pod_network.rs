//! Pods on several nodes reach each other: by vxlan, by direct routes, and through CNI plugins.
//!
//! The tests open sockets in the network namespaces of pods and machines, and so see each packet's
//! source and choose its size.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine, Machines};
use tests::pod::Pod;
use tests::process::eventually;
use tests::sockets::Namespace;
use tests::world::{run, text};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Many packets of full size.
const LARGE: usize = 64 << 10;
const CONDITION: &str = "PeersUnreachable";
/// A firewall that refuses all but the test's own kubectl and the join.
pub(crate) const FIREWALL: &str = "
    for chain in INPUT OUTPUT FORWARD; do
        iptables-nft -A $chain -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    done
    iptables-nft -A INPUT -i lo -j ACCEPT; iptables-nft -A OUTPUT -o lo -j ACCEPT
    iptables-nft -A INPUT -p tcp --dport 6443 -j ACCEPT
    for chain in INPUT OUTPUT FORWARD; do iptables-nft -P $chain DROP; done";

/// A pod or a machine: a process in its network namespace, and its address in the pod range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct End {
    pid: i32,
    pub(crate) address: Ipv4Addr,
}

impl End {
    pub(crate) fn of_pod(cluster: &Machines, name: &str) -> Self {
        Self::of_pod_in(cluster, cluster, name)
    }

    /// For any cluster on these machines.
    pub(crate) fn of_pod_in(machines: &Machines, cluster: &Kubectl, name: &str) -> Self {
        let runs = |pod: &Value| pod["status"]["phase"] == "Running";
        let pod = cluster.eventually_json(&format!("pod {name}"), "the pod runs", runs);
        let pids = machines.pids_of(pod["metadata"]["uid"].as_str().expect("a uid"));
        let address = pod["status"]["podIP"].as_str().and_then(|ip| ip.parse().ok());
        Self { pid: *pids.last().expect("a process"), address: address.expect("an address") }
    }

    /// The machine of a pod, which has the first address of that pod's range.
    pub(crate) fn of_host(machine: &Machine, pod: Self) -> Self {
        let [a, b, c, _] = pod.address.octets();
        Self { pid: machine.pid().expect("`up` runs").as_raw(), address: [a, b, c, 1].into() }
    }

    /// Runs `open` in the namespace. A socket stays in the namespace that it was opened in.
    pub(crate) fn within<T: Send>(self, open: impl FnOnce() -> T + Send) -> T {
        Namespace::of_process(self.pid).within(open)
    }

    fn mtu(self) -> Value {
        let show = ["ip", "-json", "link", "show", "eth0"];
        let links = self.within(|| run(std::process::Command::new(show[0]).args(&show[1..])));
        serde_json::from_str::<Value>(&links).expect("ip prints JSON")[0]["mtu"].clone()
    }

    /// Sends `bytes` to `to` and back by TCP, and checks that the source address was kept.
    fn echo(self, to: Self, bytes: usize) -> io::Result<()> {
        let listener = to.within(|| TcpListener::bind((to.address, 0)))?;
        let target = listener.local_addr()?;
        let client = self.within(|| TcpStream::connect_timeout(&target, TIMEOUT))?;
        listener.set_nonblocking(true)?;
        let (server, source) = eventually("the handshake ends", || listener.accept().ok());
        assert_eq!(source.ip(), self.address, "towards {target}");
        for (mut writer, mut reader) in [(&client, &server), (&server, &client)] {
            writer.set_write_timeout(Some(TIMEOUT))?;
            reader.set_read_timeout(Some(TIMEOUT))?;
            writer.write_all(&vec![7; bytes])?;
            reader.read_exact(&mut vec![0; bytes])?;
        }
        Ok(())
    }

    pub(crate) fn reaches(self, to: Self, when: &str) {
        let what = format!("{} reaches {} {when}", self.address, to.address);
        eventually(&what, || {
            // A route that is missing fails at once.
            self.echo(to, LARGE).inspect_err(|_| std::thread::sleep(TIMEOUT / 10)).ok()
        });
    }
}

pub(crate) fn start_pod(cluster: &Machines, pod: &Value) -> End {
    cluster.apply(&pod.to_string());
    End::of_pod(cluster, pod["metadata"]["name"].as_str().expect("a name"))
}

/// Waits until a condition of the Node has this status and reason, and returns its message.
pub(crate) fn condition(
    cluster: &Machines,
    node: &Machine,
    [kind, status, reason]: [&str; 3],
) -> String {
    let message = |node: &Value| {
        let mut all = node["status"]["conditions"].as_array()?.iter();
        let found =
            all.find(|it| [&it["type"], &it["status"], &it["reason"]] == [kind, status, reason]);
        Some(found?["message"].as_str()?.to_owned())
    };
    let what = format!("{kind} of {} is {status}: {reason}", node.name());
    let node = eventually(&what, || {
        std::thread::sleep(TIMEOUT / 4);
        Some(cluster.json(&format!("node {}", node.name()))).filter(|it| message(it).is_some())
    });
    message(&node).expect("found just above")
}

/// A master behind a firewall, with a pod from when it was alone, and a node that has joined.
struct Two<'a> {
    cluster: &'a Machines,
    master: &'a Machine,
    node: &'a Machine,
    /// On the master.
    old: End,
    /// On the node.
    new: End,
}

#[test]
fn pods_reach_each_other_across_nodes_whatever_befalls_the_hosts() {
    if !tests::root("pods_reach_each_other_across_nodes_whatever_befalls_the_hosts") {
        return;
    }
    let cluster = &Machines::up("pod-network", 1, 0, &[]);
    let master = &cluster.masters[0];
    master.sh(FIREWALL);
    let old = start_pod(cluster, &Pod::manifest("old", master));
    has_nothing_for_peers(master);
    let node = &cluster.join("node-1", &[], &[]);
    let two =
        Two { cluster, master, node, old, new: start_pod(cluster, &Pod::manifest("new", node)) };
    pods_and_hosts_reach_pods_services_and_names(&two);
    a_pod_with_the_full_mtu_exchanges_large_datagrams(&two);
    vxlan_is_accepted_only_from_nodes(&two);
    what_is_flapped_deleted_or_flushed_comes_back(&two);
    a_blocked_port_shows_in_a_condition(&two);
    the_mtu_flag_mends_a_path_that_loses_large_packets(&two);
    direct_routes_replace_vxlan(&two);
    down_and_the_deletion_of_a_node_leave_nothing(&two);
}

fn has_nothing_for_peers(machine: &Machine) {
    let traces = "ip link show type vxlan; ip route show proto 202; ss -Huan sport = :8472
        nft list tables | grep peers- || true";
    eventually("there is no device, route, port or table for peers", || {
        machine.sh(traces).is_empty().then_some(())
    });
}

fn pods_and_hosts_reach_pods_services_and_names(two: &Two<'_>) {
    let Two { cluster, old, new, .. } = *two;
    for (from, to) in [(old, new), (new, old)] {
        from.reaches(to, "as a pod");
    }
    End::of_host(two.master, old).reaches(new, "as a host");
    End::of_host(two.node, new).reaches(old, "as a host");
    for (client, server) in [("old", "new"), ("new", "old")] {
        cluster.kubectl(&format!("expose pod {server} --port=80 --target-port=8080"));
        eventually(&format!("{client} calls the Service {server}"), || {
            let answer = cluster.try_kubectl(&format!("exec {client} -- testbox get {server}:80"));
            (answer.status.success() && text(&answer).contains(server)).then_some(())
        });
    }
}

fn a_pod_with_the_full_mtu_exchanges_large_datagrams(&Two { old, new, .. }: &Two<'_>) {
    assert_eq!([old.mtu(), new.mtu()], [1500, 1450]);
    let [here, there] = [old, new].map(|end| end.within(|| UdpSocket::bind((end.address, 0))));
    let (here, there) = (here.expect("a port"), there.expect("a port"));
    for (from, to) in [(&here, &there), (&there, &here)] {
        to.set_read_timeout(Some(TIMEOUT / 10)).expect("not zero");
        // The first one teaches the sender the MTU of the path.
        eventually("a datagram of 1,500 bytes arrives", || {
            from.send_to(&[7; 1472], to.local_addr().ok()?).ok()?;
            (to.recv(&mut [0; 2000]).ok()? == 1472).then_some(())
        });
    }
}

/// The same frame for a pod of the node, sent from the hosts' network, from a pod, and from a node.
fn vxlan_is_accepted_only_from_nodes(two: &Two<'_>) {
    let Two { old, new, .. } = *two;
    let inbox = new.within(|| UdpSocket::bind((new.address, 0))).expect("a port");
    let port = inbox.local_addr().expect("bound").port();
    let vni =
        two.node.sh("ip -details link show type vxlan | grep -o 'vxlan id [0-9]*' | cut -c10-");
    let vni = vni.trim().parse().expect("a number");
    let outsider = End { pid: two.cluster.process.pid().as_raw(), ..old };
    for (sender, word) in
        [(outsider, b"host"), (old, b"pod "), (End::of_host(two.master, old), b"node")]
    {
        let socket = sender.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
        let frame = vxlan_frame(vni, old.address, new.address, port, *word);
        socket.send_to(&frame, (two.node.address(), 8472)).expect("sent");
    }
    let mut first = [0; 4];
    inbox.set_read_timeout(Some(20 * TIMEOUT)).expect("not zero");
    inbox.recv(&mut first).expect("the node's frame arrives");
    assert_eq!(&first, b"node");
}

/// A UDP datagram between two pods, as a node would encapsulate it.
pub(crate) fn vxlan_frame(
    vni: u32,
    from: Ipv4Addr,
    to: Ipv4Addr,
    port: u16,
    payload: [u8; 4],
) -> Vec<u8> {
    let [a, b, c, _] = to.octets();
    let vxlan = [[8, 0, 0, 0], (vni << 8).to_be_bytes()].concat();
    let ethernet = [0x0a, 0x58, a, b, c, 1, 2, 0, 0, 0, 0, 1, 8, 0];
    let mut ip =
        [&[0x45, 0, 0, 32, 0, 0, 0, 0, 64, 17, 0, 0][..], &from.octets(), &to.octets()].concat();
    let sum: u32 = ip.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let checksum = !u16::try_from(sum % 0xffff).expect("a remainder");
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    [&vxlan[..], &ethernet, &ip, &[0, 9], &port.to_be_bytes(), &[0, 12, 0, 0], &payload].concat()
}

fn what_is_flapped_deleted_or_flushed_comes_back(two: &Two<'_>) {
    let device = two.node.sh("ip -brief link show type vxlan | cut -d' ' -f1");
    let (device, master) = (device.trim(), two.master.address());
    let table = format!("inet peers-{}", device.trim_end_matches("-v"));
    let [a, b, c, _] = two.old.address.octets();
    for fault in [
        flap(two),
        format!("ip link delete {device}"),
        format!("ip link set {device} down"),
        format!("ip address flush dev {device}"),
        "ip route flush proto 202".to_owned(),
        format!("ip neighbour delete {a}.{b}.{c}.1 dev {device}"),
        format!("bridge fdb delete 0a:58:{a:02x}:{b:02x}:{c:02x}:01 dev {device} dst {master}"),
        format!("nft flush set {table} nodes"),
        format!("nft delete table {table}"),
    ] {
        two.node.sh(&fault);
        two.new.reaches(two.old, &format!("after `{fault}`"));
    }
    for link in [device, device.trim_end_matches("-v")] {
        let setting = format!("/proc/sys/net/ipv4/conf/{link}/rp_filter");
        two.node.sh(&format!("echo 1 > {setting}"));
        eventually("rp_filter is loose again", || {
            (two.node.sh(&format!("cat {setting}")).trim() == "2").then_some(())
        });
    }
    eventually("the port is guarded again", || {
        two.node.sh("nft list tables").contains(&table).then_some(())
    });
    two.master.sh(&format!("iptables-nft -P OUTPUT ACCEPT; iptables-nft -F; {FIREWALL}"));
    two.new.reaches(two.old, "after a reload of the firewall");
}

/// The default route goes with the link, and on a real machine DHCP brings it back.
fn flap(two: &Two<'_>) -> String {
    let router = two.cluster.host_address();
    format!("ip link set eth0 down; ip link set eth0 up; ip route replace default via {router}")
}

/// Makes the node drop the packets that it receives and that match; `None` ends that.
fn drop_at(machine: &Machine, packets: Option<&str>) {
    let rule = packets.map(|packets| format!("{packets} drop;")).unwrap_or_default();
    // Before fragments are reassembled, and in place of a wire that knows no segmentation offload.
    let chain = format!("chain wire {{ type filter hook prerouting priority -500; {rule} }}");
    machine.sh(&format!("nft 'add table fault; delete table fault; table fault {{ {chain}; }}'"));
}

fn a_blocked_port_shows_in_a_condition(two: &Two<'_>) {
    let Two { cluster, master, node, .. } = *two;
    drop_at(node, Some("udp dport 8472"));
    for (own, peer) in [(master, node), (node, master)] {
        let message = condition(cluster, own, [CONDITION, "True", "VxlanBlocked"]);
        let named = format!("{} ({})", peer.name(), peer.address());
        assert!(message.contains(&named) && message.contains("UDP port 8472"), "{message}");
        assert!(message.contains("checksum offload") && message.contains("NAT"), "{message}");
    }
    let nodes = cluster.items("nodes");
    assert!(nodes.iter().all(|node| node["spec"]["taints"].as_array().is_none_or(Vec::is_empty)));
    drop_at(node, None);
    two.old.reaches(two.new, "once the port is open");
}

fn the_mtu_flag_mends_a_path_that_loses_large_packets(two: &Two<'_>) {
    let Two { cluster, master, node, old, new } = *two;
    for machine in [master, node] {
        machine.sh("ip link set eth0 gso_max_segs 1");
    }
    drop_at(
        node,
        Some(&format!("ip saddr {} ip protocol udp meta length > 1400", master.address())),
    );
    old.echo(new, 100).expect("small packets pass");
    old.echo(new, LARGE).expect_err("large ones do not");
    let message = condition(cluster, master, [CONDITION, "True", "LargePacketsLost"]);
    assert!(message.contains("1450 bytes") && message.contains("--mtu 1350"), "{message}");
    restart(two, &["--mtu=1350"], &["--mtu=1350"]);
    old.reaches(new, "with --mtu");
    assert_eq!(start_pod(cluster, &Pod::manifest("small", node)).mtu(), 1350);
    condition(cluster, master, [CONDITION, "False", "PeersReachable"]);
    drop_at(node, None);
}

/// Pods keep running meanwhile.
fn restart(two: &Two<'_>, master_flags: &[&str], node_flags: &[&str]) {
    for (machine, flags) in [(two.master, master_flags), (two.node, node_flags)] {
        machine.terminate();
        machine.start(flags);
    }
}

fn direct_routes_replace_vxlan(two: &Two<'_>) {
    let Two { master, node, old, new, .. } = *two;
    restart(two, &["--pod-network=direct"], &[]);
    for (own, peer) in [(master, node), (node, master)] {
        eventually("a direct route stands in place of the device", || {
            let found = own.sh("ip link show type vxlan; ip route show proto 202");
            let is_direct = found.contains(&format!("via {} dev eth0", peer.address()));
            (is_direct && found.lines().count() == 1).then_some(())
        });
    }
    old.reaches(new, "by a direct route");
    End::of_host(node, new).reaches(old, "as a host, by a direct route");
    node.sh(&flap(two));
    new.reaches(old, "by a direct route, after a flap");
}

fn down_and_the_deletion_of_a_node_leave_nothing(two: &Two<'_>) {
    let Two { cluster, master, node, .. } = *two;
    node.sh("iptables-nft -P FORWARD DROP");
    let rules = || node.sh("iptables-nft -S FORWARD");
    eventually("the firewall is opened", || rules().contains("--mark 0x1000").then_some(()));
    run(&mut node.orchestrator_command(&["down", "--grace-period=0"]));
    has_nothing_for_peers(node);
    assert_eq!(rules(), "-P FORWARD DROP\n");
    cluster.kubectl(&format!("delete node {}", node.name()));
    has_nothing_for_peers(master);
}

/// Where Debian's `containernetworking-plugins` are.
pub(crate) const PLUGINS: &str = "/usr/lib/cni";

#[test]
fn cni_plugins_connect_the_pods() {
    const NAME: &str = "cni_plugins_connect_the_pods";
    if !tests::root(NAME) {
        return;
    }
    if !Path::new(PLUGINS).join("bridge").exists() {
        return tests::skip(NAME, "needs the package containernetworking-plugins");
    }
    let folder = tempfile::tempdir().expect("a folder for the test");
    let conf_dir = format!("--cni-conf-dir={}", folder.path().display());
    let flags = ["--no-network", &conf_dir, &format!("--cni-bin-dir={PLUGINS}")];
    let cluster = &Machines::up("cni", 1, 0, &flags);
    let master = &cluster.masters[0];
    only_pods_of_the_hosts_network_start_without_a_configuration(cluster, master);
    let web = a_configuration_makes_the_node_ready(cluster, master, folder.path());
    pods_of_a_plugin_reach_names_services_and_the_api(cluster, master, web);
    the_dns_server_answers_nodes_and_no_other_host(cluster, web, &flags[1..]);
    addresses_are_freed_after_a_restart_and_without_the_configuration(
        cluster,
        master,
        folder.path(),
    );
}

fn only_pods_of_the_hosts_network_start_without_a_configuration(
    cluster: &Machines,
    node: &Machine,
) {
    let message = condition(cluster, node, ["Ready", "False", "KubeletNotReady"]);
    assert!(
        message.contains("NetworkPluginNotReady") && message.contains("cni plugin not initialized")
    );
    let mut web = Pod::manifest("web", node);
    web["metadata"]["annotations"] = json!({"kubernetes.io/ingress-bandwidth": "800M"});
    web["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080, "hostPort": 8081}]);
    cluster.apply(&web.to_string());
    let mut agent = Pod::manifest("agent", node);
    agent["spec"]["hostNetwork"] = true.into();
    assert_eq!(start_pod(cluster, &agent).address, node.address());
    cluster.eventually_items("events", "the pod says why it waits", |events| {
        events.iter().any(|event| event["reason"] == "NetworkNotReady")
    });
    assert!(!node.sh("ip link").contains("orch-"));
}

fn a_configuration_makes_the_node_ready(cluster: &Machines, node: &Machine, folder: &Path) -> End {
    let ipam = json!({"type": "host-local", "dataDir": folder, "routes": [{"dst": "0.0.0.0/0"}]});
    let list = json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [
        {"type": "bridge", "isGateway": true, "hairpinMode": true, "ipam": ipam,
            "capabilities": {"ipRanges": true}},
        {"type": "portmap", "capabilities": {"portMappings": true}},
        {"type": "bandwidth", "capabilities": {"bandwidth": true}},
    ]});
    std::fs::write(folder.join("10-pods.conflist"), list.to_string()).expect("the folder is ours");
    condition(cluster, node, ["Ready", "True", "KubeletReady"]);
    let web = End::of_pod(cluster, "web");
    assert!(folder.join(format!("pods/{}", web.address)).exists(), "the plugin gave the address");
    assert!(
        cluster.kubectl("exec web -- testbox cat /etc/hosts").contains(&web.address.to_string())
    );
    assert!(node.sh("tc qdisc").contains("rate 800Mbit"));
    assert!(node.sh("iptables -t nat -S").contains("--dport 8081"));
    web
}

fn pods_of_a_plugin_reach_names_services_and_the_api(cluster: &Machines, node: &Machine, web: End) {
    let client = start_pod(cluster, &Pod::manifest("client", node));
    client.reaches(web, "through the plugin's bridge");
    cluster.kubectl("expose pod web --port=80 --target-port=8080");
    eventually("a pod calls a Service by its name", || {
        cluster.try_kubectl("exec client -- testbox get web:80").status.success().then_some(())
    });
    let api = cluster.json("service kubernetes")["spec"]["clusterIP"].clone();
    let api: Ipv4Addr = api.as_str().and_then(|ip| ip.parse().ok()).expect("an address");
    eventually("a pod reaches the API", || {
        client.within(|| TcpStream::connect_timeout(&(api, 443).into(), TIMEOUT)).ok()
    });
    eventually("the host port answers", || {
        cluster.http(&format!("http://{}:8081", node.address())).ok()
    });
}

/// With Cilium, a pod's query comes from its node's address.
fn the_dns_server_answers_nodes_and_no_other_host(cluster: &Machines, web: End, flags: &[&str]) {
    const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x07cluster\x05local\0\0\x06\0\x01";
    let server = (cluster.masters[0].address(), 53).into();
    let node = cluster.join("node-1", &[], flags);
    let ask = |host: End| {
        let socket = host.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
        socket.set_read_timeout(Some(TIMEOUT / 10)).expect("not zero");
        socket.send_to(QUERY, server).expect("sent");
        socket
    };
    let connect = |host: End| host.within(|| TcpStream::connect_timeout(&server, TIMEOUT / 10));
    let (peer, outsider) =
        (End::of_host(&node, web), End { pid: cluster.process.pid().as_raw(), ..web });
    let is_answered = || ask(peer).recv(&mut [0; 512]).and_then(|_| connect(peer)).ok();
    eventually("the other node is answered", is_answered);
    let unanswered = ask(outsider);
    // The server answers in order of arrival.
    eventually("a later query is answered", is_answered);
    unanswered.recv(&mut [0; 512]).expect_err("the server is no open resolver");
    connect(outsider).expect_err("nor by TCP");
}

fn addresses_are_freed_after_a_restart_and_without_the_configuration(
    cluster: &Machines,
    node: &Machine,
    folder: &Path,
) {
    let [web, client] = ["web", "client"].map(|name| End::of_pod(cluster, name));
    let is_taken = |end: End| folder.join(format!("pods/{}", end.address)).exists();
    node.kill();
    std::fs::remove_file(folder.join("10-pods.conflist")).expect("the folder is ours");
    node.start(&[]);
    assert!(!node.output().contains("overlaps"), "the plugin's routes are the cluster's own");
    condition(cluster, node, ["Ready", "False", "KubeletNotReady"]);
    client.reaches(web, "after a restart");
    cluster.kubectl("delete pod web --grace-period=1");
    assert!(!is_taken(web) && is_taken(client));
    assert!(!node.sh("iptables -t nat -S").contains("--dport 8081"));
    run(&mut node.orchestrator_command(&["down", "--grace-period=0"]));
    assert!(!is_taken(client));
    assert_eq!(node.sh("ip link show master cni0"), "");
}

/// Calico's and Cilium's default pools are not the cluster's range.
#[test]
fn a_plugins_own_pool_is_followed() {
    const NAME: &str = "a_plugins_own_pool_is_followed";
    if !tests::root(NAME) {
        return;
    }
    if !Path::new(PLUGINS).join("bridge").exists() {
        return tests::skip(NAME, "needs the package containernetworking-plugins");
    }
    let folders = [0, 1].map(folder_with_pool);
    let [first, second] =
        folders.each_ref().map(|folder| format!("--cni-conf-dir={}", folder.path().display()));
    let programs = format!("--cni-bin-dir={PLUGINS}");
    let cluster = &Machines::up("pool", 1, 0, &["--disable=network", &first, &programs]);
    let master = &cluster.masters[0];
    let node = &cluster.join("node-1", &[], &[&second, &programs]);
    master.sh(&format!("ip route add 172.29.1.0/24 via {}", node.address()));
    node.sh(&format!("ip route add 172.29.0.0/24 via {}", master.address()));

    let web = start_pod(cluster, &Pod::manifest("web", master));
    let client = start_pod(cluster, &Pod::manifest("client", node));
    let service =
        cluster.kubectl("expose pod web --port=80 --target-port=81 -o jsonpath={.spec.clusterIP}");
    let service = (service.parse::<Ipv4Addr>().expect("an address"), 80).into();
    let listener = web.within(|| TcpListener::bind("0.0.0.0:81")).expect("a port");
    eventually("a pod keeps its address through a Service", || {
        client.within(|| TcpStream::connect_timeout(&service, TIMEOUT)).ok()?;
        (listener.accept().ok()?.1.ip() == client.address).then_some(())
    });

    let dns = cluster.kubectl("get service kube-dns -n kube-system -o jsonpath={.spec.clusterIP}");
    let dns = (dns.parse::<Ipv4Addr>().expect("an address"), 53).into();
    let asks = |end: End| end.within(|| TcpStream::connect_timeout(&dns, TIMEOUT)).ok();
    eventually("pods reach the DNS server", || asks(web).and_then(|_| asks(client)));
    let route = format!("route add {} via {}", dns.ip(), master.address());
    run(cluster.world.command("ip").args(route.split(' ')));
    let neighbour = End { pid: cluster.process.pid().as_raw(), ..web };
    assert!(asks(neighbour).is_none(), "a neighbour that routes the Service's address does not");

    let rules = json!([{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}]}]);
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "in"}, "spec": {"podSelector": {}, "ingress": rules}});
    cluster.apply(&policy.to_string());
    eventually("the policy isolates the pod", || client.echo(web, 1).err());
    cluster.kubectl("label pod client app=friend --overwrite");
    client.reaches(web, "once the policy admits it");
}

/// The CNI configuration of the `nth` machine.
fn folder_with_pool(nth: u8) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder for the test");
    let ipam = json!({"type": "host-local", "dataDir": folder.path(),
        "subnet": format!("172.29.{nth}.0/24"), "routes": [{"dst": "0.0.0.0/0"}]});
    let list = json!({"cniVersion": "1.0.0", "name": "pods",
        "plugins": [{"type": "bridge", "isGateway": true, "ipam": ipam}]});
    std::fs::write(folder.path().join("10-pods.conflist"), list.to_string()).expect("it is ours");
    folder
}
