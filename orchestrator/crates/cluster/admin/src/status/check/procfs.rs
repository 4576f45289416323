//! What `/proc` says about processes, their locks and their ports.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// A process of the machine.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// The program's name, cut to 15 bytes.
    pub(super) name: String,
    pub(super) dir: PathBuf,
}

pub(super) fn processes(proc: &Path) -> Vec<Process> {
    let entries = fs::read_dir(proc).into_iter().flatten().flatten();
    let process = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let dir = entry.path();
        let name = fs::read_to_string(dir.join("comm")).ok()?.trim().to_owned();
        Some(Process { pid, name, dir })
    };
    entries.filter_map(process).collect()
}

/// The process that holds the data directory. Trying the lock instead could fail a start.
pub(crate) fn lock_holder(data_dir: &Path) -> Option<u32> {
    let inode = format!(":{}", fs::metadata(data_dir.join("lock")).ok()?.ino());
    let pid = fs::read_to_string(data_dir.join("lock")).ok()?;
    let is_our_lock = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, "FLOCK", _, _, holder, file, ..] if holder == pid && file.ends_with(&inode))
    };
    let is_held = fs::read_to_string("/proc/locks").ok()?.lines().any(is_our_lock);
    if is_held { pid.parse().ok() } else { None }
}

/// The sockets that listen on a TCP port, as links in `/proc/PID/fd` name them.
pub(super) fn listeners(port: u16) -> Vec<PathBuf> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let port = format!(":{port:04X}");
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, LISTEN, _, _, _, _, _, inode, ..] if local.ends_with(&port) => {
            Some(PathBuf::from(format!("socket:[{inode}]")))
        }
        _ => None,
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(socket).collect()
}

/// A process that has one of the sockets, if the caller may see it.
pub(super) fn owner(sockets: &[PathBuf]) -> Option<Process> {
    processes(Path::new("/proc")).into_iter().find(|process| {
        let files = fs::read_dir(process.dir.join("fd")).into_iter().flatten().flatten();
        files.filter_map(|file| fs::read_link(file.path()).ok()).any(|to| sockets.contains(&to))
    })
}
