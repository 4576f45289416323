//! Runs a command in the node's namespaces.
//!
//! Only a child can enter a pid namespace. So the process that the user has started stays as its
//! parent and stands in for it: it passes signals on, and neither outlives the other.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::Context as _;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use crate::{fallback, launch, scope};

/// The user namespace comes first, since it gives the right to enter the others.
const NAMESPACES: [&str; 7] = ["user", "cgroup", "ipc", "uts", "net", "pid", "mnt"];
const PASSED_ON: [Signal; 4] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];

/// What runs inside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `up`, which counts its signals, and whose children are the pods.
    Up,
    /// `down`, after whose success the namespaces end.
    Down,
    /// Another command of this program.
    Command,
    /// Any program.
    Program,
}

impl Purpose {
    fn role(self) -> &'static str {
        match self {
            Self::Up => "run-up",
            Self::Down => "run-down",
            Self::Command => "run-command",
            Self::Program => "run-program",
        }
    }

    pub(crate) fn of_role(role: &OsStr) -> anyhow::Result<Self> {
        let all = [Self::Up, Self::Down, Self::Command, Self::Program];
        all.into_iter().find(|purpose| role == purpose.role()).context("there is no such role")
    }
}

/// Replaces this process by one that runs `words` inside. The first word is the program's name.
pub fn enter(data_dir: &Path, purpose: Purpose, words: &[OsString]) -> anyhow::Result<Infallible> {
    let error = launch::role(purpose.role(), &host::absolute(data_dir)?).args(words).exec();
    Err(error).context("cannot start this program again")
}

/// The process that [`enter`] starts.
pub(crate) fn run(
    data_dir: &Path,
    purpose: Purpose,
    name: &OsStr,
    arguments: &[OsString],
) -> anyhow::Result<ExitCode> {
    let session = launch::connect_or_start(data_dir).map_err(|cause| fallback::refusal(&cause))?;
    if let (Purpose::Up, Some(cgroup)) = (purpose, &session.node.cgroup) {
        scope::join(cgroup).context(
            "run this in a login session of your user, where `busctl --user` works: cannot enter \
             the cluster's cgroup",
        )?;
    }

    let is_ordinary = host::user::is_ordinary();
    let own_file = std::env::current_exe().ok();
    let folder = std::env::current_dir().context("cannot find the working directory")?;
    let was_accessible = folder.join(".").exists();
    join(session.node.init).context("cannot enter the cluster's namespaces")?;
    // `sudo -u` may leave a user in a folder that is closed to them.
    if was_accessible {
        std::env::set_current_dir(&folder).with_context(|| {
            format!("run this in another folder: the node does not see {}", folder.display())
        })?;
    }

    let mut command =
        if purpose == Purpose::Program { Command::new(name) } else { launch::program(own_file) };
    command.arg0(name).args(arguments).env(host::user::INSIDE_VARIABLE, data_dir);
    if is_ordinary {
        // Root inside is the user, and acts for nobody else.
        command.env_remove("SUDO_USER").env_remove("SUDO_UID");
    }
    let status = supervise(command, purpose == Purpose::Up)
        .with_context(|| format!("cannot run {}", name.display()))?;

    if purpose == Purpose::Down && status.success() {
        session.stop()?;
    }
    Ok(exit_code(status))
}

/// A child's exit code, as a shell reports it.
pub fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Enters those namespaces of a process that differ from ours.
fn join(pid: u32) -> std::io::Result<()> {
    let mut others = Vec::new();
    for kind in NAMESPACES {
        let file = File::open(format!("/proc/{pid}/ns/{kind}"))?;
        if file.metadata()?.ino() != std::fs::metadata(format!("/proc/self/ns/{kind}"))?.ino() {
            others.push(file);
        }
    }
    Ok(others.iter().try_for_each(|file| setns(file, CloneFlags::empty()))?)
}

/// Runs a child to its end. In its own process group it gets each signal exactly once, also one
/// that was sent to our whole group, but it cannot read the terminal.
///
/// Other threads must block all signals, as that of the allocator does.
pub fn supervise(mut command: Command, has_own_group: bool) -> anyhow::Result<ExitStatus> {
    let mask = SigSet::from_iter(PASSED_ON.into_iter().chain([Signal::SIGCHLD]));
    mask.thread_block()?;
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC)?;

    if has_own_group {
        command.process_group(0);
    }
    let prepare = move || -> std::io::Result<()> {
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        Ok(mask.thread_unblock()?)
    };
    // SAFETY: the closure only makes system calls.
    #[expect(unsafe_code, reason = "only the child itself can ask to die with its parent")]
    let command = unsafe { command.pre_exec(prepare) };
    let mut child = command.spawn()?;

    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        let Some(received) = signals.read_signal()? else { continue };
        let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
        let has_it_from_terminal = !has_own_group && received.ssi_code == nix::libc::SI_KERNEL;
        if signal != Signal::SIGCHLD && !has_it_from_terminal {
            kill(Pid::from_raw(child.id().cast_signed()), signal)?;
        }
    }
}
