//! Mounting layers as one tree with overlayfs.
//!
//! The options of a mount must fit into one page, and commas and colons separate their parts. So
//! each directory is opened and named by its descriptor's number, relative to `/proc/thread-self/fd`.
//! That fits the kernel's limit of 500 layers on every kernel, wherever the directories are.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::mount::MsFlags;
use nix::sys::stat::Mode;
use nix::unistd::{chdir, fchdir};

use crate::user_namespace::is_unprivileged;

/// The prefix of overlayfs's own extended attributes. Only the machine's root may set `trusted.` ones.
pub fn attribute_prefix() -> &'static str {
    if is_unprivileged() { "user.overlay." } else { "trusted.overlay." }
}

/// Mounts the directories `lower`, uppermost first, at the absolute path `target`. With `writable`,
/// changes go to its folder `upper`; without, the mount is read-only and needs two directories.
///
/// The working directory changes meanwhile, so the calling thread must not share it with others.
pub fn mount(lower: &[PathBuf], writable: Option<&Path>, target: &Path) -> io::Result<()> {
    let lower: Vec<OwnedFd> =
        lower.iter().map(|path| open_directory(path)).collect::<Result<_, _>>()?;
    let numbers: Vec<String> = lower.iter().map(|fd| fd.as_raw_fd().to_string()).collect();

    // Where the kernel's default is `index=on`, it refuses directories that another mount uses.
    let mut options = format!("index=off,lowerdir={}", numbers.join(":"));
    if is_unprivileged() {
        options.push_str(",userxattr");
    }
    let Some(writable) = writable else {
        return Ok(mount_by_numbers(target, MsFlags::MS_RDONLY, &options)?);
    };

    let [upper, work] = ["upper", "work"].map(|name| {
        std::fs::create_dir_all(writable.join(name))?;
        open_directory(&writable.join(name))
    });
    let upper = upper?;
    let work = work?;
    // An earlier volatile mount, even one that failed, has left a mark here, because of which the
    // kernel would answer EINVAL.
    let _ = std::fs::remove_dir_all(writable.join("work/work"));

    // Volatile, because a container's root is thrown away with it: unmounting need not sync it.
    let options =
        format!("{options},upperdir={},workdir={},volatile", upper.as_raw_fd(), work.as_raw_fd());
    Ok(mount_by_numbers(target, MsFlags::empty(), &options)?)
}

/// Mounts an overlay whose options name directories by the numbers of their descriptors.
fn mount_by_numbers(target: &Path, flags: MsFlags, options: &str) -> nix::Result<()> {
    let before = open(".", OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
    chdir("/proc/thread-self/fd")?;
    let mounted = nix::mount::mount(Some("overlay"), target, Some("overlay"), flags, Some(options));
    fchdir(before)?;
    mounted
}

fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    open(path, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|errno| io::Error::other(format!("{}: {errno}", path.display())))
}
