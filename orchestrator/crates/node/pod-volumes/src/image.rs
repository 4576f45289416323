//! Volumes that an image declares: directories of the node, initialized with the image's content.
//!
//! ```text
//! pods/<uid>/containers/<id>/volumes/<nth>
//! ```
//!
//! They are writable even if the container's root is not, lie on the node's file system and not on
//! overlayfs, and are removed with the container. A mount of the pod at the same path takes
//! precedence.

use std::fs::{FileTimes, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::mount::{MntFlags, umount2};
use nix::sys::stat::Mode;
use nix::unistd::{chroot, fchdir};

use crate::namespace::{self, MountNamespace};
use crate::volume_mount::absolute;
use pod_spec::oci::Bind;

/// The volumes that an image declares, and the layers with their content.
#[derive(Debug, Clone)]
pub struct ImageVolumes {
    /// Paths in the container.
    pub volumes: Vec<String>,
    /// Directory of all layers; `layers` are relative to it.
    pub layers_dir: PathBuf,
    /// Layer directories, uppermost first.
    pub layers: Vec<String>,
}

/// Makes the declared volumes that no bind covers, in the container's bundle.
pub fn make_declared(
    declared: &ImageVolumes,
    bundle: &Path,
    binds: &[Bind],
) -> io::Result<Vec<Bind>> {
    let targets = declared.volumes.iter().map(|path| absolute(path));
    let free = targets.filter(|target| binds.iter().all(|bind| bind.target != *target));
    let volume = |(nth, target): (usize, String)| {
        let source = bundle.join("volumes").join(nth.to_string());
        Bind { source, target, ..Bind::default() }
    };
    let made: Vec<Bind> = free.enumerate().map(volume).collect();
    if made.is_empty() {
        return Ok(made);
    }

    // Fill each volume with what the image has at its path.
    let image = bundle.join("image");
    std::fs::create_dir_all(&image)?;
    namespace::in_private_namespace(|| {
        let root = open_image(declared, &image)?;
        made.iter().try_for_each(|volume| {
            // Remove the remains of an interrupted attempt.
            let _ = std::fs::remove_dir_all(&volume.source);
            std::fs::create_dir_all(&volume.source)?;
            std::fs::set_permissions(&volume.source, Permissions::from_mode(0o755))?;
            match resolve(&root, &volume.target) {
                Ok(path) => copy(&path, &volume.source),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
            }
        })
    })??;
    Ok(made)
}

/// Mounts an image as a volume of a pod. Running containers keep the content
/// that the volume had when they started.
pub fn mount_image(
    layers_dir: &Path,
    layers: &[String],
    pod_dir: &Path,
    volume: &str,
    namespace: MountNamespace,
) -> io::Result<()> {
    let at = crate::directory(pod_dir, volume);
    // An overlay without an upper directory needs two lower ones.
    let empty = pod_dir.join("empty");
    std::fs::create_dir_all(&empty)?;
    let lower: Vec<PathBuf> =
        layers.iter().map(|layer| layers_dir.join(layer)).chain([empty]).collect();

    let mounted = namespace.run(|| {
        // At the first start nothing is mounted.
        let _ = umount2(&at, MntFlags::MNT_DETACH);
        linux::rootfs::overlay::mount(&lower, None, &at)
    });
    mounted?
}

/// Returns a directory with the image's files as one tree. Several layers are mounted at `at` and
/// never unmounted, so this must run in a temporary mount namespace.
fn open_image(declared: &ImageVolumes, at: &Path) -> io::Result<PathBuf> {
    let lower: Vec<PathBuf> =
        declared.layers.iter().map(|layer| declared.layers_dir.join(layer)).collect();
    match lower.as_slice() {
        [] => {}
        [only] => return Ok(only.clone()),
        _ => linux::rootfs::overlay::mount(&lower, None, at)?,
    }
    Ok(at.to_owned())
}

/// Follows the links of a path as the container would. This calls `chroot`, so the thread must not
/// share its root directory with others.
fn resolve(root: &Path, path: &str) -> io::Result<PathBuf> {
    let outside = open("/", OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    chroot(root)?;
    let found = Path::new(path).canonicalize();
    fchdir(&outside)?;
    chroot(".")?;
    let found = found?;
    Ok(root.join(found.strip_prefix("/").unwrap_or(&found)))
}

/// Copies a directory with owners, permissions and times. Devices and pipes are left out.
fn copy(source: &Path, target: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(source)? {
        let entry = entry?;
        let from = entry.path();
        let to = target.join(entry.file_name());
        let kind = from.symlink_metadata()?.file_type();
        if kind.is_dir() {
            std::fs::create_dir(&to)?;
            copy(&from, &to)?;
        } else if kind.is_file() {
            std::fs::copy(&from, &to)?;
            copy_metadata(&from, &to)?;
        } else if kind.is_symlink() {
            symlink(std::fs::read_link(&from)?, &to)?;
            let metadata = from.symlink_metadata()?;
            lchown(&to, Some(metadata.uid()), Some(metadata.gid()))?;
        }
    }
    copy_metadata(source, target)
}

fn copy_metadata(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = source.metadata()?;
    let file = std::fs::File::open(target)?;
    std::os::unix::fs::fchown(&file, Some(metadata.uid()), Some(metadata.gid()))?;
    file.set_permissions(Permissions::from_mode(metadata.mode() & 0o7777))?;
    file.set_times(FileTimes::new().set_modified(metadata.modified()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_like_its_source() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        std::fs::create_dir_all(from.join("sub")).expect("is new");
        std::fs::create_dir(&to).expect("is new");
        std::fs::write(from.join("sub/file"), "text").expect("writes");
        symlink("sub/file", from.join("link")).expect("is new");
        let old = FileTimes::new().set_modified(std::time::UNIX_EPOCH);
        let file = std::fs::File::open(from.join("sub/file")).expect("is there");
        file.set_times(old).expect("is ours");
        for (path, mode) in [("sub/file", 0o600), ("sub", 0o750), ("", 0o1777)] {
            let mode = Permissions::from_mode(mode);
            std::fs::set_permissions(from.join(path), mode).expect("is ours");
        }
        copy(&from, &to).expect("copies");
        assert_eq!(std::fs::read_to_string(to.join("link")).ok().as_deref(), Some("text"));
        for path in ["sub/file", "sub", ""] {
            let of = |root: &Path| {
                let metadata = root.join(path).metadata().expect("is there");
                (metadata.mode(), metadata.uid(), metadata.mtime())
            };
            assert_eq!(of(&from), of(&to), "{path:?}");
        }
    }
}
