//! How much memory and how many process ids the node has left.
//!
//! A node in a container sees that container's cgroup as the root. If the root has a limit, the
//! node has the lesser of what the limit and the machine leave.

use crate::counters::{self, ROOT};
use crate::machine;

/// One reading of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    pub available: i64,
    pub capacity: i64,
}

/// The node's memory. Upstream subtracts the root cgroup's working set, which counts active page
/// cache as used and the kernel's own memory as free; `MemAvailable` does neither.
pub fn memory() -> Observation {
    let capacity = machine::memory();
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<i64>().ok());
    let machine = Observation { available: kib.map_or(capacity, |kib| kib * 1024), capacity };

    let container = counters::memory_limit(ROOT)
        .and_then(|limit| Some(remainder(limit, counters::unreclaimable_memory(ROOT)?)));
    lesser(machine, container)
}

/// The node's process ids. Each thread takes one.
pub fn pids() -> Observation {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    let limit = limits.into_iter().filter_map(|path| read(path).trim().parse().ok()).min();

    // The number of threads follows the slash, as in "0.20 0.18 0.12 1/80 11206".
    let load = read("/proc/loadavg");
    let tasks = load.split(['/', ' ']).nth(4).and_then(|tasks| tasks.parse().ok());

    let container = counters::number(ROOT, "pids", "pids.max")
        .and_then(|limit| Some(remainder(limit, counters::tasks(ROOT)?)));
    lesser(remainder(limit.unwrap_or(0), tasks.unwrap_or(0)), container)
}

/// The reading of a resource of which `used` out of `capacity` is taken.
pub fn remainder(capacity: i64, used: i64) -> Observation {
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
