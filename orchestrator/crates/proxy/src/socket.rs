//! The netfilter netlink socket, for nf_tables and conntrack: sends a batch and waits for the
//! result.
//!
//! A socket belongs to the network namespace of the thread that opened it, for good. Calls block, for
//! well under a millisecond in the ordinary case: the kernel works through the batch inside `send`, and
//! the answer is there when it returns.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname,
    recv, send, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike as _};

use super::message::{self, EncodedBatch};

/// A batch is copied into the socket's buffer as a whole; 10 000 Services take 1.1 MB.
const SEND_BUFFER_MIN: usize = 1 << 20;
const RECEIVE_BUFFER: usize = 1 << 20;
/// The longest wait for the kernel's response.
const RESPONSE_TIMEOUT_S: i64 = 10;
const DATAGRAM_BYTES: usize = 64 << 10;

/// Why a transaction failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel refused message `nth` of the batch; nothing of the batch was done.
    #[error("the kernel refused nf_tables message {nth}: {}", .errno.desc())]
    Refused { nth: u32, errno: Errno },
    /// The socket failed: whether the batch was done is unknown.
    #[error("nf_tables socket: {0}")]
    Socket(#[from] io::Error),
}

impl Error {
    /// The kernel has no nf_tables at all, or none for this caller.
    pub(super) fn is_unsupported(&self) -> bool {
        let errno = match self {
            Self::Refused { errno, .. } => *errno,
            Self::Socket(error) => {
                error.raw_os_error().map_or(Errno::UnknownErrno, Errno::from_raw)
            }
        };
        matches!(errno, Errno::EPROTONOSUPPORT | Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT)
    }

    /// What to do about it, if it means that the kernel lacks a part of nf_tables. An expression
    /// or a chain type whose module is absent gives `ENOENT`.
    pub(super) fn remedy(&self) -> &'static str {
        if !self.is_unsupported() && !self.is_missing() {
            return "";
        }
        "; the kernel lacks a module: modprobe -a nf_tables nft_chain_nat nft_ct nft_fib_ipv4 \
         nft_masq nft_nat nft_numgen nft_reject_ipv4 (after an upgrade of the kernel, reboot first)"
    }

    /// Whether the object to change does not exist (`ENOENT`).
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Refused { errno: Errno::ENOENT, .. })
    }
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Self {
        Self::Socket(errno.into())
    }
}

/// A connection to nf_tables in the network namespace of the thread that opened it.
#[derive(Debug)]
pub(super) struct Socket {
    fd: OwnedFd,
    send_buffer: usize,
}

impl Socket {
    pub(super) fn open() -> Result<Self, Error> {
        let family = AddressFamily::Netlink;
        let protocol = SockProtocol::NetlinkNetFilter;
        let fd = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
        setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::seconds(RESPONSE_TIMEOUT_S))?;
        setsockopt(&fd, sockopt::RcvBufForce, &RECEIVE_BUFFER)?;
        Ok(Self { fd, send_buffer: 0 })
    }

    /// The port by which notifications name this socket.
    pub(super) fn port(&self) -> Option<u32> {
        getsockname::<NetlinkAddr>(self.fd.as_raw_fd()).ok().map(|address| address.pid())
    }

    /// Commits a batch: all of it, or an error and nothing of it.
    pub(super) fn commit(&mut self, batch: &EncodedBatch) -> Result<(), Error> {
        self.reserve(batch.bytes.len())?;
        send(self.fd.as_raw_fd(), &batch.bytes, MsgFlags::empty())?;
        let mut first_error = None;
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let length = recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            for received in message::messages(&buffer[..length]) {
                let ours = (batch.first..batch.next).contains(&received.sequence);
                if received.kind != message::ERROR || !ours {
                    continue; // the late answer to a batch whose wait was given up
                }
                let number = message::error_number(received.body).unwrap_or(Errno::EBADMSG as i32);
                if number != 0 && first_error.is_none() {
                    let nth = received.sequence - batch.first;
                    first_error = Some(Error::Refused { nth, errno: Errno::from_raw(number) });
                }
                // An error about the whole batch carries its first sequence number and is the only
                // reply.
                if received.sequence == batch.acknowledged || received.sequence == batch.first {
                    return first_error.map_or(Ok(()), Err);
                }
            }
        }
    }

    /// Sends a dump request, and calls `each` with the attributes of every item.
    pub(super) fn dump(&mut self, request: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        send(self.fd.as_raw_fd(), request, MsgFlags::empty())?;
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let length = recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            for received in message::messages(&buffer[..length]) {
                match received.kind {
                    message::DONE => return Ok(()),
                    message::ERROR => {
                        let number = message::error_number(received.body).unwrap_or_default();
                        return Err(io::Error::from_raw_os_error(number));
                    }
                    _ => each(received.body.get(4..).unwrap_or_default()),
                }
            }
        }
    }

    /// Makes room for a batch. Needs CAP_NET_ADMIN, like everything else here.
    fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        let wanted = bytes.saturating_mul(2).max(SEND_BUFFER_MIN);
        if wanted > self.send_buffer {
            setsockopt(&self.fd, sockopt::SndBufForce, &wanted)?;
            self.send_buffer = wanted;
        }
        Ok(())
    }
}
