//! A cluster of many machines on one: `up --masters --nodes`.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use nix::sys::signal::Signal;
use serde_json::Value;
use tests::machines::{Machine, Machines};
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::{World, run, text};

/// A server beyond the host, which has no route to the machines.
const OUTSIDE: &str = "198.51.100.1";

/// A host whose default route leads to `outside`.
fn host(outside: &World) -> Arc<World> {
    let host = World::new("local");
    let pair = format!("link add eth0 up type veth peer eth0 netns {}", outside.path().display());
    ip(&host, &pair);
    ip(&host, "address add 198.51.100.2/24 dev eth0");
    ip(outside, &format!("address add {OUTSIDE}/24 dev eth0"));
    ip(outside, "link set eth0 up");
    ip(&host, &format!("route add default via {OUTSIDE}"));
    Arc::new(host)
}

/// Gives this thread, and what it starts, a `resolv.conf` as systemd-resolved writes it.
fn with_stub_resolver() -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "nameserver 127.0.0.53\n").expect("it is ours");
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("root may");
    run(Command::new("mount").args(["--make-rslave", "/"]));
    run(Command::new("mount").arg("--bind").arg(file.path()).arg("/etc/resolv.conf"));
    file
}

fn ip(world: &World, args: &str) -> String {
    run(world.command("ip").args(args.split_whitespace()))
}

fn succeeds(output: &Output) -> String {
    assert!(output.status.success(), "{}", text(output));
    text(output)
}

fn fails(output: &Output) -> String {
    assert!(!output.status.success(), "{}", text(output));
    text(output)
}

fn internal_ip(node: &Value) -> Option<Ipv4Addr> {
    let mut addresses = node["status"]["addresses"].as_array()?.iter();
    addresses.find(|address| address["type"] == "InternalIP")?["address"].as_str()?.parse().ok()
}

/// The processes of the pods that the example makes.
fn processes(cluster: &Machines) -> Vec<i32> {
    let uids = cluster.kubectl("get pods -o jsonpath={.items[*].metadata.uid}");
    uids.split_whitespace().flat_map(|uid| cluster.pids_of(uid)).collect()
}

#[test]
fn a_local_cluster_lives_from_up_to_purge() {
    if !tests::root("local::a_local_cluster_lives_from_up_to_purge") {
        return;
    }
    let outside = World::new("local-outside");
    let host = host(&outside);
    let _resolv_conf = with_stub_resolver();
    let state = || ["-brief address", "route"].map(|what| ip(&host, what).lines().count());
    let before = state();
    let config = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&config, "max-pods: 77\ntls-san: k8s.example.com\n").expect("it is ours");
    let flags = [&format!("--config={}", config.path().display()), "--node-label=rack=a"];
    let mut cluster = Machines::up_in(Arc::clone(&host), 1, 1, &flags);

    flags_and_the_configuration_reach_the_machines(&cluster);
    the_host_reaches_services_pods_and_ingresses(&cluster);
    machines_reach_the_outside_and_nothing_leaks(&cluster, &outside);
    machines_ask_the_name_server_on_the_hosts_loopback(&cluster);
    commands_work_on_the_top_directory(&cluster);
    a_machine_stops_and_starts(&cluster);
    sigterm_leaves_the_pods_and_larger_numbers_grow_the_cluster(&mut cluster);
    a_machine_is_removed(&mut cluster);
    ctrl_c_stops_the_pods(&mut cluster);
    a_snapshot_is_restored_for_all_masters(&mut cluster);

    succeeds(&cluster.orchestrator(&["down"]));
    assert_eq!(cluster.orchestrator(&["status"]).status.code(), Some(3));
    assert_eq!(state(), before, "the host has no link or route of the cluster");
    succeeds(&cluster.orchestrator(&["down", "--purge"]));
    assert!(!cluster.data_dir().exists());
    assert_eq!(cluster.kubectl("config get-contexts -o name"), "");
    assert_eq!(run(host.command("nft").args(["list", "ruleset"])), "");
}

fn flags_and_the_configuration_reach_the_machines(cluster: &Machines) {
    for machine in cluster.all() {
        let node = cluster.json(&format!("node {}", machine.name()));
        assert_eq!(node["status"]["capacity"]["pods"], "77", "{node}");
        assert_eq!(node["metadata"]["labels"]["rack"], "a", "{node}");
        assert_eq!(internal_ip(&node), Some(machine.address()));
        assert_eq!(machine.sh("hostname").trim(), machine.name());
    }
    cluster.kubectl("--tls-server-name=k8s.example.com get nodes");
}

