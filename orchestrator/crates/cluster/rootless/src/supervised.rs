//! A child for which this process stands in: the child gets our signals, and dies with us.

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus};

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

const PASSED_ON: [Signal; 4] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];

/// Runs a child to its end. In its own process group it gets each signal exactly once, also one
/// that was sent to our whole group, but it cannot read the terminal.
///
/// Other threads must block all signals, as that of the allocator does.
pub fn supervise(command: Command, has_own_group: bool) -> anyhow::Result<ExitStatus> {
    let child = Supervised::spawn(command, has_own_group)?;
    loop {
        if let Some((_, status)) = reap(child.pid)? {
            return Ok(status);
        }
        child.pass_on_next_signal()?;
    }
}

/// A child's exit code, as a shell reports it.
pub fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}

pub(crate) struct Supervised {
    pub(crate) pid: Pid,
    signals: SignalFd,
    has_own_group: bool,
}

impl Supervised {
    pub(crate) fn spawn(mut command: Command, has_own_group: bool) -> anyhow::Result<Self> {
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
        let pid = Pid::from_raw(command.spawn()?.id().cast_signed());
        Ok(Self { pid, signals, has_own_group })
    }

    /// Waits for one signal. SIGCHLD only ends the wait.
    pub(crate) fn pass_on_next_signal(&self) -> nix::Result<()> {
        let Some(received) = self.signals.read_signal()? else { return Ok(()) };
        let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
        // A key signals the whole group, but a hang-up only the leader of the session.
        let has_it_from_terminal = !self.has_own_group
            && received.ssi_code == nix::libc::SI_KERNEL
            && signal != Signal::SIGHUP;
        if signal != Signal::SIGCHLD && !has_it_from_terminal {
            kill(self.pid, signal)?;
        }
        Ok(())
    }
}

/// Collects a child if it has ended. Fails if there is no such child.
pub(crate) fn reap(pid: Pid) -> nix::Result<Option<(Pid, ExitStatus)>> {
    let mut status = 0;
    // SAFETY: the pointer is that of a local variable.
    #[expect(unsafe_code, reason = "nix loses a child that a real-time signal has ended")]
    let ended = unsafe { nix::libc::waitpid(pid.as_raw(), &raw mut status, nix::libc::WNOHANG) };
    Ok(match Errno::result(ended)? {
        0 => None,
        ended => Some((Pid::from_raw(ended), ExitStatus::from_raw(status))),
    })
}
