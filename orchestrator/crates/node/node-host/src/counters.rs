//! Kernel counters of a cgroup (v1 or v2), a disk and a network namespace.

use std::path::Path;

use serde::Serialize;

use crate::{cgroup, machine};
use linux::cgroupfs::emulated;

/// The memory of a cgroup, by the names of the Summary API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Memory {
    pub usage_bytes: i64,
    /// The usage without the page cache that the kernel can take back at once.
    pub working_set_bytes: i64,
    pub rss_bytes: i64,
    page_faults: i64,
    major_page_faults: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    available_bytes: Option<i64>,
}

/// The machine's own cgroup.
pub const ROOT: &str = "/";

/// Nanoseconds of processor time since the cgroup was made.
pub fn cpu(group: &str) -> Option<i64> {
    if emulated::is_active() {
        return Some(emulated::usage(group)?.cpu_ns);
    }
    if cgroup::is_v2() {
        let stat = linux::cgroupfs::cpu_stat(group)?;
        return Some(field(&stat, "usage_usec").saturating_mul(1000));
    }
    number(group, "cpuacct", "cpuacct.usage")
}

/// How a cgroup has fared under its CPU limit.
pub struct Throttling {
    pub periods: i64,
    pub throttled_periods: i64,
    pub throttled_ns: i64,
}

/// A cgroup's CPU throttling; `None` without a CPU limit, since no periods are counted then.
pub fn throttling(group: &str) -> Option<Throttling> {
    let stat = cgroup::read(group, "cpu", "cpu.stat")?;
    let of = |name| field(&stat, name);
    let periods = of("nr_periods");
    if periods <= 0 {
        return None;
    }

    Some(Throttling {
        periods,
        throttled_periods: of("nr_throttled"),
        // Cgroup v1 has only the first counter, and v2 only the second.
        throttled_ns: of("throttled_time") + of("throttled_usec").saturating_mul(1000),
    })
}

/// A cgroup's memory usage, and how much is left under its limit.
pub fn memory(group: &str) -> Option<Memory> {
    let memory = memory_in_use(group)?;
    let limit = match memory_limit(group) {
        None if group == ROOT => Some(machine::memory()),
        limit => limit,
    };
    let available_bytes = limit.map(|limit| (limit - memory.working_set_bytes).max(0));
    Some(Memory { available_bytes, ..memory })
}

pub fn working_set(group: &str) -> Option<i64> {
    Some(memory_in_use(group)?.working_set_bytes)
}

fn memory_in_use(group: &str) -> Option<Memory> {
    if emulated::stands_in_for("memory") {
        let bytes = emulated::usage(group)?.anonymous_bytes;
        return Some(Memory {
            usage_bytes: bytes,
            working_set_bytes: bytes,
            rss_bytes: bytes,
            ..Memory::default()
        });
    }

    let stat = cgroup::read(group, "memory", "memory.stat")?;
    let v2 = cgroup::is_v2();
    let of = |old: &str, new: &str| field(&stat, if v2 { new } else { old });
    let rss_bytes = of("total_rss", "anon");
    // The root cgroup of v2 has no `memory.current`.
    let usage_bytes =
        cgroup::memory_usage(group).unwrap_or_else(|| rss_bytes + of("total_cache", "file"));
    Some(Memory {
        usage_bytes,
        working_set_bytes: (usage_bytes - of("total_inactive_file", "inactive_file")).max(0),
        rss_bytes,
        page_faults: of("total_pgfault", "pgfault"),
        major_page_faults: of("total_pgmajfault", "pgmajfault"),
        available_bytes: None,
    })
}

/// The memory of a cgroup that the kernel cannot take back. Unlike the working set, this leaves out
/// the active page cache, which grows to any limit under a program that reads files.
pub fn unreclaimable_memory(group: &str) -> Option<i64> {
    let stat = cgroup::read(group, "memory", "memory.stat")?;
    Some((cgroup::memory_usage(group)? - reclaimable(&stat, cgroup::is_v2())).max(0))
}

