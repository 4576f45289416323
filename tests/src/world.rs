//! A network namespace that stands for one machine: only a loopback device, no way out.
//!
//! Cluster tests run in one, so that nothing they do to routes, bridges or packet filters is seen by
//! the host, and no packet for a pod or a service can leave it. Dropping it removes it.

use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::tools;

/// A namespace named after the test and this process.
pub struct World {
    name: String,
    /// Without root the namespace has no name. This process holds it until its input closes.
    holder: Option<Child>,
}

impl World {
    /// Makes it, with the loopback device up.
    ///
    /// # Panics
    /// When the caller is not root.
    pub fn new(test: &str) -> Self {
        // Under `cargo test`, tests that give the same name share the process too.
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let nth = CREATED.fetch_add(1, Ordering::Relaxed);
        let world = Self { name: format!("t-{test}-{nth}-{}", std::process::id()), holder: None };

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
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut world = Self { name: String::new(), holder: unshare.spawn().ok() };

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
            command.arg(format!("--user=/proc/{}/ns/user", holder.id()));
            command.arg("--preserve-credentials");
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
            return;
        }
        // Best effort: a namespace that is left behind is empty and harms nobody.
        let _ = Command::new("ip").args(["netns", "delete", &self.name]).output();
    }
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
