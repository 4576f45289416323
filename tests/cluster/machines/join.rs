//! Joining by token, and what a node may do.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::process::{Process, eventually};
use tests::world::{run, text};

const JOIN_REFUSED: &str = "error: cannot join: ";
const AUDIT_POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
rules: [{level: Metadata, nonResourceURLs: [/orchestrator/v1/join]}]
";

#[test]
fn machines_join_by_token_and_a_node_is_trusted_with_its_own_only() {
    if !tests::root("machines_join_by_token_and_a_node_is_trusted_with_its_own_only") {
        return;
    }
    let audit = tempfile::tempdir().expect("a temporary folder can be made");
    let [policy, log] = ["policy.yaml", "audit.log"].map(|name| audit.path().join(name));
    fs::write(&policy, AUDIT_POLICY).expect("the folder is ours");
    let policy_flag = format!("--audit-policy-file={}", policy.display());
    let log_flag = format!("--audit-log-path={}", log.display());
    let cluster = Machines::up("join", 1, 1, &[&policy_flag, &log_flag]);
    let twin = cluster.add("twin");
    a_failed_join_names_cause_and_address(&cluster, &twin, &log);
    tokens_are_listed_and_revoked(&cluster, &twin);
    a_directory_of_another_cluster_is_left_alone(&cluster);
    a_node_reads_nothing_of_others(&cluster);
    a_node_attracts_no_traffic_of_others(&cluster);
    no_request_is_approved_for_a_node_that_exists(&cluster);
    let second = cluster.join("second", &["--master"], &["--no-node"]);
    a_master_gets_the_authorities_and_no_node(&cluster, &second);
    a_name_is_bound_until_its_node_is_deleted(&cluster, &twin, &second);
    joining_again_does_not_undo_a_revocation(&cluster, &twin);
    an_interrupted_join_is_repeated(&cluster, &twin);
}

/// A copy of a node's credential, and curl with it.
struct AsNode<'a> {
    cluster: &'a Machines,
    dir: PathBuf,
    server: String,
}

impl<'a> AsNode<'a> {
    fn copy(cluster: &'a Machines, node: &Machine, master: &Machine) -> Self {
        let dir = tempfile::tempdir_in(cluster.dir()).expect("the folder is ours").keep();
        for file in ["ca.crt", "client.crt", "machine.key"] {
            fs::copy(node.data_dir().join("machine").join(file), dir.join(file)).expect(file);
        }
        Self { cluster, dir, server: master.url() }
    }

    fn curl(&self, path: &str) -> Command {
        let mut command = self.cluster.world.command("curl");
        command.current_dir(&self.dir).args(["--silent", "--no-buffer", "--noproxy", "*"]);
        for (flag, file) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "machine.key")] {
            command.arg(format!("--{flag}")).arg(self.dir.join(file));
        }
        command.arg(format!("{}{path}", self.server));
        command
    }

    /// The status code and the body.
    fn send(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, String) {
        let mut command = self.curl(path);
        command.args(["--max-time", "20", "--write-out", "\n%{http_code}", "--request", method]);
        if let Some(body) = body {
            let media = match method {
                "PATCH" if body.is_array() => "json-patch+json",
                "PATCH" => "merge-patch+json",
                _ => "json",
            };
            command.arg("--header").arg(format!("Content-Type: application/{media}"));
            command.arg("--data").arg(body.to_string());
        }
        let output = command.output().expect("curl starts").stdout;
        let output = String::from_utf8_lossy(&output);
        let (body, code) = output.rsplit_once('\n').expect("curl prints the code");
        (code.parse().expect("a number"), body.to_owned())
    }

    /// The status code. A master whose store is slow may close a new connection without one.
    fn get(&self, path: &str) -> u16 {
        eventually("an answer", || Some(self.send("GET", path, None).0).filter(|code| *code != 0))
    }

    #[track_caller]
    fn may(&self, method: &str, path: &str, body: &Value) {
        let (code, response) = self.send(method, &format!("{path}?dryRun=All"), Some(body));
        assert!(code < 300, "{body}: {response}");
    }

    #[track_caller]
    fn may_not(&self, method: &str, path: &str, body: &Value, says: &str) {
        let (code, response) = self.send(method, path, Some(body));
        assert!(code == 403 && response.contains(says), "{body}: {response}");
    }
}

