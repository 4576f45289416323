//! A small disk of the test's own, so that a container has I/O that the kernel counts.

use std::process::Command;

use tests::machines::Machines;
use tests::world::run;

/// A loop device, by its path.
pub(super) struct Disk(String);

impl Disk {
    pub(super) fn attach(cluster: &Machines) -> Self {
        let file = cluster.dir().join("disk");
        std::fs::write(&file, " ".repeat(64 << 10)).unwrap();
        Self(run(Command::new("losetup").args(["--find", "--show"]).arg(file)).trim().to_owned())
    }

    /// Has a privileged pod read and write it.
    pub(super) fn use_from(&self, cluster: &Machines, pod: &str) {
        let runs = |pod: &serde_json::Value| pod["status"]["phase"] == "Running";
        let found = cluster.eventually_json(&format!("pod {pod}"), "the pod runs", runs);
        let pid = cluster.pids_of(found["metadata"]["uid"].as_str().unwrap())[0];
        let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        // With cgroup v1, the kernel counts only on a disk for which some cgroup has a limit.
        if let Some((_, cgroup)) = cgroups.lines().find_map(|line| line.split_once(":blkio:")) {
            let device = format!("/sys/block/{}/dev", self.0.trim_start_matches("/dev/"));
            let limit = format!("{} {}", std::fs::read_to_string(device).unwrap().trim(), 1 << 30);
            let rules = format!("/sys/fs/cgroup/blkio{cgroup}/blkio.throttle.read_bps_device");
            assert!(cgroup.len() > 1, "the pod has a cgroup of its own");
            std::fs::write(rules, limit).unwrap();
        }
        cluster.kubectl(&format!("exec {pod} -- testbox cat {0} then write {0} text", self.0));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).output();
    }
}
