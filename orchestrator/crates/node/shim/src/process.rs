//! The shim's own process, and its children.
//!
//! Signals and how children ended go by number: `nix` knows no real-time signals, and
//! images ask for them (`SIGRTMIN+3` stops systemd).

use std::ffi::CString;
use std::io;
use std::path::PathBuf;

use nix::libc;
use nix::sys::stat::{Mode, umask};

const OOM_SCORE_ADJ: &str = "/proc/self/oom_score_adj";

/// Sets what the shim must not simply inherit from the kubelet. None of it is worth failing for.
pub(super) fn set_up() {
    // For a container's root directory, and for the mount points that are made in it.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);

    // One above the parent's, as containerd's shims have it.
    let inherited = std::fs::read_to_string(OOM_SCORE_ADJ).unwrap_or_default();
    if let Ok(inherited) = inherited.trim().parse::<i32>() {
        let _ = std::fs::write(OOM_SCORE_ADJ, (inherited + 1).min(1000).to_string());
    }

    // Started as /proc/self/exe, it would be listed as "exe".
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if let Some(Ok(name)) = program.file_name().map(|name| CString::new(name.as_encoded_bytes())) {
        let _ = nix::sys::prctl::set_name(&name);
    }
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Exit {
    /// The exit code; 128 + signal where a signal ended the process.
    pub(super) code: i32,
    /// The signal that ended the process, or 0.
    pub(super) signal: i32,
}

impl Exit {
    fn of(status: i32) -> Self {
        let signal = if libc::WIFSIGNALED(status) { libc::WTERMSIG(status) } else { 0 };
        let code = if signal == 0 { libc::WEXITSTATUS(status) } else { 128 + signal };
        Self { code, signal }
    }
}

/// Sends a signal to a child.
pub(super) fn signal(pid: i32, signal: i32) -> io::Result<()> {
    #[expect(unsafe_code, reason = "no safe wrapper sends real-time signals")]
    let result = unsafe { libc::kill(pid, signal) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Collects the next child that ended, if any has.
pub(super) fn reap() -> Option<(i32, Exit)> {
    let mut status = 0;
    #[expect(unsafe_code, reason = "no safe wrapper tells the end by a real-time signal")]
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    (pid > 0).then(|| (pid, Exit::of(status)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    #[test]
    fn real_time_signals_are_signals_too() {
        for number in [15, 37] {
            let mut child = Command::new("sleep").arg("60").spawn().expect("starts");
            signal(child.id().cast_signed(), number).expect("is sent");
            let status = child.wait().expect("ends").into_raw();
            assert_eq!(Exit::of(status), Exit { code: 128 + number, signal: number });
        }
        let status = Command::new("false").status().expect("runs").into_raw();
        assert_eq!(Exit::of(status), Exit { code: 1, signal: 0 });
    }
}
