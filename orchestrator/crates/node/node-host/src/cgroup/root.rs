//! Who has `/kubepods`, where Cilium and other agents look for pods.
//!
//! Every node has a root of its own, `/kubepods-NAME`. One node of the machine starts its pods below
//! [`STANDARD_ROOT`] instead. Cgroups end with a reboot, and so does the record of their owner.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use linux::cgroupfs::{exists, processes};

use super::{Driver, STANDARD_ROOT, remove};
use crate::owner::{self, Owner};
use crate::{kubelet_dir, shims};

const OWNER_LINK: &str = "/run/orchestrator-kubepods";

/// Takes the standard root if it is free, and returns whether this node has it.
///
/// A node whose pods run below `own_root` stays there until they have all stopped: one limit must
/// hold for all pods together, and a container cannot move with its memory.
pub fn claim_standard_root(data_dir: &Path, own_root: &str) -> io::Result<bool> {
    if !is_whole_machine() {
        return Ok(false);
    }

    let link = Path::new(OWNER_LINK);
    let _lock = owner::lock(link)?;
    let is_free = match Owner::read(link, data_dir)? {
        Owner::Us => return Ok(true),
        Owner::Other(_) => false,
        Owner::Deleted => is_idle(STANDARD_ROOT),
        // Another kubelet has made it, even if that has no pod now.
        Owner::Nobody => !paths(STANDARD_ROOT).iter().any(|path| exists(path)),
    };
    let has_pods = !is_idle(own_root) || !is_idle(&shims::cgroup(own_root));
    // A kubelet that is installed may start later, and kills the pods that it does not know.
    if !is_free || has_pods || kubelet_dir::check_free(data_dir).is_err() {
        return Ok(false);
    }

    // Pods are found by the cgroups that exist, so none of an earlier start may stay.
    remove_all(own_root)?;
    remove_all(STANDARD_ROOT)?;
    owner::record(link, data_dir)?;
    Ok(true)
}

/// Gives up the standard root, after this node's pods are gone. It stays if others' pods are in it.
pub fn release_standard_root(data_dir: &Path) -> io::Result<()> {
    let link = Path::new(OWNER_LINK);
    if !matches!(Owner::read(link, data_dir), Ok(Owner::Us)) {
        return Ok(());
    }

    let _lock = owner::lock(link)?;
    if Owner::read(link, data_dir)? != Owner::Us {
        return Ok(());
    }
    if is_idle(STANDARD_ROOT) {
        remove_all(STANDARD_ROOT)?;
    }
    fs::remove_file(link)
}

/// Whether this node runs on the machine that the cgroups belong to. Nodes in network namespaces, or
/// in containers that see the host's cgroups, share those but not `/run`, so they could not agree.
fn is_whole_machine() -> bool {
    let network = |process| fs::metadata(format!("/proc/{process}/ns/net")).map(|it| it.ino());
    let is_inits =
        matches!((network("1"), network("thread-self")), (Ok(init), Ok(own)) if init == own);

    // Process 1 of a machine is in the root cgroup or right below it, as in `/init.scope`.
    let is_on_top = |line: &str| line.matches('/').count() == 1;
    is_inits && fs::read_to_string("/proc/1/cgroup").is_ok_and(|text| text.lines().all(is_on_top))
}

fn paths(root: &str) -> [String; 2] {
    Driver::ALL.map(|driver| driver.path(root))
}

fn is_idle(root: &str) -> bool {
    paths(root).iter().all(|path| processes(path).is_empty())
}

fn remove_all(root: &str) -> io::Result<()> {
    paths(root).iter().try_for_each(|path| remove(path))
}
