//! Runs a program so that no process that it starts outlives the program or its caller.
//!
//! A process group would miss daemons, and take the terminal from the rest of a pipeline. A cgroup
//! or a pid namespace needs rights. So the program's parent is a subreaper, to which the kernel
//! hands every orphan below it. The program stays in the caller's process group.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{Command, ExitCode};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, setsid};

use crate::supervised::{Supervised, exit_code, reap};

pub(crate) const ROLE: &str = "reaper";
const ANY_CHILD: Pid = Pid::from_raw(-1);
/// Each signal for the processes that are left, and how long they get to end by it.
const ENDINGS: [(Signal, Duration); 2] =
    [(Signal::SIGTERM, Duration::from_secs(2)), (Signal::SIGKILL, Duration::from_secs(5))];
const POLL: Duration = Duration::from_millis(10);
/// How long the forked child waits for a reaper that may have been killed.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The command for [`crate::supervise`] that runs `words` below a reaper.
pub fn below_reaper(words: &[OsString]) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("orchestrator").args(["shim", crate::ROLE, ROLE]).args(words);
    command
}

/// The reaper.
pub(crate) fn run(name: &OsStr, arguments: &[OsString]) -> anyhow::Result<ExitCode> {
    // Until here the caller's end kills this process. Afterwards it only wakes it.
    let caller = parent_id();
    prctl::set_pdeathsig(Signal::SIGCHLD)?;
    prctl::set_child_subreaper(true)?;

    let mut command = Command::new(name);
    command.args(arguments);
    let leaving = leave_group_before_exec(&mut command)?;
    let program = match Supervised::spawn(command, false) {
        Ok(program) => program,
        Err(error) => return Ok(report_failed_start(name, &error)),
    };
    leaving.join().expect("it only makes system calls")?;

    let code = wait(&program, caller);
    end_descendants();
    Ok(code?)
}

/// Starts a new session, so that a SIGKILL for the caller's whole group misses this process.
///
/// That must happen after the fork, to leave the program in the group, and before the program can
/// start a daemon. `spawn` returns too late for that, so a thread does it while the child waits.
fn leave_group_before_exec(command: &mut Command) -> io::Result<JoinHandle<io::Result<()>>> {
    let (mut to_child, mut to_reaper) = UnixStream::pair()?;
    to_reaper.set_read_timeout(Some(START_TIMEOUT))?;
    let wait_for_reaper = move || {
        to_reaper.write_all(&[0])?;
        to_reaper.read_exact(&mut [0])
    };
    // SAFETY: the closure only makes system calls.
    #[expect(unsafe_code, reason = "the child must wait between fork and exec")]
    unsafe {
        command.pre_exec(wait_for_reaper);
    }

    std::thread::Builder::new().spawn(move || {
        SigSet::all().thread_block()?;
        to_child.read_exact(&mut [0])?;
        setsid()?;
        to_child.write_all(&[0])
    })
}

/// Returns a shell's exit code: 127 for a missing program, and 126 for one that cannot run.
fn report_failed_start(name: &OsStr, error: &anyhow::Error) -> ExitCode {
    let _ = writeln!(io::stderr(), "error: cannot run {}: {error:#}", name.display());
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    ExitCode::from(if kind == Some(ErrorKind::NotFound) { 127 } else { 126 })
}

/// Waits for the end of the program or of the caller, and reaps orphans meanwhile.
fn wait(program: &Supervised, caller: u32) -> nix::Result<ExitCode> {
    while parent_id() == caller {
        match reap(ANY_CHILD)? {
            Some((pid, status)) if pid == program.pid => return Ok(exit_code(status)),
            Some(_) => {}
            None => program.pass_on_next_signal()?,
        }
    }
    Ok(ExitCode::FAILURE)
}

/// Signals only children, whose pids cannot be reused before we reap them. As each ends, its own
/// children become ours.
fn end_descendants() {
    for (signal, patience) in ENDINGS {
        let start = Instant::now();
        let mut signalled = BTreeSet::new();
        while start.elapsed() < patience {
            if reap(ANY_CHILD).is_err() {
                return;
            }
            let children = living_children();
            for child in children.difference(&signalled) {
                let _ = kill(*child, signal);
            }
            signalled = children;
            std::thread::sleep(POLL);
        }
    }

    for child in living_children() {
        let _ = writeln!(io::stderr(), "warning: cannot end the command's process {child}");
    }
}

/// Asks the kernel about each process, since not every kernel lists children in `/proc`.
fn living_children() -> BTreeSet<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.map(Pid::from_raw).filter(|pid| matches!(reap(*pid), Ok(None))).collect()
}
