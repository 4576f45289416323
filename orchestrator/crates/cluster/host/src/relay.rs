//! Passes connections and DNS queries from one network namespace to another.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpStream, UdpSocket};

/// Queries in flight, of one socket.
const IN_FLIGHT_MAX: usize = 256;
/// The largest message that EDNS clients ask for.
const DATAGRAM_BYTES: usize = 4096;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// After an error of the UDP socket.
const PAUSE: Duration = Duration::from_millis(100);
/// The silence after which a peer is probed. A pod may vanish without closing its connections.
const KEEPALIVE_SECONDS: u32 = 60;

/// Copies in both directions. If one connection breaks, the other is reset.
pub async fn pass(mut client: TcpStream, mut server: TcpStream) -> anyhow::Result<()> {
    for stream in [&client, &server] {
        stream.set_nodelay(true)?;
        setsockopt(stream, sockopt::KeepAlive, &true)?;
        setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    }
    if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut server).await {
        reset(&client);
        reset(&server);
        return Err(error.into());
    }
    Ok(())
}

/// Makes a connection end with a reset, so that its peer does not take a failure for an answer.
pub fn reset(stream: &TcpStream) {
    let _ = setsockopt(stream, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 });
}

/// Passes each query to the name server of that moment, and its answer back.
pub async fn datagrams(socket: &UdpSocket, server: impl Fn() -> Option<SocketAddr>) -> ! {
    let pass = async |query: Vec<u8>, client: SocketAddr| {
        let server = server().ok_or(ErrorKind::NotFound)?;
        let own: IpAddr = if server.is_ipv4() { [0; 4].into() } else { [0_u8; 16].into() };
        let upstream = UdpSocket::bind((own, 0)).await?;
        upstream.connect(server).await?;
        upstream.send(&query).await?;
        let mut answer = vec![0; DATAGRAM_BYTES];
        let length = tokio::time::timeout(QUERY_TIMEOUT, upstream.recv(&mut answer)).await??;
        socket.send_to(&answer[..length], client).await
    };
    let mut open = FuturesUnordered::new();
    let mut query = vec![0; DATAGRAM_BYTES];
    loop {
        tokio::select! {
            received = socket.recv_from(&mut query), if open.len() < IN_FLIGHT_MAX => match received {
                Ok((length, client)) => open.push(pass(query[..length].to_vec(), client)),
                Err(_) => tokio::time::sleep(PAUSE).await,
            },
            // A client that gets no answer asks again.
            Some(_) = open.next() => {}
        }
    }
}
