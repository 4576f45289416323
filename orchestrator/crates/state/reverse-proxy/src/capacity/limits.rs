//! Sizes the budget from what the machine, the cgroup and the resource limits allow this process.

use std::fs::{File, read_to_string};
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};

use super::Cost;

/// Bounds the number of accounts, and so the time that ranking them takes.
const BUDGET_MAX: Cost = Cost { bytes: 2 << 30, sockets: 1 << 17 };

pub(crate) struct Limits {
    pub(crate) budget: Cost,
    /// The resident memory at which the whole process would be ended.
    pub(crate) resident_bytes: usize,
    /// For how long a client may send nothing of a request, or read nothing of a response.
    pub(crate) client_timeout: Duration,
}

impl Default for Limits {
    /// A quarter of the memory and half of the file descriptors.
    fn default() -> Self {
        let memory = [proc_bytes("/proc/meminfo", "MemTotal:"), cgroup_memory()];
        let memory = memory.into_iter().flatten().min().unwrap_or(usize::MAX);
        let data = soft_limit(Resource::RLIMIT_DATA).unwrap_or(usize::MAX);
        let descriptors = soft_limit(Resource::RLIMIT_NOFILE).unwrap_or(usize::MAX);
        let budget = Cost {
            bytes: BUDGET_MAX.bytes.min(memory.min(data) / 4),
            sockets: BUDGET_MAX.sockets.min(descriptors / 2),
        };

        // RLIMIT_DATA also counts what is only reserved, for stacks and by the allocator.
        let resident_bytes = memory.min(data / 3 * 2);
        Self { budget, resident_bytes, client_timeout: Duration::from_secs(60) }
    }
}

fn soft_limit(resource: Resource) -> Option<usize> {
    getrlimit(resource).ok()?.0.try_into().ok()
}

/// Reads a line such as `MemTotal: 1024 kB`.
pub(super) fn proc_bytes(file: &str, label: &str) -> Option<usize> {
    // These files report no size, so an empty string would be filled by many small reads.
    let mut text = String::with_capacity(4 << 10);
    File::open(file).ok()?.read_to_string(&mut text).ok()?;

    let size = text.lines().find_map(|line| line.strip_prefix(label))?;
    size.split_whitespace().next()?.parse::<usize>().ok()?.checked_mul(1024)
}

/// The lowest limit of the process's cgroup and its ancestors, in either version of cgroups.
fn cgroup_memory() -> Option<usize> {
    let memberships = read_to_string("/proc/self/cgroup").ok()?;
    let limits = memberships.lines().filter_map(|line| {
        let (controller, cgroup) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controller {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let root = Path::new("/sys/fs/cgroup").join(controller);
        let limit = |dir| read_to_string(root.join(dir).join(file)).ok()?.trim().parse().ok();
        Path::new(cgroup).ancestors().filter_map(limit).min()
    });
    limits.min()
}
