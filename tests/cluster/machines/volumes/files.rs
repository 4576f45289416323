//! The kubelet's end of a copy, with this test in the place of a master.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::process::{Process, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use volume_files::limits::{PAUSE_DEFAULT, PAUSE_MAX};
use volume_files::remote::{Connection, PATH, PROTOCOL, Target};
use volume_files::{Error, ErrorKind, Summary};

use super::postgres::{self, Postgres};

/// A second pod on the database's volume, which a single failed probe would restart.
const PROBED: &str = "
apiVersion: v1
kind: Pod
metadata: {name: probed}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: db}}]
  containers:
  - name: web
    image: testbox:v1
    volumeMounts: [{name: data, mountPath: /data}]
    startupProbe: {httpGet: {port: 8080}, periodSeconds: 1, failureThreshold: 100}
    livenessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 4, failureThreshold: 1}
";
/// A pod with two volumes. Its hook fails if it runs twice at once, and hangs on demand.
const PAIR: &str = r#"
apiVersion: v1
kind: Pod
metadata:
  name: pair
  labels: {app: pair}
  annotations:
    volumes.orchestrator.local/hook-timeout: 1h
    volumes.orchestrator.local/hook-command: |
      [ "sh", "-ec", "[ ! -e /a/hang ] || sleep 3333; mkdir /a/busy /b/busy; sleep 1; rmdir /?/busy" ]
spec:
  volumes:
  - {name: a, persistentVolumeClaim: {claimName: a}}
  - {name: b, persistentVolumeClaim: {claimName: b}}
  containers:
  - name: idle
    image: postgres:test
    command: [sh, -c, sleep 9999]
    volumeMounts: [{name: a, mountPath: /a}, {name: b, mountPath: /b}]
"#;
/// Makes a file that nobody else can open for now.
const HOLD_LEASE: &str = "
import fcntl, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
file = open(sys.argv[1], 'w')
fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print('held', flush=True)
signal.pause()
";

#[test]
#[ignore = "suite volumes"]
fn a_database_is_copied_under_load_and_its_pods_are_always_thawed() {
    if !postgres::is_available("volumes::files") {
        return;
    }
    let cluster = Machines::up("volume-files", 1, 1, &[]);
    postgres::import(&cluster);
    let database = Postgres::create(&cluster, "db", "node-1");
    cluster.apply(PROBED);
    cluster.kubectl("wait --for=condition=Ready --timeout=60s pod/probed");
    let master = Master::new(&cluster);
    // With so many files, a pause looks only at those that may have changed.
    database.sh("mkdir /data/many; cd /data/many; touch $(seq 2000)");
    database.start_load();

    copies_open_with_their_sums(&master, &database);
    what_would_harm_a_volume_is_refused(&master);
    // A database at rest changes so little that the second round of a copy is its pause.
    let transactions = database.stop_load();
    database.sql("vacuum analyze; checkpoint");
    only_copies_of_the_same_pod_wait_for_each_other(&master);
    pods_are_thawed_whatever_ends_the_pause(&master, &cluster.nodes[0]);

    assert_eq!(database.check(), transactions);
    let probed = cluster.json("pod probed");
    assert_eq!(probed["status"]["containerStatuses"][0]["restartCount"], 0);
}

fn copies_open_with_their_sums(master: &Master<'_>, database: &Postgres) {
    let cluster = master.cluster;
    master.set_hook("echo dumped >/data/dump");
    for (claim, node) in [("near", "node-1"), ("far", "master-1")] {
        let (target, before) = (master.new_volume(claim, node), database.transactions());
        let summary = master.copy(node, &target).expect("it is copied");
        eprintln!("to {node}: {summary:?}");
        assert!(!summary.state.pause.is_zero());
        let copy = Postgres::on_claim(cluster, claim, claim);
        assert!(copy.check() >= before);
        assert_eq!(copy.sh("cat /data/dump"), "dumped");
        let refusal = master.copy(node, &target).expect_err("a pod uses it now");
        assert_eq!(refusal.kind, ErrorKind::InUse, "{refusal}");
        cluster.kubectl(&format!("delete deployment {claim}"));
    }
    master.set_hook("exit 3");
    let refusal = master.copy("node-1", &target("spare")).expect_err("the hook fails");
    assert!(refusal.message.contains("exited with 3"), "{refusal}");
    master.set_hook("true");
}

