//! Other programs' firewalls, forwarding, the MTU, and routes that are deleted.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::World;

use super::{inside, ready, restart_with_program, sh, wait_for_account};

const OUTSIDE: &str = "198.51.100.1:8080";
const PRIVATE: &str = "203.0.113.1:8080";
const ACCEPT: &str = "-m comment --comment orchestrator -j ACCEPT";
const FLAGS: [&str; 2] = ["--resolv-conf", "/dev/null"];
const BESIDE: [&str; 3] =
    ["--api-port=7443", "--kubelet-port=10350", "--store-listen=https://127.0.0.1:3379"];

/// Policies that drop, as Docker and ufw set them, in both kinds of iptables.
const IPTABLES: &str = "for iptables in iptables-nft 'iptables-legacy -w'; do
    $iptables -A INPUT -i lo -j ACCEPT; $iptables -A OUTPUT -o lo -j ACCEPT
    $iptables -A FORWARD -d 198.51.100.7 -j DROP
    $iptables -A FORWARD -m limit --limit 3/min -j LOG
    for chain in INPUT FORWARD OUTPUT; do $iptables -P $chain DROP; done
done";

/// A reload of nftables, with last rules that reject.
const NFTABLES: &str = "nft -f - <<END
flush ruleset
table inet host {
  chain input { type filter hook input priority 10; iif lo accept; reject; }
  chain forward { type filter hook forward priority 10; ct state established accept; jump no; }
  chain no { reject with icmpx admin-prohibited; }
}
END";

/// A neighbour of the node on the network `prefix`.0/24, with a server on port 8080.
fn neighbour(node: &World, name: &str, link: &str, prefix: &str) -> (World, TcpListener) {
    let world = World::new(name);
    let there = world.path();
    sh(
        node,
        &format!(
            "ip link add {link} type veth peer name far netns {}
             ip address add {prefix}.2/24 dev {link}; ip link set {link} up",
            there.display()
        ),
    );
    let route = format!("ip route add default via {prefix}.2");
    sh(&world, &format!("ip address add {prefix}.1/24 dev far; ip link set far up; {route}"));
    let server = inside(&there, || TcpListener::bind(format!("{prefix}.1:8080")));
    (world, server.expect("the port is free"))
}

/// A node that does not forward, between two networks.
fn machine(name: &str) -> (Arc<World>, [(World, TcpListener); 2]) {
    let node = World::new(name);
    sh(&node, "echo 0 >/proc/sys/net/ipv4/ip_forward");
    let outside = neighbour(&node, &format!("{name}-out"), "eth0", "198.51.100");
    let private = neighbour(&node, &format!("{name}-in"), "eth1", "203.0.113");
    sh(&node, "ip route add default via 198.51.100.1");
    (Arc::new(node), [outside, private])
}

fn connect(from: &Path, to: &str) -> Option<TcpStream> {
    let to: SocketAddr = to.parse().expect("an address");
    inside(from, || TcpStream::connect_timeout(&to, Duration::from_secs(1)).ok())
}

fn reaches(from: &Path, targets: &[&str]) {
    for to in targets {
        eventually(&format!("{} reaches {to}", from.display()), || connect(from, to));
    }
}

fn shows(world: &World, script: &str, wanted: impl Fn(&str) -> bool) {
    eventually(script, || wanted(&sh(world, script)).then_some(()));
}

