//! The terminal of a container's process.
//!
//! A terminal must be made inside the container, or programs cannot find its name below `/dev/pts`.
//! So the process makes it before it runs its program, and sends the master's end to the shim.
//! libcontainer's terminals are not used: it refuses the `ptmx` of the node's `/dev`, and would
//! create `console` in whatever is mounted at `/dev`.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use nix::pty::{OpenptyResult, Winsize, openpty};
use nix::sys::stat::{fstat, makedev};
use nix::sys::termios::Termios;
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};

use super::binds::{clone_tree, in_mount_namespace};
use super::descriptors;
use super::mount_point::{Root, open_path};
use super::protocol::WindowSize;

/// A socket that a terminal will arrive at.
pub(super) struct ConsoleSocket(UnixStream);

impl ConsoleSocket {
    /// The socket, and its other end for [`create`].
    pub(super) fn open() -> io::Result<(Self, UnixStream)> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        Ok((Self(ours), theirs))
    }

    /// The terminal's master. It is there by the time that the process is reported to run.
    pub(super) fn take(self) -> io::Result<OwnedFd> {
        let mut files = Vec::new();
        descriptors::receive(self.0.as_fd(), &mut [0; 64], &mut files)?;
        files.pop().ok_or_else(|| io::Error::other("the container sent no terminal"))
    }
}

/// Gives this process, which leads a session in the container, a new terminal for its streams.
pub(super) fn create(socket: &UnixStream, size: Option<WindowSize>) -> io::Result<()> {
    let OpenptyResult { master, slave } = openpty(None::<&Winsize>, None::<&Termios>)?;
    // The container decides what is at `/dev/ptmx`.
    if fstat(&master)?.st_rdev != makedev(5, 2) {
        return Err(Errno::ENOTTY.into());
    }
    if let Some(size) = size {
        // A program that reads the size at once must not read 0 by 0.
        resize(&master, size)?;
    }
    // SAFETY: the request takes a number and no memory.
    #[expect(unsafe_code, reason = "no safe wrapper sets the controlling terminal")]
    let result = unsafe { libc::ioctl(slave.as_raw_fd(), libc::TIOCSCTTY, 0) };
    Errno::result(result)?;
    dup2_stdin(&slave)?;
    dup2_stdout(&slave)?;
    dup2_stderr(&slave)?;
    descriptors::send(socket.as_fd(), b"terminal", &[master.as_fd()]).map(drop)
}

/// Mounts the terminal of a container's first process at `/dev/console`, unless that is the node's.
pub(super) fn mount(pid: i32) -> io::Result<()> {
    let terminal = open_path(Path::new(&format!("/proc/{pid}/fd/0")))?;
    let root = Root::new(Path::new("/"))?;
    in_mount_namespace(pid, &|| {
        if root.has_node_dev() {
            return Ok(());
        }
        root.attach(&clone_tree(&terminal, false)?, Path::new("/dev/console"))
    })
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
