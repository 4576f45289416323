//! A stand-in for cgroups, on a node without root to which none are delegated. It finds, counts and
//! stops the processes of a container, and limits nothing.
//!
//! A group is an empty directory below [`ROOT`]. Its processes bear a tag, which identifies
//! that directory, as their hard `RLIMIT_LOCKS`. Linux has ignored that limit since 2.4.25,
//! but children inherit it. So the tag survives `setsid`, `chroot`, new namespaces and the death of
//! the shim. A process can shed it by lowering the limit, and still ends with its pid namespace.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{MOUNT, children, is_v2, relative};
use crate::{mountinfo, user_namespace};

pub(super) const ROOT: &str = "/run/orchestrator-cgroups";
/// Keeps tags far from any limit that an administrator would set.
const TAG_BIT: u64 = 1 << 62;
/// The unit of the times in `/proc/PID/stat`.
const TICK_NS: i64 = 10_000_000;
const STOP_ROUNDS_MAX: usize = 64;

/// Whether this node emulates cgroups; never for the machine's root. The answer is kept, so a
/// process must enter its namespaces before it asks.
pub fn is_active() -> bool {
    static ACTIVE: LazyLock<bool> = LazyLock::new(|| {
        user_namespace::is_unprivileged() && (Path::new(ROOT).exists() || !is_delegated())
    });
    *ACTIVE
}

/// Records that cgroups are emulated, if they are, so that shims and later kubelets agree.
pub fn record_choice() -> io::Result<()> {
    if is_active() { std::fs::create_dir_all(ROOT) } else { Ok(()) }
}

fn is_delegated() -> bool {
    let top = Path::new(MOUNT);
    if is_v2() {
        // A process of another pid namespace is listed as 0. It cannot be moved from here, and keeps
        // the cgroup from giving controllers to its children.
        let members = std::fs::read_to_string(top.join("cgroup.procs")).unwrap_or_default();
        return can_join(top) && members.lines().all(|pid| pid != "0");
    }

    // libcontainer joins the hierarchies in the mount table, even those that a later mount hides.
    let is_joined = |point: &PathBuf| {
        let unused = ["systemd", "unified", "rdma", "misc"];
        point.parent() == Some(top) && !unused.iter().any(|name| point.ends_with(name))
    };
    let points = mountinfo::of_thread().unwrap_or_default().into_iter().map(|found| found.point);
    let hierarchies = Vec::from_iter(points.filter(is_joined));
    !hierarchies.is_empty() && hierarchies.iter().all(|hierarchy| can_join(hierarchy))
}

fn can_join(cgroup: &Path) -> bool {
    File::options().write(true).open(cgroup.join("cgroup.procs")).is_ok()
}

/// Covers the cgroups with a read-only v2 in the caller's mount namespace, also on a v1 host. Only
/// there does libcontainer do without a cgroup, for a spec with neither path nor limits.
pub fn cover_real_cgroups() -> io::Result<()> {
    // Only the owner of a cgroup namespace may mount cgroups, and the node may be in the host's.
    unshare(CloneFlags::CLONE_NEWCGROUP)
        .map_err(|errno| io::Error::other(format!("cannot make a cgroup namespace: {errno}")))?;

    // A tmpfs lies between, since the kernel refuses to mount a file system on top of itself. Only
    // our mount becomes read-only, and not the file system, which the host shares.
    let new = MsFlags::empty();
    let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    for (kind, flags) in [("tmpfs", new), ("cgroup2", new), ("cgroup2", read_only)] {
        let failed = |errno| io::Error::other(format!("cannot mount {kind} at {MOUNT}: {errno}"));
        mount(Some(kind), MOUNT, Some(kind), flags, None::<&str>).map_err(failed)?;
    }
    Ok(())
}

/// Puts this process and its later children into a group, which is made if need be.
pub fn enter(cgroup: &str) -> io::Result<()> {
    let directory = Path::new(ROOT).join(relative(cgroup));
    std::fs::create_dir_all(&directory)?;
    let tag = tag_of_group(&directory)?;
    setrlimit(Resource::RLIMIT_LOCKS, tag, tag).map_err(|errno| {
        io::Error::other(format!("without cgroups, `ulimit -Hx` must be unlimited: {errno}"))
    })
}

/// Every live process in the group or below it.
pub(super) fn processes(cgroup: &str) -> BTreeSet<i32> {
    members(&Path::new(ROOT).join(relative(cgroup)))
}

fn members(directory: &Path) -> BTreeSet<i32> {
    let mut tags = BTreeSet::new();
    let mut to_visit = vec![directory.to_owned()];
    while let Some(directory) = to_visit.pop() {
        tags.extend(tag_of_group(&directory).ok());
        to_visit.extend(children(&directory));
    }
    if tags.is_empty() {
        return BTreeSet::new();
    }

    let is_tagged = |pid: &i32| tag_of_process(*pid).is_some_and(|tag| tags.contains(&tag));
    ids_in("/proc").filter(is_tagged).filter(|pid| live_threads(*pid).next().is_some()).collect()
}

/// The inode number alone would also match the processes of other nodes, since every tmpfs counts
/// from 1. The time of birth, where the kernel has it, tells apart the users of a recycled number.
fn tag_of_group(directory: &Path) -> io::Result<u64> {
    let metadata = directory.metadata()?;
    let birth = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let birth_ns = birth.and_then(|birth| u64::try_from(birth.as_nanos()).ok()).unwrap_or(0);
    Ok(tag_of_inode(metadata.dev(), metadata.ino(), birth_ns))
}