/// The error of an `up` that fails, which is its last line.
fn refusal(machine: &Machine, url: &str, token: &str, flags: &[&str]) -> String {
    let output = machine.refusal(&[&["--join", url, "--token", token], flags].concat());
    let line = output.lines().last().unwrap_or_default();
    assert!(line.starts_with("error: ") && !output.contains(secret(token)), "{output}");
    line.to_owned()
}

fn secret(token: &str) -> &str {
    token.rsplit('.').next().expect("a token ends with its secret")
}

fn id(token: &str) -> &str {
    token.rsplit([':', '.']).nth(1).expect("a token has an id")
}

/// The same token, as a cluster with another authority would print it.
fn of_another_cluster(token: &str) -> String {
    token.replace(token.split(':').nth(1).expect("a token has a pin"), &"0".repeat(64))
}

fn pod_range(cluster: &Machines, node: &str) -> String {
    cluster.kubectl(&format!("get node {node} -o jsonpath={{.spec.podCIDR}}"))
}

fn a_failed_join_names_cause_and_address(cluster: &Machines, machine: &Machine, audit_log: &Path) {
    let (url, address) = (cluster.masters[0].url(), cluster.masters[0].address());
    let (expiring, token) = (cluster.token(&["--ttl", "1s"]), cluster.token(&[]));
    let says = |url: &str, token: &str, start: String, cause: &str| {
        let line = refusal(machine, url, token, &[]);
        assert!(
            line.starts_with(&format!("{JOIN_REFUSED}{start}")) && line.contains(cause),
            "{line}"
        );
    };
    let closed = format!("https://{address}:6444");
    says(&closed, &token, format!("cannot reach {address}:6444"), "Connection refused");
    says(&url, &of_another_cluster(&token), format!("{address}:6443 is not"), "another CA");
    let refuses = || format!("{address}:6443 refuses");
    says(&url, &token.replacen("node", "master", 1), refuses(), "is not for a master");
    says(&url, &token.replace(secret(&token), "0123456789abcdef"), refuses(), "is not known");
    eventually("the token expires", || {
        let list = run(&mut cluster.masters[0].orchestrator_command(&["token", "ls"]));
        let row = list.lines().find(|row| row.starts_with(id(&expiring)));
        row.is_none_or(|row| row.contains("<expired>")).then_some(())
    });
    says(&url, &expiring, refuses(), "expired");
    let audited = fs::read_to_string(audit_log).expect("joins are audited");
    let annotation = format!(r#""orchestrator.local/token-id":"{}""#, id(&expiring));
    assert!(audited.contains(&annotation) && !audited.contains(secret(&expiring)), "{audited}");
    for file in ["pki", "membership.json", "machine/client.crt"] {
        assert!(!machine.data_dir().join(file).exists(), "a refused machine has {file}");
    }
}

fn tokens_are_listed_and_revoked(cluster: &Machines, machine: &Machine) {
    let master = &cluster.masters[0];
    let made = master.orchestrator(&["token", "create", "--ttl=0", "--description=rack 7"]);
    let token = String::from_utf8_lossy(&made.stdout).trim().to_owned();
    let command = format!("orchestrator up --join {} --token {token}", master.url());
    assert!(String::from_utf8_lossy(&made.stderr).contains(&command), "{}", text(&made));

    let list = run(&mut master.orchestrator_command(&["token", "list"]));
    let row = list.lines().find(|row| row.starts_with(id(&token))).expect("it is listed");
    let row = Vec::from_iter(row.split_whitespace().skip(1));
    assert_eq!(row, ["node", "<forever>", "<never>", "rack", "7"]);
    assert!(!list.contains(secret(&token)));

    let bearer = format!("--token={}.{}", id(&token), secret(&token));
    let ca = master.data_dir().join("pki/ca.crt");
    let whoami =
        format!("--kubeconfig=/dev/null --certificate-authority={} {bearer}", ca.display());
    let whoami = text(&cluster.via(master).try_kubectl(&format!("{whoami} get --raw /api")));
    assert!(whoami.contains("Unauthorized"), "the token opens the API: {whoami}");

    run(&mut master.orchestrator_command(&["token", "revoke", id(&token)]));
    assert!(refusal(machine, &master.url(), &token, &[]).contains("was revoked"));
    assert!(text(&master.orchestrator(&["token", "delete", &token])).contains("no such token"));
    assert!(text(&cluster.nodes[0].orchestrator(&["token", "ls"])).contains("on a master"));
}

fn a_directory_of_another_cluster_is_left_alone(cluster: &Machines) {
    let (node, token) = (&cluster.nodes[0], of_another_cluster(&cluster.token(&[])));
    node.terminate();
    let files = || {
        let names = ["membership.json", "machine/machine.key", "machine/client.crt"];
        names.map(|name| fs::read_to_string(node.data_dir().join(name)).expect(name))
    };
    let before = files();
    assert!(refusal(node, &cluster.masters[0].url(), &token, &[]).contains("another cluster"));
    assert_eq!(files(), before);
    assert!(!node.data_dir().join("pki").exists(), "a node holds no key but its own");
    node.start(&[]);
}

fn a_node_reads_nothing_of_others(cluster: &Machines) {
    let node = AsNode::copy(cluster, &cluster.nodes[0], &cluster.masters[0]);
    cluster.eventually_json("serviceaccount default", "pods can be made", |_| true);
    for (name, on) in [("own", "node-1"), ("other", "master-1")] {
        let volumes = json!([{"name": "v", "secret": {"secretName": name}}]);
        let containers = json!([{"name": "c", "image": "absent", "imagePullPolicy": "Never"}]);
        let items = json!([
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}},
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
             "spec": {"nodeName": on, "volumes": volumes, "containers": containers}},
        ]);
        cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
    }
    for (path, code) in [
        ("namespaces/default/pods/own", 200),
        ("namespaces/default/secrets/own", 200),
        ("namespaces", 200),
        ("namespaces/default/pods/other", 403),
        ("namespaces/default/secrets/other", 403),
        ("pods", 403),
        ("pods?fieldSelector=spec.nodeName=master-1", 403),
        ("namespaces/default/pods/other?watch=1&fieldSelector=spec.nodeName=node-1", 403),
        ("watch/namespaces/default/pods/other?fieldSelector=spec.nodeName=node-1", 403),
        ("namespaces/default/pods?watch=1&fieldSelector=metadata.name=own", 403),
        ("secrets?fieldSelector=metadata.name=own", 403),
        ("namespaces/kube-system/secrets", 403),
        ("nodes", 403),
        ("nodes/master-1/proxy/pods", 403),
    ] {
        assert_eq!(node.get(&format!("/api/v1/{path}")), code, "{path}");
    }
    let quote =
        json!([{"op": "copy", "from": "/spec/containers/0/image", "path": "/metadata/name"}]);
    node.may_not("PATCH", "/api/v1/namespaces/default/pods/other/status", &quote, "set to itself");
}

