//! A throw-away child of the shim that calls libcontainer.
//!
//! libcontainer changes its caller's directory, dumpable flag and OOM score, and a fork confines all
//! that. `as_sibling` makes the processes it starts children of the shim, so the shim gets their
//! exits. The helper reports one line on its pipe; the line's end, not the pipe's, ends the report,
//! because the new process holds a copy of the pipe until it executes its program.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd as _;
use std::time::Instant;

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use nix::fcntl::OFlag;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow};
use nix::unistd::{ForkResult, fork, pipe2};
use serde::{Deserialize, Serialize};

use super::live::nonblocking;

/// The helper's one line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Report {
    /// The program runs with this pid.
    Running(i32),
    /// The start failed for this reason.
    Failed(String),
}

/// A running helper, and its report as far as it was read.
pub(super) struct Helper {
    pub(super) pipe: File,
    text: Vec<u8>,
}

impl Helper {
    /// Forks a child that does `work` and reports the process it started, or why there is none.
    pub(super) fn start(work: impl FnOnce() -> Result<i32, String>) -> io::Result<Self> {
        let (result, report) = pipe2(OFlag::O_CLOEXEC)?;
        // SAFETY: this process has one thread, so the child may run any code.
        #[expect(
            unsafe_code,
            reason = "libcontainer must run in a throw-away child of a single thread"
        )]
        let forked = unsafe { fork() }?;
        if let ForkResult::Parent { .. } = forked {
            return Ok(Self { pipe: nonblocking(result)?, text: Vec::new() });
        }

        // Only the child gets here. libcontainer names an exec's socket with `fastrand`, whose own
        // seed is the clock: two helpers that read it together would bind the same name.
        fastrand::seed(std::process::id().into());

        let outcome = reset_signals().map_err(|error| error.to_string()).and_then(|()| work());
        let outcome = outcome.map_or_else(Report::Failed, Report::Running);
        let mut line = serde_json::to_vec(&outcome).unwrap_or_default();
        line.push(b'\n');
        // The shim may be gone, and there is no other place to report to.
        let _ = File::from(report).write_all(&line);
        exit_now(0)
    }

    /// Blocks until the report can be read, or until the deadline.
    pub(super) fn wait(&self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO);
        let _ = poll(&mut [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)], timeout);
    }

    /// The report, once it is there.
    pub(super) fn read(&mut self) -> Option<Report> {
        let mut chunk = [0_u8; 4096];
        match self.pipe.read(&mut chunk) {
            Ok(0) => Some(Report::Failed("the process that starts the program died".to_owned())),
            Ok(length) => {
                self.text.extend_from_slice(&chunk[..length]);
                let end = self.text.iter().position(|byte| *byte == b'\n')?;
                let report = serde_json::from_slice(&self.text[..end]);
                Some(report.unwrap_or_else(|error| Report::Failed(error.to_string())))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => Some(Report::Failed(error.to_string())),
        }
    }
}

/// A builder for the container `id`, or for one more process of it.
pub(super) fn builder(id: &str) -> ContainerBuilder {
    ContainerBuilder::new(id.to_owned(), SyscallType::default())
}

/// Leaves without running the parent's exit handlers.
#[expect(unsafe_code, reason = "a forked child must not run the exit handlers it inherited")]
pub(super) fn exit_now(code: i32) -> ! {
    // SAFETY: ends the process; nothing of it is used afterwards.
    unsafe { libc::_exit(code) }
}

/// The new process inherits the signal mask and every ignored signal: give it a clean slate.
fn reset_signals() -> nix::Result<()> {
    // The kernel's `struct sigaction` for the default action, and the size of its signal mask.
    let default = [0_u64; 4];
    let mask_bytes = size_of::<u64>();
    let new = default.as_ptr();
    let old = std::ptr::null_mut::<u64>();

    // A shell starts background jobs with SIGQUIT ignored, which is the stop signal of some images.
    // glibc starts programs with 32 and 33 ignored, and its `sigaction` refuses these two.
    for signal in (1..=libc::SIGRTMAX()).filter(|n| !matches!(*n, libc::SIGKILL | libc::SIGSTOP)) {
        // SAFETY: the kernel only reads `default`, which sets no handler.
        #[expect(unsafe_code, reason = "no wrapper takes every signal")]
        let result = unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, new, old, mask_bytes) };
        nix::errno::Errno::result(result)?;
    }

    nix::sys::signal::sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;

    /// The report of a helper that does `work`.
    pub(crate) fn report_of(work: impl FnOnce() -> Result<i32, String>) -> Report {
        let mut helper = Helper::start(work).expect("it forks");
        helper.wait(Instant::now() + Duration::from_secs(30));
        helper.read().expect("it has reported")
    }

    /// Goal: helpers that begin with one state of the generator, as equal clocks give them, do not
    /// draw the same name for their sockets.
    #[test]
    fn helpers_draw_different_numbers() {
        fastrand::seed(1);
        let draw = || Ok(fastrand::i32(..));
        assert_ne!(report_of(draw), report_of(draw));
    }
}
