//! The limit of an API server: what TLS, HTTP/2 and the sockets cost, with nothing behind them.
//!
//! A connection works in turns, as the store's do: it answers all requests that have arrived in its
//! own task, and writes once. One thread serves all connections. A request's body is read and
//! dropped, and its credential is ignored.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use connection::{ReadAhead, gather};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::endpoint::Socket;
use super::limit::READY;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The flags of `load api-limit`.
#[derive(clap::Args)]
pub struct Flags {
    /// Where to listen
    #[arg(long, default_value = "127.0.0.1:6443")]
    listen: SocketAddr,
    /// The server's certificate
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// The server's key
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The content type of all responses
    #[arg(long, default_value = "application/vnd.kubernetes.protobuf")]
    media: String,
    /// Response bodies, each named after its resource, such as `pods`. A request gets the file
    /// whose name comes last in its path
    #[arg(required = true, value_name = "FILE")]
    bodies: Vec<PathBuf>,
}

struct Responses {
    media: HeaderValue,
    by_resource: BTreeMap<String, Bytes>,
}

/// Serves until killed.
///
/// # Errors
/// When a file is unusable, or it cannot listen.
#[expect(clippy::print_stdout, reason = "whoever starts it waits for this line")]
pub async fn serve(flags: Flags) -> Outcome<()> {
    let mut by_resource = BTreeMap::new();
    for path in &flags.bodies {
        let resource = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        by_resource.insert(resource, Bytes::from(read(path)?));
    }
    let responses = Arc::new(Responses { media: flags.media.parse()?, by_resource });

    let acceptor = acceptor(&flags)?;
    let listener = TcpListener::bind(flags.listen).await?;
    println!("{READY}");
    loop {
        let (socket, _) = listener.accept().await?;
        // The client reports a connection that fails.
        tokio::spawn(serve_in_turns(socket, acceptor.clone(), Arc::clone(&responses)));
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn acceptor(flags: &Flags) -> Outcome<TlsAcceptor> {
    let certificate = CertificateDer::from_pem_slice(&read(&flags.cert)?)?;
    let key = PrivateKeyDer::from_pem_slice(&read(&flags.key)?)?;

    #[expect(deprecated, reason = "ring is the only provider")]
    let builder = ServerConfig::builder().with_no_client_auth();
    let mut config = builder.with_single_cert(vec![certificate], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn serve_in_turns(
    socket: TcpStream,
    acceptor: TlsAcceptor,
    responses: Arc<Responses>,
) -> Outcome<()> {
    socket.set_nodelay(true)?;
    let stream = acceptor.accept(ReadAhead::new(socket)).await?;
    let (stream, control) = gather(stream);

    let mut serving = Box::pin(serve_http2(stream, &responses));
    poll_fn(|context| control.turn(context, |context| serving.as_mut().poll(context))).await??;
    Ok(())
}

async fn serve_http2(stream: impl Socket, responses: &Responses) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = running.next() => {}
            accepted = connection.accept() => {
                let Some((request, sender)) = accepted.transpose()? else { return Ok(()) };
                running.push(respond(request, sender, responses));
            }
        }
    }
}

async fn respond(
    mut request: Request<RecvStream>,
    mut sender: SendResponse<Bytes>,
    responses: &Responses,
) -> Result<(), h2::Error> {
    let upload = request.body_mut();
    while let Some(chunk) = upload.data().await {
        upload.flow_control().release_capacity(chunk?.len())?;
    }

    let mut head = Response::new(());
    let mut segments = request.uri().path().rsplit('/');
    let Some(body) = segments.find_map(|segment| responses.by_resource.get(segment)) else {
        *head.status_mut() = StatusCode::NOT_FOUND;
        return sender.send_response(head, true).map(drop);
    };

    head.headers_mut().insert(CONTENT_TYPE, responses.media.clone());
    head.headers_mut().insert(CONTENT_LENGTH, body.len().into());
    sender.send_response(head, false)?.send_data(body.clone(), true)
}
