//! The netfilter netlink socket, for nf_tables and conntrack: sends a request and waits for the
//! result.
//!
//! Calls block, for well under a millisecond in the ordinary case: the kernel works through a batch
//! inside `send`, and the answer is there when it returns.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname,
    recv, send, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike as _};

use crate::nftables::Request;
use crate::nftables::netlink::messages;
use crate::user_namespace::is_unprivileged;

/// The type of an acknowledgement or an error.
const ERROR: u16 = 2;
/// The type of the end of a dump.
const DONE: u16 = 3;
const BUFFER_BYTES: usize = 1 << 20;
const DATAGRAM_BYTES: usize = 64 << 10;
const RESPONSE_TIMEOUT_S: i64 = 10;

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
    /// Whether the kernel has no nf_tables at all, or none for this caller.
    #[doc(hidden)]
    pub fn is_unsupported(&self) -> bool {
        let errno = match self {
            Self::Refused { errno, .. } => Some(*errno),
            Self::Socket(error) => error.raw_os_error().map(Errno::from_raw),
        };
        matches!(errno, Some(Errno::EPROTONOSUPPORT | Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT))
    }

    /// Whether an object is missing, or the kernel module for an expression or a chain type.
    #[doc(hidden)]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Refused { errno: Errno::ENOENT, .. })
    }

    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Refused { errno, .. } => errno.into(),
            Self::Socket(error) => error,
        }
    }
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Self {
        Self::Socket(errno.into())
    }
}

/// A connection to netfilter. After an [`Error::Socket`] it must not be used again: a late response
/// would be mistaken for the next request's.
#[derive(Debug)]
pub struct Socket {
    fd: OwnedFd,
    send_buffer: usize,
}

impl Socket {
    /// A socket with room for the errors of a large batch. Needs `CAP_NET_ADMIN`. In a user
    /// namespace, `net.core.rmem_max` and `net.core.wmem_max` bound its buffers.
    pub fn open() -> Result<Self, Error> {
        let socket = Self::with_default_buffer()?;
        match setsockopt(&socket.fd, sockopt::RcvBufForce, &BUFFER_BYTES) {
            Err(Errno::EPERM) if is_unprivileged() => {
                setsockopt(&socket.fd, sockopt::RcvBuf, &BUFFER_BYTES)?;
            }
            forced => forced?,
        }
        Ok(socket)
    }

    pub(crate) fn with_default_buffer() -> io::Result<Self> {
        Self::with_protocol(SockProtocol::NetlinkNetFilter)
    }

    /// A socket for any netlink protocol whose messages begin with an address family.
    pub(crate) fn with_protocol(protocol: SockProtocol) -> io::Result<Self> {
        let fd = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
        setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::seconds(RESPONSE_TIMEOUT_S))?;
        Ok(Self { fd, send_buffer: 0 })
    }

    /// The port by which notifications name this socket.
    pub fn port(&self) -> Option<u32> {
        getsockname::<NetlinkAddr>(self.fd.as_raw_fd()).ok().map(|address| address.pid())
    }

    /// Carries out a request: all of it, or nothing of it and the first error.
    pub fn commit(&mut self, request: &Request) -> Result<(), Error> {
        if request.bytes.is_empty() {
            return Ok(());
        }

        // A batch is copied into the buffer as a whole; 10,000 Services take 1.1 MB. If the buffer
        // cannot grow, `send` reports it.
        let wanted = request.bytes.len().saturating_mul(2).max(BUFFER_BYTES);
        if wanted > self.send_buffer {
            if setsockopt(&self.fd, sockopt::SndBufForce, &wanted).is_ok() {
                self.send_buffer = wanted;
            } else {
                let _ = setsockopt(&self.fd, sockopt::SndBuf, &wanted);
            }
        }

        match self.exchange(&request.bytes, &mut |_, _| {}) {
            // A batch that is sent in parts would not be atomic.
            Err(Error::Socket(error)) if error.raw_os_error() == Some(nix::libc::EMSGSIZE) => {
                Err(Error::Socket(io::Error::other(format!(
                    "the rules exceed the send buffer: have root run sysctl -w \
                     net.core.wmem_max={wanted}"
                ))))
            }
            outcome => outcome,
        }
    }

    /// Sends a [`Request::dump`], and calls `each` with the family and the attributes of each object.
    pub fn dump(&mut self, request: &Request, mut each: impl FnMut(u8, &[u8])) -> io::Result<()> {
        self.exchange(&request.bytes, &mut each).map_err(Error::into_io)
    }

    /// Reads the response up to the end of a dump, the acknowledgement or the first error.
    pub(crate) fn exchange(
        &self,
        request: &[u8],
        each: &mut dyn FnMut(u8, &[u8]),
    ) -> Result<(), Error> {
        let fd = self.fd.as_raw_fd();
        send(fd, request, MsgFlags::empty())?;

        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            let length = recv(fd, &mut buffer, MsgFlags::empty())?;
            for message in messages(&buffer[..length]) {
                // `head` is 0 or a negated errno in `DONE` and `ERROR`, and else netfilter's header.
                let Some((head, attributes)) = message.body.split_first_chunk() else { continue };
                match (message.kind, i32::from_ne_bytes(*head)) {
                    (DONE | ERROR, 0..) => return Ok(()),
                    (DONE | ERROR, code) => {
                        // Further errors and the acknowledgement must not answer the next request.
                        while recv(fd, &mut [0], MsgFlags::MSG_DONTWAIT).is_ok() {}
                        let errno = Errno::from_raw(code.wrapping_neg());
                        return Err(Error::Refused { nth: message.sequence, errno });
                    }
                    _ => each(head[0], attributes),
                }
            }
        }
    }
}
