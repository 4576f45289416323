//! Reaching nodes that accept no connection, and what nodes may read of all pods.

use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use tests::machines::{Kubectl, Machine, Machines};
use tests::process::{Process, eventually};
use tests::world::{run, text};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}, annotations: {note: hunter2}}
spec:
  nodeName: node-1
  containers:
  - name: web
    image: testbox:v1
    env: [{name: PASSWORD, value: hunter2}]
    ports: [{name: http, containerPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: host}
spec:
  nodeName: node-1
  hostNetwork: true
  containers: [{name: host, image: 'testbox:v1', args: [http, '8090'], ports: [{containerPort: 8090}]}]
---
apiVersion: v1
kind: Pod
metadata: {name: on-master}
spec: {nodeName: master-1, containers: [{name: main, image: 'testbox:v1'}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: http}, {name: hook, port: 443, targetPort: 8443}]
";
const DENIAL: &str = "the pod on node-1 says no";
const REFUSAL: &str = "neither the kubelet nor a pod of the node";

#[test]
fn every_master_reaches_a_node_whose_ports_are_closed() {
    if !tests::root("tunnel::every_master_reaches_a_node_whose_ports_are_closed") {
        return;
    }
    let cluster = Machines::up("tunnel", 1, 1, &[]);
    let node = &cluster.nodes[0];
    cluster.apply(PODS);
    a_kubelet_cannot_answer_for_another_node(&cluster, node);
    close_ports(node, "drop");
    let without_node = cluster.join("master-2", &["--master"], &["--no-node"]);
    cluster.kubectl("wait --for=condition=Ready --timeout=60s pod --all");
    let bundle = start_webhook(&cluster);

    kubelet_pods_and_webhook_are_reached(&cluster, &cluster.via(&cluster.masters[0]));
    a_team_leaves_streams_of_the_tunnel_to_others(&cluster);
    logs_are_read(&cluster.via(&without_node));
    a_master_without_a_node_reaches_the_pods_of_another(&cluster, &without_node);
    controllers_reach_the_webhook(&cluster);
    summaries_hold_no_secrets_and_only_their_own_changes(&cluster);

    without_node.kill();
    without_node.start(&["--no-node"]);
    kubelet_pods_and_webhook_are_reached(&cluster, &cluster.via(&without_node));

    close_ports(node, "reject with tcp reset");
    a_node_connects_to_nothing_but_its_kubelet_and_pods(&cluster, node, &bundle);
    top_answers_without_a_frozen_node(&cluster, node);
    the_tunnels_end_when_the_node_is_deleted(&cluster, node);
}

fn a_kubelet_cannot_answer_for_another_node(cluster: &Machines, node: &Machine) {
    cluster.join("node-2", &[], &[]).kill();
    let address = json!([{"type": "InternalIP", "address": node.address()}]);
    let patch = json!([{"op": "replace", "path": "/status/addresses", "value": address}]);
    cluster.kubectl(&format!("patch node node-2 --subresource=status --type=json -p {patch}"));
    let said = text(&cluster.try_kubectl("get --raw /api/v1/nodes/node-2/proxy/healthz"));
    assert!(said.contains("invalid peer certificate"), "{said}");
    assert!(said.contains("it has no tunnel to this master"), "{said}");
    cluster.kubectl("delete node node-2 --wait=false");
}

/// Lets no connection in, not even through the pod network.
fn close_ports(node: &Machine, verdict: &str) {
    node.sh(&format!(
        "nft -f - <<END
         add table ip closed
         delete table ip closed
         table ip closed {{
             chain inbound {{
                 type filter hook prerouting priority -300
                 iifname != lo tcp flags & (syn | ack) == syn {verdict}
             }}
         }}\nEND"
    ));
}

fn pod_range(node: &Machine) -> String {
    let membership = std::fs::read(node.data_dir().join("membership.json")).expect("it has joined");
    let membership: Value = serde_json::from_slice(&membership).expect("it is JSON");
    membership["podCidr"].as_str().expect("it has a range").to_owned()
}

/// Waits until kubectl says something, with or without success.
fn await_output(master: &Kubectl, args: &str, expected: &str) {
    eventually(&format!("`kubectl {args}` says {expected:?}"), || {
        let said = text(&master.try_kubectl(args));
        eprintln!("kubectl {args}: {said}");
        said.contains(expected).then_some(())
    });
}

fn logs_are_read(master: &Kubectl) {
    await_output(master, "logs web", "serves on port 8080");
}

fn kubelet_pods_and_webhook_are_reached(cluster: &Machines, master: &Kubectl) {
    logs_are_read(master);
    assert!(master.kubectl("exec web -- /bin/testbox env").contains("PASSWORD=hunter2"));
    eventually("top shows the pod", || {
        master.try_kubectl("top pod web").status.success().then_some(())
    });

    let mut command = master.kubectl_command("port-forward web 8081:8080");
    let log = tempfile::NamedTempFile::new_in(cluster.dir()).expect("the folder is ours");
    let mut forward = Process::start(&mut command, log.path());
    forward.wait_for("8081 -> 8080", 0);
    assert_eq!(cluster.http("http://127.0.0.1:8081/healthz").expect("forwarded").trim(), "ok");
    forward.kill();

    for backend in ["pods/web:8080", "services/web:http", "pods/host:8090"] {
        let get = format!("get --raw /api/v1/namespaces/default/{backend}/proxy/env");
        await_output(master, &get, "TESTBOX_VERSION=");
    }
    await_output(master, &create_guarded_pod("web"), DENIAL);
}

/// The arguments that create a pod for which the webhook behind a Service is asked.
/// Leaves proxied responses open until one is refused. Prints the refusal, and then runs a command.
const HOLD_PROXIED: &str = r#"
import http.client, ssl, subprocess, sys
held, tls = [], ssl._create_unverified_context()
while len(held) < 800 and (not held or held[-1].status == 200):
    one = http.client.HTTPSConnection(sys.argv[1], 6443, context=tls, timeout=60)
    one.request("GET", "/api/v1/namespaces/default/pods/web:8444/proxy/", headers={"Authorization": "Bearer " + sys.argv[2], "Connection": "close"})
    held.append(one.getresponse())
print(held[-1].status, held[-1].status == 200 or held[-1].read().decode(), flush=True)
subprocess.run(sys.argv[3:], check=True)
"#;

fn a_team_leaves_streams_of_the_tunnel_to_others(cluster: &Machines) {
    let listener = listen_in_web(cluster, 8444);
    std::thread::spawn(move || {
        let begin_answer = |mut stream: TcpStream| {
            let _ = stream.read(&mut [0; 4096]);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n");
            std::thread::spawn(move || stream.read(&mut [0]));
        };
        listener.incoming().flatten().for_each(begin_answer);
    });
    cluster.kubectl("create rolebinding team --clusterrole=edit --serviceaccount=default:default");
    let (master, token) = (&cluster.masters[0], cluster.kubectl("create token default"));
    let mut hold = cluster.world.command("python3");
    hold.args(["-c", HOLD_PROXIED, &master.address().to_string(), token.trim()]);
    hold.arg(tests::tools::required("kubectl")).args(["logs", "web", "--server", &master.url()]);
    let said = run(hold.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.dir()));
    assert!(said.starts_with("429 ") && said.contains("has 720 of the 960 connections"), "{said}");
    assert!(said.contains("serves on port 8080"), "{said}");
}