#[test]
fn pods_pass_the_hosts_firewalls_whatever_is_reloaded_or_deleted() {
    if !tests::root("network::firewall::pods_pass_the_hosts_firewalls") {
        return;
    }
    let (node, _neighbours) = machine("firewall");
    sh(&node, IPTABLES);
    sh(&node, "ip link set eth0 mtu 1400; echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables");
    let legacy_before = sh(&node, "iptables-legacy -w -S");
    let mut cluster = Cluster::start(Arc::clone(&node), &FLAGS, |_| ());
    assert!(!cluster.process.output().contains("firewall"), "nothing is left to warn of");
    wait_for_account(&cluster);
    cluster.kubectl("run web --image=testbox:v1 --expose --port=8080");
    cluster.kubectl("run client --image=testbox:v1");
    let (_, client) = (ready(&cluster, "web"), ready(&cluster, "client"));
    let address = |object| format!("{}:8080", cluster.kubectl(object));
    let web = address("get pod web -o jsonpath={.status.podIP}");
    let service = address("get service web -o jsonpath={.spec.clusterIP}");
    let all = [&web, &service, "10.96.0.10:53", "10.96.0.1:443", OUTSIDE];
    reaches(&client, &all);
    reaches(&node.path(), &[&web, &service]);

    let bridge = sh(&node, "ip -brief link show type bridge | cut -d' ' -f1").trim().to_owned();
    let expected = format!(
        "-P FORWARD DROP\n-A FORWARD -d 198.51.100.7/32 -j DROP\n\
         -A FORWARD -i {bridge} {ACCEPT}\n-A FORWARD -o {bridge} {ACCEPT}\n\
         -A FORWARD -m limit --limit 3/min -j LOG\n"
    );
    assert_eq!(sh(&node, "iptables-nft -S FORWARD"), expected);
    assert_eq!(sorted(&sh(&node, "iptables-legacy -w -S FORWARD")), sorted(&expected));

    assert_eq!(cluster.kubectl("exec client -- testbox cat /sys/class/net/eth0/mtu"), "1400\n");
    sh(&node, "ip link set eth0 mtu 1300");
    let stream = eventually("a connection", || connect(&client, OUTSIDE));
    let segment = getsockopt(&stream, sockopt::TcpMaxSeg).expect("a connected socket has one");
    assert!((1200..=1260).contains(&segment), "{segment} bytes fit the route as it is now");

    sh(&node, &format!("iptables-legacy -w -D FORWARD -o {bridge} {ACCEPT}; {NFTABLES}"));
    reaches(&client, &all);
    sh(
        &node,
        "nft flush table $(nft list tables | sed -n 's/^table \\(inet orchestrator\\)/\\1/p')",
    );
    reaches(&client, &all);
    let routes = sh(&node, "ip route | sort");
    sh(
        &node,
        "for range in 10.244.0.0/24 10.244.0.0/16 10.96.0.0/12; do ip route del $range; done",
    );
    shows(&node, "ip route | sort", |now| now == routes);
    sh(&node, &format!("ip link del {bridge}"));
    reaches(&client, &all);

    cluster.apply(
        "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: none}, \
         spec: {podSelector: {}}}",
    );
    eventually("the policy holds", || connect(&client, &web).is_none().then_some(()));
    cluster.purge();
    assert_eq!(sh(&node, "iptables-legacy -w -S"), legacy_before);
    let left = sh(&node, "nft list ruleset");
    assert!(left.contains("reject") && !left.contains("orch"), "{left}");
    assert_eq!(sh(&node, "cat /proc/sys/net/bridge/bridge-nf-call-iptables"), "0\n");
}

fn sorted(lines: &str) -> String {
    let mut lines: Vec<String> = lines.lines().map(|line| format!("{line}\n")).collect();
    lines.sort();
    lines.concat()
}

#[test]
fn the_machine_routes_for_its_neighbours_only_if_another_program_wants_it() {
    if !tests::root("network::firewall::the_machine_routes_for_its_neighbours") {
        return;
    }
    let (node, [(outside, _server), _private]) = machine("forwarding");
    let settings = "cat /proc/sys/net/ipv4/conf/*/forwarding | sort -u";
    let flags = [&FLAGS[..], &["--mtu", "1280"]].concat();
    let mut cluster = Cluster::start(Arc::clone(&node), &flags, |_| ());
    wait_for_account(&cluster);
    cluster.kubectl("run client --image=testbox:v1");
    let client = ready(&cluster, "client");
    assert_eq!(cluster.kubectl("exec client -- testbox cat /sys/class/net/eth0/mtu"), "1280\n");
    let _vpn = neighbour(&node, "forwarding-vpn", "tun0", "192.0.2");
    reaches(&client, &[OUTSIDE, PRIVATE, "192.0.2.1:8080"]);
    assert!(connect(&outside.path(), PRIVATE).is_none());

    // Neither a second cluster that comes and goes changes that, nor a link that forwards anyway.
    sh(&node, "echo 1 >/proc/sys/net/ipv4/conf/eth1/forwarding");
    shows(&node, "nft list ruleset", |rules| !rules.contains("iifname \"eth1\""));
    cluster.up_beside(&[&FLAGS[..], &BESIDE].concat()).purge();
    reaches(&client, &[OUTSIDE, PRIVATE]);
    assert!(connect(&outside.path(), PRIVATE).is_none());
    sh(&node, "echo 0 >/proc/sys/net/ipv4/conf/eth1/forwarding");
    assert!(cluster.orchestrator(&["down"]).status.success());
    assert_eq!((sh(&node, settings), sh(&node, "nft list tables")), ("0\n".into(), String::new()));

    cluster.up_again();
    sh(&node, "echo 1 >/proc/sys/net/ipv4/ip_forward");
    reaches(&outside.path(), &[PRIVATE]);
    cluster.purge();
    assert_eq!(sh(&node, settings), "1\n");
}