fn what_would_harm_a_volume_is_refused(master: &Master<'_>) {
    let connect = || master.connect("node-1", "").expect("it is upgraded");
    let status = master.runtime.block_on(connect().status(&master.directory)).expect("it answers");
    assert!(status.pods.len() == 2 && status.pods.contains(&"default/probed".into()), "{status:?}");
    for name in ["", "..", "../pods", "spare/db", ".bin"] {
        let source = master.runtime.block_on(connect().source(name, PAUSE_DEFAULT)).err();
        let sink = master.runtime.block_on(connect().sink(&target(name))).err();
        assert_eq!([source, sink].map(|it| it.map(|it| it.kind)), [Some(ErrorKind::Invalid); 2]);
    }
    let absent = master.runtime.block_on(connect().source("absent", PAUSE_DEFAULT)).err();
    assert_eq!(absent.map(|error| error.kind), Some(ErrorKind::NotFound));
    // She may use `nodes/proxy`, and is no master.
    master
        .cluster
        .kubectl("create clusterrolebinding jane --clusterrole=cluster-admin --user=jane");
    eventually("the kubelet refuses jane", || {
        let refusal = master.connect("node-1", "Impersonate-User: jane\r\n").err();
        refusal
            .expect("it is never upgraded")
            .contains("only the group system:masters")
            .then_some(())
    });
}

fn only_copies_of_the_same_pod_wait_for_each_other(master: &Master<'_>) {
    let cluster = master.cluster;
    let volumes = ["a", "b"].map(|claim| master.new_volume(claim, "node-1").directory);
    cluster.apply(PAIR);
    cluster.kubectl("wait --for=condition=Ready --timeout=60s pod/pair");
    let begin_copy = |directory: String| {
        let connection = master.connect("node-1", "").expect("it is upgraded");
        master.runtime.spawn(async move {
            let mut source = connection.source(&directory, PAUSE_DEFAULT).await?;
            source.list().await?;
            source.list().await
        })
    };

    let pause = StuckPause::begin(master, PAUSE_MAX);
    for copy in volumes.clone().map(begin_copy) {
        let listing = master.runtime.block_on(copy).expect("no panic").expect("it is copied");
        assert!(listing.state.is_some() && listing.find(b"busy").is_none(), "{listing:?}");
    }
    assert!(pause.pids.iter().all(|pid| is_frozen(*pid)), "the other pause has not ended");
    drop(pause);

    let hangs = || cluster.kubectl("exec pair -- busybox ps").contains("sleep 3333");
    cluster.kubectl("exec pair -- busybox touch /a/hang");
    let hanging = begin_copy(volumes[0].clone());
    eventually("the hook hangs", || hangs().then_some(()));
    master.copy("node-1", &target("spare")).expect("another pod's volume is copied");
    hanging.abort();
    eventually("the hook ends with its copy", || (!hangs()).then_some(()));
}

fn pods_are_thawed_whatever_ends_the_pause(master: &Master<'_>, node: &Machine) {
    // The bound, which is longer than the probe's timeout and period together.
    let pause = StuckPause::begin(master, Duration::from_secs(7));
    pause.wait_until_frozen(false);
    drop(pause);

    let pause = StuckPause::begin(master, PAUSE_MAX);
    pause.copy.abort();
    pause.wait_until_frozen(false);
    drop(pause);

    let pause = StuckPause::begin(master, Duration::from_secs(4));
    node.freeze();
    pause.wait_until_frozen(false);
    drop(pause);
    node.thaw();

    let pause = StuckPause::begin(master, PAUSE_MAX);
    node.kill();
    pause.wait_until_frozen(false);
    drop(pause);
    node.start(&[]);

    let pause = StuckPause::begin(master, PAUSE_MAX);
    kill(watchdog_of(node), Signal::SIGKILL).expect("it runs");
    node.kill();
    pause.wait_until_frozen(true);
    node.start(&[]);
    pause.wait_until_frozen(false);
}