fn create_guarded_pod(service: &str) -> String {
    format!("run guarded --image=testbox:v1 --dry-run=server -l guard={service}")
}

fn a_master_without_a_node_reaches_the_pods_of_another(cluster: &Machines, master: &Machine) {
    // Unlike most routers, the host of these machines has routes to their pods.
    let pod = cluster.json("pod on-master");
    master.sh(&format!("ip route add unreachable {}", pod["status"]["podIP"]));
    let get = "get --raw /api/v1/namespaces/default/pods/on-master:8080/proxy/healthz";
    eventually("the pod answers", || {
        cluster.via(master).try_kubectl(get).status.success().then_some(())
    });
}

fn controllers_reach_the_webhook(cluster: &Machines) {
    cluster.apply(
        "
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: guarded}
spec:
  selector: {matchLabels: {guard: web}}
  template:
    metadata: {labels: {guard: web}}
    spec: {containers: [{name: main, image: 'testbox:v1'}]}",
    );
    let is_denied = |set: &Value| set["status"]["conditions"].to_string().contains(DENIAL);
    cluster.eventually_json("replicaset guarded", "the controller is denied", is_denied);
    cluster.kubectl("delete replicaset guarded");
}

fn summaries_hold_no_secrets_and_only_their_own_changes(cluster: &Machines) {
    let as_node = "--as system:node:other --as-group system:nodes";
    let get = |what: &str| {
        cluster.kubectl(&format!("get --raw /orchestrator/v1/summaries/{what} {as_node}"))
    };
    let listed = get("pods?labelSelector=app%3Dweb");
    assert!(!listed.contains("hunter2"), "{listed}");
    let pods: Value = serde_json::from_str(&listed).expect("JSON");
    let pod = &pods["items"][0];
    assert_eq!(pod["status"]["podIP"], cluster.json("pod web")["status"]["podIP"]);
    assert_eq!(pod["spec"]["containers"][0]["ports"][0]["name"], "http");
    assert!(get("nodes").contains(&pod_range(&cluster.nodes[0])));

    cluster.kubectl("annotate pod web more=hunter2");
    cluster.kubectl("label pod web tier=front");
    let since = pods["metadata"]["resourceVersion"].as_str().expect("a version");
    let query = format!("watch=1&labelSelector=app%3Dweb&resourceVersion={since}&timeoutSeconds=1");
    let events =
        eventually("an event", || Some(get(&format!("pods?{query}"))).filter(|it| !it.is_empty()));
    assert!(events.lines().count() == 1 && events.contains("front"), "{events}");
    assert!(!events.contains("hunter2"), "{events}");

    for refused in [
        "get --raw /orchestrator/v1/summaries/pods --as nobody".to_owned(),
        format!("get --raw /orchestrator/v1/tunnel {as_node}"),
    ] {
        assert!(text(&cluster.try_kubectl(&refused)).contains("Forbidden"), "{refused}");
    }
    let delete =
        cluster.try_kubectl(&format!("delete --raw /orchestrator/v1/summaries/nodes {as_node}"));
    assert!(text(&delete).contains("MethodNotAllowed"), "{}", text(&delete));
}

