//! The whole node agent on an embedded store: pods from the registry to running containers.

mod agents;
mod configuration;
mod devices;
mod exits;
mod images;
mod lifecycle;
mod probes;
mod resources;
mod settings;
mod statuses;
mod volumes;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ::images::Sources;
use api::kinds::{CONFIG_MAP, NAMESPACE, NODE, POD, SERVICE_ACCOUNT};
use api::{Key, Object};
use kubelet::{Dns, ServerTls, ShutdownHandle, TeardownConfig, teardown};
use master_runtime::Context;
use node_host::cgroup;
use pki::{Names, Pki, Role};
use pod_network::NetworkConfig;
use registry::{self, Actor, Config, DeleteOptions, Registry, WriteOptions};
use serde_json::{Value, json};
use store_client::Store;
use tasks::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::{in_private_network, program};

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A store, a registry and a kubelet, alone in their network namespace.
struct Node {
    dir: tempfile::TempDir,
    store: Option<store::Node>,
    registry: Registry,
    context: Context,
    tasks: Tasks,
    pki: Pki,
    cgroup_root: String,
    kubelet: Option<(JoinHandle<()>, CancellationToken, ShutdownHandle)>,
    port: u16,
    rotated: kubelet::Rotated,
    /// For the next start of the kubelet.
    settings: kubelet::PodOptions,
}

impl Node {
    async fn start(name: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let mut config = store::config::Config::new("default", dir.path().join("store"));
        config.listen.client_urls =
            vec![store::config::urls::Url::parse("http://127.0.0.1:12379").expect("an address")];
        config.listen.peer_urls.clear();
        let store = store::Node::start(config).await.expect("the store starts");
        let client = Store::from_channel(store.connect());
        registry::claim(&client).await.expect("the store is empty");
        let config =
            Config { service_cidr: "10.96.0.0/12".parse().expect("a range"), ..Config::default() };
        let registry = Registry::new(client, config);
        let tasks = Tasks::new();
        let context = Context::new(registry.clone(), &tasks, &tasks);
        let names = Names {
            node: "node".into(),
            host: "node".into(),
            addresses: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
            api_service: IpAddr::V4(Ipv4Addr::new(10, 96, 0, 1)),
        };
        let pki = Pki::open(&dir.path().join("pki"), &names, &[], time::OffsetDateTime::now_utc())
            .expect("certificates are made");
        for namespace in ["default", "kube-node-lease"] {
            let object = Object::new(&NAMESPACE, &Key::cluster(namespace));
            registry
                .create(&actor(), &NAMESPACE, object, &WriteOptions::default())
                .await
                .expect("the namespace is new");
        }
        // What a controller gives to every namespace.
        let account = Object::new(&SERVICE_ACCOUNT, &Key::namespaced("default", "default"));
        let mut root = Object::new(&CONFIG_MAP, &Key::namespaced("default", "kube-root-ca.crt"));
        root.set("/data/ca.crt", pki.ca_pem.as_str());
        for (kind, object) in [(&SERVICE_ACCOUNT, account), (&CONFIG_MAP, root)] {
            registry.create(&actor(), kind, object, &WriteOptions::default()).await.expect("new");
        }
        let cgroup_root = format!("/orchestrator-test-{}-{name}", std::process::id());
        let mut node = Self {
            dir,
            store: Some(store),
            registry,
            context,
            tasks,
            pki,
            cgroup_root,
            kubelet: None,
            port: 0,
            rotated: kubelet::Rotated::default(),
            settings: kubelet::PodOptions::default(),
        };
        node.start_kubelet().await;
        node
    }

