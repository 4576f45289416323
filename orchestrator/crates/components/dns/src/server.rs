//! The UDP and TCP listeners, which share one address.
//!
//! Queries for cluster names are answered in order of arrival. Forwarded queries wait concurrently,
//! bounded by the forwarder's permits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, bind, listen, setsockopt, socket, sockopt,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use super::clients::Clients;
use super::instruments::Received;
use super::objects::Caches;
use super::reply::{Reply, Responder, Response};

type Names = Responder<Caches>;

/// The most open TCP connections; further clients wait to be accepted.
const STREAMS_MAX: usize = 256;
/// A TCP connection without a query for this long is closed.
const IDLE: Duration = Duration::from_secs(10);
const BACKLOG: i32 = 128;
const DATAGRAM_BYTES: usize = 4096;

/// Both sockets of a DNS server.
#[derive(Clone)]
pub(super) struct Sockets {
    datagrams: Arc<UdpSocket>,
    streams: Arc<TcpListener>,
}

impl Sockets {
    /// Listens at the address, even if no interface has it yet. If another process holds the port,
    /// any free port is used, since clients come through the Service.
    pub(super) fn open(address: IpAddr, port: u16) -> io::Result<Self> {
        Self::at(SocketAddr::new(address, port)).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Self::at(SocketAddr::new(address, 0)),
            _ => Err(error),
        })
    }

    fn at(address: SocketAddr) -> io::Result<Self> {
        let streams = Arc::new(TcpListener::from_std(listener(address)?.into())?);
        let port = streams.local_addr()?.port();
        let datagrams = bound(SockType::Datagram, SocketAddr::new(address.ip(), port))?;
        Ok(Self { datagrams: Arc::new(UdpSocket::from_std(datagrams.into())?), streams })
    }

    /// The port that both sockets listen on.
    pub(super) fn port(&self) -> io::Result<u16> {
        Ok(self.streams.local_addr()?.port())
    }

    /// Serves queries. Never returns.
    pub(super) async fn serve(self, responder: Arc<Names>, clients: Clients) {
        let datagrams = serve_datagrams(self.datagrams, &responder, clients);
        let serve = |stream, _| serve_stream(stream, Arc::clone(&responder), clients);
        tokio::select! {
            () = datagrams => {}
            _ = base::accept::serve(&self.streams, STREAMS_MAX, serve) => {}
        }
    }
}

fn listener(address: SocketAddr) -> io::Result<OwnedFd> {
    let fd = bound(SockType::Stream, address)?;
    listen(&fd, nix::sys::socket::Backlog::new(BACKLOG)?)?;
    Ok(fd)
}

/// A socket at an address that the node may get only later, with its bridge.
fn bound(kind: SockType, address: SocketAddr) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = socket(family, kind, flags, None)?;

    // Linux applies this option to IPv6 sockets too.
    setsockopt(&fd, sockopt::IpFreebind, &true)?;
    if kind == SockType::Stream {
        setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    }
    bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(fd)
}

/// Answers UDP queries: those for cluster names at once, and each forwarded one in a task.
async fn serve_datagrams(socket: Arc<UdpSocket>, responder: &Arc<Names>, clients: Clients) {
    let mut waiting = JoinSet::new();
    let mut buffer = vec![0; DATAGRAM_BYTES];
    loop {
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
            Some(_) = waiting.join_next(), if !waiting.is_empty() => continue,
        };
        // A receive error refers to an earlier response, whose client is gone.
        let Ok((length, client)) = received else { continue };
        if !clients.allows(client.ip()) {
            continue;
        }

        let query = Received::now("udp", client.ip(), length);
        match responder.read(&buffer[..length]) {
            None => {}
            Some(Reply::Ready(response)) => {
                send(&socket, responder, query, &response, client).await
            }
            Some(Reply::Forward(pending)) => {
                let socket = Arc::clone(&socket);
                let responder = Arc::clone(responder);
                waiting.spawn(async move {
                    let response = responder.finish(pending).await;
                    send(&socket, &responder, query, &response, client).await;
                });
            }
        }
    }
}

/// Sends a UDP response and counts it. Errors are ignored: as after any lost datagram, the client
/// retries.
async fn send(
    socket: &UdpSocket,
    responder: &Names,
    query: Received,
    response: &Response,
    client: SocketAddr,
) {
    let bytes = response.datagram();
    let _ = socket.send_to(&bytes, client).await;
    responder.count(query, response, bytes.len());
}

/// Serves one TCP connection until the client closes it or idles.
async fn serve_stream(
    mut stream: TcpStream,
    responder: Arc<Names>,
    clients: Clients,
) -> io::Result<()> {
    let client = stream.peer_addr()?.ip();
    if !clients.allows(client) {
        return Ok(());
    }

    loop {
        // Over TCP each message follows its length in two bytes (RFC 1035, section 4.2.2).
        let request = tokio::time::timeout(IDLE, async {
            let mut request = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut request).await?;
            io::Result::Ok(request)
        });
        let request = request.await??;

        let query = Received::now("tcp", client, request.len());
        let response = match responder.read(&request) {
            None => return Ok(()),
            Some(Reply::Ready(response)) => response,
            Some(Reply::Forward(pending)) => responder.finish(pending).await,
        };

        let framed = response.framed();
        responder.count(query, &response, framed.len() - size_of::<u16>());
        tokio::time::timeout(IDLE, stream.write_all(&framed)).await??;
    }
}
