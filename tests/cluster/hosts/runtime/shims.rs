//! Shims beside a service manager and a package manager.

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;

use super::{create, in_phase};

fn read(pid: i32, file: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// Starts `up` again from a file that is then replaced, as an upgrade of the package does.
fn up_from_a_replaced_file(cluster: &mut Cluster) {
    let built = tests::tools::ours("orchestrator");
    let folder = tempfile::tempdir_in(built.parent().expect("a folder")).expect("is ours");
    let installed = folder.path().join("orchestrator");
    std::fs::hard_link(&built, &installed).expect("is on the same file system");
    let usual = cluster.up_command();
    let mut up = Command::new(usual.get_program());
    up.args(usual.get_args().map(|word| if word == built { installed.as_os_str() } else { word }));
    up.env("HOME", cluster.dir()).env_remove("SUDO_USER");
    cluster.terminate();
    cluster.up_again_by(&mut up);
}

/// What there is of this name at the top of each mounted cgroup hierarchy.
fn in_hierarchies(name: &str) -> Vec<PathBuf> {
    let mount = Path::new("/sys/fs/cgroup");
    let hierarchies = mount.read_dir().expect("is mounted").flatten().map(|entry| entry.path());
    // On v2 the directories in the mount are cgroups, and on v1 some are links to others.
    let is_v1 = !mount.join("cgroup.procs").exists();
    let hierarchies = hierarchies.filter(|root| is_v1 && !root.is_symlink());
    let all = hierarchies.chain([mount.to_owned()]).map(|root| root.join(name));
    all.filter(|path| path.exists()).collect()
}

#[test]
fn shims_outlive_the_service_and_its_binary() {
    if !tests::root("runtime::shims::shims_outlive_the_service_and_its_binary") {
        return;
    }
    let mut cluster = Cluster::up("shims");
    up_from_a_replaced_file(&mut cluster);
    let container = json!({"name": "c", "image": "testbox:v1", "args": ["sleep", "600"]});
    create(&cluster, "idle", json!({"containers": [container], "shareProcessNamespace": true}));
    let pod = in_phase(&cluster, "idle", &["Running"]);
    let uid = pod["metadata"]["uid"].as_str().expect("a uid");
    let state = std::fs::read(cluster.data_dir().join("pods").join(uid).join("state.json"));
    let state: Value = serde_json::from_slice(&state.expect("is there")).expect("is JSON");
    let [shim, pause, program] = ["/pid", "/pause", "/containers/c-0/pid"].map(|path| {
        let pid = state.pointer(path).and_then(Value::as_i64).expect("a pid");
        i32::try_from(pid).expect("a pid fits")
    });

    let root = cluster.cgroup_root(uid);
    for pid in [shim, pause, program] {
        let cgroups = read(pid, "cgroup");
        // The file also lists hierarchies that are not mounted here.
        let moved = cgroups.matches(&format!(":/{root}")).count();
        assert_eq!(moved, in_hierarchies("cgroup.procs").len(), "{cgroups}");
    }
    assert_eq!((read(shim, "comm").trim(), read(shim, "environ").as_str()), ("orchestrator", ""));
    let score = |pid| read(pid, "oom_score_adj").trim().parse::<i32>().expect("a number");
    assert_eq!(score(shim), score(cluster.process.pid().as_raw()).min(999) + 1);

    // At the machine's shutdown every process gets SIGTERM. The shim stays for its container only.
    cluster.terminate();
    kill(Pid::from_raw(shim), Signal::SIGTERM).expect("it runs");
    eventually("the shim has taken the signal", || {
        read(shim, "status").contains("ShdPnd:\t0000000000000000").then_some(())
    });
    assert_eq!(cluster.pids_of(uid), [program]);
    kill(Pid::from_raw(program), Signal::SIGKILL).expect("it runs");
    eventually("the shim ends", || read(shim, "cmdline").is_empty().then_some(()));
    cluster.up_again();
    let pod = in_phase(&cluster, "idle", &["Failed"]);
    let ended = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
    assert_eq!((&ended["exitCode"], &ended["reason"]), (&json!(137), &json!("Error")));

    let shims = format!("{root}-shims");
    assert!(!in_hierarchies(&shims).is_empty());
    cluster.purge();
    assert_eq!(in_hierarchies(&shims), Vec::<PathBuf>::new());
}
