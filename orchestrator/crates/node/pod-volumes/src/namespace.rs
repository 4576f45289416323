//! Running code in another mount namespace than the kubelet's: a pod's, or a temporary one.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

/// Where a pod's volumes are mounted, for its runtime to find them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountNamespace {
    /// The namespace of the shim with this pid. The mounts go when the shim ends.
    Shim(i32),
    /// The node's namespace. The mounts stay until [`crate::unmount_below`].
    Node,
}

impl MountNamespace {
    /// Runs `work` in the namespace.
    pub fn run<T: Send>(self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        match self {
            Self::Shim(pid) => within(pid, work),
            Self::Node => Ok(work()),
        }
    }

    /// The folder in `/proc` of a process in the namespace.
    pub(crate) fn process(self) -> String {
        match self {
            Self::Shim(pid) => format!("/proc/{pid}"),
            Self::Node => "/proc/thread-self".to_owned(),
        }
    }
}

/// Runs `work` in the mount namespace of the process `pid`. It runs on a throw-away thread, because
/// a thread that has changed its namespace cannot be reused.
fn within<T: Send>(pid: i32, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // A pod's mounts must never appear on the node, where they would outlive the pod.
    if namespace.metadata()?.ino() == std::fs::metadata("/proc/thread-self/ns/mnt")?.ino() {
        return Err(io::Error::other("the pod has no mount namespace of its own"));
    }

    let enter = move || {
        // A thread must stop sharing its root and working directory before it can call `setns`.
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)
    };
    on_a_thread(enter, work)
}

/// Runs `work` in a private mount namespace, which disappears afterwards with all its mounts.
pub fn in_private_namespace<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let enter = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>)
    };
    on_a_thread(enter, work)
}

fn on_a_thread<T: Send>(
    enter: impl FnOnce() -> nix::Result<()> + Send,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || enter().map(|()| work()));
        match thread.join() {
            Ok(done) => Ok(done?),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}
