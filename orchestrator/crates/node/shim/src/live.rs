//! The shim's open resources: the streams of a running container, and its client connections.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::fcntl::{FcntlArg, Flock, OFlag, fcntl};

use super::attach::Taps;
use super::console::ConsoleSocket;
use super::descriptors;
use super::helper::Helper;
use super::log::{LineCutter, LogFile, format_entry};
use super::protocol::{REQUEST_BYTES_MAX, Response, StartRequest};

/// A container's output stream.
pub(super) struct Output {
    pub(super) name: &'static str,
    pub(super) pipe: Option<File>,
    pub(super) cutter: LineCutter,
}

/// A container's stdin.
pub(super) enum Input {
    /// The container takes no input, or its input was closed.
    Closed,
    Pipe(OwnedFd),
    /// The socket on which the container has yet to send its terminal.
    Awaited(ConsoleSocket),
    /// The master end of the container's terminal.
    Terminal(OwnedFd),
}

/// The resources of a container that has not terminated.
pub(super) struct Live {
    pub(super) request: StartRequest,
    pub(super) input: Input,
    pub(super) outputs: [Output; 2],
    pub(super) log: LogFile,
    /// The helper, until it reported.
    pub(super) helper: Option<Helper>,
    /// The client that waits for the start.
    pub(super) client: Option<u64>,
    pub(super) _use_locks: Vec<Flock<File>>,
}

/// A connection to the shim's socket.
pub(super) struct Client {
    pub(super) id: u64,
    pub(super) stream: UnixStream,
    pub(super) input: Vec<u8>,
    pub(super) watches: bool,
    /// The connection is a user's exec or attach session.
    pub(super) streams: bool,
    pub(super) gone: bool,
}

impl Client {
    /// A whole request line, once it is there.
    pub(super) fn read_line(&mut self) -> Option<Vec<u8>> {
        let mut chunk = [0_u8; 16 << 10];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => self.gone = true,
                Ok(length) => self.input.extend_from_slice(&chunk[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => self.gone = true,
            }
            if self.input.len() > REQUEST_BYTES_MAX {
                self.gone = true;
            }
            if self.gone {
                break;
            }
        }

        let end = self.input.iter().position(|byte| *byte == b'\n')?;
        let rest = self.input.split_off(end + 1);
        Some(std::mem::replace(&mut self.input, rest))
    }

    pub(super) fn send(&mut self, response: &Response) {
        self.send_with(response, &[]);
    }

    /// Sends a response and the file descriptors that it lists.
    pub(super) fn send_with(&mut self, response: &Response, files: &[BorrowedFd<'_>]) {
        let mut line = serde_json::to_vec(response).unwrap_or_default();
        line.push(b'\n');

        let mut rest = &line[..];
        let mut files = files;
        while !rest.is_empty() {
            match descriptors::send(self.stream.as_fd(), rest, files) {
                Ok(sent) => {
                    rest = &rest[sent..];
                    // The descriptors have gone with the first bytes.
                    files = &[];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.gone = true;
                    return;
                }
            }
        }
    }
}

impl Output {
    pub(super) fn new(name: &'static str, pipe: Option<OwnedFd>) -> io::Result<Self> {
        let pipe = pipe.map(nonblocking).transpose()?;
        Ok(Self { name, pipe, cutter: LineCutter::default() })
    }
}

impl Live {
    /// Receives the container's terminal, if it has one. Call this once the container runs.
    pub(super) fn take_terminal(&mut self) -> io::Result<()> {
        match std::mem::replace(&mut self.input, Input::Closed) {
            Input::Awaited(socket) => {
                let master = nonblocking(socket.take()?)?;
                self.outputs[0].pipe = Some(master.try_clone()?);
                self.input = Input::Terminal(master.into());
            }
            other => self.input = other,
        }
        Ok(())
    }

    /// Copies one read from a stream to the log and to attached clients; returns whether there may
    /// be more.
    pub(super) fn pump(&mut self, which: usize, taps: &mut Taps) -> bool {
        let output = &mut self.outputs[which];
        let Some(pipe) = &mut output.pipe else { return false };

        let mut chunk = [0_u8; 64 << 10];
        let length = match pipe.read(&mut chunk) {
            Ok(0) => {
                self.close(which, taps);
                return false;
            }
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return true,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            // A terminal's master gives EIO once its other end is closed.
            Err(_) => {
                self.close(which, taps);
                return false;
            }
        };

        taps.push((&self.request.id, which), &chunk[..length]);

        let time = now_text();
        let mut entries = Vec::with_capacity(length + 64);
        output.cutter.push(&chunk[..length], |text, full| {
            format_entry(&mut entries, &time, output.name, text, full);
        });
        self.log.write(&entries);
        true
    }

    /// Closes an output stream, and logs its unfinished last line.
    pub(super) fn close(&mut self, which: usize, taps: &mut Taps) {
        taps.end((&self.request.id, which));
        let output = &mut self.outputs[which];
        output.pipe = None;

        let time = now_text();
        let mut entries = Vec::new();
        output.cutter.finish(|text, full| {
            format_entry(&mut entries, &time, output.name, text, full);
        });
        self.log.write(&entries);
    }
}

pub(super) fn nonblocking(fd: OwnedFd) -> io::Result<File> {
    fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    Ok(File::from(fd))
}

fn now_text() -> String {
    format!("{:.9}", jiff::Timestamp::now())
}
