//! What a process has used, as the kernel counts it.

use std::collections::HashMap;
use std::os::linux::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::Pid;

/// CPU time, in user space and for the kernel's work on its behalf.
pub fn cpu(pid: Pid) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name in brackets may hold blanks; fields are counted behind it.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    // The kernel's unit for user space is 1/100 s on every architecture we build for.
    Duration::from_millis(ticks * 10)
}

/// Memory it holds now, in bytes.
pub fn resident(pid: Pid) -> u64 {
    kib(pid, "VmRSS:")
}

/// The most memory it ever held, in bytes.
pub fn peak(pid: Pid) -> u64 {
    kib(pid, "VmHWM:")
}

/// Bytes written so far to the device that a folder lies on, by whomever; zero where the kernel does
/// not tell. What it counts for a single process is what was made dirty, in units of up to many
/// pages, which for small writes is a multiple of what reaches the disk.
pub fn written(dir: &Path) -> u64 {
    const SECTOR: u64 = 512;
    disk_counter(dir, 9) * SECTOR
}

/// Flushes of that device's cache so far. Syncs at the same time may share one.
fn flushes(dir: &Path) -> u64 {
    disk_counter(dir, 18)
}

/// A column of `/proc/diskstats`, counted from zero, for the device that a folder lies on.
fn disk_counter(dir: &Path, column: usize) -> u64 {
    let Ok(found) = std::fs::metadata(dir) else { return 0 };
    let (major, minor) =
        (nix::sys::stat::major(found.st_dev()), nix::sys::stat::minor(found.st_dev()));
    let disks = std::fs::read_to_string("/proc/diskstats").unwrap_or_default();
    let counter = disks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_it = fields.first()?.parse() == Ok(major) && fields.get(1)?.parse() == Ok(minor);
        is_it.then(|| fields.get(column)?.parse::<u64>().ok()).flatten()
    });
    counter.unwrap_or_default()
}

/// Context switches, voluntary or not, of each thread by its id.
fn switches(pid: Pid) -> impl Iterator<Item = (u64, u64)> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
    threads.filter_map(|thread| {
        let status = std::fs::read_to_string(thread.ok()?.path().join("status")).ok()?;
        let of = |name| number(&status, name);
        Some((of("Pid:"), of("voluntary_ctxt_switches:") + of("nonvoluntary_ctxt_switches:")))
    })
}

fn kib(pid: Pid, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    number(&status, name) * 1024
}

/// The number behind a name at the start of a line.
fn number(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    line.split_whitespace().next().and_then(|value| value.parse().ok()).unwrap_or_default()
}

/// Whom to watch.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The processes of all members, where they run here.
    pub pids: Vec<Pid>,
    /// A folder on the disk that it writes to, where that is known.
    pub dir: Option<PathBuf>,
}

/// A reading of the counters that only grow.
#[derive(Clone, Debug)]
pub struct Reading {
    cpu: Duration,
    written: u64,
    /// By thread, because a thread that ends takes its count with it.
    switches: HashMap<u64, u64>,
    flushes: u64,
}

/// The difference of two readings.
#[derive(Clone, Copy, Debug)]
pub struct Used {
    /// CPU time.
    pub cpu: Duration,
    /// Bytes written to the whole disk.
    pub written: u64,
    /// Context switches of the threads that still exist.
    pub switches: u64,
    /// Flushes of the whole disk.
    pub flushes: u64,
}

impl Reading {
    /// Reads them now; zero where there is nothing to look at.
    pub fn now(subject: &Subject) -> Self {
        Self {
            cpu: subject.pids.iter().copied().map(cpu).sum(),
            written: subject.dir.as_deref().map_or(0, written),
            switches: subject.pids.iter().copied().flat_map(switches).collect(),
            flushes: subject.dir.as_deref().map_or(0, flushes),
        }
    }

    /// As if the process had been started at this moment.
    pub fn newborn(subject: &Subject) -> Self {
        Self { cpu: Duration::ZERO, switches: HashMap::new(), ..Self::now(subject) }
    }

    /// What was used since then.
    pub fn since(subject: &Subject, before: Self) -> Used {
        let now = Self::now(subject);
        let switches = now.switches.iter().map(|(thread, count)| {
            count.saturating_sub(before.switches.get(thread).copied().unwrap_or_default())
        });
        Used {
            cpu: now.cpu.saturating_sub(before.cpu),
            written: now.written.saturating_sub(before.written),
            switches: switches.sum(),
            flushes: now.flushes.saturating_sub(before.flushes),
        }
    }
}

#[cfg(test)]
mod tests {
    //! On this very process.

    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::time::{TimeVal, TimeValLike as _};

    use super::*;

    #[test]
    fn a_busy_process_is_seen_to_be_busy() {
        let pid = nix::unistd::getpid();
        let subject = Subject { pids: vec![pid], dir: None };
        let before = Reading::now(&subject);
        let worked = || {
            let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("the thread's own usage");
            usage.user_time() + usage.system_time()
        };
        let end = worked() + TimeVal::milliseconds(100);
        while worked() < end {}
        let used = Reading::since(&subject, before).cpu;
        assert!(used >= Duration::from_millis(20), "{used:?} of 100 ms of work");
        assert!(peak(pid) >= resident(pid) / 2 && resident(pid) > 1 << 20);
    }
}
