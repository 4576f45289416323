//! A cluster of many machines inside one [`World`], by `orchestrator up --masters M --nodes N` and
//! `orchestrator machine`.
//!
//! ```text
//! the World, 192.168.240.1 ── bridge ─┬─ master-1   eth0 192.168.240.2
//!   kubectl, `Machines::http`         ├─ node-1     eth0 192.168.240.3
//!                                     └─ ...        .200 to .253 are left to tests
//! ```
//!
//! A machine has its own network, host name, mounts, `/var/log` and data directory. It shares all
//! other files, and process ids. Its flags are in a configuration file, so flags that a test gives
//! to [`Machine::start`] win, for that one start.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

pub use crate::kubectl::Kubectl;
use crate::process::{Process, eventually};
use crate::sockets::Namespace;
use crate::world::{World, run, text};
use crate::{restarts, tools};

/// What `up` prints when its machine, or all of its machines, are ready.
const READY: &str = "is ready";
/// How many lines of each log a failed test prints.
const LOG_TAIL: usize = 60;
/// The World's table that drops the frames of machines that are cut off.
const FAULTS: &str = "bridge faults";

/// A running cluster. It is a [`Kubectl`] for the user's kubeconfig. Dropping it runs `down --purge`.
pub struct Machines {
    /// The host of all machines.
    pub world: Arc<World>,
    /// The `up` that has started them. It leaves a machine alone that a test stops.
    pub process: Process,
    /// `master-1` and so on.
    pub masters: Vec<Machine>,
    /// `node-1` and so on.
    pub nodes: Vec<Machine>,
    /// Whether dropping it fails the test if a component was restarted. True at first.
    pub forbids_restarts: bool,
    client: Kubectl,
    dir: TempDir,
}

impl Machines {
    /// Starts masters and nodes, and waits until all are Ready. Each of the `flags` of `up` reaches
    /// the machines that it is for.
    pub fn up(test: &str, masters: usize, nodes: usize, flags: &[&str]) -> Self {
        Self::up_in(Arc::new(World::new(test)), masters, nodes, flags)
    }

    /// [`Self::up`] on a host that the test has prepared.
    pub fn up_in(world: Arc<World>, masters: usize, nodes: usize, flags: &[&str]) -> Self {
        Self::start(&tools::ours("orchestrator"), world, masters, nodes, flags)
    }

    /// [`Self::up`] by another release's binary. All later commands use ours.
    pub fn up_by(program: &Path, test: &str, masters: usize, nodes: usize) -> Self {
        Self::start(program, Arc::new(World::new(test)), masters, nodes, &[])
    }

