//! What a node without root does not enforce or cannot do.
//!
//! Such a node is uid 0 of a user namespace with its own mount, network and pid namespaces,
//! a `/proc` of that pid namespace, and a writable `/run` that lasts as long as the pods. It finds
//! its mode in `/sys/fs/cgroup`:
//!
//! | mode | `/sys/fs/cgroup` |
//! |---|---|
//! | delegated v2 | cgroup2, mounted inside a cgroup namespace whose root is the delegated cgroup. No process from outside the pid namespace is in that root itself. Controllers may be missing |
//! | delegated v1 | every controller that the host has mounted is mounted again, at the same path, inside the cgroup namespace, and is writable. We never set this up, but root of an unprivileged LXC container may find it |
//! | none | anything else, such as the host's mounts or an empty tmpfs. Cgroups are [emulated] |
//!
//! With delegated cgroups, every kubelet must start in or below the delegated cgroup: the kernel
//! lets it move no process in from outside.

use std::path::Path;

use linux::cgroupfs::{emulated, has_controller};
use linux::user_namespace::{MappedIds, is_unprivileged};

const ONE_USER: &str = "containers share one user id, so file owners and groups are not \
    enforced, and programs that switch users fail: install newuidmap (package uidmap), get ranges \
    in /etc/subuid and /etc/subgid, and make a new cluster";
const NO_CGROUPS: &str = "limits on CPU, memory and processes are not enforced, and usage is \
    estimated: start from a systemd user session on cgroup v2, or as root";
const NO_BRIDGE_NETFILTER: &str = "Services and network policies do not work between pods: have \
    root run modprobe br_netfilter";
const NEEDS_ROOT: &str = "AppArmor, hostUsers: false, and NFS, huge-page and size-enforced \
    volumes are not available: start as root";

/// One line for each thing that this node lacks, with the remedy; none for the machine's root. Must
/// be called inside the node's namespaces.
pub fn list() -> Vec<String> {
    if !is_unprivileged() {
        return Vec::new();
    }

    let mut lines = Vec::from_iter(limits());
    lines.extend(single_user().map(str::to_owned));
    if !Path::new("/proc/sys/net/bridge").exists() {
        lines.push(NO_BRIDGE_NETFILTER.to_owned());
    }
    lines.push(NEEDS_ROOT.to_owned());
    lines
}

/// The line of a node without subordinate ids.
pub fn single_user() -> Option<&'static str> {
    (MappedIds::current() == MappedIds::ROOT_ONLY).then_some(ONE_USER)
}

fn limits() -> Option<String> {
    if emulated::is_active() {
        return Some(NO_CGROUPS.to_owned());
    }

    let missing = ["cpu", "memory", "pids"].into_iter().filter(|name| !has_controller(name));
    let missing = Vec::from_iter(missing).join(" and ");
    if missing.is_empty() {
        return None;
    }
    Some(format!(
        "{missing} limits are not enforced: have root set Delegate=cpu memory pids for user@.service"
    ))
}
