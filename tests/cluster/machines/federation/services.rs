//! Services across clusters, with real packets.
//!
//! `eu` is one machine behind a firewall. `us` has a second node, `far`, and shares its first
//! machine with the cluster `twin`. Each node has one pod, which is named like it.

use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::Federation;
use crate::pod_network::{End, FIREWALL, vxlan_frame};
use tests::machines::{Kubectl, Machine};
use tests::process::{Process, eventually};
use tests::world::{run, text};

const TIMEOUT: Duration = Duration::from_secs(1);
/// A port of the Services at which the test listens itself.
const ECHO_PORT: u16 = 9000;
/// Counts the packets for pods and Services that leave a machine as they are.
const LEAKS: &str = "nft 'table ip leaks { chain leaving { type filter hook postrouting priority 200; \
    oifname eth0 ip daddr 10.0.0.0/8 counter; }; }'";
const IMPORTED: &str =
    "serviceimports,services,endpointslices -l federation.orchestrator.local/import";

struct Pods {
    eu: End,
    us: End,
    far: End,
    twin: End,
}

#[test]
fn services_reach_across_clusters_and_no_member_speaks_for_another() {
    if !tests::root("services_reach_across_clusters_and_no_member_speaks_for_another") {
        return;
    }
    let federation = &Federation::up("fed-services", &["eu", "us"], &[]);
    let (eu, us) = (federation.member("eu"), federation.member("us"));
    let far = federation.machines.add("far");
    let token = run(&mut us.machine.orchestrator_command(&["token", "create"]));
    far.spawn(&mut far.up_command(&["--join", &us.machine.url(), "--token", token.trim()]));
    export(eu, "web", "", &json!({"app": "web"}));
    export(us, "web", "", &json!({"app": "web"}));
    export(us, "far", "", &json!({"name": "far"}));
    let mut twin = Twin::new(federation, &us.machine);
    an_overlapping_range_is_refused_with_its_remedy(federation, &mut twin);
    far.wait_ready();
    eu.machine.sh(&format!("iptables-nft -A OUTPUT -p tcp --dport 6443 -j ACCEPT; {FIREWALL}"));
    let pods = Pods {
        eu: start_pod(federation, eu, "eu", &eu.machine),
        us: start_pod(federation, us, "us", &us.machine),
        far: start_pod(federation, us, "far", &far),
        twin: start_pod(federation, &twin.client, "twin", &us.machine),
    };

    for (cluster, pod) in [(&**eu, "eu"), (us, "far"), (&twin.client, "twin")] {
        answers(cluster, pod, "web.default.svc.clusterset.local:80", &["eu", "far", "us"]);
        answers(cluster, pod, "twin.twin.db.default.svc.clusterset.local:8080", &["twin"]);
    }
    for (cluster, client) in [(&**eu, pods.eu), (us, pods.us), (&twin.client, pods.twin)] {
        the_server_sees_the_client(client, import_address(cluster, "far"), pods.far);
    }
    let url = format!("http://{}/", import_address(eu, "far"));
    eventually("a host reaches an import", || eu.machine.http(&url).ok());
    pods.us.reaches(pods.twin, "on one machine");
    unused_addresses_are_refused_on_the_node(&far, &pods);
    a_cluster_sends_only_as_its_own_pods(federation, &far, &pods);
    what_is_deleted_comes_back(federation, &pods);
    an_import_follows_its_oldest_export(eu, us, &twin.client);

    eu.federation(&["leave"]);
    eu.eventually_items(IMPORTED, "no import is left", <[_]>::is_empty);
    has_nothing_for_other_clusters(&eu.machine);
    eventually("the routes to eu are gone", || {
        let entries = far.sh("ip route; ip neighbour; bridge fdb");
        (!entries.contains("10.244.") && !entries.contains("0a:58:0a:f4")).then_some(())
    });

    federation.hub.machine.kill();
    us.kubectl("label pod us app-");
    answers(us, "far", "web.default.svc.clusterset.local:80", &["far"]);
    answers(us, "far", "db.default.svc.clusterset.local:8080", &["twin"]);
    run(&mut far.orchestrator_command(&["down"]));
    has_nothing_for_other_clusters(&far);
}

/// A second cluster on a member's machine.
struct Twin<'a> {
    machine: &'a Machine,
    home: PathBuf,
    client: Kubectl,
    process: Option<Process>,
}

