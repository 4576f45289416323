//! One shim driven by hand: output, limits, isolation, adoption, orphans, the network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use images::{ImageStore, Reference};
use k8s_openapi::api::core::v1::PodSpec;
use node_host::cgroup;
use orchestrator::kubelet::network::{Network, NetworkConfig};
use pod_spec::oci::{self, Host, Qos, SpecInput};
use pod_spec::user;
use serde_json::{Value, json};
use shim::{ContainerPhase, Sandbox, Shim, StartRequest, State};

use crate::{in_private_network, program};

/// One pod directory with its shim; everything is killed and removed when it is dropped.
pub(crate) struct Pod {
    dir: tempfile::TempDir,
    images: ImageStore,
    pub(crate) cgroup: String,
    pub(crate) shim: Shim,
}

impl Pod {
    pub(crate) async fn start(name: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let images = ImageStore::open(dir.path().join("images")).expect("the store opens");
        let cgroup = format!("/orchestrator-test-{}-shim-{name}", std::process::id());
        let shim = Shim::at(dir.path().join("pod"));
        let sysctls = BTreeMap::from([("kernel.shm_rmid_forced".into(), "1".into())]);
        let sandbox = Sandbox { hostname: name.to_owned(), sysctls, ..Sandbox::default() };
        shim.spawn(program(), &sandbox).await.expect("the shim answers");
        Self { dir, images, cgroup, shim }
    }

