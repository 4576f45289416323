//! Containers that touch the node: its `/dev`, nested cgroups, lost sessions, and failed starts.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use node_host::cgroup;
use serde_json::json;
use shim::{ExecRequest, Session, StartRequest};

use crate::in_private_network;
use crate::shim::Pod;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives this thread and its shims a stand-in for `/dev`, so that no fault reaches the machine's.
fn stand_in_for_dev() {
    unshare(CloneFlags::CLONE_NEWNS).expect("root may");
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).expect("is a mount");
    for (path, kind) in [("/dev", "tmpfs"), ("/dev/pts", "devpts"), ("/dev/shm", "tmpfs")] {
        std::fs::create_dir_all(path).expect("is made");
        mount(Some(kind), path, Some(kind), MsFlags::empty(), None::<&str>).expect("mounts");
    }
    std::fs::create_dir("/dev/net").expect("is new");
    let devices =
        [("null", 1, 3), ("urandom", 1, 9), ("ptmx", 5, 2), ("stick", 1, 5), ("net/tun", 1, 5)];
    for (name, major, minor) in devices {
        let (path, mode) = (Path::new("/dev").join(name), Mode::from_bits_truncate(0o666));
        mknod(&path, SFlag::S_IFCHR, mode, makedev(major, minor)).expect("is new");
    }
}

fn identity(path: &Path) -> (u64, u64) {
    let found = path.symlink_metadata().expect("is there");
    (found.dev(), found.ino())
}

fn listing(directory: &Path) -> BTreeMap<String, (u64, u64)> {
    let entries = std::fs::read_dir(directory).expect("lists").flatten();
    entries
        .map(|entry| (entry.file_name().to_string_lossy().into_owned(), identity(&entry.path())))
        .collect()
}

/// A privileged container that sleeps. A bind is its source, destination and access.
fn sleeper(pod: &Pod, id: &str, binds: &[(&str, &str, &str)]) -> StartRequest {
    let container =
        json!({"name": id, "args": ["sleep", "600"], "securityContext": {"privileged": true}});
    let mut request = pod.request(id, container);
    for (source, destination, access) in binds {
        request.spec["mounts"].as_array_mut().expect("a list").push(json!({
            "type": "bind", "source": source, "destination": destination,
            "options": ["rbind", access],
        }));
    }
    request
}

/// Starts a container, and returns the path of its root.
async fn start(pod: &Pod, request: StartRequest) -> PathBuf {
    let id = request.id.clone();
    pod.shim.start(request).await.expect("starts");
    let pid = pod.shim.state().await.expect("answers").containers[&id].pid;
    format!("/proc/{pid}/root").into()
}

async fn fails_with(pod: &Pod, request: StartRequest, expected: &str) {
    let message = pod.shim.start(request).await.expect_err("cannot start").to_string();
    assert!(message.contains(expected), "{message}");
}

async fn open(pod: &Pod, words: &[&str], tty: bool) -> Session {
    let command = words.iter().map(|word| (*word).to_owned()).collect();
    let request = ExecRequest { id: "a".into(), command, tty, size: None };
    pod.shim.open_exec(request).await.expect("runs")
}

