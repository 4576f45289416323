//! Reading the signals from the kernel.
//!
//! A node in a container sees that container's cgroup as the root. If the root has a limit, the
//! node has the lesser of what the limit and the machine leave.

use std::path::Path;

use base::disk::Disk;

use super::policy::Signal;
use super::tracker::{Observation, Observations};
use crate::stats::counters::{self, ROOT};
use crate::{Shared, host};

/// Every signal that this kernel and these file systems have.
pub(crate) fn observe(shared: &Shared) -> Observations {
    let data_dir = &shared.config.data_dir;
    let machine = memory();
    let limit = machine.capacity - shared.config.node.reserved("memory").units();
    let allocatable = counters::unreclaimable_memory(&shared.config.cgroup_root)
        .map(|used| remainder(limit, used));
    let [node_bytes, node_inodes] = disk(data_dir);
    let [image_bytes, image_inodes] = disk(&shared.runtime.images().folder());
    let all = [
        (Signal::Memory, Some(machine)),
        (Signal::AllocatableMemory, allocatable),
        (Signal::NodeFs, node_bytes),
        (Signal::NodeFsInodes, node_inodes),
        (Signal::ImageFs, image_bytes),
        (Signal::ImageFsInodes, image_inodes),
        (Signal::Pids, Some(pids())),
    ];
    // Some file systems, such as btrfs, have no fixed number of inodes and report none.
    let known = |(signal, found): (Signal, Option<Observation>)| {
        Some((signal, found.filter(|found| found.capacity > 0)?))
    };
    all.into_iter().filter_map(known).collect()
}

/// The node's memory. Upstream subtracts the root cgroup's working set, which counts active page
/// cache as used and the kernel's own memory as free; `MemAvailable` does neither.
pub(crate) fn memory() -> Observation {
    let capacity = host::memory();
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<i64>().ok());
    let machine = Observation { available: kib.map_or(capacity, |kib| kib * 1024), capacity };
    let container = counters::memory_limit(ROOT)
        .and_then(|limit| Some(remainder(limit, counters::unreclaimable_memory(ROOT)?)));
    lesser(machine, container)
}

/// The node's process ids. Each thread takes one.
pub(crate) fn pids() -> Observation {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    let limit = limits.into_iter().filter_map(|path| read(path).trim().parse().ok()).min();
    // As in "0.20 0.18 0.12 1/80 11206".
    let load = read("/proc/loadavg");
    let tasks = load.split(['/', ' ']).nth(4).and_then(|tasks| tasks.parse().ok());
    let container = counters::number(ROOT, "pids", "pids.max")
        .and_then(|limit| Some(remainder(limit, counters::tasks(ROOT)?)));
    lesser(remainder(limit.unwrap_or(0), tasks.unwrap_or(0)), container)
}

/// Bytes and inodes of the disk that holds `path`.
pub(super) fn disk(path: &Path) -> [Option<Observation>; 2] {
    let Ok(disk) = Disk::of(path) else { return [None; 2] };
    let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let observe = |available: u64, capacity: u64| match capacity {
        0 => None,
        _ => Some(Observation { available: signed(available), capacity: signed(capacity) }),
    };
    [observe(disk.available_bytes, disk.size_bytes), observe(disk.free_inodes, disk.inodes)]
}

fn remainder(capacity: i64, used: i64) -> Observation {
    Observation { available: (capacity - used).max(0), capacity }
}

fn lesser(machine: Observation, container: Option<Observation>) -> Observation {
    container.map_or(machine, |container| Observation {
        available: machine.available.min(container.available),
        capacity: machine.capacity.min(container.capacity),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_and_uses_memory_and_pids() {
        for Observation { available, capacity } in [memory(), pids()] {
            assert!((1..capacity).contains(&available), "{available} of {capacity}");
        }
    }
}