/// The caches in a `memory.stat`. Files in a tmpfs are in none of these counters.
fn reclaimable(stat: &str, v2: bool) -> i64 {
    let names: &[&str] = if v2 {
        &["active_file", "inactive_file", "slab_reclaimable"]
    } else {
        &["total_active_file", "total_inactive_file"]
    };
    names.iter().map(|name| field(stat, name)).sum()
}

/// A cgroup's memory limit in bytes, if it has one.
pub fn memory_limit(group: &str) -> Option<i64> {
    let file = if cgroup::is_v2() { "memory.max" } else { "memory.limit_in_bytes" };
    // v1 reports "no limit" as a number near `i64::MAX`.
    number(group, "memory", file).filter(|bytes| *bytes < 1 << 62)
}

/// The number of processes and threads in a cgroup.
pub fn tasks(group: &str) -> Option<i64> {
    if emulated::stands_in_for("pids") {
        return Some(emulated::usage(group)?.threads);
    }
    number(group, "pids", "pids.current")
}

/// Reads a cgroup file that holds one number; `None` if the file is missing or says `max`.
pub fn number(group: &str, controller: &str, file: &str) -> Option<i64> {
    cgroup::read(group, controller, file)?.trim().parse().ok()
}

/// The number after `name` in the text of a file such as `memory.stat`; 0 if there is none.
pub fn field(text: &str, name: &str) -> i64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        .unwrap_or(0)
}

/// A file system, by the names of the Summary API.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    pub capacity_bytes: u64,
    pub available_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub inodes_free: u64,
    pub inodes_used: u64,
}

impl Disk {
    /// The file system that holds `path`.
    pub fn of(path: &Path) -> Option<Self> {
        let disk = base::disk::Disk::of(path).ok()?;
        Some(Self {
            capacity_bytes: disk.size_bytes,
            available_bytes: disk.available_bytes,
            used_bytes: disk.size_bytes.saturating_sub(disk.free_bytes),
            inodes: disk.inodes,
            inodes_free: disk.free_inodes,
            inodes_used: disk.inodes.saturating_sub(disk.free_inodes),
        })
    }
}

/// A network interface.
#[derive(Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub receive: Traffic,
    pub transmit: Traffic,
}

/// What has passed an interface in one direction.
#[derive(Debug, PartialEq, Eq)]
pub struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

/// The interfaces but `lo` in the network namespace of a process, which is named as in `/proc`.
pub fn interfaces(process: &str) -> Vec<Interface> {
    let text = std::fs::read_to_string(format!("/proc/{process}/net/dev")).unwrap_or_default();
    text.lines().filter_map(interface).filter(|interface| interface.name != "lo").collect()
}

/// Parses a line of `/proc/net/dev`.
fn interface(line: &str) -> Option<Interface> {
    let (name, counts) = line.trim().split_once(':')?;
    let counts: Vec<u64> =
        counts.split_whitespace().map_while(|count| count.parse().ok()).collect();
    let traffic = |column: usize| {
        let &[bytes, packets, errors, dropped] = counts.get(column..)?.first_chunk()?;
        Some(Traffic { bytes, packets, errors, dropped })
    };
    Some(Interface { name: name.to_owned(), receive: traffic(0)?, transmit: traffic(8)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_page_cache_is_reclaimable_and_shared_memory_is_not() {
        let v2 =
            "anon 1\nfile 70\nshmem 10\ninactive_file 20\nactive_file 40\nslab_reclaimable 5\n";
        let v1 = "active_file 1\ntotal_shmem 10\ntotal_inactive_file 20\ntotal_active_file 40\n";
        assert_eq!([reclaimable(v2, true), reclaimable(v1, false)], [65, 60]);
    }

    #[test]
    fn a_line_of_proc_net_dev_has_both_directions() {
        let found = interface("  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0").expect("an interface");
        assert_eq!(found.receive, Traffic { bytes: 1, packets: 2, errors: 3, dropped: 4 });
        assert_eq!(found.transmit, Traffic { bytes: 5, packets: 6, errors: 7, dropped: 8 });
        assert_eq!(interface(" face |bytes    packets errs drop"), None);
    }
}
