//! Machines whose addresses change, and settings that all masters share.

use std::net::Ipv4Addr;

use tests::machines::{Machine, Machines};
use tests::process::eventually;
use tests::world::{run, text};

/// Two more masters and a node. Joined by hand, they have no shared address to find each other by.
fn grow(cluster: &Machines) -> [Machine; 3] {
    [("master-2", &["--master"][..]), ("master-3", &["--master"]), ("node-1", &[])]
        .map(|(name, token_flags)| cluster.join(name, token_flags, &[]))
}

/// Gives the first machines these addresses, and empties the ARP caches, as a power cut does.
fn renumber(cluster: &Machines, all: &[&Machine], addresses: &[Ipv4Addr]) {
    all.iter().zip(addresses).for_each(|(machine, address)| machine.change_address(*address));
    all.iter().for_each(|machine| drop(machine.sh("ip neigh flush dev eth0")));
    run(cluster.world.command("ip").args(["neigh", "flush", "all"]));
}

fn start_together(machines: &[&Machine], flags: &[&str]) {
    machines.iter().for_each(|machine| machine.spawn(&mut machine.up_command(flags)));
    machines.iter().for_each(|machine| machine.wait_ready());
}

/// Waits until the members and the Nodes have the machines' addresses, and `node` has a new pod.
fn await_whole(cluster: &Machines, masters: &[&Machine], node: &Machine, step: &str) {
    for master in masters {
        eventually(&format!("{step}: {} serves, and knows the others", master.name()), || {
            let file = std::fs::read_to_string(master.data_dir().join("member.json")).ok()?;
            let mut others = masters.iter().filter(|other| other.name() != master.name());
            let knows = others.all(|other| file.contains(&format!("{}:", other.address())));
            (knows && cluster.via(master).try_kubectl("get --raw /readyz").status.success())
                .then_some(())
        });
    }
    let client = cluster.via(masters[0]);
    for machine in masters.iter().chain([&node]) {
        client.eventually_json(&format!("node {}", machine.name()), step, |object| {
            object["status"]["addresses"][0]["address"] == machine.address().to_string()
        });
    }
    let spec = serde_json::json!({"spec": {"nodeName": node.name()}});
    client.kubectl(&format!("run {step} --image=testbox:v1 --overrides={spec}"));
    client.eventually_json(&format!("pod {step}"), step, |pod| pod["status"]["phase"] == "Running");
}

#[test]
#[ignore = "suite half-failures"]
fn masters_that_swap_or_all_move_find_each_other() {
    if !tests::root("half_failures::address::masters_that_swap_or_all_move_find_each_other") {
        return;
    }
    let cluster = Machines::up("moves", 1, 0, &[]);
    let (first, [second, third, node]) = (&cluster.masters[0], &grow(&cluster));
    let all = [first, second, third, node];
    let masters = &all[..3];
    let stop = || masters.iter().for_each(|master| master.kill());
    let spare = |last: [u8; 3]| last.map(|last| cluster.spare_address(last));

    // Without the third, the two need each other for a quorum.
    stop();
    renumber(&cluster, &all, &[second.address(), first.address()]);
    start_together(&[first, second], &[]);
    third.start(&[]);
    await_whole(&cluster, masters, node, "swapped");

    // While they run.
    renumber(&cluster, &all, &spare([201, 202, 203]));
    await_whole(&cluster, masters, node, "on-one-link");

    for master in masters {
        master.sh("nft 'table ip routed { chain in { type filter hook input priority 0; \
                   udp dport 6443 drop; }; }'");
    }
    stop();
    renumber(&cluster, &all, &spare([202, 203, 201]));
    start_together(masters, &[]);
    await_whole(&cluster, masters, node, "rotated");

    stop();
    node.kill();
    renumber(&cluster, &all, &spare([211, 212, 213]));
    for machine in [first, node] {
        machine.spawn(&mut machine.up_command(&[]));
    }
    [first, node].iter().for_each(|machine| machine.wait_for("`--join ADDRESS`"));
    node.kill();
    start_together(&[second, third, node], &["--join", &first.url()]);
    await_whole(&cluster, masters, node, "by-a-hint");
    stop();
}

