//! `nfs` volumes, mounted by the host's `mount.nfs`.
//!
//! A share is mounted at `pods/<uid>/volumes/<name>` in the mount namespace of the pod's shim. The
//! node sees an empty directory there, so it can neither hang on a dead server nor delete the
//! server's files with the pod's directory. The mount goes with the shim. The connection to the
//! server starts from the node's network, as in Kubernetes. Under a CRI runtime the mount is the
//! node's.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use linux::mountinfo;
use tasks::run_blocking;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::{MountNamespace, VolumeError, directory};

const PROGRAM: &str = "mount.nfs";
const NOT_INSTALLED: &str = "this node has no mount.nfs; install the package nfs-common (Debian, \
                             Ubuntu) or nfs-utils (Fedora, RHEL, Alpine, Arch)";
const NO_KERNEL_SUPPORT: &str =
    "; this kernel has no NFS client: load it with modprobe nfs, or install the kernel's modules";

/// After this long, the pod's events say what it waits for.
const SLOW: Duration = Duration::from_secs(10);
/// A little more than the two minutes for which `mount.nfs` tries by default.
const TIMEOUT: Duration = Duration::from_secs(130);
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(10);

/// An export, and how to mount it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
    /// `SERVER:PATH`
    source: String,
    /// The mount options, separated by commas.
    options: String,
}

impl Share {
    pub(crate) fn new(server: &str, path: &str, mut options: Vec<String>, read_only: bool) -> Self {
        let is_ipv6 = server.parse::<std::net::Ipv6Addr>().is_ok();
        let source =
            if is_ipv6 { format!("[{server}]:{path}") } else { format!("{server}:{path}") };
        // The last of two options that contradict each other counts.
        if read_only {
            options.push("ro".to_owned());
        }
        Self { source, options: options.join(",") }
    }
}

/// The mounts of one pod that are under way. Dropping it kills their programs.
#[derive(Default)]
pub struct Mounter {
    /// The latest attempt for each volume, by its name.
    attempts: BTreeMap<String, Attempt>,
    running: JoinSet<(String, Result<(), String>)>,
}

enum Attempt {
    Running { since: Instant },
    Failed { at: Instant, message: String },
    Mounted,
}

impl Mounter {
    /// Starts to mount those of the shares that are not mounted. Returns at once, with `Ok` if all
    /// are; [`Self::next`] tells when to call again.
    pub fn mount(
        &mut self,
        shares: Vec<(String, Share)>,
        pod_dir: &Path,
        namespace: MountNamespace,
    ) -> Result<(), VolumeError> {
        let mut outcome = Ok(());
        let mut failure = None;
        for (volume, share) in shares {
            let message = match self.attempts.get(&volume) {
                Some(Attempt::Mounted) => continue,
                Some(Attempt::Running { since }) if since.elapsed() > SLOW => {
                    Some(format!("the server of {} does not answer yet", share.source))
                }
                Some(Attempt::Running { .. }) => None,
                Some(Attempt::Failed { at, message }) if at.elapsed() < RETRY => {
                    Some(message.clone())
                }
                Some(Attempt::Failed { .. }) | None => {
                    let name = volume.clone();
                    let target = directory(pod_dir, &volume);
                    self.running
                        .spawn(async move { (name, mount(share, target, namespace).await) });
                    self.attempts
                        .insert(volume.clone(), Attempt::Running { since: Instant::now() });
                    None
                }
            };

            outcome = Err(VolumeError::Pending);
            if failure.is_none() {
                failure = message.map(|message| VolumeError::SetUp { volume, message });
            }
        }
        failure.map_or(outcome, Err)
    }

    /// Returns when an attempt has ended; `None` if there is none. Cancel safe.
    #[tasks::boxed]
    pub async fn next(&mut self) -> Option<()> {
        let (volume, outcome) = self.running.join_next().await?.ok()?;
        let failed = |message| Attempt::Failed { at: Instant::now(), message };
        self.attempts.insert(volume, outcome.map_or_else(failed, |()| Attempt::Mounted));
        Some(())
    }
}

async fn mount(share: Share, target: PathBuf, namespace: MountNamespace) -> Result<(), String> {
    if linux::user_namespace::is_unprivileged() {
        return Err("a node without root cannot mount NFS".to_owned());
    }
    // The program would take such a source for an option.
    if share.source.starts_with('-') {
        return Err(format!("{:?} does not begin with the name of a server", share.source));
    }

    // Canonical, as paths in mountinfo are.
    let made = std::fs::create_dir_all(&target).and_then(|()| target.canonicalize());
    let target = made.map_err(|error| format!("{}: {error}", target.display()))?;
    // An earlier kubelet may have mounted it.
    if is_mounted(&target, namespace) {
        return Ok(());
    }

    let mut command = Command::new(pod_network::programs::find(PROGRAM).ok_or(NOT_INSTALLED)?);
    // -n: the mount is not the node's, and must not be entered in its tables.
    command.arg(&share.source).arg(&target).arg("-n");
    if !share.options.is_empty() {
        command.args(["-o", &share.options]);
    }

    let output = tokio::time::timeout(TIMEOUT, run_in_pod(command, namespace)).await;
    let why = match output {
        Ok(Ok(output)) if output.status.success() && is_mounted(&target, namespace) => {
            return Ok(());
        }
        Ok(Ok(output)) => complaint(&output),
        Ok(Err(error)) => format!("{PROGRAM}: {error}"),
        Err(_) => format!("no answer within {} s", TIMEOUT.as_secs()),
    };
    Err(format!("mount failed: {}: {why}", share.source))
}

/// Runs a program in a pod's mount namespace.
async fn run_in_pod(mut command: Command, namespace: MountNamespace) -> io::Result<Output> {
    command.env("LC_ALL", "C").kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let runtime = tokio::runtime::Handle::current();
    let spawn = move || {
        let _runtime = runtime.enter();
        command.spawn()
    };
    run_blocking(move || namespace.run(spawn)).await??.wait_with_output().await
}

/// Whether `target` is a mount point. Reads the mount table, because `stat` hangs if the server is
/// gone.
pub(crate) fn is_mounted(target: &Path, namespace: MountNamespace) -> bool {
    let mounts = mountinfo::of_process(&namespace.process()).unwrap_or_default();
    mounts.iter().any(|mount| mount.point == target)
}

/// Explains from the output of `mount.nfs` why nothing was mounted.
fn complaint(output: &Output) -> String {
    let text =
        [&output.stderr, &output.stdout].map(|bytes| String::from_utf8_lossy(bytes)).join(" ");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if output.status.success() {
        return format!("{PROGRAM} mounted nothing (is the option bg set?) {text}");
    }

    // ENODEV, which mount(2) returns for an unknown type of file system.
    let remedy = if text.contains("No such device") { NO_KERNEL_SUPPORT } else { "" };
    format!("{}: {text}{remedy}", output.status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_written_as_mount_takes_it() {
        let share = Share::new("fd00::1", "/a b", vec!["rw".into(), "vers=4.1,soft".into()], true);
        assert_eq!((&*share.source, &*share.options), ("[fd00::1]:/a b", "rw,vers=4.1,soft,ro"));
        let share = Share::new("nas", "/", Vec::new(), false);
        assert_eq!((&*share.source, &*share.options), ("nas:/", ""));
    }
}
