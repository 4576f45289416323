//! Shutdown signals, and what each means for the pods.
//!
//! | signal | pods |
//! |---|---|
//! | SIGINT: Ctrl-C, `down` | stop, each with its grace period |
//! | SIGTERM: `systemctl stop`, an upgrade; SIGHUP: a closed terminal | stay for the next `up` |
//! | either of these while the machine shuts down | stop within `--shutdown-grace-period` |

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::signal::{SIGCONT, kill};
use nix::unistd::Pid;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Exists if systemd runs the machine: sd_booted(3).
const SYSTEMD: &str = "/run/systemd/system";
/// systemd answers slowly while it stops a busy machine. With the default grace period of 60 s, this
/// stays within the unit's `TimeoutStopSec`.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(20);
/// Programs that run one command as a container's first process, and end with it.
const CONTAINER_INITS: [&str; 7] =
    ["catatonit", "docker-init", "dumb-init", "orchestrator", "podman-init", "tini", "tini-static"];

/// Whether a shutdown stops the pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Ctrl-C: pods too.
    StopPods,
    /// SIGTERM: pods stay for the next `up`.
    LeavePods,
    /// The machine or the container ends, and the pods would be killed with it.
    ShutDownNode,
}

impl ShutdownMode {
    /// The line for the terminal.
    pub fn announcement(self) -> &'static str {
        match self {
            Self::StopPods => "Stopping the pods; Ctrl-C once more to leave them.",
            Self::LeavePods => "Stopping; pods stay.",
            Self::ShutDownNode => "The node is shutting down.",
        }
    }
}

/// Sends a signal, and resumes the process: while suspended, as by Ctrl-Z, it would not handle it.
pub fn send_and_resume(pid: Pid, signal: nix::sys::signal::Signal) -> nix::Result<()> {
    kill(pid, signal)?;
    // The process may have ended already.
    let _ = kill(pid, SIGCONT);
    Ok(())
}

/// The signals, from now on.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// None under `nohup`.
    hangup: Option<Signal>,
    /// SIGTERM or SIGHUP has come, and its meaning is not known yet.
    pending: bool,
    last: Option<ShutdownMode>,
}

impl Signals {
    /// Takes the signals over from the system's default, which is to die at once.
    pub fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: (!ignores_hangup()).then(|| listen(SignalKind::hangup())).transpose()?,
            pending: false,
            last: None,
        })
    }

    /// The next one. No signal is lost if the call is cancelled.
    ///
    /// A second signal cuts a shutdown short, so repetitions that nobody meant are dropped: a
    /// terminal that closes while pods stop, and systemd's SIGTERM and SIGHUP to a login session.
    pub async fn next(&mut self) -> ShutdownMode {
        if !self.pending {
            let hangup = async { self.hangup.as_mut()?.recv().await };
            tokio::select! {
                _ = self.interrupt.recv() => return *self.last.insert(ShutdownMode::StopPods),
                _ = self.terminate.recv(), if self.last != Some(ShutdownMode::ShutDownNode) => {}
                Some(()) = hangup, if self.last.is_none() => {}
            }
            self.pending = true;
        }
        let node_ends = is_main_process_of_container() || systemd_is_stopping().await;
        self.pending = false;
        *self.last.insert(if node_ends {
            ShutdownMode::ShutDownNode
        } else {
            ShutdownMode::LeavePods
        })
    }
}

/// Whether SIGHUP was ignored when this process started. It is the lowest bit of the mask.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 != 0)
}

/// Whether the kernel kills every pod when this process ends.
fn is_main_process_of_container() -> bool {
    let init = || std::fs::read_to_string("/proc/1/comm").unwrap_or_default();
    std::process::id() == 1
        || (std::os::unix::process::parent_id() == 1 && CONTAINER_INITS.contains(&init().trim()))
}

/// systemd sends the same signal for `systemctl stop` as for a reboot, and only its API tells them
/// apart.
async fn systemd_is_stopping() -> bool {
    if !Path::new(SYSTEMD).is_dir() {
        return false;
    }
    let mut command = tokio::process::Command::new("systemctl");
    command.arg("is-system-running").env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    match tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.kill_on_drop(true).output()).await {
        Ok(Ok(output)) => output.stdout.trim_ascii() == b"stopping",
        failure => {
            logging::warn!(?failure, "systemctl does not say whether the machine shuts down");
            false
        }
    }
}
