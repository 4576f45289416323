//! The host's own programs, for the little that netlink cannot do.

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Searched after `PATH`, which lacks them under cron and `su`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Where a program is installed, if it is.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(std::env::split_paths(SYSTEM_PATH));
    let mut candidates = folders.map(|folder| folder.join(name));
    candidates.find(|program| program.is_absolute() && program.is_file())
}

/// Runs a program to its end, and returns what it printed. The error holds its complaint.
pub(crate) fn run(name: &str, arguments: &[&str]) -> io::Result<String> {
    let program = find(name).ok_or_else(|| io::Error::other(format!("{name} is not installed")))?;
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
    Err(io::Error::other(format!("{name}: {complaint}")))
}
