//! Kernel counters of a cgroup (v1 or v2), a disk and a network namespace.

use std::path::Path;

use serde::Serialize;
use serde_json::{Value, json};

use crate::{cgroup, host};

/// The memory of a cgroup, by the names of the Summary API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Memory {
    pub(super) usage_bytes: i64,
    /// The usage without the page cache that the kernel can take back at once.
    pub(crate) working_set_bytes: i64,
    pub(super) rss_bytes: i64,
    page_faults: i64,
    major_page_faults: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    available_bytes: Option<i64>,
}

/// The machine's own cgroup.
pub(crate) const ROOT: &str = "/";

/// Nanoseconds of processor time since the cgroup was made.
pub(super) fn cpu(group: &str) -> Option<i64> {
    if cgroup::is_v2() {
        return Some(
            field(&cgroup::read(group, "cpu", "cpu.stat")?, "usage_usec").saturating_mul(1000),
        );
    }
    number(group, "cpuacct", "cpuacct.usage")
}

pub(crate) fn memory(group: &str) -> Option<Memory> {
    let (stat, v2) = (cgroup::read(group, "memory", "memory.stat")?, cgroup::is_v2());
    let of = |old: &str, new: &str| field(&stat, if v2 { new } else { old });
    let rss_bytes = of("total_rss", "anon");
    // The root of v2 has no file for it.
    let usage_bytes =
        cgroup::memory_usage(group).unwrap_or_else(|| rss_bytes + of("total_cache", "file"));
    let working_set_bytes = (usage_bytes - of("total_inactive_file", "inactive_file")).max(0);
    let limit = memory_limit(group).or_else(|| (group == ROOT).then(host::memory));
    Some(Memory {
        usage_bytes,
        working_set_bytes,
        rss_bytes,
        page_faults: of("total_pgfault", "pgfault"),
        major_page_faults: of("total_pgmajfault", "pgmajfault"),
        available_bytes: limit.map(|limit| (limit - working_set_bytes).max(0)),
    })
}

/// The memory of a cgroup that the kernel cannot take back. Unlike the working set, this leaves out
/// the active page cache, which grows to any limit under a program that reads files.
pub(crate) fn unreclaimable_memory(group: &str) -> Option<i64> {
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

pub(crate) fn memory_limit(group: &str) -> Option<i64> {
    let file = if cgroup::is_v2() { "memory.max" } else { "memory.limit_in_bytes" };
    // v1 reports "no limit" as a number near `i64::MAX`.
    number(group, "memory", file).filter(|bytes| *bytes < 1 << 62)
}

/// Processes and threads.
pub(crate) fn tasks(group: &str) -> Option<i64> {
    number(group, "pids", "pids.current")
}

pub(crate) fn number(group: &str, controller: &str, file: &str) -> Option<i64> {
    cgroup::read(group, controller, file)?.trim().parse().ok()
}

pub(super) fn field(text: &str, name: &str) -> i64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        .unwrap_or(0)
}

/// The `FsStats` of the disk that holds `path`.
pub(super) fn disk(path: &Path, time: &str) -> Value {
    let Ok(disk) = nix::sys::statvfs::statvfs(path) else { return json!({"time": time}) };
    let bytes = |blocks| disk.fragment_size().saturating_mul(blocks);
    json!({
        "time": time, "capacityBytes": bytes(disk.blocks()),
        "availableBytes": bytes(disk.blocks_available()),
        "usedBytes": bytes(disk.blocks().saturating_sub(disk.blocks_free())),
        "inodes": disk.files(), "inodesFree": disk.files_free(),
    })
}

/// The `NetworkStats` of the namespace of a process, which is named as in `/proc`.
pub(super) fn network(process: &str, time: &str) -> Value {
    let text = std::fs::read_to_string(format!("/proc/{process}/net/dev")).unwrap_or_default();
    let interface = |line: &str| {
        let (name, counts) = line.trim().split_once(':').filter(|(name, _)| *name != "lo")?;
        let at = |nth| counts.split_whitespace().nth(nth)?.parse::<u64>().ok();
        Some(json!({
            "name": name, "rxBytes": at(0), "rxErrors": at(2), "txBytes": at(8), "txErrors": at(10),
        }))
    };
    let all: Vec<Value> = text.lines().filter_map(interface).collect();
    let mut stats = all.iter().find(|one| one["name"] == "eth0").cloned().unwrap_or_default();
    (stats["time"], stats["interfaces"]) = (time.into(), all.into());
    stats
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
}
