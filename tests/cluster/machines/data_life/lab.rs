//! The machines, the bucket and the clock of one seed, and a journal of its commands.
//!
//! Unlike those of [`tests::machines`], these machines do not find each other's data directories, and
//! belong to *sites*: networks that reach the bucket but no other site. A drill needs both.
//!
//! | on a machine | in the lab's folder |
//! |---|---|
//! | `/var/local`, with its data directory and settings | `disk-N` |
//! | `/var/backups` | `shared` |

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tests::process::Process;
use tests::world::{World, run, text};
use tests::{s3, tools};

use crate::seeds::{Journal, PATIENCE, patiently};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Folder,
    S3,
}

pub(super) struct Lab {
    pub(super) storage: Storage,
    program: PathBuf,
    s3_server: Option<Process>,
    /// Set if the machines' clock can be stepped.
    libfaketime: Option<PathBuf>,
    /// Has a bridge for each site.
    world: World,
    dir: TempDir,
    machine_count: Cell<u8>,
    journal: Journal,
    counts: RefCell<BTreeMap<String, usize>>,
}

impl Lab {
    pub(super) fn new(name: &str, program: &Path, storage: Storage) -> Self {
        let name = format!("data-life-{name}");
        Self {
            storage,
            program: program.to_owned(),
            s3_server: None,
            libfaketime: None,
            world: World::new(&name),
            dir: TempDir::with_prefix(format!("{name}-")).expect("a temporary folder can be made"),
            machine_count: Cell::new(0),
            journal: Journal::default(),
            counts: RefCell::default(),
        }
    }

    /// Makes the bucket and the clock.
    pub(super) fn start(&mut self, has_own_clock: bool) {
        fs::create_dir_all(self.shared("s3")).expect("the folder is ours");
        let key = "[default]\naws_access_key_id = access\naws_secret_access_key = secret\n";
        for (name, text) in [("credentials", key), ("passphrase", "open sesame\n")] {
            fs::write(self.shared(name), text).expect("the folder is ours");
        }

        fs::create_dir(self.shared("tools")).expect("the folder is ours");
        let mut copy = Command::new("sh");
        run(copy.args(["-c", r#"cp "$(command -v busybox)" "$0" || :"#]).arg(self.shared("tools")));

        if has_own_clock {
            self.libfaketime = tools::libfaketime();
            self.set_clock(0);
        }
        if self.storage == Storage::S3 {
            self.shell(&format!("ip address add {}/32 dev lo", s3::HOST_OF_MACHINES));
            let weed = tools::required("weed");
            self.s3_server = Some(s3::start(&weed, &self.world, &self.shared("s3")));
        }
    }

    /// The file that machines see as `/var/backups/NAME`.
    pub(super) fn shared(&self, name: &str) -> PathBuf {
        self.dir.path().join("shared").join(name)
    }

    /// How commands name a folder of backups.
    pub(super) fn url(&self, place: &str) -> String {
        match self.storage {
            Storage::Folder => format!("/var/backups/{place}"),
            Storage::S3 => format!("s3://backups/{place}"),
        }
    }

    /// Puts an empty folder where `place` was, as unmounting does, or has S3 refuse connections.
    /// Calls must alternate between breaking and repairing.
    pub(super) fn set_broken(&self, place: &str, is_broken: bool) {
        self.note(if is_broken { "the bucket breaks" } else { "the bucket is back" });
        match self.storage {
            Storage::Folder => {
                let other = self.shared(&format!("{place}-hidden"));
                fs::create_dir_all(&other).expect("the folder is ours");
                let exchange = RenameFlags::RENAME_EXCHANGE;
                renameat2(AT_FDCWD, &self.shared(place), AT_FDCWD, &other, exchange)
                    .expect("both folders exist");
            }
            Storage::S3 if is_broken => self.shell(
                "nft 'table ip outage { chain input { type filter hook input priority 0; \
                 tcp dport 8333 reject with tcp reset; }; }'",
            ),
            Storage::S3 => self.shell("nft delete table ip outage"),
        }
    }

    /// Processes notice the new offset within two seconds.
    pub(super) fn set_clock(&self, offset_seconds: i64) {
        self.note(&format!("the clock is off by {offset_seconds} s"));
        let new = self.shared("clock.new");
        fs::write(&new, format!("{offset_seconds:+}\n")).expect("the folder is ours");
        fs::rename(new, self.shared("clock")).expect("the folder is ours");
    }

    /// Switches on an empty machine, at the site of `neighbour` or else at a new one.
    pub(super) fn machine(&self, neighbour: Option<&Machine<'_>>) -> Machine<'_> {
        let number = self.machine_count.get() + 1;
        self.machine_count.set(number);
        let site = neighbour.map_or(number, |machine| machine.site);
        let gateway = format!("192.168.{site}.254");
        if neighbour.is_none() {
            self.shell(&format!(
                "ip link add site{site} up type bridge; ip address add {gateway}/24 dev site{site}"
            ));
        }

        let disk = self.dir.path().join(format!("disk-{number}"));
        fs::create_dir_all(disk.join("log")).expect("the folder is ours");
        fs::write(disk.join("config.yaml"), "").expect("the folder is ours");
        // No test asks a registry that it did not start.
        fs::write(disk.join("registries.yaml"), "mirrors: {\"*\": {}}\n").expect("ours");

        let script = format!(
            "hostname m{number}; mount --make-rshared /
             mount --bind . /var/local; mount --bind log /var/log; mount --bind ../shared /var/backups
             ip link set lo up; ip link add eth0 up type veth peer name port{number} netns {world}
             ip address add 192.168.{site}.{number}/24 dev eth0; ip route add {s3} via {gateway}
             echo switched on; exec sleep infinity",
            world = self.world.path().display(),
            s3 = s3::HOST_OF_MACHINES,
        );
        let mut command = Command::new("unshare");
        command.current_dir(&disk).args(["--net", "--mount", "--uts", "sh", "-ec", &script]);
        let mut holder = Process::start(&mut command, &disk.join("output"));
        holder.wait_for("switched on", 0);
        self.shell(&format!("ip link set port{number} master site{site} up"));
        Machine {
            node: format!("m{number}"),
            is_master: true,
            lab: self,
            number,
            site,
            disk,
            up: None,
            holder,
        }
    }

    /// A program that runs beside the bucket.
    pub(super) fn command(&self, program: &str) -> Command {
        self.world.command(program)
    }

    fn shell(&self, script: &str) {
        run(self.command("sh").args(["-ec", script]));
    }

    /// Adds to the journal.
    pub(super) fn note(&self, text: &str) {
        self.journal.note(text);
    }

    /// Counts an event for the summary of the run.
    pub(super) fn count(&self, what: &str) {
        *self.counts.borrow_mut().entry(what.to_owned()).or_default() += 1;
    }

    pub(super) fn take_counts(&self) -> BTreeMap<String, usize> {
        self.counts.take()
    }

    /// Leaves the journal, the logs and the bucket on the disk. Returns the steps and the last outputs.
    pub(super) fn keep_evidence(&mut self) -> String {
        self.dir.disable_cleanup(true);
        let steps = self.journal.save_in(self.dir.path());
        format!("{steps}\nJournal, logs and bucket are in {:?}.", self.dir.path())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.keep_evidence());
        }
    }
}

/// Dropping a machine cuts its power and erases its data directory.
pub(super) struct Machine<'lab> {
    /// The name of its Node.
    pub(super) node: String,
    pub(super) is_master: bool,
    lab: &'lab Lab,
    number: u8,
    site: u8,
    disk: PathBuf,
    up: Option<Process>,
    /// Keeps its namespaces.
    holder: Process,
}

impl Machine<'_> {
    pub(super) fn address(&self) -> String {
        format!("192.168.{}.{}", self.site, self.number)
    }

