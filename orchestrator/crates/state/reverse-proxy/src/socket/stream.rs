//! What the sockets of clients and of backends have in common.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::task::{Context, Waker};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

const KEEP_ALIVE_S: u32 = 60;
const KEEP_ALIVE_INTERVAL_S: u32 = 10;
/// `TCP_NOTSENT_LOWAT`: without it the kernel queues megabytes for a peer that does not read.
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// The limits of a message's head, from a client or from a backend.
pub(crate) const HEAD_BYTES_MAX: u32 = 64 << 10;
pub(crate) const HEADERS_MAX: usize = 256;

/// TCP, with TLS or without.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Any + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Any + Send + Unpin> Stream for T {}

/// A context without a waker, for polls whose outcome only the current task can change.
pub(crate) fn without_waker() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

/// A socket with the options for client and backend connections. Accepted sockets inherit them.
pub(crate) fn socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    setsockopt(&socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_S)?;
    setsockopt(&socket, sockopt::TcpKeepInterval, &KEEP_ALIVE_INTERVAL_S)?;
    // Some sandboxed kernels lack the option, and must serve all the same.
    let _ = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Ok(socket)
}

/// Whether data waits for the peer's window. After an orderly close the kernel would keep it,
/// outside of the budget. From this call on, the socket is writable only when all is sent.
pub(crate) fn has_unsent(stream: &TcpStream) -> bool {
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(1);
    poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
}
