//! A network namespace that stands for one machine: only a loopback device, no way out.
//!
//! Cluster tests run in one, so that nothing they do to routes, bridges or packet filters is seen by
//! the host, and no packet for a pod or a service can leave it. Dropping it removes it.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::tools;

/// Makes the cgroup `$0` the root of each hierarchy, and runs the arguments in its child `init`.
const OWN_CGROUPS: &str = r#"
    export ROOTS=$(findmnt -nt cgroup,cgroup2 -o TARGET --list)
    for root in $ROOTS; do
        cd $root; mkdir $0 $0/init
        for file in cpuset.cpus cpuset.mems; do
            [ -e cgroup.controllers ] || [ ! -e $file ] || cat $file >$0/$file
            [ -e cgroup.controllers ] || [ ! -e $file ] || cat $file >$0/init/$file
        done
        for name in $(cat cgroup.controllers 2>/dev/null); do
            echo +$name >cgroup.subtree_control 2>/dev/null || true
        done
        echo $$ >$0/cgroup.procs; mount --bind $0 $root
    done
    cd /; exec unshare --cgroup sh -ec '
        for root in $ROOTS; do echo $$ >$root/init/cgroup.procs; done; exec "$@"' sh "$@""#;
/// Process 1 of [`World::machine`]. It ends when its input closes.
const INIT: &str = "ip link set lo up; mount -t tmpfs none /var/lib; mount -t tmpfs none /run
    mount --make-rshared /; echo; read -r";
/// On cgroup v2, a process outside of a cgroup namespace can move no child within it.
const JOIN_CGROUP: &str =
    r#"procs=/sys/fs/cgroup/$0/init/cgroup.procs; [ ! -e $procs ] || echo $$ >$procs; exec "$@""#;

/// A namespace named after the test and this process.
pub struct World {
    name: String,
    /// Without root the namespace has no name. This process holds it until its input closes.
    holder: Option<Child>,
    /// The holder is a [`Self::machine`].
    is_machine: bool,
}

impl World {
    /// Makes it, with the loopback device up.
    ///
    /// # Panics
    /// When the caller is not root.
    pub fn new(test: &str) -> Self {
        let world = Self { name: unique_name(test), holder: None, is_machine: false };

        run(Command::new("ip").args(["netns", "add", &world.name]));
        run(world.command("ip").args(["link", "set", "lo", "up"]));
        world
    }

    /// Makes it inside a user namespace, whose only user is the caller, as root.
    ///
    /// # Panics
    /// When the machine lacks [`crate::user_namespaces`].
    pub fn without_root() -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "sh", "-ec"]);
        unshare.arg("PATH=$PATH:/usr/sbin:/sbin; ip link set lo up; echo; exec cat");
        Self::held_by(unshare, String::new(), false)
    }

    /// Makes a whole machine: it also has its own process 1, cgroups, `/run` and `/var/lib`.
    ///
    /// # Panics
    /// When the caller is not root.
    pub fn machine(test: &str) -> Self {
        let name = unique_name(test);
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "sh", "-ec", OWN_CGROUPS, &name]);
        unshare.args(["unshare", "--net", "--pid", "--fork", "--mount-proc", "bash", "-ec", INIT]);
        Self::held_by(unshare, name, true)
    }

    /// Starts a holder, which prints a line when it is ready.
    fn held_by(mut unshare: Command, name: String, is_machine: bool) -> Self {
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut world = Self { name, holder: unshare.spawn().ok(), is_machine };

        let output = world.holder.as_mut().and_then(|holder| holder.stdout.as_mut());
        output.expect("unshare starts").read_exact(&mut [0]).expect("the namespaces are made");
        world
    }

    /// The file that holds the namespace.
    pub fn path(&self) -> PathBuf {
        match &self.holder {
            Some(holder) => PathBuf::from(format!("/proc/{}/ns/net", holder.id())),
            None => PathBuf::from("/run/netns").join(&self.name),
        }
    }

    /// A command that will run inside. `nsenter` changes nothing but the network; `ip netns exec`
    /// would mount another `/sys` and hide the cgroups.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        if let Some(holder) = &self.holder {
            let namespaces = format!("/proc/{}/ns", holder.id());
            if self.is_machine {
                command = Command::new("sh");
                command.args(["-ec", JOIN_CGROUP, &self.name, "nsenter"]);
                command.arg(format!("--cgroup={namespaces}/cgroup"));
                command.arg(format!("--mount={namespaces}/mnt"));
                command.arg(format!("--pid={namespaces}/pid_for_children"));
            } else {
                command.arg(format!("--user={namespaces}/user")).arg("--preserve-credentials");
            }
        }
        command.arg(format!("--net={}", self.path().display())).arg("--").arg(program);
        tools::without_settings(&mut command);
        command
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if let Some(holder) = &mut self.holder {
            // Waiting closes the holder's input.
            let _ = holder.wait();
            if self.is_machine {
                let remove = "find /sys/fs/cgroup/{,*/}$0 -depth -type d -delete";
                let _ = Command::new("bash").args(["-c", remove, &self.name]).output();
            }
            return;
        }
        // Best effort: a namespace that is left behind is empty and harms nobody.
        let _ = Command::new("ip").args(["netns", "delete", &self.name]).output();
    }
}

fn unique_name(test: &str) -> String {
    // Under `cargo test`, tests that give the same name share the process too.
    static CREATED: AtomicUsize = AtomicUsize::new(0);
    let nth = CREATED.fetch_add(1, Ordering::Relaxed);
    format!("t-{test}-{nth}-{}", std::process::id())
}

/// Runs to the end.
///
/// # Panics
/// When it fails, with what it printed.
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?} failed: {}", text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Both streams of an output, for messages.
pub fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// Asserts that a program's output holds `needle`, and no panic.
#[track_caller]
pub fn assert_error(output: &Output, needle: &str) {
    let text = text(output);
    assert!(text.contains(needle), "{needle:?} is not in:\n{text}");
    assert!(!text.contains("panicked"), "a panic is not an error message:\n{text}");
}
