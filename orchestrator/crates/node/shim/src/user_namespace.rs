//! The user namespace of a pod with `hostUsers: false`.
//!
//! libcontainer is not told of it: it makes no idmapped mounts, and would leave an exec outside.
//!
//! ```text
//! the shim       stays the node's root; joins network, ipc and uts namespaces that the pod owns
//! libcontainer   builds the container as any other, and takes the user's ids on the node
//! the executor   enters the user namespace, and drops the capabilities that this gives
//! ```
//!
//! Layers and volumes are idmapped, so their files have on disk the ids that the pod sees.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use libcontainer::capabilities::reset_effective;
use libcontainer::syscall::linux::MountAttr;
use libcontainer::syscall::syscall::create_syscall;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{Gid, Uid, setfsgid, setfsuid, setgid, setuid};
use serde_json::Value;

use super::helper::{Helper, Report};
use super::mount_point::{UNCHANGED, cause, os_error, set_attributes};

/// The users of one pod, and its groups.
pub const ID_COUNT: u32 = 1 << 16;
/// In the pod's directory: the id of its root on the node. The kubelet writes it.
pub const RECORD_FILE: &str = "userns";
/// The same id in a runtime spec, whose other ids are the node's too.
pub const ANNOTATION: &str = "orchestrator.local/root-id";
/// The namespace is mounted on this file, which keeps it alive.
const HANDLE_FILE: &str = "userns.handle";
const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;
const SET_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The id of a pod's root on the node, if it has been given one.
pub fn recorded_root(pod: &Path) -> io::Result<Option<u32>> {
    let path = pod.join(RECORD_FILE);
    let root = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.and_then(|text| text.parse().map_err(io::Error::other)),
    };
    root.map(Some).map_err(|error| {
        io::Error::other(format!("cannot read {} ({error}); delete its pod", path.display()))
    })
}

pub(super) struct UserNamespace {
    handle: File,
    pub(super) root: u32,
}

impl UserNamespace {
    /// The pod's, if it has one. A `spec` with other ids is refused: it would run outside of it.
    pub(super) fn of(pod: &Path, spec: &Value) -> io::Result<Option<Self>> {
        let root = recorded_root(pod)?;
        if spec["annotations"][ANNOTATION].as_str().and_then(|id| id.parse::<u32>().ok()) != root {
            return Err(io::Error::other("the container's ids are not those of its pod"));
        }
        let Some(root) = root else { return Ok(None) };
        Ok(Some(Self { handle: File::open(pod.join(HANDLE_FILE))?, root }))
    }

    /// Trades all capabilities on the node for all in the namespace.
    pub(super) fn enter(&self) -> nix::Result<()> {
        setns(&self.handle, CloneFlags::CLONE_NEWUSER)
    }

    /// Makes a detached mount idmapped.
    pub(super) fn map(&self, tree: &OwnedFd) -> io::Result<()> {
        let userns_fd = self.handle.as_raw_fd().unsigned_abs().into();
        let change = MountAttr { attr_set: MOUNT_ATTR_IDMAP, userns_fd, ..UNCHANGED };
        set_attributes(tree, &change, true).map_err(|error| {
            io::Error::other(format!(
                "hostUsers: false needs Linux 6.3 and a file system with idmapped mounts: {}",
                cause(&error)
            ))
        })
    }

    /// Gives the caller's new files to the pod's root. The node's has no id in an idmapped mount.
    pub(super) fn own_new_files(&self) -> io::Result<()> {
        setfsgid(Gid::from_raw(self.root));
        setfsuid(Uid::from_raw(self.root));
        // That has cleared the capabilities over files.
        reset_effective(create_syscall().as_ref()).map_err(os_error)
    }
}

/// Has libcontainer leave a process what [`UserNamespace::enter`] needs.
pub(super) fn allow_entry(process: &mut Value) {
    for set in ["effective", "permitted"] {
        if let Some(list) = process["capabilities"][set].as_array_mut() {
            list.push("CAP_SYS_ADMIN".into());
        }
    }
}

/// Makes the namespaces in a child, and joins all but the user namespace. The child runs
/// `configure` as the pod's root, who alone may set some sysctls.
pub(super) fn create(
    pod: &Path,
    root: u32,
    configure: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut helper = Helper::start(move || {
        let done = unshare_and_wait(theirs).and_then(|()| configure());
        done.map(|()| 0).map_err(|error| error.to_string())
    })?;
    let mut pid = [0; 4];
    let is_made = (&ours).read_exact(&mut pid).is_ok();
    let joined = if is_made { map_and_join(pod, root, u32::from_ne_bytes(pid)) } else { Ok(()) };
    let _ = ours.shutdown(Shutdown::Both);
    joined?;
    helper.wait(Instant::now() + SET_UP_TIMEOUT);
    match helper.read() {
        Some(Report::Running(_)) => Ok(()),
        Some(Report::Failed(why)) => Err(io::Error::other(why)),
        None => Err(io::ErrorKind::TimedOut.into()),
    }
}

fn unshare_and_wait(mut shim: UnixStream) -> io::Result<()> {
    let owned = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS;
    unshare(CloneFlags::CLONE_NEWUSER | owned)?;
    shim.write_all(&std::process::id().to_ne_bytes())?;
    shim.set_read_timeout(Some(SET_UP_TIMEOUT))?;
    shim.read_to_end(&mut Vec::new())?;
    setgid(Gid::from_raw(0))?;
    Ok(setuid(Uid::from_raw(0))?)
}

fn map_and_join(pod: &Path, root: u32, child: u32) -> io::Result<()> {
    for map in ["uid_map", "gid_map"] {
        std::fs::write(format!("/proc/{child}/{map}"), format!("0 {root} {ID_COUNT}"))?;
    }
    let source = format!("/proc/{child}/ns/user");
    let handle = pod.join(HANDLE_FILE);
    std::fs::write(&handle, "")?;
    mount(Some(source.as_str()), &handle, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    for kind in ["net", "ipc", "uts"] {
        setns(File::open(format!("/proc/{child}/ns/{kind}"))?, CloneFlags::empty())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_has_the_ids_of_its_pod() {
        let pod = tempfile::tempdir().expect("a directory");
        std::fs::write(pod.path().join(HANDLE_FILE), "").expect("is written");
        let is_accepted = |id: Option<&str>| {
            let spec = serde_json::json!({"annotations": {ANNOTATION: id}});
            UserNamespace::of(pod.path(), &spec).is_ok()
        };
        let ids = [None, Some("65536"), Some("0")];
        assert_eq!(ids.map(is_accepted), [true, false, false]);
        std::fs::write(pod.path().join(RECORD_FILE), "65536").expect("is written");
        assert_eq!(ids.map(is_accepted), [false, true, false]);
    }
}
