//! The terminal of a container's process.
//!
//! A terminal must be made inside the container, or programs cannot find its name below `/dev/pts`.
//! So libcontainer makes it there, connects to a socket of ours and sends the master's end.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::libc;

use super::descriptors;
use super::protocol::WindowSize;

/// A socket that a terminal will arrive at.
pub(super) struct ConsoleSocket {
    listener: UnixListener,
    pub(super) path: PathBuf,
}

impl ConsoleSocket {
    /// Listens in the pod's directory, which is the current one. `name` is for this process alone.
    pub(super) fn open(pod: &Path, name: &str) -> io::Result<Self> {
        let name = format!("{name}.console");
        let _ = std::fs::remove_file(&name);
        // Relative, because a socket's path has 107 bytes at most.
        let listener = UnixListener::bind(&name)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, path: pod.join(name) })
    }

    /// The terminal's master. It is there by the time that the process is reported to run.
    pub(super) fn take(self) -> io::Result<OwnedFd> {
        let (stream, _) = self.listener.accept()?;
        let mut files = Vec::new();
        descriptors::receive(stream.as_fd(), &mut [0; 64], &mut files)?;
        files.pop().ok_or_else(|| io::Error::other("the container sent no terminal"))
    }
}

impl Drop for ConsoleSocket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Sets a terminal's window size.
pub(super) fn resize(terminal: &impl AsFd, size: WindowSize) -> io::Result<()> {
    let size =
        libc::winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the kernel reads the structure during the call.
    #[expect(unsafe_code, reason = "no safe wrapper sets a terminal's size")]
    let result =
        unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