fn a_node_connects_to_nothing_but_its_kubelet_and_pods(
    cluster: &Machines,
    node: &Machine,
    bundle: &str,
) {
    let own_service = listen_beside(node.pid().expect("it runs").as_raw(), 7001);
    for backend in ["nodes/node-1:7001", "namespaces/default/pods/host:7001"] {
        let said = text(&cluster.try_kubectl(&format!("get --raw /api/v1/{backend}/proxy/")));
        assert!(said.contains(REFUSAL), "{backend}: {said}");
    }
    // The node's own address in its range of pods.
    let bridge = pod_range(node).replace(".0/24", ".1");
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Service
metadata: {{name: bridge}}
spec: {{ports: [{{port: 443}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: bridge, labels: {{kubernetes.io/service-name: bridge}}}}
addressType: IPv4
ports: [{{port: 7001}}]
endpoints: [{{addresses: [{bridge}], nodeName: node-1}}]"
    ));
    register_webhook(cluster, "bridge", bundle);
    await_output(cluster, &create_guarded_pod("bridge"), REFUSAL);

    own_service.set_nonblocking(true).expect("it is a socket");
    assert_eq!(
        own_service.accept().expect_err("nobody has connected").kind(),
        ErrorKind::WouldBlock
    );
}

fn top_answers_without_a_frozen_node(cluster: &Machines, node: &Machine) {
    node.freeze();
    let measured = cluster.items("nodes.metrics.k8s.io --request-timeout=30s");
    node.thaw();
    let names = Vec::from_iter(measured.iter().map(|one| &one["metadata"]["name"]));
    assert_eq!(names, ["master-1"]);
}

