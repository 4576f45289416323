//! A whole cluster by `orchestrator up`, in a namespace of its own, driven by the real `kubectl`.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::kubectl::Kubectl;
use crate::process::Process;
use crate::world::{World, text};
use crate::{restarts, tools};

/// What `up` prints when the node is Ready.
const READY: &str = "is ready";

/// A running cluster, and a [`Kubectl`] for it. Dropping it runs `down --purge`.
pub struct Cluster {
    /// The machine it runs on.
    pub world: Arc<World>,
    /// The `up` process.
    pub process: Process,
    client: Kubectl,
    dir: TempDir,
    /// What `up` is started with, besides the places of its files.
    pub flags: Vec<String>,
}

impl Cluster {
    /// Starts one and waits until its node is Ready.
    pub fn up(test: &str) -> Self {
        Self::up_on(test, |_| ())
    }

    /// Starts one on what `prepare` puts into its folder: `data` there is the data folder.
    pub fn up_on(test: &str, prepare: impl FnOnce(&Path)) -> Self {
        Self::start(Arc::new(World::new(test)), &[], prepare)
    }

    /// Starts one with more flags.
    pub fn up_with(test: &str, flags: &[&str]) -> Self {
        Self::start(Arc::new(World::new(test)), flags, |_| ())
    }

    /// Starts one more on the same machine; `flags` give it other ports.
    pub fn up_beside(&self, flags: &[&str]) -> Self {
        Self::start(Arc::clone(&self.world), flags, |_| ())
    }

    /// Starts one on a machine that the test has prepared.
    pub fn start(world: Arc<World>, flags: &[&str], prepare: impl FnOnce(&Path)) -> Self {
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        prepare(dir.path());
        let mut command = up(&world, dir.path(), &flags);
        let process = Process::start(&mut command, &dir.path().join("up.log"));
        let client = Kubectl::new(Arc::clone(&world), dir.path());
        let mut cluster = Self { world, process, client, dir, flags };
        cluster.process.wait_for(READY, 0);
        cluster
    }

    /// Starts `up` again after it has ended.
    pub fn up_again(&mut self) {
        self.up_again_by(&mut self.up_command());
    }

    /// [`Self::up_again`], by a command that the test has made of [`Self::up_command`].
    pub fn up_again_by(&mut self, command: &mut Command) {
        let from = self.process.output().len();
        self.process = Process::start(command, &self.dir.path().join("up.log"));
        self.process.wait_for(READY, from);
    }

    /// The command that starts this cluster.
    pub fn up_command(&self) -> Command {
        up(&self.world, self.dir.path(), &self.flags)
    }

    /// Ends `up` by SIGTERM, which leaves the pods running.
    pub fn terminate(&mut self) {
        self.process.signal(Signal::SIGTERM);
        assert!(self.process.wait().success(), "up failed: {}", self.process.output());
    }

    /// The folder that holds data, kubeconfig and log of this cluster.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The data folder given to `up`.
    pub fn data_dir(&self) -> PathBuf {
        data_dir(self.dir.path())
    }

    /// One HTTP GET from the machine itself: the body, or what went wrong.
    ///
    /// # Errors
    /// With curl's words when there is no answer of status 200.
    pub fn http(&self, url: &str) -> Result<String, String> {
        let mut command = self.world.command("curl");
        let output = command
            .args(["--silent", "--show-error", "--fail", "--max-time", "5", url])
            .output()
            .expect("curl starts");
        if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
    }

    /// Runs `orchestrator` with arguments, on this cluster's data.
    pub fn orchestrator(&self, args: &[&str]) -> Output {
        let mut command = self.world.command(tools::ours("orchestrator"));
        command.env("HOME", self.dir.path()).env_remove("SUDO_USER");
        command.args(args).arg("--data-dir").arg(self.data_dir());
        command.output().expect("the binary starts")
    }

    /// Takes everything down, and fails if `down` does.
    pub fn purge(&mut self) -> String {
        let config = kubeconfig(self.dir.path());
        let config = config.to_str().expect("temporary paths are text");
        let purge = || self.orchestrator(&["down", "--purge", "--kubeconfig", config]);
        let output = restarts::check_around(&self.data_dir(), purge);
        assert!(output.status.success(), "down failed: {}", text(&output));
        text(&output)
    }

    /// The control group above every pod of this cluster, read from one that runs.
    pub fn cgroup_root(&self, uid: &str) -> String {
        let pid = *self.pids_of(uid).first().expect("the pod runs");
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("it runs");
        let path = groups.lines().find(|line| line.contains(uid)).and_then(|l| l.split('/').nth(1));
        path.expect("the pod's group is below the cluster's").to_owned()
    }

    /// Every process in the control group of a pod: its containers' processes.
    pub fn pids_of(&self, uid: &str) -> Vec<i32> {
        crate::process::in_cgroup(uid)
    }
}

impl Deref for Cluster {
    type Target = Kubectl;

    fn deref(&self) -> &Kubectl {
        &self.client
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- orchestrator up said:\n{}", self.process.output());
            let log = std::fs::read_to_string(self.data_dir().join("orchestrator.log"));
            let log = log.unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(80).collect();
            eprintln!("--- its log ends:");
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
        // A test that failed half way leaves containers; `down` knows how to find them all.
        let _ = nix::sys::signal::kill(self.process.pid(), Signal::SIGKILL);
        let purge = || self.orchestrator(&["down", "--purge", "--grace-period", "0"]);
        restarts::check_around(&self.data_dir(), purge);
    }
}

fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

fn kubeconfig(dir: &Path) -> PathBuf {
    dir.join("kubeconfig")
}

fn up(world: &World, dir: &Path, flags: &[String]) -> Command {
    // No test asks a registry that it did not start: none has an endpoint unless a test adds one.
    let registries = dir.join("registries.yaml");
    if !registries.exists() {
        std::fs::write(&registries, "mirrors: {\"*\": {}}\n").expect("the folder is ours");
    }
    let mut command = world.command(tools::ours("orchestrator"));
    command
        .env("HOME", dir)
        .env_remove("SUDO_USER")
        .env_remove("KUBECONFIG")
        .args(["up", "--node-name", "n1"])
        .arg("--data-dir")
        .arg(data_dir(dir))
        .arg("--kubeconfig")
        .arg(kubeconfig(dir))
        .arg("--private-registry")
        .arg(registries)
        .arg("--disable-default-registry-endpoint")
        .args(flags);
    command
}