/// firewalld is played by an `nft` that owns its table, and by a script that talks to it.
#[test]
fn a_firewall_that_locks_its_table_is_asked_or_named() {
    if !tests::root("network::firewall::a_firewall_that_locks_its_table") {
        return;
    }
    let node = Arc::new(World::new("firewalld"));
    let (commands, mut pipe) = std::io::pipe().expect("a pipe");
    let mut nft = node.command("nft");
    let mut nft = nft.arg("-i").stdin(commands).stdout(Stdio::null()).spawn().expect("nft starts");
    let chain = "chain forward { type filter hook forward priority 10; reject; }";
    writeln!(pipe, "table inet locked {{ flags owner; {chain}; }}").expect("nft reads");
    shows(&node, "nft list tables", |tables| tables.contains("locked"));
    let mut cluster = Cluster::start(Arc::clone(&node), &FLAGS, |_| ());
    let bridge = sh(&node, "ip -brief link show type bridge | cut -d' ' -f1").trim().to_owned();
    let advice = format!("nft insert rule inet locked forward iifname {bridge} accept");
    assert!(cluster.process.output().contains(&advice), "{}", cluster.process.output());

    let calls = cluster.dir().join("calls");
    let script = format!(
        "echo \"$@\" >>{}
         echo 'insert rule inet firewalld forward iifname {bridge} counter' >/proc/{}/fd/0
         for _ in $(seq 100); do nft list ruleset | grep -q {bridge} && exit; sleep 0.1; done",
        calls.display(),
        nft.id()
    );
    restart_with_program(&mut cluster, "firewall-cmd", &script);
    // The table exists only while the script does, or a real firewall-cmd would be called.
    writeln!(pipe, "table inet firewalld {{ flags owner; {chain}; }}").expect("nft reads");
    shows(&node, "nft list ruleset", |rules| rules.contains(&format!("iifname \"{bridge}\"")));
    let called = std::fs::read_to_string(calls).expect("it ran");
    assert_eq!(called, format!("--zone=trusted --add-interface={bridge}\n"));

    cluster.terminate();
    drop(pipe);
    nft.wait().expect("nft ends with its input, and its tables with it");
    sh(&node, "iptables-nft -P FORWARD DROP");
    cluster.flags.push("--no-firewall-rules".to_owned());
    cluster.up_again();
    let (log, advice) =
        (cluster.data_dir().join("orchestrator.log"), "iptables -I FORWARD -i orch-");
    eventually("the log advises", || {
        std::fs::read_to_string(&log).ok()?.contains(advice).then_some(())
    });
    assert_eq!(sh(&node, "iptables-nft -S FORWARD"), "-P FORWARD DROP\n");

    // `down` leaves the administrator's rule, and knows its own also after a save and a restore.
    let own = format!("-A FORWARD -i {bridge} -j ACCEPT");
    sh(&node, &format!("iptables-nft {own}; iptables-nft -A FORWARD -o {bridge} {ACCEPT}"));
    cluster.purge();
    assert_eq!(sh(&node, "iptables-nft -S FORWARD"), format!("-P FORWARD DROP\n{own}\n"));
}
