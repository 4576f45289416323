//! Loop devices, by their ioctls (`linux/loop.h`).
//!
//! Each is attached with "autoclear", so the kernel detaches it with its last mount or descriptor,
//! however this process ends.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc;

const CONTROL: &str = "/dev/loop-control";
const LOOP_GET_STATUS64: libc::Ioctl = 0x4C05;
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4C07;
const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
/// Keeps the volume's data from being cached twice. The kernel drops it where it cannot be had.
const LO_FLAGS_DIRECT_IO: u32 = 16;
pub(super) const BLOCK_BYTES: u32 = 4096;
/// How many free devices are tried: another process may take one first.
const ATTEMPTS: usize = 32;

/// `struct loop_info64`.
#[repr(C)]
#[derive(Default)]
struct Info {
    device: u64,
    inode: u64,
    _placement: [u64; 3],
    _numbers: [u32; 3],
    flags: u32,
    _names_and_keys: [u64; 22],
}

/// `struct loop_config`.
#[repr(C)]
#[derive(Default)]
struct Config {
    fd: u32,
    block_size: u32,
    info: Info,
    _reserved: [u64; 8],
}

const _: () = assert!(size_of::<Info>() == 232 && size_of::<Config>() == 304);

/// An open device, which stays attached at least until this is dropped.
pub(super) struct LoopDevice {
    pub(super) path: PathBuf,
    file: File,
}

impl LoopDevice {
    /// The device of an image, which is attached to one if need be.
    ///
    /// Two devices on one image would ruin its file system. The kernel keeps the open image, and
    /// with it our lock, for as long as it is attached, also where this process cannot see its mount.
    pub(super) fn of(image: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(image)?;
        if file.try_lock().is_err() {
            let in_use =
                || io::Error::other("the image is locked, or on a loop device that /dev lacks");
            return Self::find(image).ok_or_else(in_use);
        }

        Self::attach(&file).map_err(|error| {
            io::Error::other(format!(
                "this node gets no loop device ({error}); it needs the kernel's module loop, and \
                 in a container the machine's /dev"
            ))
        })
    }

    /// The device to which an image is attached already.
    fn find(image: &Path) -> Option<Self> {
        let name = image.file_name()?;
        let image = image.metadata().ok()?;
        std::fs::read_dir("/sys/block").ok()?.flatten().find_map(|entry| {
            let backing = std::fs::read_to_string(entry.path().join("loop/backing_file")).ok()?;
            let backing = Path::new(backing.trim_end());
            if !backing.ends_with(name) {
                return None;
            }

            let device = Self::open(Path::new("/dev").join(entry.file_name())).ok()?;
            let mut info = Info::default();
            ioctl(&device.file, LOOP_GET_STATUS64, &raw mut info).ok()?;
            // The path may be that of another mount namespace.
            let disks = [Some(info.device), backing.metadata().ok().map(|file| file.dev())];
            (info.inode == image.ino() && disks.contains(&Some(image.dev()))).then_some(device)
        })
    }

    fn attach(image: &File) -> io::Result<Self> {
        let control = File::open(CONTROL).map_err(super::at(Path::new(CONTROL)))?;
        let mut config = Config {
            fd: image.as_raw_fd().cast_unsigned(),
            block_size: BLOCK_BYTES,
            info: Info { flags: LO_FLAGS_AUTOCLEAR | LO_FLAGS_DIRECT_IO, ..Info::default() },
            ..Config::default()
        };

        for _ in 0..ATTEMPTS {
            let number = ioctl(&control, LOOP_CTL_GET_FREE, std::ptr::null_mut::<()>())?;
            let path = PathBuf::from(format!("/dev/loop{number}"));
            let writer = File::options().read(true).write(true).open(&path);
            let writer = writer.map_err(super::at(&path))?;
            match ioctl(&writer, LOOP_CONFIGURE, &raw mut config) {
                Ok(_) => return Self::open(path),
                Err(Errno::EBUSY) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::EBUSY.into())
    }

    /// Opens a device read-only: some kernels do not mount a device that has a writer.
    fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path).map_err(super::at(&path))?;
        Ok(Self { path, file })
    }

    /// Makes the device as large as its image is now.
    pub(super) fn follow_size(&self) -> io::Result<()> {
        Ok(ioctl(&self.file, LOOP_SET_CAPACITY, std::ptr::null_mut::<()>()).map(drop)?)
    }

    /// Whether the device is mounted in any namespace, or a program works on its file system.
    pub(super) fn is_busy(&self) -> bool {
        File::options().read(true).custom_flags(libc::O_EXCL).open(&self.path).is_err()
    }
}

/// Calls `ioctl`. `argument` is null, or points to the structure that the request takes.
#[expect(unsafe_code, reason = "the workspace builds nix without ioctl")]
fn ioctl<T>(file: &File, request: libc::Ioctl, argument: *mut T) -> nix::Result<i32> {
    // SAFETY: the descriptor is open, and each caller in this file passes what its request takes.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), request, argument) })
}
