//! A volume whose size is enforced: ext4 in a sparse file, mounted from a loop device.
//!
//! ```text
//! storage/NAME        the image
//! mounts/NAME/data    what pods get, so they see no lost+found
//! mounts/NAME/size    the bytes that the file system was last grown to
//! ```
//!
//! `data` exists only inside the image, so nothing can take its place while that is not mounted.
//! An image is mounted at its first use, and stays so until it is removed or the node goes `down`.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;

use super::loop_device::{BLOCK_BYTES, LoopDevice};
use super::{at, ignore_missing, make_directory};
use controller_runtime::local_path::ROOT;
use node_host::counters::Disk;
use node_host::disk_usage::device;

pub(crate) const MOUNTS: &str = "mounts";
const DATA: &str = "data";
const SIZE: &str = "size";
/// Below this, ext4 has no room for a journal.
const BYTES_MIN: u64 = 16 << 20;
/// A block group of ext4, and its inodes: one for each 16 KiB.
const GROUP_BYTES: u64 = 128 << 20;
const GROUP_INODES: u64 = 8192;
/// A copy enlarges a full image in steps of this part of its claim's size, by a quarter at most. The
/// journal and tables of two images of one size differ by an eighth at most.
const ENLARGE_STEP_PART: u64 = 32;
const ENLARGE_STEPS_MAX: u64 = 8;
/// An image with less free space counts as full: a write may fail before the last block is used.
const FULL_BYTES: u64 = 4 << 20;
/// `discard` returns the room of deleted files to the node's disk. Holes read as zeros, so zeroing
/// the inode tables would only take room.
const OPTIONS: &str = "discard,noinit_itable,errors=remount-ro";
/// `_IOW('f', 16, __u64)`.
const EXT4_IOC_RESIZE_FS: libc::Ioctl = 0x4008_6610;
/// The bit in the exit code of `e2fsck` which says that errors are left.
const UNCORRECTED: i32 = 4;

/// Held while an image is made, mounted, grown or unmounted.
static CHANGING: Mutex<()> = Mutex::new(());

/// The image file and the mount point of one volume, whether or not they exist.
pub(super) struct Image {
    file: PathBuf,
    point: PathBuf,
}

impl Image {
    pub(super) fn new(data_dir: &Path, name: &str) -> Self {
        Self { file: data_dir.join(ROOT).join(name), point: data_dir.join(MOUNTS).join(name) }
    }

    /// Makes the image unless it exists. It gets its name only when it is whole.
    pub(super) fn create(&self, bytes: u64) -> io::Result<()> {
        let _changing = CHANGING.lock();
        if self.file.is_file() {
            return Ok(());
        }
        if linux::user_namespace::is_unprivileged() {
            return Err(io::Error::other(
                "a node without root cannot enforce a volume's size: use a StorageClass that does not",
            ));
        }

        // The lock allows one name for all, so a crash leaves at most one such file.
        let draft =
            Self { file: self.file.with_file_name(".new-image"), point: self.point.clone() };
        let made = draft.format(bytes).and_then(|()| fs::rename(&draft.file, &self.file));
        if made.is_err() {
            let _ = draft.detach();
            let _ = fs::remove_file(&draft.file);
        }
        made.and_then(|()| base::file::sync_parent(&self.file))
    }

    /// Creates the image file with its ext4 and the `data` folder, and leaves it mounted.
    fn format(&self, bytes: u64) -> io::Result<()> {
        self.detach()?;
        ignore_missing(fs::remove_file(&self.file))?;
        let file = File::options().write(true).create_new(true).mode(0o600).open(&self.file)?;
        let bytes = self.extend(&file, bytes)?;

        // The proportions are those of a large file system, since it may become one. Every group
        // that it gains then gets as many inodes as the first has.
        let inodes = bytes.div_ceil(GROUP_BYTES) * GROUP_INODES;
        let options =
            format!("-q -F -T default -m 0 -b {BLOCK_BYTES} -N {inodes} -E lazy_journal_init=1");
        run("mkfs.ext4", &Vec::from_iter(options.split(' ')), &self.file)?;

        self.attach(&LoopDevice::of(&self.file)?)?;
        make_directory(&self.point.join(DATA))?;
        self.record_size(bytes)?;
        file.sync_all()
    }

