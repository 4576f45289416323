//! A process that thaws pods if the kubelet that has frozen them dies or hangs.
//!
//! It is `orchestrator shim thaw MILLISECONDS CGROUP…`, under any runtime. A byte on its standard
//! input starts the time, and the end of that input is the kubelet's death.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, ChildStdin};

pub(super) const ARGUMENT: &str = "thaw";

/// The kubelet's handle of that process. Dropping it kills the process, and thaws nothing.
#[derive(Debug)]
pub struct ThawWatchdog {
    // In this order: it must be killed before its input ends.
    child: Child,
    input: ChildStdin,
}

impl ThawWatchdog {
    /// Starts one that will thaw `cgroups` so long after [`Self::arm`].
    pub fn spawn(program: &Path, cgroups: &[String], after: Duration) -> io::Result<Self> {
        let mut command = super::client::command(program);
        command.args(["shim", ARGUMENT, &after.as_millis().to_string()]).args(cgroups);
        command.env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
        let input = child.stdin.take().expect("it is piped");
        Ok(Self { child, input })
    }

    /// Its process.
    pub fn pid(&self) -> Option<i32> {
        self.child.id()?.try_into().ok()
    }

    /// Starts the time.
    pub async fn arm(&mut self) -> io::Result<()> {
        self.input.write_all(b"\n").await
    }
}

pub(super) fn run(args: &[OsString]) -> io::Result<()> {
    let mut args = args.iter().filter_map(|argument| argument.to_str());
    let after = args.next().and_then(|milliseconds| milliseconds.parse::<u32>().ok());
    let after = after.and_then(|milliseconds| PollTimeout::try_from(milliseconds).ok());
    let after = after.ok_or_else(|| io::Error::other("usage: thaw MILLISECONDS CGROUP…"))?;
    let thaw = || args.clone().map(linux::cgroupfs::freezer::thaw).fold(Ok(()), Result::and);
    let mut input = io::stdin();
    input.read_exact(&mut [0])?;
    // Whatever ends the wait, thawing is the safe thing to do.
    let _ = poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], after);
    let _ = thaw();
    // A kubelet that was stopped may still freeze them, and die then.
    let _ = io::copy(&mut input, &mut io::sink());
    thaw()
}