async fn probe(pod: &Pod) {
    let command = ["testbox", "exit", "0"].map(str::to_owned);
    assert_eq!(pod.shim.exec("a", &command, WAIT_TIMEOUT).await.expect("runs").code, 0);
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn the_nodes_dev_is_mounted_and_never_changed() {
    in_private_network(|| async {
        stand_in_for_dev();
        let (pod, before) = (Pod::start("dev").await, listing(Path::new("/dev")));
        let dir = tempfile::tempdir().expect("a directory for the test");
        let volume = dir.path().to_str().expect("is text");
        symlink("/dev", dir.path().join("link")).expect("is new");
        let (dev, host) = (("/dev", "/dev", "rw"), ("/dev", "/host", "rw"));

        // With a shared root the two are peers, so `/host` shows what would propagate to the node.
        let mut request = sleeper(
            &pod,
            "a",
            &[dev, host, ("/dev/null", "/dev/termination-log", "rw"), (volume, "/dev/net", "rw")],
        );
        request.spec["linux"]["rootfsPropagation"] = "shared".into();
        request.spec["process"]["terminal"] = true.into();
        let root = start(&pod, request).await;
        assert_eq!(identity(&root.join("dev/ptmx")), before["ptmx"]);
        assert_eq!(identity(&root.join("dev/net")), identity(dir.path()));
        assert_eq!(listing(&root.join("host")), before);
        let mut session = open(&pod, &["testbox", "tty"], true).await;
        assert_eq!(session.exit.code().await.expect("ends"), 0);

        let by_link = [(volume, "/data", "rw"), ("/dev", "/data/link", "ro")];
        let root = start(&pod, sleeper(&pod, "b", &by_link)).await;
        assert_eq!(listing(&root.join("dev")), before);

        let refusal = "/host/new: not in the node's /dev";
        fails_with(&pod, sleeper(&pod, "c", &[host, (volume, "/host/new", "rw")]), refusal).await;
        let mut request = sleeper(&pod, "d", &[host]);
        request.spec["process"]["cwd"] = "/host/new".into();
        fails_with(&pod, request, refusal).await;
        assert_eq!(listing(Path::new("/dev")), before);
    });
}

#[test]
fn an_images_link_at_dev_leads_to_no_folder_of_the_node() {
    in_private_network(|| async {
        stand_in_for_dev();
        let pod = Pod::start("dev-link").await;
        let outside = tempfile::tempdir().expect("a directory for the test");
        let mut request = sleeper(&pod, "a", &[]);
        let layer = request.layers_dir.join("with-link");
        std::fs::create_dir_all(layer.join(outside.path().strip_prefix("/").expect("is absolute")))
            .expect("is new");
        symlink(outside.path(), layer.join("dev")).expect("is new");
        request.layers.insert(0, "with-link".into());
        assert!(start(&pod, request).await.join("dev/null").exists());
        assert!(listing(outside.path()).is_empty());
    });
}

#[test]
fn volumes_and_the_terminal_take_the_place_of_devices() {
    in_private_network(|| async {
        stand_in_for_dev();
        let pod = Pod::start("device-volumes").await;
        let binds = [
            ("/dev/stick", "/dev/stick", "rw"),
            ("/dev/net", "/dev/net", "ro"),
            ("/dev/urandom", "/dev/random", "rw"),
            ("/dev/null", "/dev/stdout", "rw"),
        ];
        let mut request = sleeper(&pod, "a", &binds);
        request.spec["process"]["terminal"] = true.into();
        let root = start(&pod, request).await;
        for (source, destination, _) in binds {
            assert_eq!(identity(&root.join(&destination[1..])), identity(Path::new(source)));
        }
        assert_eq!(identity(&root.join("dev/console")), identity(&root.join("dev/pts/0")));
    });
}

#[test]
fn a_failed_start_names_the_path_and_the_cause() {
    in_private_network(|| async {
        let pod = Pod::start("causes").await;
        let dir = tempfile::tempdir().expect("a directory for the test");
        let folder = dir.path().to_str().expect("is text");
        let (file, absent) = (format!("{folder}/file"), format!("{folder}/absent"));
        std::fs::write(&file, "").expect("is new");
        for (id, bind, expected) in [
            ("a", (file.as_str(), "/tmp", "rw"), "/tmp: is a directory"),
            ("b", (folder, "/etc/passwd", "rw"), "/etc/passwd: not a directory"),
            ("c", (folder, "/data/in/side", "rw"), "/data/in: read-only file system"),
            ("d", (absent.as_str(), "/x", "rw"), "at \"/x\": no such file or directory"),
            ("e", (folder, "/", "rw"), "cannot replace the root"),
            ("f", (folder, "/x", "quick"), "the option quick is not supported"),
        ] {
            fails_with(&pod, sleeper(&pod, id, &[(folder, "/data", "ro"), bind]), expected).await;
        }
        let tiny = json!({"name": "g", "resources": {"limits": {"memory": "16Ki"}}});
        fails_with(&pod, pod.request("g", tiny), "memory limit too low").await;
    });
}

#[test]
#[ignore = "needs cgroup v2, which `tests/run --only cgroup2` boots"]
fn an_exec_joins_a_nested_cgroup_on_v2() {
    in_private_network(|| async {
        if !cgroup::is_v2() {
            return tests::skip("an_exec_joins_a_nested_cgroup_on_v2", "needs cgroup v2");
        }
        let pod = Pod::start("nested").await;
        start(&pod, sleeper(&pod, "a", &[])).await;
        until("one process is left", || cgroup::processes(&pod.cgroup).len() == 1).await;
        let pid = pod.shim.state().await.expect("answers").containers["a"].pid;
        let own = PathBuf::from(format!("/sys/fs/cgroup{}/a", pod.cgroup));
        std::fs::create_dir(own.join("init")).expect("is new");
        std::fs::write(own.join("init/cgroup.procs"), pid.to_string()).expect("moves");
        std::fs::write(own.join("cgroup.subtree_control"), "+memory").expect("is empty");
        probe(&pod).await;
    });
}

#[test]
fn detached_jobs_outlive_a_lost_session_but_not_a_lost_probe() {
    in_private_network(|| async {
        let pod = Pod::start("nohup").await;
        // The image has no shell, so it borrows the machine's.
        let folders = ["/usr", "/lib", "/lib64"].into_iter().filter(|at| Path::new(at).exists());
        let binds = Vec::from_iter(folders.map(|at| (at, at, "ro")));
        start(&pod, sleeper(&pod, "a", &binds)).await;
        let count = |seconds: u32| {
            let wanted = format!("sleep\0{seconds}\0");
            let line = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok();
            let lines = cgroup::processes(&pod.cgroup).into_iter().filter_map(line);
            lines.filter(|line| *line == wanted).count()
        };
        let script = "PATH=/usr/bin; nohup sleep 501 >/dev/null & setsid sleep 501 & sleep 502; :";
        let words = ["/usr/bin/sh", "-c", script];
        for (tty, jobs) in [(false, 2), (true, 4)] {
            let session = open(&pod, &words, tty).await;
            until("all run", || count(501) == jobs && count(502) == 1).await;
            drop(session);
            until("the foreground ends", || count(502) == 0).await;
        }
        let command = words.map(str::to_owned);
        tokio::select! {
            ended = pod.shim.exec("a", &command, WAIT_TIMEOUT) => panic!("{ended:?}"),
            () = until("the probe runs", || count(501) == 6) => {}
        }
        until("only the probe is killed", || count(501) == 4 && count(502) == 0).await;
    });
}

#[test]
fn probes_run_at_the_limit_of_sessions_and_leave_no_file() {
    in_private_network(|| async {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("is known");
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("is allowed");
        let pod = Pod::start("sessions").await;
        start(&pod, sleeper(&pod, "a", &[])).await;
        let shim = pod.shim.state().await.expect("answers").pid;
        let files =
            || std::fs::read_dir(format!("/proc/{shim}/cwd/runtime/a")).expect("lists").count();
        let before = files();
        let mut sessions = vec![open(&pod, &["testbox", "sleep", "600"], false).await];
        while sessions.len() < 1024 {
            sessions.push(pod.shim.attach("a", false, false, false).await.expect("has room"));
        }
        let refused = pod.shim.attach("a", false, false, false).await.err().expect("is full");
        assert_eq!(refused.to_string(), "1024 sessions are open in this pod already");
        probe(&pod).await;
        until("no socket is left", || files() == before).await;
    });
}