fn the_host_reaches_services_pods_and_ingresses(cluster: &Machines) {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../orchestrator/examples/hello.yaml");
    run(cluster.kubectl_command("apply -f").arg(example));
    cluster.kubectl("create ingress hello --rule=/*=hello:80");
    cluster.kubectl(
        "expose deployment hello --name=port --type=NodePort --port=80 --target-port=8080",
    );
    cluster.kubectl("rollout status deployment/hello --timeout=60s");
    let port = cluster.kubectl("get service port -o jsonpath={.spec.ports[0].nodePort}");
    let pods = cluster.kubectl("get pods -o jsonpath={.items[*].status.podIP}");
    let mut targets = vec![
        cluster.kubectl("get service hello -o jsonpath={.spec.clusterIP}"),
        cluster.masters[0].address().to_string(),
        format!("{}:{port}", cluster.nodes[0].address()),
    ];
    targets.extend(pods.split_whitespace().map(|address| format!("{address}:8080")));
    for target in targets {
        eventually(&format!("{target} answers"), || {
            cluster.http(&format!("http://{target}/")).ok()
        });
    }
}

fn machines_reach_the_outside_and_nothing_leaks(cluster: &Machines, outside: &World) {
    let counter = "table ip seen { chain arriving { type filter hook prerouting priority 0; \
                   iifname eth0 ip saddr != 198.51.100.2 counter; \
                   ip daddr 10.0.0.0/8 counter; }; }";
    run(outside.command("nft").arg(counter));
    let mut server = outside.command("python3");
    server.args(["-m", "http.server", "--bind", OUTSIDE, "8000"]).current_dir(cluster.dir());
    let _server = Process::start(&mut server, &cluster.dir().join("outside.log"));
    let bare = cluster.add("bare");
    // As a reload of the host's firewall does.
    run(cluster.world.command("nft").args(["flush", "ruleset"]));
    eventually("the host masquerades again", || {
        let rules = run(cluster.world.command("nft").args(["list", "ruleset"]));
        rules.contains("masquerade").then_some(())
    });
    for machine in [&cluster.nodes[0], &bare] {
        eventually("the outside answers", || machine.http(&format!("http://{OUTSIDE}:8000/")).ok());
    }
    // Nothing runs on the bare machine that would keep these from its default route.
    bare.sh(
        "for to in 10.244.200.1 10.100.0.1; do ! curl --silent --max-time 0.2 http://$to/; done",
    );
    let seen = run(outside.command("nft").args(["list", "table", "ip", "seen"]));
    assert_eq!(seen.matches("counter packets 0 ").count(), 2, "{seen}");

    let said = fails(&cluster.orchestrator(&["machine", "start", "bare"]));
    assert!(said.contains("bare has not joined the cluster"), "{said}");
    succeeds(&cluster.orchestrator(&["machine", "rm", "bare"]));
}

fn machines_ask_the_name_server_on_the_hosts_loopback(cluster: &Machines) {
    // Answers every question with the address 192.0.2.7.
    let script = "import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('127.0.0.53', 53))
while True:
    query, client = server.recvfrom(512)
    answer = bytes.fromhex('c00c 0001 0001 00000001 0004 c0000207')
    server.sendto(query[:2] + bytes.fromhex('8180 0001 0001 0000 0000') + query[12:] + answer, client)";
    let mut server = cluster.world.command("python3");
    let _server = Process::start(server.args(["-c", script]), &cluster.dir().join("stub.log"));
    eventually("the name is resolved", || {
        let mut getent = cluster.nodes[0].command("getent");
        getent.args(["ahostsv4", "nas.example"]).env("RES_OPTIONS", "timeout:1 attempts:1");
        text(&getent.output().ok()?).starts_with("192.0.2.7").then_some(())
    });
}

fn commands_work_on_the_top_directory(cluster: &Machines) {
    // `status` fails while the disk stalls.
    let status = eventually("the cluster is well", || {
        let output = cluster.orchestrator(&["status"]);
        eprintln!("{}", text(&output));
        output.status.success().then(|| text(&output))
    });
    assert!(status.contains("node-1") && status.contains("is well"), "{status}");
    assert!(succeeds(&cluster.orchestrator(&["node", "ls"])).contains("node-1"));
    succeeds(&cluster.orchestrator(&["snapshot", "save"]));
    assert!(succeeds(&cluster.orchestrator(&["snapshot", "ls"])).contains("master-1"));

    let images = succeeds(&cluster.orchestrator(&["image", "ls"]));
    assert!(images.contains("testbox"), "{images}");
    assert_eq!(succeeds(&cluster.nodes[0].orchestrator(&["image", "ls"])), images);

    let exports = succeeds(&cluster.orchestrator(&["env"]));
    let script = format!("{exports} \"$0\" get --prefix --keys-only /registry/");
    let keys =
        run(cluster.world.command("sh").args(["-c", &script]).arg(tools::required("etcdctl-3.7")));
    assert!(keys.contains("node-1"), "{keys}");

    let said = fails(&cluster.orchestrator(&["machine", "stop", "node-9"]));
    assert!(said.contains("no machine is named node-9; there are master-1, node-1"), "{said}");
}

