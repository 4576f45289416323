//! The cgroups of pods and of their QoS classes: paths, limits and CPU weights.
//!
//! libcontainer sets the limits of a container's own cgroup; the levels above it are set here. CPU
//! is shared by weight: among the pods of a class by their requests, and among classes by the sum
//! of their pods' requests, so best-effort pods get only idle CPU time.

use std::io;

use parking_lot::Mutex;

pub use linux::cgroupfs::{
    child_names, create_for_container, is_mounted, is_v2, keep_from_swap, kill_all, memory_usage,
    oom_kills, processes, read, remove,
};
use linux::cgroupfs::{exists, file, set};

use pod_spec::container::container_digest;
use pod_spec::huge_pages;
use pod_spec::limits::{PodLimits, SHARES_MAX, SHARES_MIN, container_weight, shares, weight};
use pod_spec::oci::{CPU_PERIOD_US, Qos};

/// The root cgroup of every kubelet with the cgroupfs driver, and of ours before its root was named
/// after the data directory. A cgroup below it is ours only if it bears the uid of one of our pods.
const SHARED_ROOT: &str = "/kubepods";

/// The cgroup of a pod: below `root`, or where an earlier version started it and it still runs.
pub fn of_pod(root: &str, qos: Qos, uid: &str) -> String {
    let own = qos.pod_cgroup(root, uid);
    let shared = qos.pod_cgroup(SHARED_ROOT, uid);
    if !exists(&own) && exists(&shared) { shared } else { own }
}

/// The cgroup of the attempt `id`. It bears the digits of the `containerID`, by which node agents
/// find a process's container, unless an earlier version has started it under `id` itself.
pub fn of_container(pod_cgroup: &str, uid: &str, id: &str) -> String {
    let former = format!("{pod_cgroup}/{id}");
    if exists(&former) { former } else { format!("{pod_cgroup}/{}", container_digest(uid, id)) }
}

/// The pod's cgroups below [`SHARED_ROOT`].
pub fn below_shared_root(uid: &str) -> Vec<String> {
    let classes = [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort];
    let cgroups = classes.map(|qos| qos.pod_cgroup(SHARED_ROOT, uid));
    cgroups.into_iter().filter(|cgroup| exists(cgroup)).collect()
}

/// Creates a pod's cgroup, the parent of its containers' cgroups, sets its limits and updates the
/// weight of its QoS class.
pub fn create(cgroup: &str, limits: &PodLimits) -> io::Result<()> {
    if is_v2() {
        linux::cgroupfs::create_v2(cgroup)?;
    }
    let pids = if limits.pids < 0 { "max".to_owned() } else { limits.pids.to_string() };
    set(cgroup, "pids", "pids.max", "pids.max", &pids)?;
    set_weight(cgroup, limits.cpu_shares)?;
    set_limits(cgroup, limits)?;
    update_qos_weight(cgroup)
}

/// Sets a cgroup's limit for each size of huge pages.
pub fn limit_huge_pages(cgroup: &str, limits: &[huge_pages::Limit]) -> io::Result<()> {
    for huge_pages::Limit { page_size, limit } in limits {
        let write = |counter: &str| {
            let [v1, v2] = ["limit_in_bytes", "max"]
                .map(|name| format!("hugetlb.{page_size}{counter}.{name}"));
            set(cgroup, "hugetlb", &v1, &v2, &limit.to_string())
        };
        write("")?;
        // With a limit on reservations, which needs Linux 5.7, an excessive `mmap` fails. Without
        // one the program gets SIGBUS later.
        let _ = write(".rsvd");
    }
    Ok(())
}

/// Changes the limits of a container that runs.
pub fn resize(cgroup: &str, limits: &PodLimits) -> io::Result<()> {
    let weight = if is_v2() { container_weight(limits.cpu_shares) } else { limits.cpu_shares };
    set(cgroup, "cpu", "cpu.shares", "cpu.weight", &weight.to_string())?;

    // On v1 the memory limit cannot exceed the memory+swap limit, if the kernel has one.
    if let Some(file) = file(cgroup, "memory", "memory.memsw.limit_in_bytes") {
        let _ = std::fs::write(file, "-1");
    }
    let written = set_limits(cgroup, limits);
    keep_from_swap(cgroup);
    written
}