fn watchdog_of(node: &Machine) -> Pid {
    let parent = format!("PPid:\t{}\n", node.pid().expect("it runs"));
    let mut processes = std::fs::read_dir("/proc").expect("it is readable").flatten();
    let found = processes.find(|process| {
        let read = |name| std::fs::read_to_string(process.path().join(name)).unwrap_or_default();
        read("status").contains(&parent) && read("cmdline").contains("\0shim\0thaw\0")
    });
    let name = found.expect("a pause has a watchdog").file_name();
    Pid::from_raw(name.to_string_lossy().parse().expect("a process id"))
}

/// A pause that cannot finish, because a changed file cannot be opened.
struct StuckPause {
    copy: JoinHandle<()>,
    /// A process of each of the volume's pods.
    pids: Vec<i32>,
    _lease: Process,
}

impl StuckPause {
    fn begin(master: &Master<'_>, bound: Duration) -> Self {
        let (cluster, runtime) = (master.cluster, &master.runtime);
        let pods = cluster.items("pods -l app!=near,app!=far,app!=pair");
        let uids = pods.iter().map(|pod| pod["metadata"]["uid"].as_str().expect("it has one"));
        let oldest = |uid| cluster.pids_of(uid).into_iter().min_by_key(|pid| start_time(*pid));
        let pids = Vec::from_iter(uids.map(|uid| oldest(uid).expect("the pod runs")));
        let connection = eventually("the node answers", || master.connect("node-1", "").ok());
        let mut source =
            runtime.block_on(connection.source(&master.directory, bound)).expect("opens");
        runtime.block_on(source.list()).expect("the first round is listed");

        let folder = tempfile::tempdir_in(cluster.dir()).expect("the folder is ours");
        let name = folder.path().file_name().expect("it has one");
        let mut hold = Command::new("python3");
        hold.args(["-c", HOLD_LEASE]).arg(master.path.join(name));
        let mut lease = Process::start(&mut hold, &folder.path().join("log"));
        lease.wait_for("held", 0);
        let copy = runtime.spawn(async move {
            eprintln!("the second round ended: {:?}", source.list().await.map(|it| it.state));
        });
        let pause = Self { copy, pids, _lease: lease };
        pause.wait_until_frozen(true);
        pause
    }

    fn wait_until_frozen(&self, expected: bool) {
        eventually(&format!("the pods are frozen: {expected}"), || {
            self.pids.iter().all(|pid| is_frozen(*pid) == expected).then_some(())
        });
    }
}

impl Drop for StuckPause {
    fn drop(&mut self) {
        self.copy.abort();
    }
}

fn start_time(pid: i32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let field = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(19));
    field.and_then(|ticks| ticks.parse().ok()).unwrap_or(u64::MAX)
}

fn is_frozen(pid: i32) -> bool {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("it has not ended");
    let file = match groups.lines().find_map(|line| line.split_once(":freezer:")) {
        Some((_, group)) => format!("freezer{group}/freezer.state"),
        None => format!(".{}/cgroup.events", groups.trim().trim_start_matches("0::")),
    };
    let state = std::fs::read_to_string(Path::new("/sys/fs/cgroup").join(file));
    state.expect("it has a freezer").lines().any(|line| matches!(line, "FROZEN" | "frozen 1"))
}

fn target(directory: &str) -> Target {
    Target { directory: directory.to_owned(), size: None }
}

/// The administrator, who reaches kubelets through `nodes/proxy`.
struct Master<'a> {
    cluster: &'a Machines,
    runtime: Runtime,
    tls: TlsConnector,
    /// Of the database's volume.
    path: PathBuf,
    directory: String,
}