/// Never the value for "unlimited", which all untagged processes have. Running pods bear these tags,
/// so a later release must compute the same.
fn tag_of_inode(device: u64, inode: u64, birth_ns: u64) -> u64 {
    let sum = (device << 32).wrapping_add(inode).wrapping_add(birth_ns);
    TAG_BIT | (sum % TAG_BIT)
}

fn tag_of_process(pid: i32) -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel only writes `limit`, during the call.
    #[expect(unsafe_code, reason = "no safe wrapper reads another process's limit")]
    let result =
        unsafe { libc::prlimit(pid, libc::RLIMIT_LOCKS, std::ptr::null(), &raw mut limit) };
    (result == 0).then_some(limit.rlim_max)
}

/// The processes or threads that a directory of `/proc` lists.
fn ids_in(directory: &str) -> impl Iterator<Item = i32> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The state of each thread of a process that has not exited, by the letters of proc_pid_stat(5).
fn live_threads(pid: i32) -> impl Iterator<Item = char> {
    let state = move |thread: i32| stat(&format!("/proc/{pid}/task/{thread}"))?.chars().next();
    let states = ids_in(&format!("/proc/{pid}/task")).filter_map(state);
    states.filter(|state| !matches!(state, 'Z' | 'X'))
}

/// The fields of `stat` that follow the command's name, which may hold any byte.
fn stat(proc_dir: &str) -> Option<String> {
    let bytes = std::fs::read(format!("{proc_dir}/stat")).ok()?;
    Some(String::from_utf8_lossy(&bytes).rsplit_once(") ")?.1.to_owned())
}

/// Sends SIGSTOP to all processes of a group, and to those that they fork meanwhile.
pub(super) fn stop(cgroup: &str) {
    let mut signalled = BTreeSet::new();
    for _ in 0..STOP_ROUNDS_MAX {
        let found = &processes(cgroup) - &signalled;
        if found.is_empty() {
            return;
        }
        for pid in found {
            let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
            signalled.insert(pid);
        }
    }
}

pub(super) fn is_stopped(cgroup: &str) -> bool {
    processes(cgroup).into_iter().flat_map(live_threads).all(|state| matches!(state, 'T' | 't'))
}

/// Undoes [`stop`]. Children go first, so that a shell does not find its job stopped.
pub(super) fn resume(cgroup: &str) {
    for pid in processes(cgroup).into_iter().rev() {
        let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
    }
}

/// What the live processes of a group use together.
#[derive(Debug, Default)]
pub struct Usage {
    /// Includes the children that they have waited for. It falls when another process ends.
    pub cpu_ns: i64,
    /// Resident memory that no file backs.
    pub anonymous_bytes: i64,
    pub threads: i64,
}

/// Whether [`usage`] stands in for a controller's counters. A node without root may also lack a
/// controller in real cgroups, as a Raspberry Pi lacks `memory`.
pub fn stands_in_for(controller: &str) -> bool {
    // Counters are read often, and `file` remembers the controllers that it has found.
    super::file("/", controller, "").is_none() && user_namespace::is_unprivileged()
}

/// The usage of an emulated or real group that has processes. The group `/` has all of this pid
/// namespace.
pub fn usage(cgroup: &str) -> Option<Usage> {
    let pids = if cgroup == "/" { ids_in("/proc").collect() } else { super::processes(cgroup) };
    if pids.is_empty() { None } else { Some(usage_of(&pids)) }
}

fn usage_of(pids: &BTreeSet<i32>) -> Usage {
    let mut usage = Usage::default();
    for pid in pids {
        // utime, stime, cutime and cstime.
        let fields = stat(&format!("/proc/{pid}")).unwrap_or_default();
        let ticks = fields.split(' ').skip(11).take(4).filter_map(|text| text.parse::<i64>().ok());
        usage.cpu_ns += ticks.sum::<i64>() * TICK_NS;

        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let number = |name: &str| -> Option<i64> {
            let value = status.lines().find_map(|line| line.strip_prefix(name))?;
            value.split_whitespace().next()?.parse().ok()
        };
        usage.anonymous_bytes += number("RssAnon:").unwrap_or(0) * 1024;
        usage.threads += number("Threads:").unwrap_or(0);
    }
    usage
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use nix::sys::wait::{Id, WaitPidFlag, waitid};

    use super::*;

    #[test]
    fn a_tag_is_not_that_of_another_node_or_of_untagged_processes() {
        assert_ne!(tag_of_inode(44, 5, 0), tag_of_inode(45, 5, 0));
        assert_ne!(tag_of_inode(44, 5, 1), tag_of_inode(44, 5, 2));
        assert_ne!(tag_of_inode(0, u64::MAX, 0), libc::RLIM_INFINITY);
    }

    #[test]
    fn a_tagged_process_is_in_its_group_and_above_until_it_exits() {
        let pod = tempfile::tempdir().expect("a directory for the test");
        let [own, other] = ["own", "other"].map(|name| pod.path().join(name));
        std::fs::create_dir(&own).and_then(|()| std::fs::create_dir(&other)).expect("are new");

        let tag = tag_of_group(&own).expect("exists");
        let mut command = Command::new("bash");
        command.args(["-c", &format!("ulimit -x {tag} && echo && read")]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("runs");
        child.stdout.take().expect("is piped").read_exact(&mut [0]).expect("is tagged");
        let pid = child.id().cast_signed();

        assert_eq!(members(pod.path()), BTreeSet::from([pid]));
        assert!(members(&other).is_empty());
        let usage = usage_of(&members(&own));
        assert!(usage.threads == 1 && usage.anonymous_bytes > 0, "{usage:?}");

        drop(child.stdin.take());
        let as_zombie = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(Pid::from_raw(pid)), as_zombie).expect("exits");
        assert!(members(&own).is_empty());
        child.wait().expect("is reaped");
    }
}