    fn start(
        program: &Path,
        world: Arc<World>,
        masters: usize,
        nodes: usize,
        flags: &[&str],
    ) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        // No test asks a registry that it did not start.
        std::fs::write(dir.path().join("registries.yaml"), "mirrors: {\"*\": {}}\n")
            .expect("the folder is ours");
        let mut command = up(program, &world, dir.path());
        command.args([format!("--masters={masters}"), format!("--nodes={nodes}")]).args(flags);
        let process = Process::start(&mut command, &dir.path().join("up.log"));
        let client = Kubectl::new(Arc::clone(&world), dir.path());
        let mut all = Self {
            world,
            process,
            masters: Vec::new(),
            nodes: Vec::new(),
            forbids_restarts: true,
            client,
            dir,
        };
        all.wait_ready(0);
        all
    }

    /// Starts the `up` of the whole cluster again, after it has ended.
    pub fn up_again(&mut self, flags: &[&str]) {
        let from = self.process.output().len();
        self.process = Process::start(self.up_command().args(flags), &self.dir().join("up.log"));
        self.wait_ready(from);
    }

    /// The `up` of the whole cluster, without numbers of machines.
    pub fn up_command(&self) -> Command {
        up(&tools::ours("orchestrator"), &self.world, self.dir())
    }

    fn wait_ready(&mut self, from: usize) {
        self.process.wait_for(READY, from);
        let list = run(&mut self.orchestrator_command(&["machine", "ls"]));
        for line in list.lines() {
            let [name, _, address, ..] = Vec::from_iter(line.split_whitespace())[..] else {
                continue;
            };
            let group = match name.split_once('-') {
                Some(("master", _)) => &mut self.masters,
                Some(("node", _)) => &mut self.nodes,
                _ => continue,
            };
            if group.iter().all(|machine| machine.name() != name) {
                group.push(Machine::new(&self.world, self.dir.path(), name, address));
            }
        }
    }

    /// Masters, then nodes; not the machines of [`Self::add`].
    pub fn all(&self) -> impl Iterator<Item = &Machine> {
        self.masters.iter().chain(&self.nodes)
    }

    /// The master or node of this name.
    pub fn named(&self, name: &str) -> &Machine {
        let found = self.all().find(|machine| machine.name() == name);
        found.unwrap_or_else(|| panic!("no machine is named {name}"))
    }

    /// A further machine, on which nothing runs. Its configuration has the flags that are for nodes.
    pub fn add(&self, name: &str) -> Machine {
        let address = run(&mut self.orchestrator_command(&["machine", "add", name]));
        Machine::new(&self.world, self.dir(), name, address.trim())
    }

    /// A further machine that has joined at the first master, by a new token with `token_flags`.
    pub fn join(&self, name: &str, token_flags: &[&str], flags: &[&str]) -> Machine {
        let (machine, token) = (self.add(name), self.token(token_flags));
        machine.start(&[&["--join", &self.masters[0].url(), "--token", &token], flags].concat());
        machine
    }

    /// A new token, by `token create FLAGS` on the first master that runs.
    pub fn token(&self, flags: &[&str]) -> String {
        let mut command = self.orchestrator_command(&["token", "create"]);
        run(command.args(flags)).trim().to_owned()
    }

    /// kubectl through this master only.
    pub fn via(&self, master: &Machine) -> Kubectl {
        self.client.at(&master.url())
    }

    /// The folder that holds data, kubeconfig and logs, and whatever a test puts there.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The data directory of the whole cluster.
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// `orchestrator ARGS` on the host, for the whole cluster.
    pub fn orchestrator_command(&self, args: &[&str]) -> Command {
        orchestrator(&self.world, self.dir(), args)
    }

    /// Runs [`Self::orchestrator_command`] whatever comes of it.
    pub fn orchestrator(&self, args: &[&str]) -> Output {
        self.orchestrator_command(args).output().expect("the binary starts")
    }

    /// One HTTP GET from the host: the body, or curl's error. The host has a route to each machine's
    /// pods, and one to the Service range through the first node that runs.
    pub fn http(&self, url: &str) -> Result<String, String> {
        curl(self.world.command("curl"), url)
    }

    /// The host's address on the machines' network.
    pub fn host_address(&self) -> Ipv4Addr {
        self.spare_address(1)
    }

    /// The address with this last byte on the machines' network. No machine gets 200 to 253.
    pub fn spare_address(&self, last: u8) -> Ipv4Addr {
        let [a, b, c, _] = self.masters[0].address().octets();
        Ipv4Addr::new(a, b, c, last)
    }

    /// The processes of a pod's containers, on whichever machine.
    pub fn pids_of(&self, uid: &str) -> Vec<i32> {
        crate::process::in_cgroup(uid)
    }

    fn print_logs(&self) {
        eprintln!("--- up said:\n{}", self.process.output());
        let machines = std::fs::read_dir(self.data_dir().join("machines")).into_iter().flatten();
        for machine in machines.flatten() {
            for file in ["output", "data/orchestrator.log"] {
                let log = read(&machine.path().join(file));
                let lines = Vec::from_iter(log.lines());
                let tail = lines[lines.len().saturating_sub(LOG_TAIL)..].join("\n");
                eprintln!("--- {}: {file} ends:\n{tail}", machine.file_name().display());
            }
        }
    }
}

impl Deref for Machines {
    type Target = Kubectl;

    fn deref(&self) -> &Kubectl {
        &self.client
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        self.process.kill();
        let purge = || self.orchestrator(&["down", "--purge", "--grace-period", "0"]);
        let down = if self.forbids_restarts {
            restarts::check_around(&self.data_dir(), purge)
        } else {
            purge()
        };
        assert!(down.status.success() || std::thread::panicking(), "down: {}", text(&down));
    }
}

/// One machine, and the `up` on it.
pub struct Machine {
    world: Arc<World>,
    /// The same folder as [`Machines::dir`].
    dir: PathBuf,
    name: String,
    address: Mutex<Ipv4Addr>,
    /// The last `up`, if the test has started it.
    process: Mutex<Option<Process>>,
    /// Where the output of the last start begins.
    started_at: AtomicUsize,
}

impl Machine {
    fn new(world: &Arc<World>, dir: &Path, name: &str, address: &str) -> Self {
        Self {
            world: Arc::clone(world),
            dir: dir.to_owned(),
            name: name.to_owned(),
            address: Mutex::new(address.parse().expect("a machine has an address")),
            process: Mutex::default(),
            started_at: AtomicUsize::new(0),
        }
    }

    /// Its host name, and so the name of its Node.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its address on `eth0`.
    pub fn address(&self) -> Ipv4Addr {
        *lock(&self.address)
    }

    /// The URL of its API server, if it is a master.
    pub fn url(&self) -> String {
        format!("https://{}:6443", self.address())
    }

    /// The data directory of its `up`.
    pub fn data_dir(&self) -> PathBuf {
        self.file("data")
    }

    /// What every `up` on it has printed.
    pub fn output(&self) -> String {
        read(&self.file("output"))
    }