impl<'a> Twin<'a> {
    fn new(federation: &Federation, machine: &'a Machine) -> Self {
        let home = federation.machines.dir().join("twin");
        std::fs::create_dir(&home).expect("the folder is ours");
        let client = Kubectl::new(Arc::clone(&federation.machines.world), &home);
        let client = client.at(&format!("https://{}:7443", machine.address()));
        Self { machine, home, client, process: None }
    }

    fn up(&mut self, flags: &str) {
        let mut up = self.command(&format!(
            "up --api-port=7443 --kubelet-port=10350 --store-listen=https://127.0.0.1:3379 \
             --pod-network=direct {flags}"
        ));
        up.arg("--data-dir").arg(self.home.join("data"));
        let log = self.home.join("log");
        _ = std::fs::remove_file(&log);
        self.process.insert(Process::start(&mut up, &log)).wait_for("is ready", 0);
    }

    fn down(&mut self, flags: &str) {
        let mut down = self.command(&format!("down {flags}"));
        _ = down.arg("--data-dir").arg(self.home.join("data")).output();
        self.process = None;
    }

    fn command(&self, words: &str) -> Command {
        let mut command =
            self.machine.orchestrator_command(&Vec::from_iter(words.split_whitespace()));
        command.arg("--kubeconfig").arg(self.client.kubeconfig());
        command
    }
}

impl Drop for Twin<'_> {
    fn drop(&mut self) {
        self.down("--purge");
    }
}

/// Without validation, for which kubectl would read the OpenAPI schema. Waits for the agent's CRDs.
fn create(cluster: &Kubectl, object: &Value) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    std::fs::write(&file, object.to_string()).expect("the file is ours");
    let words = format!("apply --server-side --validate=false -f {}", file.path().display());
    eventually(&format!("{object} is created"), || {
        cluster.try_kubectl(&words).status.success().then_some(())
    });
}

fn start_pod(federation: &Federation, cluster: &Kubectl, name: &str, node: &Machine) -> End {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": "web", "name": name}},
        "spec": {"nodeName": node.name(), "hostname": name, "subdomain": "db",
            "terminationGracePeriodSeconds": 0, "containers": [{"name": "main", "image": "testbox:v1"}]},
    });
    create(cluster, &pod);
    End::of_pod_in(&federation.machines, cluster, name)
}

fn export(cluster: &Kubectl, name: &str, cluster_ip: &str, selector: &Value) {
    let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}, {"name": "echo", "port": ECHO_PORT}]);
    let both = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"clusterIP": cluster_ip, "selector": selector, "ports": ports}},
        {"apiVersion": "multicluster.x-k8s.io/v1alpha1", "kind": "ServiceExport",
            "metadata": {"name": name}},
    ]});
    create(cluster, &both);
}

fn import_address(cluster: &Kubectl, name: &str) -> Ipv4Addr {
    let import =
        cluster.eventually_json(&format!("serviceimport {name}"), "it is imported", |_| true);
    import["spec"]["ips"][0].as_str().and_then(|ip| ip.parse().ok()).expect("an address")
}

/// Waits until these pods, and no others, answer the requests of `pod`.
fn answers(cluster: &Kubectl, pod: &str, target: &str, expected: &[&str]) {
    eventually(&format!("{expected:?} answer {pod} at {target}"), || {
        let printed = text(&cluster.try_kubectl(&format!("exec {pod} -- testbox get {target} 20")));
        let mut names = Vec::from_iter(printed.lines().filter_map(|line| line.split(' ').next()));
        names.sort_unstable();
        names.dedup();
        (names == expected).then_some(())
    });
}

fn the_server_sees_the_client(client: End, service: Ipv4Addr, server: End) {
    client.reaches(server, "in packets of full size");
    let listener = server.within(|| TcpListener::bind((server.address, ECHO_PORT))).expect("free");
    let connect = || TcpStream::connect_timeout(&(service, ECHO_PORT).into(), TIMEOUT).ok();
    let _stream = eventually("the Service answers", || client.within(connect));
    assert_eq!(listener.accept().expect("it is connected").1.ip(), client.address);
}

fn unused_addresses_are_refused_on_the_node(far: &Machine, pods: &Pods) {
    far.sh(LEAKS);
    let unused = (Ipv4Addr::new(10, 244, 9, 9), 80).into();
    pods.far.within(|| TcpStream::connect_timeout(&unused, TIMEOUT)).expect_err("nobody has it");
    pods.far.reaches(pods.eu, "through a firewall");
    let counted = far.sh("nft list table ip leaks");
    assert!(counted.contains("packets 0 "), "{counted}");
}

