//! Cgroups of pods and of their classes: their weights, and `down` beside other kubelets.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kubelet::{TeardownConfig, teardown};
use node_host::cgroup;
use pod_spec::limits::PodLimits;
use pod_spec::oci::Qos;
use serde_json::json;

use crate::in_private_network;

/// A process in a cgroup of every hierarchy, as a kubelet with the cgroupfs driver places it.
struct Placed {
    process: Child,
    cgroup: String,
}

impl Placed {
    fn in_cgroup(cgroup: &str) -> Self {
        let process = Command::new("sleep").arg("600").spawn().expect("coreutils are there");
        for root in hierarchies() {
            let path = root.join(cgroup.trim_start_matches('/'));
            std::fs::create_dir_all(&path).expect("a cgroup can be made");
            // A hierarchy such as cpuset takes processes only once it is set up.
            let _ = std::fs::write(path.join("cgroup.procs"), process.id().to_string());
        }
        assert_eq!(cgroup::processes(cgroup).len(), 1);
        Self { process, cgroup: cgroup.to_owned() }
    }

    fn lives(&mut self) -> bool {
        self.process.try_wait().expect("our child").is_none()
    }
}

impl Drop for Placed {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = cgroup::remove(&self.cgroup);
    }
}

fn hierarchies() -> Vec<PathBuf> {
    let mount = Path::new("/sys/fs/cgroup");
    if cgroup::is_v2() {
        return vec![mount.to_owned()];
    }
    let entries = std::fs::read_dir(mount).expect("cgroups are mounted").flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| !path.is_symlink() && path.join("cgroup.procs").exists()).collect()
}

#[test]
fn only_pods_of_the_data_directory_are_removed() {
    in_private_network(|| async {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let own = format!("own-{}", std::process::id());
        std::fs::create_dir_all(dir.path().join("pods").join(&own)).expect("made");
        // An earlier version kept its pods where every kubelet does.
        let mut earlier = Placed::in_cgroup(&format!("/kubepods/besteffort/pod{own}"));
        let other = format!("/kubepods/besteffort/podother-{}", std::process::id());
        let mut other = Placed::in_cgroup(&other);
        let root = format!("/kubepods-test-{}", std::process::id());
        let mut present = Placed::in_cgroup(&format!("{root}/burstable/podx"));

        let left = teardown(&TeardownConfig {
            data_dir: dir.path().to_owned(),
            log_dir: dir.path().join("logs"),
            cgroup_root: root.clone(),
            bridge: "orch-test".into(),
        })
        .await;
        assert!(left.is_empty(), "{left:?}");
        assert!(!earlier.lives() && !present.lives(), "its own pods are gone");
        assert!(other.lives(), "another kubelet's pod runs on");
        assert!(
            cgroup::child_names("/kubepods/besteffort").iter().all(|name| !name.contains(&own))
        );
        assert!(cgroup::child_names(&root).is_empty());
    });
}

#[test]
fn a_cgroup_in_use_is_named_and_the_rest_removed() {
    in_private_network(|| async {
        let root = format!("/kubepods-busy-{}", std::process::id());
        let (idle, busy) = (format!("{root}/burstable/podx"), format!("{root}/besteffort/pody"));
        drop(Placed::in_cgroup(&format!("{idle}/c")));
        let present = Placed::in_cgroup(&busy);
        let error_text = cgroup::remove(&root).expect_err("a process is in there").to_string();
        assert_eq!(error_text, format!("cgroup {busy}: Device or resource busy (os error 16)"));
        assert!(cgroup::child_names(&root).iter().eq(["besteffort"]), "all else is gone");
        drop(present);
        cgroup::remove(&root).expect("nothing is in the way now");
    });
}

/// Goal: pods get the CPU that they request, whatever best-effort pods do.
#[test]
fn classes_weigh_what_their_pods_ask_for() {
    in_private_network(|| async {
        let root = format!("/kubepods-weights-{}", std::process::id());
        let start = |uid: &str, milli: u32| {
            let resources = match milli {
                0 => json!({}),
                _ => json!({"requests": {"cpu": format!("{milli}m")}}),
            };
            let spec = json!({"containers": [{"name": "a", "resources": resources}]});
            let spec = serde_json::from_value(spec).expect("a spec");
            let group = Qos::of(&spec).pod_cgroup(&root, uid);
            cgroup::create(&group, &PodLimits::of(&spec)).expect("made");
            group
        };
        let weight = |group: &str| -> u64 {
            let (mount, file) = match cgroup::is_v2() {
                true => ("/sys/fs/cgroup", "cpu.weight"),
                false => ("/sys/fs/cgroup/cpu", "cpu.shares"),
            };
            let text = std::fs::read_to_string(format!("{mount}{group}/{file}")).expect("there");
            text.trim().parse().expect("a number")
        };
        let (idle, first, second) = (start("idle", 0), start("first", 2000), start("second", 500));
        let class = |name: &str| weight(&format!("{root}/{name}"));
        assert_eq!(class("besteffort"), weight(&idle), "the least there is");
        assert!(weight(&first) > 3 * weight(&second) && weight(&second) > weight(&idle));
        assert_eq!(class("burstable"), weight(&first) + weight(&second));
        cgroup::remove(&first).expect("removed");
        cgroup::update_qos_weight(&first).expect("weighed");
        assert_eq!(class("burstable"), weight(&second));
        cgroup::remove(&root).expect("removed");
    });
}