impl<'a> Master<'a> {
    fn new(cluster: &'a Machines) -> Self {
        let config: Value = serde_json::from_str(&cluster.kubectl("config view --raw -o json"))
            .expect("kubectl prints JSON");
        let pem = |it: &Value| STANDARD.decode(it.as_str().expect("it is there")).expect("base64");
        let certificate = |it| CertificateDer::from_pem_slice(&pem(it)).expect("a certificate");
        let (user, mut roots) = (&config["users"][0]["user"], RootCertStore::empty());
        let ca = certificate(&config["clusters"][0]["cluster"]["certificate-authority-data"]);
        roots.add(ca).expect("an authority");
        let key = PrivateKeyDer::from_pem_slice(&pem(&user["client-key-data"])).expect("a key");
        #[expect(deprecated, reason = "ring is the only provider")]
        let tls = ClientConfig::builder().with_root_certificates(roots);
        let tls =
            tls.with_client_auth_cert(vec![certificate(&user["client-certificate-data"])], key);
        let tls = Arc::new(tls.expect("they match")).into();
        let (path, directory) = place_of(cluster, "db");
        Self { cluster, runtime: Runtime::new().expect("a runtime"), tls, path, directory }
    }

    /// The error is the whole refusal.
    fn connect(&self, node: &str, headers: &str) -> Result<Connection, String> {
        let (world, address) = (self.cluster.world.path(), self.cluster.masters[0].address());
        let connecting = std::thread::spawn(move || {
            setns(File::open(world)?, CloneFlags::CLONE_NEWNET)?;
            let socket = std::net::TcpStream::connect((address, 6443))?;
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true).map(|()| socket)
        });
        let socket = connecting.join().expect("no panic").expect("the master listens");
        let request = format!(
            "POST /api/v1/nodes/{node}/proxy{PATH} HTTP/1.1\r\nHost: master\r\n{headers}\
             Connection: Upgrade, x-from-master\r\nUpgrade: {PROTOCOL}\r\n\r\n"
        );
        let upgrading = async {
            let socket = tokio::net::TcpStream::from_std(socket)?;
            let mut stream =
                self.tls.connect(std::net::IpAddr::from(address).into(), socket).await?;
            stream.write_all(request.as_bytes()).await?;
            let mut answer = Vec::new();
            while !answer.ends_with(b"\r\n\r\n") {
                answer.push(stream.read_u8().await?);
            }
            if answer.starts_with(b"HTTP/1.1 101") {
                return Ok(Ok(Connection::new(Box::new(stream), node.to_owned())));
            }
            answer.reserve(4096);
            stream.read_buf(&mut answer).await?;
            std::io::Result::Ok(Err(String::from_utf8_lossy(&answer).into_owned()))
        };
        self.runtime.block_on(upgrading).expect("the master answers")
    }

    /// Copies the database's volume.
    fn copy(&self, node: &str, target: &Target) -> Result<Summary, Error> {
        let [from, to] =
            ["node-1", node].map(|node| self.connect(node, "").expect("it is upgraded"));
        self.runtime.block_on(async {
            if node == "node-1" {
                return from.copy_within(&self.directory, target, PAUSE_DEFAULT, &|_| {}).await;
            }
            let mut source = from.source(&self.directory, PAUSE_DEFAULT).await?;
            volume_files::copy(&mut *source, &mut *to.sink(target).await?, &|_| {}).await
        })
    }

    fn new_volume(&self, claim: &str, node: &str) -> Target {
        postgres::create_claim(self.cluster, claim, node);
        target(&place_of(self.cluster, claim).1)
    }

    /// Annotates the database's pod, and waits until its kubelet knows.
    fn set_hook(&self, command: &str) {
        let annotation = format!("volumes.orchestrator.local/hook-command={command}");
        let mut annotate = self.cluster.kubectl_command("annotate --overwrite pods -l app=db");
        tests::world::run(annotate.arg(annotation));
        eventually("the kubelet has the annotation", || {
            let pods = self.cluster.kubectl("get --raw /api/v1/nodes/node-1/proxy/pods");
            pods.contains(&format!("hook-command\":{}", json!(command))).then_some(())
        });
    }
}

/// The path and the name of a claim's directory, once it has one.
fn place_of(cluster: &Machines, claim: &str) -> (PathBuf, String) {
    let is_bound = |claim: &Value| claim["status"]["phase"] == "Bound";
    let claim = cluster.eventually_json(&format!("pvc {claim}"), "the claim is bound", is_bound);
    let volume = claim["spec"]["volumeName"].as_str().expect("it is bound");
    let path = cluster.kubectl(&format!("get pv {volume} -o jsonpath={{.spec.local.path}}"));
    (PathBuf::from(&path), path.rsplit('/').next().unwrap_or_default().to_owned())
}