/// Sets or lifts the limits on memory and CPU time. Both are tried, even if the first fails.
fn set_limits(cgroup: &str, limits: &PodLimits) -> io::Result<()> {
    let unlimited = if is_v2() { "max" } else { "-1" };
    let text =
        |limit: Option<i64>| limit.map_or_else(|| unlimited.to_owned(), |limit| limit.to_string());
    let period = if is_v2() { format!(" {CPU_PERIOD_US}") } else { String::new() };
    let memory = set(cgroup, "memory", "memory.limit_in_bytes", "memory.max", &text(limits.memory));
    let cpu =
        set(cgroup, "cpu", "cpu.cfs_quota_us", "cpu.max", &(text(limits.cpu_quota_us) + &period));

    // A kernel without support for a limit also fails to unset it, which is no error.
    if limits.memory.is_some() {
        memory?;
    }
    if limits.cpu_quota_us.is_some() {
        cpu?;
    }
    Ok(())
}

/// Sets the CPU weight of all pods together to that of `processors` CPUs.
pub fn set_node_weight(cgroup_root: &str, processors: i64) -> io::Result<()> {
    set_weight(cgroup_root, shares(processors.saturating_mul(1000)))
}

/// Limits all pods together: their CPU weight in millicores, their memory and their processes.
pub fn limit_node(
    cgroup_root: &str,
    cpu: i64,
    memory: Option<i64>,
    pids: Option<i64>,
) -> io::Result<()> {
    let limit = |controller, v1, v2, limit: Option<i64>, unlimited| match limit {
        Some(limit) => set(cgroup_root, controller, v1, v2, &limit.to_string()),
        // An earlier start may have set a limit.
        None if read(cgroup_root, controller, if is_v2() { v2 } else { v1 }).is_some() => {
            set(cgroup_root, controller, v1, v2, unlimited)
        }
        None => Ok(()),
    };

    let unlimited = if is_v2() { "max" } else { "-1" };
    let memory = limit("memory", "memory.limit_in_bytes", "memory.max", memory, unlimited);
    let pids = limit("pids", "pids.max", "pids.max", pids, "max");
    set_weight(cgroup_root, shares(cpu)).and(memory).and(pids)
}

/// Sets the CPU weight of a pod's QoS class to the sum of its pods' weights, after a pod was added
/// or removed.
pub fn update_qos_weight(pod_cgroup: &str) -> io::Result<()> {
    /// Serialized, so that two pods starting together do not each sum without the other.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();

    let class = pod_cgroup.rsplit_once('/').map_or("", |(class, _)| class);
    // Leave other kubelets' classes alone. Guaranteed pods have no class cgroup.
    let ours = !class.starts_with(&format!("{SHARED_ROOT}/")) && exists(class);
    match class.rsplit('/').next() {
        Some("besteffort") if ours => set_weight(class, SHARES_MIN),
        Some("burstable") if ours => {
            let file = if is_v2() { "cpu.weight" } else { "cpu.shares" };
            let pods = linux::cgroupfs::read_children(class, "cpu", file);
            let weights = pods.iter().filter_map(|weight| weight.trim().parse::<u64>().ok());
            set_class_weight(class, weights.sum())
        }
        _ => Ok(()),
    }
}

fn set_weight(cgroup: &str, shares: u64) -> io::Result<()> {
    let text = if is_v2() { weight(shares) } else { shares }.to_string();
    set(cgroup, "cpu", "cpu.shares", "cpu.weight", &text)
}

/// Sets the weight of a QoS class. `sum` is in `cpu.weight` on cgroup v2, and in `cpu.shares` on
/// v1.
fn set_class_weight(cgroup: &str, sum: u64) -> io::Result<()> {
    let (least, most) = if is_v2() { (1, weight(SHARES_MAX)) } else { (SHARES_MIN, SHARES_MAX) };
    set(cgroup, "cpu", "cpu.shares", "cpu.weight", &sum.clamp(least, most).to_string())
}