    /// Mounts the image if need be, and returns the folder with the volume's files.
    pub(super) fn mount(&self) -> io::Result<PathBuf> {
        if !self.is_mounted() {
            let _changing = CHANGING.lock();
            self.mount_locked()?;
        }
        Ok(self.point.join(DATA))
    }

    /// Checks and mounts the image, unless it is mounted. The caller holds [`CHANGING`].
    fn mount_locked(&self) -> io::Result<()> {
        if self.is_mounted() {
            return Ok(());
        }
        let device = LoopDevice::of(&self.file)?;
        if !device.is_busy() {
            check(&device)?;
        }
        self.attach(&device)
    }

    fn attach(&self, device: &LoopDevice) -> io::Result<()> {
        fs::create_dir_all(&self.point)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mounted = mount(Some(&device.path), &self.point, Some("ext4"), flags, Some(OPTIONS));
        mounted
            .map_err(|errno| io::Error::other(format!("the ext4 image cannot be mounted: {errno}")))
    }

    fn is_mounted(&self) -> bool {
        device(&self.point).is_some_and(|own| Some(own) != device(&self.point.with_file_name("")))
    }

    /// Grows the image to `bytes`, or to what an earlier attempt has asked for if that is more.
    pub(super) fn grow(&self, bytes: u64) -> io::Result<()> {
        self.mount()?;
        if self.recorded_size() >= bytes.max(self.file.metadata()?.len()) {
            return Ok(());
        }

        // The file grows first, then its loop device, then the file system.
        let _changing = CHANGING.lock();
        self.mount_locked()?;
        let bytes = self.extend(&File::options().write(true).open(&self.file)?, bytes)?;
        let device = LoopDevice::of(&self.file)?;
        device.follow_size()?;

        let root = File::open(&self.point)?;
        let grown = resize_mounted(&root, bytes / u64::from(BLOCK_BYTES));
        drop(root);
        match grown {
            Err(Errno::EPERM) => self.resize_unmounted(&device)?,
            grown => grown?,
        }
        self.record_size(bytes)
    }

    /// Grows the image by a step beyond its claim's `size`. Returns false if it is not full, or has
    /// had all steps.
    pub(super) fn enlarge_if_full(&self, size: u64) -> io::Result<bool> {
        let size = size.max(BYTES_MIN);
        let length = self.file.metadata()?.len();
        let step = size / ENLARGE_STEP_PART;
        let may_grow = length < size + ENLARGE_STEPS_MAX * step;
        if !may_grow || !self.is_full()? {
            return Ok(false);
        }
        self.grow(length + step).map(|()| true)
    }

    pub(super) fn is_full(&self) -> io::Result<bool> {
        let disk = Disk::of(&self.mount()?);
        Ok(disk.is_some_and(|disk| disk.available_bytes < FULL_BYTES || disk.inodes_free == 0))
    }

    /// Grows the file system offline, for a node without `CAP_SYS_RESOURCE`. This fails while a pod
    /// uses the volume, since the pod keeps its own mounts of it.
    fn resize_unmounted(&self, device: &LoopDevice) -> io::Result<()> {
        self.detach()?;
        let resized = if device.is_busy() {
            Err(io::Error::other(
                "the kernel refuses to grow it while it is mounted (the node may lack \
                 CAP_SYS_RESOURCE), so it grows when its pods are replaced",
            ))
        } else {
            run("resize2fs", &["-f"], &device.path)
        };
        self.attach(device).and(resized)
    }