/// Frames for the pod of `eu`, of which only the last is what it claims to be.
fn a_cluster_sends_only_as_its_own_pods(federation: &Federation, far: &Machine, pods: &Pods) {
    let inbox = pods.eu.within(|| UdpSocket::bind((pods.eu.address, 0))).expect("a port");
    let port = inbox.local_addr().expect("bound").port();
    let [node, outsider] = [far, &federation.hub.machine].map(|it| End::of_host(it, pods.far));
    for (sender, source, word) in [
        (outsider, pods.far.address, b"host"),
        (pods.far, pods.far.address, b"pod "),
        (node, pods.twin.address, b"twin"),
        (node, Ipv4Addr::new(10, 244, 0, 99), b"eu  "),
        (node, pods.far.address, b"true"),
    ] {
        let frame = vxlan_frame(0x000a_f400, source, pods.eu.address, port, *word);
        let socket = sender.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
        socket.send_to(&frame, (federation.member("eu").machine.address(), 8472)).expect("sent");
    }
    let mut first = [0; 4];
    inbox.set_read_timeout(Some(20 * TIMEOUT)).expect("not zero");
    inbox.recv(&mut first).expect("the last frame arrives");
    assert_eq!(&first, b"true");
}

fn what_is_deleted_comes_back(federation: &Federation, pods: &Pods) {
    let (eu, us) = (federation.member("eu"), federation.member("us"));
    let device = eu.machine.sh("ip -brief link show type vxlan | cut -d' ' -f1");
    let table = format!("inet peers-{}", device.trim());
    for fault in [format!("ip link delete {device}"), format!("nft delete table {table}")] {
        eu.machine.sh(&fault);
        // Without the table a connection is made too, but masqueraded.
        let has_table = || eu.machine.sh("nft list tables").contains(&table).then_some(());
        eventually("the table is back", has_table);
        pods.eu.reaches(pods.far, &format!("after `{fault}`"));
    }
    eu.kubectl("delete endpointslices --wait=false -l multicluster.kubernetes.io/service-name=far");
    answers(eu, "eu", "far.default.svc.clusterset.local:80", &["far"]);
    let address = import_address(us, "web");
    // An import that the hub has lost is no order to remove it.
    federation.hub.kubectl("delete importedservices --all --all-namespaces --wait=false");
    // The routes of `twin` for the range of `us` must not count as another network's.
    us.machine.kill();
    us.machine.start(&[]);
    pods.us.reaches(pods.eu, "after a restart");
    assert_eq!(import_address(us, "web"), address);
}

fn an_overlapping_range_is_refused_with_its_remedy(federation: &Federation, twin: &mut Twin<'_>) {
    let remedy = "--cluster-cidr 10.246.0.0/16";
    twin.up("--cluster-cidr 10.244.0.0/16");
    let (url, token) = (federation.hub.machine.url(), federation.hub.federation(&["token"]));
    run(&mut twin.command(&format!("federation join {url} --name twin --token {token}")));
    export(&twin.client, "db", "None", &json!({"app": "web"}));
    says(&twin.client, "serviceexport db", remedy);
    assert!(federation.hub.federation(&["status"]).contains(remedy));
    assert!(twin.client.items("serviceimports").is_empty());
    twin.down("");
    twin.up(remedy);
}

fn an_import_follows_its_oldest_export(importer: &Kubectl, older: &Kubectl, newer: &Kubectl) {
    export(newer, "far", "None", &json!({"app": "web"}));
    says(older, "serviceexport far", "TypeConflict");
    says(importer, "serviceimport far", "ClusterSetIP");
    older.kubectl("delete serviceexport far");
    says(importer, "serviceimport far", "Headless");
    newer.kubectl("delete serviceexport far");
    importer.eventually_items(&format!("{IMPORTED}=far"), "the import is gone", <[_]>::is_empty);
}

fn says(cluster: &Kubectl, object: &str, words: &str) {
    cluster.eventually_json(object, words, |found| found.to_string().contains(words));
}

fn has_nothing_for_other_clusters(machine: &Machine) {
    let traces =
        "ip link show type vxlan; ip route show proto 203; nft list tables | grep peers- || :";
    eventually("there is no device, route or table", || {
        machine.sh(traces).is_empty().then_some(())
    });
}