fn a_node_attracts_no_traffic_of_others(cluster: &Machines) {
    let node = AsNode::copy(cluster, &cluster.nodes[0], &cluster.masters[0]);
    let in_range_of = |name| pod_range(cluster, name).replace(".0/24", ".77");
    let (own_ip, foreign_ip) = (in_range_of("node-1"), in_range_of("master-1"));
    let service_ip = cluster.kubectl("get service kubernetes -o jsonpath={.spec.clusterIP}");
    let fake = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "fake"},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.9"}]}});
    cluster.apply(&fake.to_string());

    let status = "/api/v1/nodes/node-1/status";
    let address =
        |ip: &str| json!({"status": {"addresses": [{"type": "InternalIP", "address": ip}]}});
    node.may("PATCH", status, &address("192.0.2.10"));
    for (ip, says) in [
        (cluster.masters[0].address().to_string().as_str(), "has it"),
        ("192.0.2.9", "has it"),
        ("::ffff:192.0.2.9", "has it"),
        (&foreign_ip, "in the pod range"),
        (&service_ip, "in the Service range"),
        ("127.0.0.1", "no other machine"),
    ] {
        node.may_not("PATCH", status, &address(ip), says);
    }

    // A NAT's address may be any machine's, as long as the node is not looked for there.
    let mut behind_nat = address("192.0.2.10");
    let listed = behind_nat["status"]["addresses"].as_array_mut().expect("a list");
    listed.push(json!({"type": "ExternalIP", "address": "192.0.2.9"}));
    node.may("PATCH", status, &behind_nat);
    let provided = json!({"alpha.kubernetes.io/provided-node-ip": "192.0.2.9"});
    behind_nat["metadata"] = json!({"annotations": provided});
    node.may_not("PATCH", status, &behind_nat, "has it");
    cluster.kubectl("delete node fake");

    let unregistered = json!({"status": {"nodeInfo": {"kubeletVersion": ""}}});
    node.may_not("PATCH", status, &unregistered, "kubeletVersion");
    let hostname = json!({"metadata": {"labels": {"kubernetes.io/hostname": "master-1"}}});
    node.may_not("PATCH", "/api/v1/nodes/node-1", &hostname, "another name");

    let (pods, status) = ("/api/v1/namespaces/default/pods", "own/status");
    let pod_ip = |ip: &str| json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}});
    node.may("PATCH", &format!("{pods}/{status}"), &pod_ip(&own_ip));
    node.may_not("PATCH", &format!("{pods}/{status}"), &pod_ip(&foreign_ip), "outside its range");

    let uid = cluster.json("node node-1")["metadata"]["uid"].clone();
    let mut mirror = json!({
        "metadata": {
            "name": "mirror-node-1", "labels": {"app": "web"},
            "annotations": {"kubernetes.io/config.mirror": "x"},
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "Node", "name": "node-1", "uid": uid, "controller": true},
            ],
        },
        "spec": {"nodeName": "node-1", "containers": [{"name": "c", "image": "absent"}]},
    });
    node.may_not("POST", pods, &mirror, "give a mirror pod the label");
    cluster.kubectl("annotate namespace default node.kubernetes.io/mirror.allowed-label-keys=app");
    node.may("POST", pods, &mirror);
    mirror["metadata"]["name"] = "db-0".into();
    node.may_not("POST", pods, &mirror, "does not end with -node-1");
    cluster.kubectl("delete pod own other --force");
}

