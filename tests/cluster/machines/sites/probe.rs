//! One request from a namespace, and whether it gets the right answer. No process is started.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use tests::pod::PAYLOAD;
use tests::sockets::Namespace;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto};

/// A cookie of so many payloads fills a packet.
const COOKIE_PAYLOADS: usize = 100;

pub(super) enum Request {
    /// To a `testbox`, which begins its answer with `host_name`.
    Http {
        host: String,
        host_name: String,
        has_payload: bool,
    },
    /// Several times, so that each endpoint of a Service is likely to be tried.
    Api {
        path: String,
        repeats: usize,
        credentials: Credentials,
    },
    Dns {
        name: String,
        address: IpAddr,
    },
}

/// The cluster's authority, and the token of a service account.
#[derive(Clone)]
pub(super) struct Credentials {
    tls: Arc<ClientConfig>,
    token: Arc<str>,
}

impl Credentials {
    pub(super) fn new(authority: &str, token: &str) -> Self {
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(authority.as_bytes()).expect("it is PEM");
        roots.add(authority).expect("it is a certificate");

        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let builder = ClientConfig::builder_with_provider(crypto::ring::default_provider().into());
        let builder = builder.with_safe_default_protocol_versions().expect("ring has them");
        let tls = builder.with_root_certificates(roots).with_no_client_auth();
        Self { tls: tls.into(), token: token.into() }
    }
}

impl Request {
    /// `timeout` is for each step: the handshake, and each read.
    pub(super) fn send(
        &self,
        client: &Namespace,
        target: SocketAddr,
        timeout: Duration,
    ) -> io::Result<()> {
        client.within(|| match self {
            Self::Http { host, host_name, has_payload } => {
                let cookie = PAYLOAD.repeat(if *has_payload { COOKIE_PAYLOADS } else { 0 });
                let head = format!("GET / HTTP/1.0\r\nCookie: a={cookie}\r\nHost: {host}\r\n\r\n");
                expect_answer(connect(target, timeout)?, &head, &format!("\r\n\r\n{host_name} v1"))
            }
            Self::Api { path, repeats, credentials } => (0..*repeats)
                .try_for_each(|_| ask_api(connect(target, timeout)?, path, credentials)),
            Self::Dns { name, address } => resolve(target, name, *address, timeout),
        })
    }
}

/// Sends the payload by UDP, which unlike TCP would show in a capture though nothing answers.
pub(super) fn send_datagram(client: &Namespace, target: IpAddr, payload: &[u8]) -> io::Result<()> {
    client.within(|| UdpSocket::bind("[::]:0"))?.send_to(payload, (target, 9)).map(drop)
}

fn connect(target: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&target, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn ask_api(stream: TcpStream, path: &str, credentials: &Credentials) -> io::Result<()> {
    let Credentials { tls, token } = credentials;
    let name = ServerName::try_from("kubernetes.default.svc").expect("it is a name");
    let session = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;

    let head = format!("GET {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
    expect_answer(StreamOwned::new(session, stream), &head, " 200 OK\r\n")
}

/// Reads until the answer has the expected text.
fn expect_answer(mut stream: impl Read + Write, request: &str, expected: &str) -> io::Result<()> {
    stream.write_all(request.as_bytes())?;

    let mut answer = String::new();
    let mut buffer = [0; 4096];
    while !answer.contains(expected) {
        let length = stream.read(&mut buffer)?;
        if length == 0 {
            let (first, last) = (answer.lines().next(), answer.lines().last());
            return Err(io::Error::other(format!("the answer is {first:?} … {last:?}")));
        }
        answer += &String::from_utf8_lossy(&buffer[..length]);
    }
    Ok(())
}

fn resolve(server: SocketAddr, name: &str, expected: IpAddr, timeout: Duration) -> io::Result<()> {
    let (record_type, data) = match expected {
        IpAddr::V4(address) => (1, address.octets().to_vec()),
        IpAddr::V6(address) => (28, address.octets().to_vec()),
    };

    // RFC 1035, 4.1: a header that asks for recursion, and one question of the class IN.
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(u8::try_from(label.len()).expect("a label is short"));
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, record_type, 0, 1]);

    let socket = UdpSocket::bind("[::]:0")?;
    socket.set_read_timeout(Some(timeout))?;
    socket.connect(server)?;
    socket.send(&query)?;
    let mut answer = [0; 512];
    let length = socket.recv(&mut answer)?;
    if answer[..length].ends_with(&data) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the answer has the code {}, and not {expected}",
        answer[3] & 0xf
    )))
}