    /// Its data directory, as the test sees it.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.disk.join(self.data_dir_name())
    }

    /// The name of a node's cgroup derives from this, so no two machines of the host may share it.
    fn data_dir_name(&self) -> String {
        format!("data-{}", self.holder.pid())
    }

    fn command(&self, wrapper: &[&str], words: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--uts", &format!("--target={}", self.holder.pid())]);
        command.args(wrapper);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs([
            ("HOME", "/var/local"),
            ("TMPDIR", "/var/local"),
            ("KUBECONFIG", "/var/local/kubeconfig"),
            ("ORCHESTRATOR_CONFIG", "/var/local/config.yaml"),
            ("ORCHESTRATOR_PRIVATE_REGISTRY", "/var/local/registries.yaml"),
            ("ORCHESTRATOR_DATA_DIR", &format!("/var/local/{}", self.data_dir_name())),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]);

        if let Some(library) = &self.lab.libfaketime {
            command.args(["env", &format!("LD_PRELOAD={}", library.display())]).envs([
                ("FAKETIME_TIMESTAMP_FILE", "/var/backups/clock"),
                ("FAKETIME_CACHE_DURATION", "1"),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
                ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
                ("FAKETIME_DISABLE_SHM", "1"),
                ("NO_FAKE_STAT", "1"),
            ]);
        }
        command.arg(&self.lab.program).args(words.split_whitespace());
        command
    }

    /// [`Self::run`] without an entry in the journal.
    pub(super) fn run_quietly(&self, words: &str) -> Result<String, String> {
        let limit = PATIENCE.as_secs().to_string();
        let mut command = self.command(&["timeout", "--verbose", "--kill-after=5", &limit], words);
        let output = command.output().expect("nsenter starts");
        if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
    }

    /// Runs `orchestrator WORDS`, and returns its output as a success or a failure.
    pub(super) fn run(&self, words: &str) -> Result<String, String> {
        self.judge(words, self.run_quietly(words))
    }

    /// Starts `orchestrator WORDS`, for [`Self::finish`].
    pub(super) fn spawn(&self, words: &str) -> Process {
        let log = self.disk.join("command");
        fs::write(&log, "").expect("the disk is ours");
        Process::start(&mut self.command(&[], words), &log)
    }

    /// Waits for the end of a command, and returns what [`Self::run`] would.
    pub(super) fn finish(&self, words: &str, mut process: Process) -> Result<String, String> {
        let status = patiently(|| process.ended());
        let output = process.output();
        let is_success = status.is_some_and(|status| status.success());
        let result = self.judge(words, if is_success { Ok(output) } else { Err(output) });
        assert!(status.is_some(), "progress: `{words}` hangs");
        result
    }

    fn judge(&self, words: &str, result: Result<String, String>) -> Result<String, String> {
        self.note(words, &result);
        if let Err(output) = &result {
            assert!(!output.contains("timeout: sending signal"), "progress: `{words}` hangs");
            assert!(!output.contains("panicked"), "progress: `{words}` panics");
        }
        result
    }

    fn note(&self, words: &str, result: &Result<String, String>) {
        let (Ok(output) | Err(output)) = result;
        let verdict = if result.is_ok() { "" } else { "   # fails" };
        self.lab.note(&format!("m{}$ {words}{verdict}\n{output}", self.number));
    }

    pub(super) fn succeed(&self, words: &str) -> String {
        self.run(words).unwrap_or_else(|output| panic!("progress: `{words}` fails: {output}"))
    }

    /// The body at a path of the API server.
    pub(super) fn get(&self, path: &str) -> Option<String> {
        self.run_quietly(&format!("get --raw {path}")).ok()
    }

    /// Applies objects in YAML.
    pub(super) fn apply(&self, objects: &str) {
        fs::write(self.disk.join("objects.yaml"), objects).expect("the disk is ours");
        self.succeed("apply --server-side --validate=false -f /var/local/objects.yaml");
    }

    /// Replaces `config.yaml` by the equivalent of flags such as `--key=value`.
    pub(super) fn configure(&self, flags: &[String]) {
        let lines = flags.iter().map(|flag| {
            let (key, value) = flag[2..].split_once('=').unwrap_or_else(|| (&flag[2..], "true"));
            let quote = if value.contains(' ') { "'" } else { "" };
            format!("{key}: {quote}{value}{quote}\n")
        });
        let text = String::from_iter(lines);
        self.lab.note(&format!("m{} has the config.yaml:\n{text}", self.number));
        fs::write(self.disk.join("config.yaml"), text).expect("the disk is ours");
    }

    /// Starts `up`, and returns its output once it is ready or has ended.
    pub(super) fn try_start(&mut self, flags: &[String]) -> Result<String, String> {
        let from = self.holder.output().len();
        let mut command = self.command(&[], "up --disable-default-registry-endpoint");
        let mut up = Process::start(command.args(flags), &self.disk.join("output"));
        let is_ready = patiently(|| match up.ended() {
            Some(_) => Some(false),
            None => up.output()[from..].contains("is ready after").then_some(true),
        });

        let output = up.output().split_off(from);
        let result = if is_ready == Some(true) { Ok(output) } else { Err(output) };
        self.note(&format!("up {}", flags.join(" ")), &result);
        assert!(is_ready.is_some(), "progress: `up` neither gets ready nor ends");
        self.up = result.is_ok().then_some(up);
        result
    }

    pub(super) fn start(&mut self, flags: &[String]) {
        if let Err(output) = self.try_start(flags) {
            panic!("progress: `up` ends: {}", last_line(&output));
        }
    }

    /// Ends `up`, if it runs.
    pub(super) fn stop(&mut self, signal: Signal) {
        let Some(mut up) = self.up.take() else { return };
        self.lab.note(&format!("m{} gets {signal}", self.number));
        up.signal(signal);
        patiently(|| up.ended()).expect("progress: `up` does not stop");
    }

    /// Makes this machine a clone of one whose `up` is stopped.
    pub(super) fn copy_disk_of(&mut self, original: &Self) {
        run(Command::new("cp").arg("-a").arg(original.data_dir()).arg(self.data_dir()));
        fs::copy(original.disk.join("config.yaml"), self.disk.join("config.yaml")).expect("ours");
        self.node.clone_from(&original.node);
        self.is_master = original.is_master;

        // A real clone has a kernel of its own. This one needs another name for its cgroup.
        let path = self.data_dir().join("cluster.json");
        let record = fs::read(&path).expect("the original has run");
        let mut record: Value = serde_json::from_slice(&record).expect("it is JSON");
        record["node"]["name"] = format!("{:08x}", self.holder.pid().as_raw()).into();
        fs::write(path, record.to_string()).expect("the disk is ours");
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.up = None;

        // Best effort: a machine that never started has neither a log nor cgroups.
        let _ = fs::copy(self.data_dir().join("orchestrator.log"), self.disk.join("up.log"));
        let _ = self.run_quietly("down --purge --grace-period 0 --config /dev/null");
    }
}

/// The line in which a command that has failed names the cause.
pub(super) fn last_line(output: &str) -> &str {
    output.trim_end().lines().last().unwrap_or_default()
}