    /// Its `orchestrator.log`.
    pub fn log(&self) -> String {
        read(&self.file("data/orchestrator.log"))
    }

    /// Its network namespace, which outlives its `up`.
    pub fn network(&self) -> Namespace {
        Namespace::of_process(read(&self.file("holder")).parse().expect("the machine is on"))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join("data/machines").join(&self.name).join(name)
    }

    /// A command that will run on it, as the very process that is spawned. A machine that is off is
    /// switched on, without `up`.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.machine("exec");
        command.arg("--").arg(program);
        command
    }

    /// Runs a shell script on it and returns what it printed.
    ///
    /// # Panics
    /// When it fails.
    pub fn sh(&self, script: &str) -> String {
        run(self.command("sh").args(["-ec", script]))
    }

    /// One HTTP GET from it: the body, or curl's error.
    pub fn http(&self, url: &str) -> Result<String, String> {
        curl(self.command("curl"), url)
    }

    /// `orchestrator ARGS` on it, with its data directory and configuration.
    pub fn orchestrator_command(&self, args: &[&str]) -> Command {
        let mut command = self.command(tools::ours("orchestrator"));
        command.args(args);
        command
    }

    /// Runs [`Self::orchestrator_command`] whatever comes of it.
    pub fn orchestrator(&self, args: &[&str]) -> Output {
        self.orchestrator_command(args).output().expect("the binary starts")
    }

    fn machine(&self, verb: &str) -> Command {
        orchestrator(&self.world, &self.dir, &["machine", verb, &self.name])
    }

    /// Starts `up` with further flags, and waits until it is ready.
    pub fn start(&self, flags: &[&str]) {
        self.spawn(&mut self.up_command(flags));
        self.wait_ready();
    }

    /// Starts `up`, and waits until it is ready or has ended.
    ///
    /// # Errors
    /// With what it printed, if it has ended.
    pub fn try_start(&self) -> Result<(), String> {
        self.spawn(&mut self.up_command(&[]));
        eventually(&format!("{} is ready or ends", self.name), || {
            let ended = lock(&self.process).as_mut().and_then(Process::ended);
            let output = self.last_output();
            if ended.is_some() {
                Some(Err(output))
            } else {
                output.contains(READY).then_some(Ok(()))
            }
        })
    }

    /// Starts `up` with flags that must fail, and returns what it printed.
    pub fn refusal(&self, flags: &[&str]) -> String {
        self.spawn(&mut self.up_command(flags));
        let status = self.wait();
        assert!(status.is_some_and(|status| !status.success()), "{}", self.last_output());
        self.last_output()
    }

    /// `up` with further flags, to which a test may add variables.
    pub fn up_command(&self, flags: &[&str]) -> Command {
        self.orchestrator_command(&[&["up"], flags].concat())
    }

    /// Starts an [`Self::up_command`] and does not wait.
    pub fn spawn(&self, command: &mut Command) {
        self.started_at.store(self.output().len(), Ordering::Relaxed);
        *lock(&self.process) = Some(Process::start(command, &self.file("output")));
    }

    /// What the last `up` has printed.
    pub fn last_output(&self) -> String {
        self.output().split_off(self.started_at.load(Ordering::Relaxed))
    }

    /// Waits until the last `up` has been ready.
    pub fn wait_ready(&self) {
        self.wait_for(READY);
    }

    /// Waits until the last `up` has printed `text`.
    pub fn wait_for(&self, text: &str) {
        eventually(&format!("{} says {text:?}", self.name), || {
            let ended = lock(&self.process).as_mut().and_then(Process::ended);
            let output = self.last_output();
            let found = output.contains(text);
            assert!(found || ended.is_none(), "{} ended before {text:?}:\n{output}", self.name);
            found.then_some(())
        });
    }

    /// The process that holds its data directory, if one does.
    pub fn pid(&self) -> Option<Pid> {
        let path = self.file("data/lock").canonicalize().ok()?;
        let pid = read(&path).trim().parse().ok()?;
        let mut files = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
        let holds = files.any(|file| file.path().read_link().is_ok_and(|to| to == path));
        holds.then(|| Pid::from_raw(pid))
    }

    /// Sends a signal to its `up`.
    pub fn signal(&self, signal: Signal) {
        let pid = self.pid().unwrap_or_else(|| panic!("no `up` runs on {}", self.name));
        kill(pid, signal).expect("a signal reaches a process of this test");
    }

    /// Waits until its `up` has ended. The status is known of one that the test has started.
    pub fn wait(&self) -> Option<ExitStatus> {
        let status = lock(&self.process).as_mut().map(Process::wait);
        eventually(&format!("`up` ends on {}", self.name), || {
            (self.pid().is_none() && self.is_unlocked()).then_some(())
        });
        status
    }

    /// Whether its data directory is free. `/proc` shows no files of a process whose first thread has
    /// ended, but the lock stays until the last one has.
    fn is_unlocked(&self) -> bool {
        let Ok(file) = std::fs::File::open(self.file("data/lock")) else { return true };
        // Closing would not unlock it while another thread's fork has a copy.
        file.try_lock_shared().is_ok() && file.unlock().is_ok()
    }

    /// Ends `up` as a crash would. Pods keep running, and its ports refuse connections.
    pub fn kill(&self) {
        self.signal(Signal::SIGKILL);
        self.wait();
    }

    /// Ends `up` by SIGTERM, which leaves the pods running.
    pub fn terminate(&self) {
        self.signal(Signal::SIGTERM);
        assert!(self.wait().is_none_or(|status| status.success()), "{}", self.last_output());
    }

    /// Stops `up` in its tracks. Pods keep running, and the kernel still accepts connections.
    pub fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Lets a frozen `up` go on.
    pub fn thaw(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Cuts the power: `up` and the pods die without a word to their peers, and only files remain.
    /// [`Self::start`] boots it, with its first address and not cut off.
    pub fn power_off(&self) {
        run(self.machine("stop").arg("--power-off"));
        self.wait();
    }

    /// Silently drops every frame from and to it, also the host's. Its link stays up.
    pub fn cut_off(&self) {
        let port = self.port();
        self.drop_frames(&[format!("iif {port}"), format!("oif {port}")]);
    }

    /// Silently drops the frames between it and `other`, until this machine is healed.
    pub fn cut_from(&self, other: &Self) {
        let (own, other) = (self.port(), other.port());
        self.drop_frames(&[format!("iif {own} oif {other}"), format!("iif {other} oif {own}")]);
    }

    /// Silently drops its large frames to and from `other`, as a wrong MTU does.
    pub fn lose_large_frames_with(&self, other: &Self) {
        let (own, other) = (self.port(), other.port());
        let large = |(from, to)| format!("iif {from} oif {to} meta length > 1000");
        self.drop_frames(&[(own, other), (other, own)].map(large));
    }

    /// Lets all its frames pass again.
    pub fn heal(&self) {
        // Adding the table first makes the deletion succeed whether or not it exists.
        self.nft(&format!("add table {FAULTS}-{0}; delete table {FAULTS}-{0}", self.name));
    }

    /// Silently drops the frames that match any of these expressions of nftables, until it is healed.
    pub(crate) fn drop_frames(&self, matches: &[String]) {
        let rules: String = matches.iter().map(|frames| format!("{frames} drop; ")).collect();
        let chains = ["input", "forward", "output"].map(|hook| {
            format!("chain on-{hook} {{ type filter hook {hook} priority -300; {rules}}}")
        });
        self.nft(&format!("table {FAULTS}-{} {{ {}; }}", self.name, chains.join("; ")));
    }

    fn nft(&self, script: &str) {
        run(self.world.command("nft").arg(script));
    }

    /// The index of the host's end of its link.
    pub fn port(&self) -> u64 {
        let links: serde_json::Value =
            serde_json::from_str(&self.sh("ip -json link show eth0")).expect("ip prints JSON");
        links[0]["link_index"].as_u64().expect("eth0 is one end of a pair")
    }

    /// Replaces its address, as DHCP may; see [`Machines::spare_address`].
    pub fn change_address(&self, address: Ipv4Addr) {
        let before = std::mem::replace(&mut *lock(&self.address), address);
        let [a, b, c, _] = address.octets();
        // Without `promote_secondaries` the new address would go with the old one.
        self.sh(&format!(
            "echo 1 >/proc/sys/net/ipv4/conf/eth0/promote_secondaries
             ip address add {address}/24 dev eth0
             ip address del {before}/24 dev eth0
             ip route replace default via {a}.{b}.{c}.1"
        ));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn curl(mut command: Command, url: &str) -> Result<String, String> {
    command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "5", url]);
    let output = command.output().expect("curl starts");
    if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
}

fn orchestrator(world: &World, dir: &Path, args: &[&str]) -> Command {
    command(&tools::ours("orchestrator"), world, dir, args)
}

fn command(program: &Path, world: &World, dir: &Path, args: &[&str]) -> Command {
    let mut command = world.command(program);
    command.env("HOME", dir).env("ORCHESTRATOR_DATA_DIR", dir.join("data"));
    command.env_remove("SUDO_USER").env_remove("KUBECONFIG").args(args);
    command
}

fn up(program: &Path, world: &World, dir: &Path) -> Command {
    let mut command = command(program, world, dir, &["up", "--disable-default-registry-endpoint"]);
    command.arg("--kubeconfig").arg(dir.join("kubeconfig"));
    command.arg("--private-registry").arg(dir.join("registries.yaml"));
    command
}
