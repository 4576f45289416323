//! The device filter of cgroup v2, which keeps containers from the node's disks and other devices.
//!
//! Cgroup v2 has no `devices.allow`: an eBPF program on the container's cgroup decides. The kubelet
//! makes that cgroup and attaches the program before it asks the shim to start the container. So the
//! filter is in force before the first process, holds for all that join later (`exec`, probes, hooks),
//! and needs nothing of the shim, which may be an older release's. It stays attached until the cgroup
//! is removed, whether or not a kubelet runs.
//!
//! libcgroups has a filter too, but links it with libbpf and libelf, which a build would then need.

mod program;
mod bpf;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

use self::bpf::BpfError;
use node_host::cgroup;
use pod_spec::devices::{ALLOWED_DEVICES, DeviceRule};

/// Identifies our program among others on a cgroup, also for later releases. `bpftool` shows it.
const NAME: bpf::Name = *b"orch_devices\0\0\0\0";

/// Why a container cannot get its filter.
#[derive(Debug, thiserror::Error)]
pub enum DeviceFilterError {
    #[error("cannot set the device filter of cgroup v2: {0}; {remedy}", remedy = remedy(.0.errno))]
    Bpf(BpfError),
    #[error("cannot set the device filter of cgroup v2: cgroup {0}: {1}")]
    Cgroup(String, io::Error),
}

impl From<BpfError> for DeviceFilterError {
    fn from(error: BpfError) -> Self {
        Self::Bpf(error)
    }
}

fn remedy(errno: Errno) -> &'static str {
    match errno {
        Errno::EPERM | Errno::EACCES => {
            "restart the node as root outside a user namespace, with CAP_SYS_ADMIN and \
             CAP_NET_ADMIN, where no seccomp profile or security module forbids bpf(2)"
        }
        Errno::ENOSYS | Errno::EINVAL => {
            "the node needs Linux 4.15 or later with CONFIG_BPF_SYSCALL and CONFIG_CGROUP_BPF"
        }
        _ => "restart the node when the cause is gone",
    }
}

/// The program that all containers without devices share, or why it could not be loaded.
#[derive(Debug)]
pub struct DeviceFilter {
    program: Result<OwnedFd, BpfError>,
}

impl DeviceFilter {
    /// Loads the program; `None` on cgroup v1, where libcontainer writes the rules. Must not run while
    /// a shim is started, which could inherit a limit that is lifted here for a moment.
    pub fn load() -> Option<Self> {
        // Without root no program can be loaded, and no container can make a device node.
        if !cgroup::is_v2() || linux::user_namespace::is_unprivileged() {
            return None;
        }
        let instructions = program::compile(&ALLOWED_DEVICES);
        Some(Self { program: without_memlock_limit(|| bpf::load(&instructions, NAME)) })
    }

    /// Why the program could not be loaded, if so.
    pub fn error(&self) -> Option<DeviceFilterError> {
        self.program.as_ref().err().map(|error| (*error).into())
    }

    /// Puts the filter on a container's cgroup, which is made if need be. A cgroup that has one keeps
    /// it. A container that was `granted` devices gets a program of its own.
    pub(crate) fn attach(
        &self,
        cgroup: &str,
        granted: &[DeviceRule],
    ) -> Result<(), DeviceFilterError> {
        let program = self.program.as_ref().map_err(|error| *error)?;
        let directory = cgroup::create_for_container(cgroup)
            .and_then(File::open)
            .map_err(|error| DeviceFilterError::Cgroup(cgroup.to_owned(), error))?;

        for id in bpf::attached(directory.as_fd())? {
            if bpf::name_of(id)? == NAME {
                return Ok(());
            }
        }

        if granted.is_empty() {
            return Ok(bpf::attach(program.as_fd(), directory.as_fd())?);
        }
        let own = bpf::load(&program::compile(&[&ALLOWED_DEVICES[..], granted].concat()), NAME)?;
        Ok(bpf::attach(own.as_fd(), directory.as_fd())?)
    }
}

/// Runs `work` with `RLIMIT_MEMLOCK` lifted. Before Linux 5.11, all programs of a user count
/// against that limit, which is often 64 KiB. It is put back afterwards, because containers inherit
/// it.
fn without_memlock_limit<T>(work: impl FnOnce() -> T) -> T {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_MEMLOCK) else { return work() };
    let set = |soft, hard| setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard);
    // Without CAP_SYS_RESOURCE the hard limit is the maximum. If it is too low, `work` fails.
    let _ = set(RLIM_INFINITY, RLIM_INFINITY).or_else(|_| set(hard, hard));
    let result = work();
    let _ = set(soft, hard);
    result
}
