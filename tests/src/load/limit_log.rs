//! The log of the limit: a zeroed file that it goes round in, and the followers that copy it.
//!
//! The leader sends a batch over plain TCP, its length first, and syncs its own file meanwhile. A
//! follower syncs once for all batches that have arrived, and acknowledges each with one byte. The
//! leader is part of every quorum, and begins a batch when the one before has its quorum.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The file's size; writing starts again at its beginning.
const LOG_BYTES: usize = 64 << 20;

/// What a follower reads with one system call at most.
const READ_BYTES: usize = 1 << 20;

/// One member's log.
pub(super) struct Log {
    file: File,
    at: usize,
    followers: Vec<Follower>,
}

struct Follower {
    socket: TcpStream,
    /// Batches that it was sent and has not acknowledged.
    pending: usize,
}

impl Log {
    /// Preallocates the file in `dir`, and connects to the `followers`.
    pub(super) fn create(dir: &Path, followers: &[SocketAddr]) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let file = File::create(dir.join("log"))?;
        file.write_all_at(&vec![0; LOG_BYTES], 0)?;
        file.sync_all()?;

        let connect = |address: &SocketAddr| {
            let socket = TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            Ok(Follower { socket, pending: 0 })
        };
        let followers = followers.iter().map(connect).collect::<io::Result<_>>()?;
        Ok(Self { file, at: 0, followers })
    }

    /// Returns when a quorum has synced the batch.
    pub(super) fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        if !self.followers.is_empty() {
            let frame = [(batch.len() as u64).to_le_bytes().as_slice(), batch].concat();
            for follower in &mut self.followers {
                follower.socket.write_all(&frame)?;
                follower.pending += 1;
            }
        }

        if self.at + batch.len() > LOG_BYTES {
            self.at = 0;
        }
        self.file.write_all_at(batch, self.at as u64)?;
        self.file.sync_data()?;
        self.at += batch.len();

        let needed = self.followers.len().div_ceil(2);
        while self.followers.iter().filter(|follower| follower.pending == 0).count() < needed {
            self.read_acknowledgements()?;
        }
        Ok(())
    }

    /// Waits for any follower, and reads from each that has answered.
    fn read_acknowledgements(&mut self) -> io::Result<()> {
        let sockets = self.followers.iter().map(|follower| follower.socket.as_fd());
        let mut polled: Vec<_> = sockets.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        match poll(&mut polled, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let ready: Vec<_> = polled.into_iter().map(|fd| fd.any() == Some(true)).collect();

        for (follower, _) in self.followers.iter_mut().zip(ready).filter(|(_, ready)| *ready) {
            match follower.socket.read(&mut [0; 256])? {
                0 => return Err(io::Error::other("a follower has ended")),
                batches => follower.pending -= batches,
            }
        }
        Ok(())
    }

    /// Appends and acknowledges what the `leader` sends, until it disconnects.
    pub(super) fn follow(&mut self, mut leader: &TcpStream) -> io::Result<()> {
        leader.set_nodelay(true)?;
        let mut frames = BufReader::with_capacity(READ_BYTES, leader);
        let (mut bytes, mut acknowledgements) = (Vec::new(), Vec::new());
        while !frames.fill_buf()?.is_empty() {
            while !frames.buffer().is_empty() {
                let mut length = [0; 8];
                frames.read_exact(&mut length)?;
                frames.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
                acknowledgements.push(0);
            }

            self.append(&bytes)?;
            leader.write_all(&acknowledgements)?;
            bytes.clear();
            acknowledgements.clear();
        }
        Ok(())
    }
}
