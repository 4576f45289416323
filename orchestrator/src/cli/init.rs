//! `up` as the first process of a container.
//!
//! Process 1 inherits every orphan and must reap it. `up` cannot, since waiting for any child would
//! take the exit codes of its own. So process 1 starts `up` as its child, and only reaps and passes
//! signals on.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use anyhow::Context as _;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// Whether this process has to [`run`] as init. `--config FILE` may come before the command.
pub(super) fn is_needed() -> bool {
    std::process::id() == 1 && std::env::args_os().any(|word| word == "up")
}

/// Runs the same command line in a child, and returns its exit code as a shell would.
pub(super) fn run() -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("cannot find this program's file")?;
    // In a group of its own, or Ctrl-C would reach it twice: from the terminal and from here.
    let child = Command::new(program).args(std::env::args_os().skip(1)).process_group(0).spawn();
    let child = Pid::from_raw(child.context("cannot start `up`")?.id().cast_signed());
    // Only now, since the child would inherit the mask.
    let signals = SigSet::from_iter([Signal::SIGCHLD, Signal::SIGINT, Signal::SIGTERM]);
    signals.thread_block()?;
    loop {
        if let Some(code) = reap(child) {
            return Ok(ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)));
        }
        let signal = signals.wait()?;
        if signal != Signal::SIGCHLD {
            kill(child, signal)?;
        }
    }
}

/// Reaps all processes that have ended. Returns the exit code of `child` if it is among them.
fn reap(child: Pid) -> Option<i32> {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if pid == child => return Some(code),
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == child => {
                return Some(128 + signal as i32);
            }
            Ok(WaitStatus::StillAlive) | Err(nix::Error::ECHILD) => return None,
            // An orphan. nix reports one that died of a real-time signal as an error.
            Ok(_) | Err(_) => {}
        }
    }
}