fn no_request_is_approved_for_a_node_that_exists(cluster: &Machines) {
    for role in ["node-bootstrapper", "certificates.k8s.io:certificatesigningrequests:nodeclient"] {
        let binding = format!("{role} --clusterrole=system:{role} --group=system:bootstrappers");
        cluster.kubectl(&format!("create clusterrolebinding {binding}"));
    }
    let request = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, format!("system:node:{name}"));
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let pem = cluster.dir().join("request.pem");
        let signed = params.serialize_request(&key).expect("signs").pem().expect("encodes");
        fs::write(&pem, signed).expect("the folder is ours");
        json!({"metadata": {"name": name}, "spec": {
            "request": run(Command::new("base64").arg("--wrap=0").arg(pem)).trim(),
            "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "client auth"],
        }})
    };
    let path = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let node = AsNode::copy(cluster, &cluster.nodes[0], &cluster.masters[0]);
    node.may_not("POST", path, &request("node-1"), "renews its certificate with its key");
    for name in ["node-1", "new"] {
        let file = cluster.dir().join("request.json");
        fs::write(&file, request(name).to_string()).expect("the folder is ours");
        let user = "--as=system:bootstrap:abcdef --as-group=system:bootstrappers";
        cluster.kubectl(&format!("{user} create --raw {path} -f {}", file.display()));
    }
    cluster
        .eventually_json("csr new", "it is signed", |csr| csr["status"]["certificate"].is_string());
    assert_eq!(cluster.json("csr node-1")["status"]["conditions"], Value::Null);
}

fn a_master_gets_the_authorities_and_no_node(cluster: &Machines, second: &Machine) {
    for file in ["ca.key", "store-ca.key", "sa.key", "kubelet-ca.crt"] {
        let read =
            |master: &Machine| fs::read(master.data_dir().join("pki").join(file)).expect(file);
        assert!(read(&cluster.masters[0]) == read(second), "the masters differ in {file}");
    }
    assert_eq!(
        cluster.via(second).kubectl("get nodes -o name").trim(),
        "node/master-1\nnode/node-1"
    );
}

