//! The host's own programs, for the little that netlink cannot do, and CNI plugins.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;

/// Searched after `PATH`, which lacks them under cron and `su`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin";
/// As the kubelet's `--runtime-request-timeout`.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Where a program is installed, if it is.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(std::env::split_paths(SYSTEM_PATH));
    let mut candidates = folders.map(|folder| folder.join(name));
    candidates.find(|program| program.is_absolute() && program.is_file())
}

/// Runs a program to its end, and returns what it printed. The error holds its complaint.
pub(crate) fn run(name: &str, arguments: &[&str]) -> io::Result<String> {
    run_with(name, |command| command.args(arguments))
}

/// Runs a program that forks a daemon, which gets neither our variables nor our terminal's signals.
pub(crate) fn start_daemon(name: &str, arguments: &[&str]) -> io::Result<()> {
    run_with(name, |command| command.args(arguments).env_clear().current_dir("/").process_group(0))
        .map(drop)
}

fn run_with(name: &str, prepare: impl FnOnce(&mut Command) -> &mut Command) -> io::Result<String> {
    let program = find(name).ok_or_else(|| io::Error::other(format!("{name} is not installed")))?;
    let output = prepare(&mut Command::new(program)).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
    Err(io::Error::other(format!("{name}: {complaint}")))
}

/// Runs a CNI plugin with further `variables`. One that takes too long is killed.
pub(crate) async fn run_plugin(
    program: &Path,
    variables: &[(&str, OsString)],
    input: &[u8],
) -> io::Result<Output> {
    let mut command = tokio::process::Command::new(program);
    command.envs(variables.iter().map(|(name, value)| (name, value))).kill_on_drop(true);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut stdin = child.stdin.take().expect("it is piped");
    // A plugin that ends without reading says why on its output.
    let write = async move { drop(stdin.write_all(input).await) };
    let run = async { tokio::join!(write, child.wait_with_output()).1 };
    let timed_out = |_| io::Error::other(format!("no answer within {PLUGIN_TIMEOUT:?}"));
    tokio::time::timeout(PLUGIN_TIMEOUT, run).await.map_err(timed_out)?
}