fn a_machine_stops_and_starts(cluster: &Machines) {
    let (node, before) = (&cluster.nodes[0], processes(cluster));
    succeeds(&cluster.orchestrator(&["machine", "stop", "node-1"]));
    assert_eq!((node.pid(), processes(cluster)), (None, before.clone()));
    assert!(fails(&cluster.orchestrator(&["status"])).contains("node-1 does not run"));

    let on_node =
        "get pods --field-selector=spec.nodeName=node-1 -o jsonpath={.items[0].metadata.uid}";
    let uid = cluster.kubectl(on_node);
    let holder = node.data_dir().with_file_name("holder");
    let holder = std::fs::read_to_string(holder).expect("the machine is on");
    let holder = nix::unistd::Pid::from_raw(holder.parse().expect("it is a process id"));
    nix::sys::signal::kill(holder, Signal::SIGKILL).expect("it is of this test");
    eventually("the machine is off", || {
        let list = succeeds(&cluster.orchestrator(&["machine", "ls"]));
        list.trim_end().ends_with("off").then_some(())
    });
    let said = fails(&cluster.orchestrator(&["machine", "start", "node-1"]));
    assert!(said.contains("machine stop node-1 --power-off"), "{said}");
    node.power_off();
    assert_eq!(cluster.pids_of(&uid), [0; 0], "the pods die with their machine");
    succeeds(&cluster.orchestrator(&["machine", "start", "node-1"]));
    // While a container starts, the runtime's own processes are counted with it.
    cluster.eventually_items(
        "pods --field-selector=spec.nodeName=node-1",
        "they restart",
        |pods| {
            let mut containers = pods.iter().map(|pod| &pod["status"]["containerStatuses"][0]);
            containers.all(|it| it["restartCount"] != 0 && it["state"]["running"].is_object())
        },
    );
    eventually("the pods run again", || (processes(cluster).len() == before.len()).then_some(()));
}

fn sigterm_leaves_the_pods_and_larger_numbers_grow_the_cluster(cluster: &mut Machines) {
    let before = processes(cluster);
    assert!(cluster.process.stop().success());
    assert!(cluster.all().all(|machine| machine.pid().is_none()));
    for (flag, says) in [("--nodes=0", "the cluster has 1"), ("--node-name=a", "for one machine")] {
        let said = fails(&cluster.up_command().arg(flag).output().expect("it starts"));
        assert!(said.contains(says), "{said}");
    }
    cluster.up_again(&["--masters=3", "--nodes=2"]);
    assert_eq!(cluster.items("nodes").len(), 5);
    assert_eq!(processes(cluster), before, "no pod was restarted");
    let server = cluster.kubectl("config view --minify -o jsonpath={.clusters[0].cluster.server}");
    assert_eq!(server, format!("https://{}:6443", cluster.spare_address(254)));
}

fn a_machine_is_removed(cluster: &mut Machines) {
    let node = cluster.nodes.pop().expect("there are two");
    succeeds(&cluster.orchestrator(&["machine", "rm", node.name()]));
    assert!(!node.data_dir().exists());
    assert_eq!(cluster.items("nodes").len(), 4);
}

fn ctrl_c_stops_the_pods(cluster: &mut Machines) {
    let before = processes(cluster);
    cluster.process.signal(Signal::SIGINT);
    assert!(cluster.process.wait().success());
    assert!(before.iter().all(|pid| !Path::new(&format!("/proc/{pid}/exe")).exists()));
    cluster.up_again(&[]);
    assert_eq!(cluster.items("nodes").len(), 4, "a plain `up` starts the same cluster");
    eventually("the pods run again", || (processes(cluster).len() == before.len()).then_some(()));
}

fn a_snapshot_is_restored_for_all_masters(cluster: &mut Machines) {
    let saved = succeeds(&cluster.orchestrator(&["snapshot", "save"]));
    let file = saved.split(' ').nth(1).expect("it names the file");
    cluster.kubectl("create configmap later");
    assert!(cluster.process.stop().success());
    succeeds(&cluster.orchestrator(&["snapshot", "restore", "--force", file]));
    cluster.up_again(&[]);
    for master in &cluster.masters {
        assert!(
            fails(&cluster.via(master).try_kubectl("get configmap later")).contains("NotFound")
        );
    }
}

/// As under Vagrant, where every machine's default route leaves from 10.0.2.15.
#[test]
fn machines_with_one_default_route_address_are_known_by_that_towards_the_master() {
    if !tests::root("local::machines_with_one_default_route_address") {
        return;
    }
    let cluster = Machines::up("towards", 1, 0, &[]);
    let behind_nat = |machine: &Machine| {
        machine.sh("ip link add nat up type veth peer far; ip link set far up
             ip address add 10.0.2.15/24 dev nat; ip route replace default via 10.0.2.2");
    };
    let url = cluster.masters[0].url();
    for (name, token_flags) in [("node", &[][..]), ("master", &["--master"])] {
        let machine = cluster.add(name);
        behind_nat(&machine);
        machine.start(&["--join", &url, "--token", &cluster.token(token_flags)]);
        let node = cluster.json(&format!("node {name}"));
        assert_eq!(internal_ip(&node), Some(machine.address()), "{node}");
        if name == "master" {
            let slice =
                cluster.eventually_json("endpointslice kubernetes", "two masters", |slice| {
                    slice["endpoints"].as_array().is_some_and(|endpoints| endpoints.len() == 2)
                });
            assert!(slice.to_string().contains(&format!("\"{}\"", machine.address())), "{slice}");
        }
    }
}