    /// Lengthens the image to whole blocks of at least `bytes`, and returns its length.
    fn extend(&self, file: &File, bytes: u64) -> io::Result<u64> {
        let old = file.metadata()?.len();
        let disk = Disk::of(&self.file);
        let disk = disk.map(|disk| disk.capacity_bytes).filter(|bytes| *bytes > 0);
        if let Some(disk) = disk.filter(|disk| bytes > old.max(*disk)) {
            let [bytes, disk] = [bytes, disk].map(base::size::binary);
            return Err(io::Error::other(format!("{bytes} is more than the node's disk, {disk}")));
        }

        let new = bytes.max(old).max(BYTES_MIN).next_multiple_of(BLOCK_BYTES.into());
        file.set_len(new)?;
        file.sync_all().map(|()| new)
    }

    fn recorded_size(&self) -> u64 {
        let text = fs::read_to_string(self.point.join(SIZE)).unwrap_or_default();
        text.parse().unwrap_or(0)
    }

    fn record_size(&self, bytes: u64) -> io::Result<()> {
        base::file::write_atomic(&self.point.join(SIZE), bytes.to_string().as_bytes(), 0o600)
    }

    /// Unmounts the image, and lets `then` rename or remove it before it can be mounted again.
    pub(super) fn unmount_and(&self, then: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _changing = CHANGING.lock();
        self.detach().and_then(|()| then())
    }

    fn detach(&self) -> io::Result<()> {
        // If it stays mounted, the removal fails.
        let _ = umount2(&self.point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        // Each pod that started since has a copy of the mount. These go with the mount point.
        ignore_missing(fs::remove_dir(&self.point)).map_err(at(&self.point))
    }
}

/// Unmounts all images of a node whose pods are gone, and returns the failures.
pub fn unmount_all(data_dir: &Path) -> Vec<String> {
    let folder = data_dir.join(MOUNTS);
    let names = fs::read_dir(&folder).into_iter().flatten().flatten();
    let images = names.map(|entry| Image::new(data_dir, &entry.file_name().to_string_lossy()));
    let failures = images.filter_map(|image| image.unmount_and(|| Ok(())).err());
    let failures = failures.map(|error| error.to_string()).collect();
    let _ = fs::remove_dir(folder);
    failures
}

/// Repairs what is safe to repair, as a machine does when it boots.
fn check(device: &LoopDevice) -> io::Result<()> {
    match execute("e2fsck", &["-p"], &device.path) {
        Ok((code, text)) if code & UNCORRECTED != 0 => Err(io::Error::other(format!(
            "the ext4 image is damaged; run e2fsck on this file: {text}"
        ))),
        // Where `e2fsck` cannot be run, the kernel still replays the journal.
        _ => Ok(()),
    }
}

fn run(name: &str, options: &[&str], target: &Path) -> io::Result<()> {
    match execute(name, options, target)? {
        (0, _) => Ok(()),
        (_, text) => Err(io::Error::other(format!("{name} failed: {text}"))),
    }
}

/// Runs a program of e2fsprogs, and returns its exit code and what it printed.
fn execute(name: &str, options: &[&str], target: &Path) -> io::Result<(i32, String)> {
    let program = pod_network::programs::find(name).ok_or_else(|| {
        let why = format!("this node has no {name}; install the package e2fsprogs");
        io::Error::new(ErrorKind::Unsupported, why)
    })?;

    let mut command = Command::new(program);
    let output =
        command.args(options).arg(target).env("LC_ALL", "C").stdin(Stdio::null()).output()?;
    let text = [output.stderr, output.stdout].concat();
    let text = Vec::from_iter(String::from_utf8_lossy(&text).split_whitespace()).join(" ");
    Ok((output.status.code().unwrap_or(1), text))
}

#[expect(unsafe_code, reason = "the workspace builds nix without ioctl")]
fn resize_mounted(root: &File, blocks: u64) -> nix::Result<()> {
    // SAFETY: the descriptor is open, and the request reads one `u64`.
    let code = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_RESIZE_FS, &raw const blocks) };
    Errno::result(code).map(drop)
}