#[test]
#[ignore = "suite half-failures"]
fn any_master_changes_a_setting_and_the_others_follow() {
    if !tests::root("half_failures::address::any_master_changes_a_setting_and_the_others_follow") {
        return;
    }
    let flags = ["--no-cloud-controller", "--pod-network=vxlan", "--store-quota=1Gi"];
    let cluster = Machines::up("shared", 1, 0, &flags);
    let (first, [second, third, node]) = (&cluster.masters[0], &grow(&cluster));
    second.wait_for("from the cluster: --no-cloud-controller");

    second.kill();
    second.start(&[
        "--pod-network=direct",
        "--history-retention=0",
        "--no-cloud-controller=false",
        "--store-quota=2Gi",
    ]);
    for machine in [first, third, node] {
        machine.wait_for("is ready again");
    }
    first.wait_for("the cluster now has --history-retention 0s, --no-cloud-controller=false, --pod-network direct");
    let history = text(&cluster.orchestrator(&[
        "history",
        "namespace/default",
        &format!("--kubeconfig={}", cluster.dir().join("kubeconfig").display()),
    ]));
    assert!(history.contains("--history-retention is 0"), "{history}");

    cluster.kubectl("create service loadbalancer web --tcp=8000:8080");
    cluster.eventually_json("service web", "it gets an address", |service| {
        service["status"]["loadBalancer"]["ingress"].is_array()
    });

    first.kill();
    first.start(&[]);
    let overruled = "master-1 is started with --pod-network vxlan, but follows the cluster";
    first.wait_for(overruled);
    first.wait_for("--store-quota of 1.0 GiB, but follows the cluster, which has 2.0 GiB");
    eventually("status names the flag", || {
        text(&third.orchestrator(&["status"])).contains(overruled).then_some(())
    });
    for machine in [first, third, node] {
        eventually("pods are routed directly", || {
            machine.sh("ip route").contains(&format!("via {} ", second.address())).then_some(())
        });
    }
    [first, second, third].iter().for_each(|master| master.kill());
}

#[test]
#[ignore = "suite half-failures"]
fn a_machine_takes_the_link_on_which_the_masters_answer() {
    if !tests::root("half_failures::address::a_machine_takes_the_link_on_which_the_masters_answer")
    {
        return;
    }
    let cluster = Machines::up("links", 1, 0, &[]);
    let first = &cluster.masters[0];
    let [open, closed, second] = &["open", "closed", "master-2"].map(|name| cluster.add(name));
    for (last, machine) in (1..).zip([first, open, closed, second]) {
        machine.sh(&format!("ip address add 198.51.100.{last}/24 dev eth0"));
    }
    for machine in [closed, second] {
        machine.sh(&format!(
            "nft 'table ip public {{ chain out {{ type filter hook output priority 0; \
             ip daddr {} drop; }}; }}'",
            first.address()
        ));
    }
    let has = |machine: &Machine, address: &str| {
        cluster.eventually_json(&format!("node {}", machine.name()), address, |node| {
            node["status"]["addresses"][0]["address"] == address
        });
    };
    // As a balancer with a dead backend: the first five connections break in the handshake.
    open.sh("nft 'table ip balancer { chain out { type filter hook output priority 0; \
             tcp dport 6443 tcp flags psh numgen inc mod 1000000 < 5 reject with tcp reset; }; }'");
    for node in [open, closed] {
        node.start(&["--join=198.51.100.1", "--token", &cluster.token(&[])]);
    }
    closed.wait_for("start the masters with --node-ip");
    has(open, &open.address().to_string());
    has(closed, "198.51.100.3");
    let token = cluster.token(&["--master"]);
    second.spawn(&mut second.up_command(&["--join=198.51.100.1", "--token", &token]));
    second.wait_for("interface, start it with --node-ip");

    first.kill();
    first.start(&["--node-ip=198.51.100.1"]);
    has(open, "198.51.100.2");
    second.wait_ready();
    has(second, "198.51.100.4");
    [first, second].iter().for_each(|master| master.kill());
}