fn the_tunnels_end_when_the_node_is_deleted(cluster: &Machines, node: &Machine) {
    cluster.kubectl("logs web");
    let from = node.log().len();
    cluster.kubectl("delete node node-1");
    eventually("the tunnel ends", || {
        node.log()[from..].contains("the tunnel has ended").then_some(())
    });
}

/// A listener in the network of a process.
fn listen_beside(pid: i32, port: u16) -> TcpListener {
    let listening = std::thread::spawn(move || {
        let network = File::open(format!("/proc/{pid}/ns/net")).expect("the process runs");
        setns(network, CloneFlags::CLONE_NEWNET).expect("root may enter it");
        TcpListener::bind(("0.0.0.0", port)).expect("the port is free")
    });
    listening.join().expect("no panic")
}

/// A listener in the network of the pod `web`.
fn listen_in_web(cluster: &Machines, port: u16) -> TcpListener {
    let pod = cluster.json("pod web");
    let pids = cluster.pids_of(pod["metadata"]["uid"].as_str().expect("a uid"));
    let is_testbox = |pid: &&i32| {
        std::fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim() == "testbox")
    };
    listen_beside(*pids.iter().find(is_testbox).expect("the pod runs"), port)
}

/// Serves a webhook that denies everything from the network of the pod `web`, whose own program
/// speaks no TLS. Returns its CA bundle.
fn start_webhook(cluster: &Machines) -> String {
    let listener = listen_in_web(cluster, 8443);
    let identity =
        rcgen::generate_simple_self_signed(["web.default.svc".to_owned()]).expect("signed");
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    #[expect(deprecated, reason = "ring is the only provider")]
    let tls = ServerConfig::builder().with_no_client_auth();
    let tls =
        Arc::new(tls.with_single_cert(vec![identity.cert.der().clone()], key).expect("they fit"));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let session = ServerConnection::new(Arc::clone(&tls)).expect("a valid configuration");
            std::thread::spawn(move || deny(StreamOwned::new(session, stream)));
        }
    });
    let bundle = STANDARD.encode(identity.cert.pem());
    register_webhook(cluster, "web", &bundle);
    bundle
}

fn deny(stream: StreamOwned<ServerConnection, TcpStream>) -> std::io::Result<()> {
    let (mut stream, mut length) = (BufReader::new(stream), 0);
    for line in stream.by_ref().lines() {
        match line?.split_once(": ") {
            Some(("content-length", value)) => length = value.parse().expect("a number"),
            None if length > 0 => break,
            _ => {}
        }
    }
    let mut review: Value = serde_json::from_reader(stream.by_ref().take(length))?;
    let uid = review["request"]["uid"].take();
    review["response"] = json!({"uid": uid, "allowed": false, "status": {"message": DENIAL}});
    let body = review.to_string();
    let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
    stream.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    stream.get_mut().flush()
}

/// Has the Service decide on pods with the label `guard=SERVICE`.
fn register_webhook(cluster: &Machines, service: &str, bundle: &str) {
    cluster.apply(&format!(
        "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {{name: {service}}}
webhooks:
- name: {service}.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  objectSelector: {{matchLabels: {{guard: {service}}}}}
  rules: [{{apiGroups: [''], apiVersions: [v1], resources: [pods], operations: [CREATE]}}]
  clientConfig: {{caBundle: {bundle}, service: {{namespace: default, name: {service}}}}}"
    ));
}
