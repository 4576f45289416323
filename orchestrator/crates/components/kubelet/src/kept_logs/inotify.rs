//! Which log files are written or made, by inotify on their directories.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::{NixPath as _, libc};
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// One read takes up to 2,048 events. If more are queued, the next read follows a pause.
const READ_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Written(PathBuf),
    Created(PathBuf),
    /// The kernel's queue is long, or has overflowed.
    Missed,
}

pub(super) struct Inotify {
    file: Option<AsyncFd<File>>,
    /// The watched directories, by watch descriptor. A watch ends with its directory.
    directories: Mutex<BTreeMap<i32, PathBuf>>,
    has_failed: AtomicBool,
}

impl Inotify {
    pub(super) fn new() -> Self {
        let mut inotify =
            Self { file: None, directories: Mutex::default(), has_failed: AtomicBool::new(false) };
        match init() {
            Ok(file) => inotify.file = Some(file),
            Err(error) => inotify.fail(&error),
        }
        inotify
    }

    /// Whether some directories are not watched.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Watches a directory, if it exists and is not watched yet.
    pub(super) fn watch(&self, directory: &Path) {
        let Some(file) = &self.file else { return };
        let mut directories = self.directories.lock();
        match add_watch(file.get_ref(), directory) {
            Ok(watch) => drop(directories.insert(watch, directory.to_owned())),
            Err(Errno::ENOENT) => {}
            Err(error) => self.fail(&error.into()),
        }
    }

    /// Waits for events, and returns each once.
    pub(super) async fn next(&self) -> Vec<Event> {
        if let Some(file) = &self.file {
            match file.async_io(Interest::READABLE, |file| self.read(file)).await {
                Ok(events) => return events,
                Err(error) => self.fail(&error),
            }
        }
        std::future::pending().await
    }

    fn read(&self, mut file: &File) -> io::Result<Vec<Event>> {
        let mut bytes = vec![0; READ_BYTES];
        let length = file.read(&mut bytes)?;

        let mut directories = self.directories.lock();
        let mut rest = &bytes[..length];
        let mut events = Vec::new();
        while let Some((watch, mask, name)) = split_event(&mut rest) {
            let path = directories.get(&watch).map(|directory| directory.join(name));
            match path {
                _ if mask & libc::IN_Q_OVERFLOW != 0 => events.push(Event::Missed),
                _ if mask & libc::IN_IGNORED != 0 => drop(directories.remove(&watch)),
                Some(path) if mask & libc::IN_CREATE != 0 => events.push(Event::Created(path)),
                Some(path) => events.push(Event::Written(path)),
                None => {}
            }
        }

        if length > READ_BYTES / 2 {
            // A rotation may be far back in the queue.
            events.push(Event::Missed);
        }
        events.sort();
        events.dedup();
        Ok(events)
    }

    fn fail(&self, error: &io::Error) {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            logging::info!(%error, "containers' logs are polled: raise the limits of fs.inotify");
        }
    }
}

/// Takes one `struct inotify_event`: its watch descriptor, its mask and its name.
fn split_event<'a>(rest: &mut &'a [u8]) -> Option<(i32, u32, &'a OsStr)> {
    let (&[watch, mask, _cookie, length], _) = rest.split_off(..16)?.as_chunks() else {
        return None;
    };
    let padded = rest.split_off(..usize::try_from(u32::from_ne_bytes(length)).ok()?)?;
    let name = OsStr::from_bytes(padded.split(|byte| *byte == 0).next()?);
    Some((i32::from_ne_bytes(watch), u32::from_ne_bytes(mask), name))
}

#[expect(unsafe_code, reason = "the workspace builds nix without inotify")]
fn init() -> io::Result<AsyncFd<File>> {
    // SAFETY: the call takes no pointer.
    let fd = Errno::result(unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) })?;
    // SAFETY: the descriptor is new, and has no other owner. The file keeps it while it is registered.
    Ok(unsafe { AsyncFd::register_with_interest(File::from_raw_fd(fd), Interest::READABLE) }?)
}

#[expect(unsafe_code, reason = "the workspace builds nix without inotify")]
fn add_watch(inotify: &File, directory: &Path) -> nix::Result<i32> {
    let mask = libc::IN_MODIFY | libc::IN_CREATE;
    Errno::result(directory.with_nix_path(|path| {
        // SAFETY: the descriptor is open, and the path is a C string that outlives the call.
        unsafe { libc::inotify_add_watch(inotify.as_raw_fd(), path.as_ptr(), mask) }
    })?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_file_is_reported_and_a_removed_directory_forgotten() {
        let (dir, inotify) = (tempfile::tempdir().expect("a directory"), Inotify::new());
        let log = dir.path().join("0.log");
        inotify.watch(dir.path());
        inotify.watch(&dir.path().join("missing"));
        std::fs::write(&log, "text").expect("written");
        assert_eq!(inotify.next().await, [Event::Written(log.clone()), Event::Created(log)]);
        drop(dir);
        assert_eq!(inotify.next().await, []);
        assert!(inotify.directories.lock().is_empty() && !inotify.has_failed());
    }
}