    async fn start_kubelet(&mut self) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        self.port = listener.local_addr().expect("bound").port();
        let server = self.pki.identity(Role::KubeletServer).expect("is there");
        let config = kubelet::Config {
            rotated: self.rotated.clone(),
            node_name: "node".into(),
            node_ip: tokio::sync::watch::channel(IpAddr::V4(Ipv4Addr::LOCALHOST).into()).1,
            external_ip: tokio::sync::watch::channel(None).1,
            data_dir: self.dir.path().to_owned(),
            log_dir: self.dir.path().join("logs"),
            cgroup_root: self.cgroup_root.clone(),
            claims_standard_paths: false,
            program: program().to_owned(),
            images: Sources::default(),
            network: network(),
            dns: Dns::default(),
            api_service: (Ipv4Addr::new(10, 96, 0, 1).into(), 443),
            pod_manifest_path: None,
            shutdown: kubelet::ShutdownGracePeriods::default(),
            node: kubelet::NodeOptions::default(),
            pods: self.settings.clone(),
            masters: None,
            routes: None,
            store_reserve: None,
            log_retention: pod_logs::archive::Retention::default(),
            log_sinks: pod_logs::sink::Options::default(),
            credentials: kubelet::CredentialStatus::default(),
            token_keys: self.pki.token_keys.clone(),
            tls: ServerTls {
                certificate: server.cert_pem,
                key: server.key_pem,
                client_ca: self.pki.ca_pem.clone(),
                admitted: BTreeSet::from(["kube-apiserver-kubelet-client".to_owned()]),
            },
        };
        let (stop, shutdown) = (CancellationToken::new(), ShutdownHandle::default());
        let running = kubelet::run(
            self.context.clone().into(),
            config,
            listener,
            stop.clone(),
            shutdown.clone(),
        );
        let handle = tokio::spawn(async move {
            running.await.expect("the kubelet runs");
        });
        self.kubelet = Some((handle, stop, shutdown));
    }

    /// As `kill -9` would: without any shutdown.
    async fn kill_kubelet(&mut self) {
        let (handle, _, _) = self.kubelet.take().expect("it runs");
        handle.abort();
        let _ = handle.await;
    }

    async fn stop_kubelet(&mut self, stop_pods: bool) {
        let (handle, stop, shutdown) = self.kubelet.take().expect("it runs");
        if stop_pods {
            shutdown.stop_pods();
        }
        stop.cancel();
        handle.await.expect("it ends well");
    }

    async fn create(&self, name: &str, spec: Value) {
        let mut spec = spec;
        spec["nodeName"] = "node".into();
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "default", "labels": {"app": name}},
            "spec": spec,
        });
        let pod = Object::from_value(pod).expect("an object");
        self.registry
            .create(&actor(), &POD, pod, &WriteOptions::default())
            .await
            .unwrap_or_else(|error| panic!("{name}: {error}"));
    }

    async fn pod(&self, name: &str) -> Object {
        self.registry.get(&POD, &Key::namespaced("default", name)).await.expect("is there")
    }

    async fn wait(&self, name: &str, what: &str, holds: impl Fn(&Object) -> bool) -> Object {
        let begun = Instant::now();
        loop {
            let pod = self.pod(name).await;
            if holds(&pod) {
                return pod;
            }
            assert!(begun.elapsed() < WAIT_TIMEOUT, "{name} is not {what}: {:#}", pod.as_value());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn running(&self, name: &str) -> Object {
        self.wait(name, "running", |pod| pod.text("/status/phase") == Some("Running")).await
    }

    async fn delete(&self, name: &str) {
        let key = Key::namespaced("default", name);
        let options = DeleteOptions::default();
        self.registry.delete(&actor(), &POD, &key, &options).await.expect("may be deleted");
    }

    async fn gone(&self, name: &str) {
        let key = Key::namespaced("default", name);
        let begun = Instant::now();
        while let Ok(pod) = self.registry.get(&POD, &key).await {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "{name} does not go: {:#}", pod.as_value());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// A pod's log, as the apiserver would fetch it.
    async fn logs(&self, path: &str) -> (u16, String) {
        let identity = self.pki.identity(Role::ApiserverKubeletClient).expect("is there");
        get(self.port, &self.pki, &identity.cert_pem, &identity.key_pem, path).await
    }

    /// Waits until a log contains `text`.
    async fn logged(&self, path: &str, text: &str) {
        let begun = Instant::now();
        while !self.logs(path).await.1.contains(text) {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "no {text:?} in {path}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Deletes every pod, and checks that nothing is left.
    async fn end(mut self) {
        if let Some((handle, stop, _)) = self.kubelet.take() {
            stop.cancel();
            let _ = handle.await;
        }
        let left = teardown(&TeardownConfig {
            data_dir: self.dir.path().to_owned(),
            log_dir: self.dir.path().join("logs"),
            cgroup_root: self.cgroup_root.clone(),
            bridge: network().bridge,
        })
        .await;
        assert!(left.is_empty(), "{left:?}");
        self.tasks.stop();
        let _ = self.tasks.wait(Duration::from_secs(5)).await;
        self.store.take().expect("it runs until here").shutdown().await;
        assert!(cgroup::child_names(&self.cgroup_root).is_empty());
        let links = std::fs::read_to_string("/proc/thread-self/net/dev").expect("lists links");
        let names: Vec<&str> =
            links.lines().filter_map(|line| Some(line.split_once(':')?.0.trim())).collect();
        assert!(
            !names.iter().any(|name| name.starts_with("ve") || *name == network().bridge),
            "{names:?}"
        );
        let here = self.dir.path().to_string_lossy().into_owned();
        for process in std::fs::read_dir("/proc").expect("lists").flatten() {
            let command = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
            let command = String::from_utf8_lossy(&command).into_owned();
            assert!(!command.contains(&here), "a process is left: {command:?}");
        }
    }
}

impl Drop for Node {
    /// A test that failed half way must not leave its pods running either.
    fn drop(&mut self) {
        let pods = std::fs::read_dir(self.dir.path().join("pods")).into_iter().flatten().flatten();
        for pod in pods {
            let state = std::fs::read(pod.path().join("state.json")).unwrap_or_default();
            let state: Value = serde_json::from_slice(&state).unwrap_or_default();
            let shim = state["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
            if let Some(shim) = shim.filter(|pid| *pid > 1) {
                let shim = nix::unistd::Pid::from_raw(shim);
                let _ = nix::sys::signal::kill(shim, nix::sys::signal::Signal::SIGKILL);
            }
        }
        let _ = cgroup::kill_all(&self.cgroup_root, Duration::from_secs(5));
        let _ = cgroup::remove(&self.cgroup_root);
        let _ = cgroup::remove(&format!("{}-shims", self.cgroup_root));
    }
}

fn network() -> NetworkConfig {
    NetworkConfig {
        cluster_cidr: "10.244.0.0/16".parse().expect("a range"),
        pod_cidr: "10.244.0.0/24".parse().expect("a range"),
        bridge: "orch-test".into(),
        owner: "the test".into(),
        metric: u32::MAX,
        mtu: None,
        no_firewall_rules: false,
        resolv_conf: None,
        mesh: None,
        cni: None,
        chain: None,
    }
}

fn actor() -> Actor {
    Actor::new("test", &["system:masters"])
}

fn testbox(name: &str, args: &[&str]) -> Value {
    json!({"name": name, "image": "testbox:v1", "args": args})
}

async fn connect_tls(port: u16, pki: &Pki, cert: &str, key: &str) -> TlsStream<TcpStream> {
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
    let mut roots = rustls::RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pki.ca_pem.as_bytes()) {
        roots.add(root.expect("a certificate")).expect("is a CA");
    }
    let chain: Vec<_> = CertificateDer::pem_slice_iter(cert.as_bytes())
        .collect::<Result<_, _>>()
        .expect("certificates");
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
    let provider = base::tls::provider();
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .expect("fits");
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("listens");
    let name = ServerName::try_from("127.0.0.1").expect("an address").to_owned();
    connector.connect(name, stream).await.expect("a handshake")
}

async fn get(port: u16, pki: &Pki, cert: &str, key: &str, path: &str) -> (u16, String) {
    let mut stream = connect_tls(port, pki, cert, key).await;
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sends");
    let mut answer = Vec::new();
    // The peer may close without a TLS `close_notify`; the bytes received count.
    let _ = stream.read_to_end(&mut answer).await;
    let text = String::from_utf8_lossy(&answer).into_owned();
    let code = text.get(9..12).and_then(|code| code.parse().ok()).unwrap_or(0);
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body).to_owned();
    (code, body)
}

fn container<'a>(pod: &'a Object, pointer: &str) -> &'a Value {
    pod.get(&format!("/status/containerStatuses/0{pointer}")).unwrap_or(&Value::Null)
}

/// The digits of the first container's `containerID`, which name its cgroup.
fn container_digits(pod: &Object) -> &str {
    let id = container(pod, "/containerID").as_str().expect("it was started");
    id.split_once("://").expect("it names the runtime").1
}

fn pid_of(node: &Node, pod: &Object) -> i32 {
    let path: PathBuf = node.dir.path().join("pods").join(pod.uid()).join("state.json");
    let state: Value =
        serde_json::from_slice(&std::fs::read(path).expect("a state")).expect("is JSON");
    let containers = state["containers"].as_object().expect("containers");
    let running = containers.values().find(|one| one["phase"]["phase"] == "running");
    let pid = running.and_then(|one| one["pid"].as_i64()).expect("one runs");
    i32::try_from(pid).expect("a pid")
}