fn a_name_is_bound_until_its_node_is_deleted(cluster: &Machines, twin: &Machine, second: &Machine) {
    let (first, url, token) = (&cluster.nodes[0], cluster.masters[0].url(), cluster.token(&[]));
    for (name, remedy) in
        [("node-1", "orchestrator delete node"), ("second", "orchestrator node remove")]
    {
        let line = refusal(twin, &url, &token, &["--node-name", name]);
        assert!(
            line.contains("--node-name") && line.contains(&format!("{remedy} {name}")),
            "{line}"
        );
    }
    let (old, range) = (AsNode::copy(cluster, first, second), pod_range(cluster, "node-1"));
    cluster.kubectl("cordon node-1");
    for (change, says) in [
        (json!({"metadata": {"finalizers": ["example.com/stay"]}}), "modify finalizers"),
        (json!({"spec": {"unschedulable": null}}), "uncordon itself"),
    ] {
        old.may_not("PATCH", "/api/v1/nodes/node-1", &change, says);
    }
    let mut watch = old.curl("/api/v1/services?watch=1");
    let mut watch = Process::start(&mut watch, &cluster.dir().join("watch.log"));
    watch.wait_for("ADDED", 0);

    let at_first = AsNode::copy(cluster, first, &cluster.masters[0]);
    cluster.via(&cluster.masters[0]).kubectl("delete node node-1");
    assert_eq!(at_first.get("/api/v1/services"), 401);
    watch.wait();
    assert_eq!(old.get("/api/v1/services"), 401);
    twin.start(&["--join", &url, "--token", &token, "--node-name", "node-1"]);
    assert_eq!(old.get("/api/v1/services"), 401);
    assert_eq!(AsNode::copy(cluster, twin, second).get("/api/v1/services"), 200);
    // Ranges are given in turn, and this one is free for the machine that still has it on its bridge.
    assert_ne!(pod_range(cluster, "node-1"), range);
    first.power_off();
    first.start(&["--join", &url, "--token", &token, "--node-name", "back"]);
    assert_eq!(pod_range(cluster, "back"), range);
}

fn joining_again_does_not_undo_a_revocation(cluster: &Machines, machine: &Machine) {
    let (master, token) = (&cluster.masters[0], cluster.token(&[]));
    let old = AsNode::copy(cluster, machine, master);
    machine.terminate();
    cluster.kubectl("delete node node-1");
    let mistyped = token.replace(secret(&token), "0123456789abcdef");
    assert!(refusal(machine, &master.url(), &mistyped, &[]).contains("no longer the node"));
    assert!(machine.last_output().contains("is not known"), "{}", machine.last_output());
    machine.start(&["--join", &master.url(), "--token", &token]);
    assert_eq!(AsNode::copy(cluster, machine, master).get("/api"), 200);
    assert_eq!(old.get("/api"), 401);
}

/// Method: the membership is the last file of a join, so without it the join has not happened.
fn an_interrupted_join_is_repeated(cluster: &Machines, machine: &Machine) {
    let identity = || cluster.kubectl("get node node-1 -o jsonpath={.metadata.uid}{.spec.podCIDR}");
    let before = identity();
    machine.terminate();
    fs::remove_file(machine.data_dir().join("membership.json")).expect("it has joined");
    machine.start(&["--join", &cluster.masters[0].url(), "--token", &cluster.token(&[])]);
    assert_eq!(identity(), before);
}

#[test]
fn short_certificates_renew_without_a_restart_and_after_expiry() {
    if !tests::root("short_certificates_renew_without_a_restart_and_after_expiry") {
        return;
    }
    let cluster = Machines::up("renew", 1, 2, &["--cluster-signing-duration=12s"]);
    let [running, off] = &cluster.nodes[..] else { panic!("there are two nodes") };
    let pid = running.pid();
    off.terminate();
    let copy = |node| AsNode::copy(&cluster, node, &cluster.masters[0]);
    for old in [copy(running), copy(off)] {
        eventually("the certificate expires", || (old.get("/api") == 401).then_some(()));
    }
    off.start(&[]);
    for node in [running, off] {
        eventually("the new certificate is accepted", || {
            (copy(node).get("/api") == 200).then_some(())
        });
        let kubelet = format!("get --raw /api/v1/nodes/{}/proxy/healthz", node.name());
        eventually("the kubelet serves with its new certificate", || {
            cluster.try_kubectl(&kubelet).status.success().then_some(())
        });
    }
    assert_eq!(running.pid(), pid);
}