    /// How many processes a pod of one container has. A start does not wait for the exit of
    /// libcontainer's intermediate process, which is in the cgroup too.
    async fn settled_processes(&self) -> usize {
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            let count = cgroup::processes(&self.cgroup).len();
            if count <= 1 || Instant::now() > deadline {
                return count;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn request(&self, id: &str, container: Value) -> StartRequest {
        let spec: PodSpec =
            serde_json::from_value(json!({"containers": [container]})).expect("a spec");
        let reference = Reference::parse("testbox:v1").expect("a name");
        let image = self.images.find(&reference).expect("readable").expect("built in");
        let config = self.images.config(&image).expect("readable");
        let cgroup = format!("{}/{id}", self.cgroup);
        let pid = "/proc/self/status";
        let status = std::fs::read_to_string(pid).expect("own status");
        let (spec_json, seccomp) = oci::build(&SpecInput {
            spec: &spec,
            container: &spec.containers[0],
            image: &config,
            environment: &[],
            user: &user::resolve(&spec, &spec.containers[0], "", None, None).expect("an identity"),
            binds: &[],
            shm: self.path("pod/shm"),
            hostname: "h",
            pids_of: None,
            cgroup: &cgroup,
            qos: Qos::of(&spec),
            host: &Host {
                cgroup_v2: cgroup::is_v2(),
                capabilities: effective(&status),
                oom_score_floor: 0,
                memory: 1 << 30,
            },
        })
        .expect("builds");
        StartRequest {
            id: id.to_owned(),
            name: id.to_owned(),
            attempt: 0,
            image: "testbox:v1".into(),
            image_id: image.manifest.clone(),
            spec: spec_json,
            layers_dir: self.images.layers_dir(),
            layers: self.images.layer_names(&image),
            volume_use_files: Vec::new(),
            use_file: self.images.use_file(&image),
            log: self.path(&format!("logs/{id}.log")),
            cgroup,
            seccomp,
            host_devices: oci::is_privileged(&spec.containers[0]),
            stdin: spec.containers[0].stdin == Some(true),
            stdin_once: spec.containers[0].stdin_once == Some(true),
        }
    }

    async fn run(&self, id: &str, container: Value) -> ContainerPhase {
        self.shim.start(self.request(id, container)).await.expect("starts");
        self.ended(id).await
    }

    pub(crate) async fn ended(&self, id: &str) -> ContainerPhase {
        let over = |state: &State| {
            state.containers.get(id).is_some_and(|container| {
                !matches!(container.phase, ContainerPhase::Running | ContainerPhase::Starting)
            })
        };
        let mut watch = self.shim.watch().await.expect("the shim answers");
        let wait = async {
            loop {
                let state = watch.next().await.expect("the shim lives");
                if over(&state) {
                    return state.containers[id].phase.clone();
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(30), wait).await.expect("it ends in time")
    }

    /// The text of the log, CRI headers taken off.
    pub(crate) fn output(&self, id: &str) -> String {
        let text = std::fs::read_to_string(self.path(&format!("logs/{id}.log"))).expect("a log");
        text.lines()
            .map(|line| line.splitn(4, ' ').nth(3).unwrap_or("").to_owned() + "\n")
            .collect()
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        let shim = std::fs::read(self.path("pod/state.json"))
            .ok()
            .and_then(|text| serde_json::from_slice::<State>(&text).ok())
            .map_or(0, |state| state.pid);
        if shim > 1 && Path::new(&format!("/proc/{shim}")).exists() {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(shim),
                nix::sys::signal::Signal::SIGKILL,
            );
        }
        let _ = cgroup::kill_all(&self.cgroup, Duration::from_secs(5));
        let _ = cgroup::remove(&self.cgroup);
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let dir = self.dir.path().to_string_lossy().into_owned();
        assert!(!mounts.contains(&dir), "mounts are left below {dir}");
    }
}

fn effective(status: &str) -> BTreeSet<String> {
    node_host::machine::capabilities(status)
}

#[test]
fn output_and_exit_codes_come_through() {
    in_private_network(|| async {
        let pod = Pod::start("output").await;
        let phase = pod
            .run("a", json!({"name": "a", "args": ["cat", "/etc/passwd", "then", "exit", "7"]}))
            .await;
        assert!(
            matches!(phase, ContainerPhase::Exited { code: 7, signal: 0, oom: false, .. }),
            "{phase:?}"
        );
        assert!(pod.output("a").contains("nobody:x:65534"), "{}", pod.output("a"));
        let failed =
            pod.shim.start(pod.request("b", json!({"name": "b", "command": ["/nope"]}))).await;
        let message = failed.expect_err("there is no such program").to_string();
        assert!(message.contains("/nope"), "{message}");
        let state = pod.shim.state().await.expect("answers");
        assert!(matches!(state.containers["b"].phase, ContainerPhase::Failed { .. }));
        pod.shim.shutdown().await.expect("nothing runs");
    });
}

#[test]
fn a_failed_mount_tells_its_cause_every_time_and_can_be_tried_again() {
    in_private_network(|| async {
        let pod = Pod::start("mount").await;
        let container = json!({"name": "a", "args": ["exit", "0"]});
        let mut request = pod.request("a", container.clone());
        request.layers.push(request.layers[0].clone());
        for _ in 0..2 {
            let refused = pod.shim.start(request.clone()).await.expect_err("a layer repeats");
            assert!(refused.to_string().contains("ELOOP"), "{refused}");
        }
        assert!(matches!(pod.run("a", container).await, ContainerPhase::Exited { code: 0, .. }));
    });
}

#[test]
fn long_lines_and_much_output_are_kept_in_order() {
    in_private_network(|| async {
        let pod = Pod::start("logs").await;
        pod.run("a", json!({"name": "a", "args": ["logs", "3", "0", "40000"]})).await;
        let log = std::fs::read_to_string(pod.path("logs/a.log")).expect("a log");
        let tags: String = log.lines().filter_map(|line| line.split(' ').nth(2)).collect();
        assert_eq!(tags, "PPFPPFPPF");
        pod.run("b", json!({"name": "b", "args": ["logs", "20000", "0", "60"]})).await;
        let lines: Vec<String> = pod.output("b").lines().map(str::to_owned).collect();
        assert_eq!(lines.len(), 20000);
        assert!(lines.iter().enumerate().all(|(n, line)| line.starts_with(&format!("line {n} "))));
    });
}

#[test]
fn limits_bite() {
    in_private_network(|| async {
        let pod = Pod::start("limits").await;
        let phase = pod
            .run(
                "a",
                json!({"name": "a", "args": ["eat", "200"],
                       "resources": {"limits": {"memory": "32Mi"}}}),
            )
            .await;
        assert!(matches!(phase, ContainerPhase::Exited { code: 137, oom: true, .. }), "{phase:?}");
        pod.run(
            "b",
            json!({"name": "b", "args": ["burn", "2"], "resources": {"limits": {"cpu": "200m"}}}),
        )
        .await;
        let output = pod.output("b");
        let used: u64 = output
            .trim()
            .strip_prefix("cpu ")
            .and_then(|rest| rest.strip_suffix(" ms"))
            .and_then(|ms| ms.parse().ok())
            .expect("it prints its CPU time");
        assert!(used < 700, "used {used} ms of 2000 at a limit of 20 %");

        let limits = json!({"limits": {"memory": "32Mi"}});
        let container = json!({"name": "c", "args": ["sleep", "600"], "resources": limits});
        pod.shim.start(pod.request("c", container)).await.expect("starts");
        no_memory_is_swapped_out(&format!("{}/c", pod.cgroup));
    });
}

/// Where the kernel counts swap, a limit is for memory alone; on v2 it ends a container as a whole.
fn no_memory_is_swapped_out(cgroup: &str) {
    let (mount, settings) = match cgroup::is_v2() {
        true => ("", [("memory.swap.max", "0"), ("memory.oom.group", "1")]),
        false => {
            ("/memory", [("memory.swappiness", "0"), ("memory.memsw.limit_in_bytes", "33554432")])
        }
    };
    for (name, value) in settings {
        let file = PathBuf::from(format!("/sys/fs/cgroup{mount}{cgroup}/{name}"));
        assert!(file.parent().is_some_and(Path::exists), "{cgroup} has no memory controller");
        if let Ok(text) = std::fs::read_to_string(&file) {
            assert_eq!(text.trim(), value, "{name}");
        }
    }
}

#[test]
fn isolation_is_what_the_spec_says() {
    in_private_network(|| async {
        let pod = Pod::start("isolated").await;
        pod.run(
            "a",
            json!({"name": "a", "args": ["id", "then", "cat", "/proc/sys/kernel/hostname",
                                         "/proc/sys/kernel/shm_rmid_forced",
                                         "/proc/sys/net/ipv4/ip_unprivileged_port_start"],
                   "securityContext": {
                       "capabilities": {"drop": ["ALL"], "add": ["CHOWN"]},
                       "seccompProfile": {"type": "RuntimeDefault"}}}),
        )
        .await;
        let output = pod.output("a");
        assert!(output.contains("CapEff: 0000000000000001"), "{output}");
        assert!(output.contains("CapBnd: 0000000000000001"), "{output}");
        assert!(output.contains("Seccomp: 2") && output.contains("NoNewPrivs: 0"), "{output}");
        assert!(output.ends_with("isolated\n1\n0\n"), "{output}");
        let phase = pod
            .run(
                "b",
                json!({"name": "b", "args": ["id", "then", "write", "/x", "y"],
                       "securityContext": {
                           "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false,
                           "seccompProfile": {"type": "RuntimeDefault"}}}),
            )
            .await;
        let output = pod.output("b");
        assert!(matches!(phase, ContainerPhase::Exited { code: 1, .. }), "{phase:?} {output}");
        assert!(output.contains("NoNewPrivs: 1"), "{output}");
        assert!(output.to_lowercase().contains("read-only"), "{output}");
    });
}

#[test]
fn a_privileged_container_has_the_nodes_devices_and_may_change_settings() {
    in_private_network(|| async {
        let pod = Pod::start("privileged").await;
        let args = ["write", "/proc/sys/net/ipv4/ip_default_ttl", "61", "then", "sleep", "600"];
        let plain = json!({"name": "a", "args": args, "resources": {"limits": {"memory": "32Mi"}}});
        assert!(matches!(pod.run("a", plain).await, ContainerPhase::Exited { code: 1, .. }));
        let container = json!({"name": "b", "args": args, "securityContext": {"privileged": true}});
        pod.shim.start(pod.request("b", container)).await.expect("starts");
        let state = pod.shim.state().await.expect("answers");
        assert_eq!(state.containers["b"].phase, ContainerPhase::Running);
        let inside = format!("/proc/{}/root/dev", state.containers["b"].pid);
        let names = |directory: &str| -> BTreeSet<String> {
            let entries = std::fs::read_dir(directory).expect("lists").flatten();
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
        };
        let node = names("/dev");
        for name in ["kmsg", "loop-control", "fuse", "kvm"].iter().filter(|n| node.contains(**n)) {
            assert!(names(&inside).contains(*name), "{name} is missing in {:?}", names(&inside));
        }
    });
}

#[test]
fn a_program_of_another_user_owns_its_output_and_keeps_no_group_of_root() {
    in_private_network(|| async {
        let pod = Pod::start("user").await;
        let args = ["id", "then", "write", "/dev/stdout", "again"];
        let own = json!({"runAsUser": 1000, "runAsGroup": 1001});
        let phase = pod.run("a", json!({"name": "a", "args": args, "securityContext": own})).await;
        let output = pod.output("a");
        assert!(matches!(phase, ContainerPhase::Exited { code: 0, .. }), "{phase:?} {output}");
        assert!(output.contains("Groups: 1001\n") && output.contains("again"), "{output}");

        // A program that only its owner may run is run by its owner.
        let mut request = pod
            .request("b", json!({"name": "b", "command": ["/own", "id"], "securityContext": own}));
        let program = pod.path("own");
        let layer = request.layers_dir.join(&request.layers[0]);
        std::fs::copy(layer.join("bin/testbox"), &program).expect("copies");
        let only_owner = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        std::fs::set_permissions(&program, only_owner).expect("is root's");
        std::os::unix::fs::chown(&program, Some(1000), Some(1001)).expect("is root's");
        request.spec["mounts"].as_array_mut().expect("a list").push(json!({
            "destination": "/own", "type": "bind", "source": program, "options": ["bind"],
        }));
        pod.shim.start(request).await.expect("its owner may run it");
        assert!(matches!(pod.ended("b").await, ContainerPhase::Exited { code: 0, .. }));
    });
}

#[test]
fn a_shim_outlives_its_client_and_its_death_is_cleaned_up_by_cgroup() {
    in_private_network(|| async {
        let pod = Pod::start("adopt").await;
        pod.shim
            .start(pod.request("a", json!({"name": "a", "args": ["id", "then", "sleep", "600"]})))
            .await
            .expect("starts");
        // A new client, as a new kubelet would be, knows only the directory.
        let adopted = Shim::at(pod.path("pod"));
        let state = adopted.state().await.expect("answers");
        assert_eq!(state.containers["a"].phase, ContainerPhase::Running);
        assert_eq!(pod.settled_processes().await, 1);
        // The first process of a pid namespace gets no signal before it has a handler for it.
        while pod.output("a").is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        adopted.signal("a", 15).await.expect("is sent");
        assert!(matches!(pod.ended("a").await, ContainerPhase::Exited { code: 143, .. }));

        adopted
            .start(pod.request("b", json!({"name": "b", "args": ["sleep", "600"]})))
            .await
            .expect("starts");
        let pid = adopted.state().await.expect("answers").pid;
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)
            .expect("it runs");
        while adopted.state().await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(pod.settled_processes().await, 1, "the container is an orphan now");
        cgroup::kill_all(&pod.cgroup, Duration::from_secs(5)).expect("it dies");
        cgroup::remove(&pod.cgroup).expect("goes");
        let sandbox = Sandbox { hostname: "adopt".into(), ..Sandbox::default() };
        adopted.spawn(program(), &sandbox).await.expect("a new shim takes over");
        let state = adopted.state().await.expect("answers");
        assert!(matches!(state.containers["b"].phase, ContainerPhase::Lost { .. }));
        assert!(matches!(state.containers["a"].phase, ContainerPhase::Exited { code: 143, .. }));
        adopted.shutdown().await.expect("nothing runs");
    });
}

#[test]
fn a_pod_is_reachable_by_its_address_and_unheld_addresses_are_refused() {
    in_private_network(|| async {
        let pod = Pod::start("net").await;
        let config = NetworkConfig {
            cluster_cidr: "10.77.0.0/16".parse().expect("a range"),
            pod_cidr: "10.77.0.0/24".parse().expect("a range"),
            bridge: "orch-test".into(),
            owner: "the test".into(),
            metric: u32::MAX,
        };
        let network = Network::open(config, &pod.path("addresses.json")).await.expect("opens");
        let shim = pod.shim.state().await.expect("answers").pid;
        let netns = std::fs::File::open(format!("/proc/{shim}/ns/net")).expect("the pod's network");
        let started = Instant::now();
        let address = network.attach("0000-aaaa", netns.into()).await.expect("attaches");
        eprintln!("attach took {:?}", started.elapsed());
        pod.shim
            .start(pod.request("a", json!({"name": "a", "args": ["http", "8080"]})))
            .await
            .expect("starts");
        let mut answer = String::new();
        for _ in 0..200 {
            if let Ok(mut stream) = tokio::net::TcpStream::connect((address, 8080)).await {
                use tokio::io::{AsyncReadExt, AsyncWriteExt};
                stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("sends");
                stream.read_to_string(&mut answer).await.expect("reads");
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(answer.ends_with("h v1\n"), "{answer:?}");
        let stray = tokio::net::TcpStream::connect(("10.77.9.9", 80)).await;
        let kind = stray.expect_err("nobody holds it").kind();
        assert_eq!(kind, std::io::ErrorKind::HostUnreachable);
        network.detach("0000-aaaa").await.expect("detaches");
        pod_network::remove("orch-test", &[]).await.expect("removes");
    });
}

#[test]
fn starting_is_fast() {
    in_private_network(|| async {
        let pod = Pod::start("fast").await;
        let mut times = Vec::new();
        for round in 0..10 {
            let request =
                pod.request(&format!("c{round}"), json!({"name": "c", "args": ["sleep", "600"]}));
            let started = Instant::now();
            pod.shim.start(request).await.expect("starts");
            times.push(started.elapsed());
        }
        times.sort();
        eprintln!("container start: p50 {:?}, max {:?}", times[5], times[9]);
        // Generous: it guards against steps that wait, not against a busy machine.
        assert!(times[5] < Duration::from_secs(1), "{times:?}");
    });
}
