//! The HTTP/1 server and client for connections whose speed is not critical.
//!
//! hyper's connection code is generic, so it is compiled anew for each type of stream, handler and
//! body. [`serve`] and [`connect`] box all three, and it is compiled once, in this crate. Neither
//! spawns a task: a connection ends when its future or its response is dropped.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream that can carry HTTP, such as TCP or TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// A connection after its upgrade to another protocol.
pub type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

type BoxError = Box<dyn Error + Send + Sync>;
type BoxBody = UnsyncBoxBody<Bytes, BoxError>;
type Handler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<BoxBody>> + Send>;
/// hyper's connection future, which must be polled for any I/O to happen.
type Connection = BoxFuture<'static, hyper::Result<()>>;

/// The limits of a connection that is served.
#[derive(Debug, Clone, Copy)]
pub struct ServeOptions {
    /// Whether the connection serves more than one request.
    pub keep_alive: bool,
    /// How long to wait for the head of each request. It also closes an idle connection.
    pub head_timeout: Option<Duration>,
    /// The most bytes that are buffered, and so the largest head. hyper's default is about 400 KB.
    pub buffer_bytes_max: Option<usize>,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            keep_alive: true,
            head_timeout: Some(Duration::from_secs(30)),
            buffer_bytes_max: None,
        }
    }
}

/// Answers a connection's requests with `handle`, until it is closed or upgraded.
pub fn serve<F, B>(
    stream: impl Stream,
    options: ServeOptions,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> BoxFuture<'static, hyper::Result<()>>
where
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let handler = move |request| handle(request).map(|response| response.map(boxed)).boxed();
    serve_boxed(Box::new(stream), options, Box::new(handler))
}

fn serve_boxed(stream: Box<dyn Stream>, options: ServeOptions, handler: Handler) -> Connection {
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.keep_alive(options.keep_alive);
    builder.timer(TokioTimer::new()).header_read_timeout(options.head_timeout);
    if let Some(bytes) = options.buffer_bytes_max {
        builder.max_buf_size(bytes);
    }

    let service = service_fn(move |request| handler(request).map(Ok::<_, !>));
    builder.serve_connection(TokioIo::new(stream), service).with_upgrades().boxed()
}

/// Makes a stream the connection of one request.
pub fn connect(stream: impl Stream) -> Client {
    Client { stream: Box::new(stream), ignores_invalid_headers: false }
}

/// A connection on which nothing has been sent yet.
pub struct Client {
    stream: Box<dyn Stream>,
    ignores_invalid_headers: bool,
}

impl Client {
    /// Skips malformed header lines of the response, instead of failing.
    pub fn ignore_invalid_headers(self) -> Self {
        Self { ignores_invalid_headers: true, ..self }
    }

    /// Sends the request, and waits for the head of the response. The caller sets the deadline.
    pub fn send(
        self,
        request: Request<impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static>,
    ) -> BoxFuture<'static, hyper::Result<Response<ResponseBody>>> {
        self.send_boxed(request.map(boxed))
    }

    // Not an `async fn`, whose body would be compiled in each crate that awaits it.
    fn send_boxed(
        self,
        request: Request<BoxBody>,
    ) -> BoxFuture<'static, hyper::Result<Response<ResponseBody>>> {
        let handshake = hyper::client::conn::http1::Builder::new()
            .ignore_invalid_headers_in_responses(self.ignores_invalid_headers)
            .handshake(TokioIo::new(self.stream))
            .map(|made| made.map(|(sender, driver)| (sender, driver.with_upgrades().boxed())))
            .boxed();

        Box::pin(async move {
            let (mut sender, mut connection) = handshake.await?;
            let mut sending = sender.send_request(request).boxed();
            tokio::select! {
                biased;
                response = &mut sending => {
                    let connection = Some(connection);
                    return Ok(response?.map(|body| ResponseBody { body, connection }));
                }
                _ = &mut connection => {}
            }

            // The server has upgraded or hung up. A response that it sent before is still valid.
            drop(connection);
            Ok(sending.await?.map(|body| ResponseBody { body, connection: None }))
        })
    }
}

/// The body of a response. Reading it drives the connection.
pub struct ResponseBody {
    body: Incoming,
    /// `None` once it is upgraded or closed.
    connection: Option<Connection>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some(connection) = &mut self.connection
            && connection.poll_unpin(context).is_ready()
        {
            // An error of the connection also surfaces in the body.
            self.connection = None;
        }
        Pin::new(&mut self.body).poll_frame(context)
    }
}

/// Takes the connection out of a response with the status 101, as a stream of the new protocol.
pub fn upgraded(
    response: &mut Response<ResponseBody>,
) -> BoxFuture<'static, hyper::Result<Upgraded>> {
    let connection = response.body_mut().connection.take();
    let upgrade = hyper::upgrade::on(response);
    Box::pin(async move {
        if let Some(connection) = connection {
            connection.await?;
        }
        upgrade.await.map(TokioIo::new)
    })
}

fn boxed(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> BoxBody {
    body.map_err(Into::into).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use http::header::{CONNECTION, UPGRADE};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    const GET: &str = "GET / HTTP/1.1\r\n\r\n";

    /// A server that answers each request with its body, and the client's end of its connection.
    fn echo(options: ServeOptions) -> (Connection, DuplexStream) {
        let (client, server) = duplex(64 << 10);
        (serve(server, options, |request| async { Response::new(request.into_body()) }), client)
    }

    /// All that a server writes in reply to `sent`, until it closes the connection.
    async fn replies(options: ServeOptions, sent: &str) -> String {
        let (serving, mut client) = echo(options);
        client.write_all(sent.as_bytes()).await.expect("it fits the buffer");
        let _ = serving.await;

        let mut replies = String::new();
        client.read_to_string(&mut replies).await.expect("text");
        replies
    }

    /// The body that a client gets from a server which sends `reply` and hangs up.
    async fn received(reply: &str, configure: fn(Client) -> Client) -> hyper::Result<Bytes> {
        let (client, mut server) = duplex(4096);
        let serving = async move {
            server.read_u8().await.expect("a request comes");
            server.write_all(reply.as_bytes()).await.expect("it fits the buffer");
        };
        let sending = configure(connect(client)).send(Request::new(String::new()));
        let (response, ()) = tokio::join!(sending, serving);
        Ok(response?.into_body().collect().await?.to_bytes())
    }

    #[tokio::test]
    async fn a_body_larger_than_all_buffers_goes_there_and_back() {
        let text = "x".repeat(4 << 20);
        let (serving, client) = echo(ServeOptions::default());
        let exchange = async {
            let request = Request::post("/").body(text.clone()).expect("valid");
            let response = connect(client).send(request).await.expect("a response");
            response.into_body().collect().await.expect("a body").to_bytes()
        };
        assert!(tokio::join!(exchange, serving).0 == text);
    }

    #[tokio::test]
    async fn a_connection_ends_at_each_of_its_limits() {
        let head_timeout = Some(Duration::from_millis(10));
        let brief = ServeOptions { head_timeout, ..ServeOptions::default() };
        assert_eq!(replies(brief, "GET").await, "");

        let once = ServeOptions { keep_alive: false, ..brief };
        assert_eq!(replies(brief, &GET.repeat(2)).await.matches("200 OK").count(), 2);
        assert_eq!(replies(once, &GET.repeat(2)).await.matches("200 OK").count(), 1);

        let small = ServeOptions { buffer_bytes_max: Some(8 << 10), ..ServeOptions::default() };
        let long = format!("GET / HTTP/1.0\r\nx: {}\r\n\r\n", "x".repeat(32 << 10));
        assert!(replies(ServeOptions::default(), &long).await.contains(" 200 "));
        assert!(replies(small, &long).await.contains(" 431 "));
    }

    #[tokio::test]
    async fn a_response_outlasts_its_connection_unless_it_is_cut_short() {
        let whole = received("HTTP/1.1 200 OK\r\n\r\nok", |client| client).await;
        assert_eq!(whole.expect("it ends with the connection"), "ok");

        let cut = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok";
        received(cut, |client| client).await.expect_err("a byte is missing");
        received("", |client| client).await.expect_err("no response");
    }

    #[tokio::test]
    async fn an_invalid_header_is_ignored_only_on_request() {
        let reply = "HTTP/1.1 200 OK\r\nno colon\r\n\r\nok";
        received(reply, |client| client).await.expect_err("malformed");
        assert_eq!(received(reply, Client::ignore_invalid_headers).await.expect("read"), "ok");
    }

    #[tokio::test]
    async fn both_ends_get_the_stream_after_an_upgrade() {
        let (client, server) = duplex(4096);
        let (upgrades, mut upgrade) = tokio::sync::mpsc::channel(1);
        let serving = serve(server, ServeOptions::default(), move |request| {
            upgrades.try_send(hyper::upgrade::on(request)).expect("one request");
            let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
            std::future::ready(response.body(String::new()).expect("valid"))
        });
        let request = Request::get("/").header(CONNECTION, "Upgrade").header(UPGRADE, "test");
        let sending = connect(client).send(request.body(String::new()).expect("valid"));
        let (response, served) = tokio::join!(sending, serving);
        served.expect("HTTP ends with the upgrade");

        let server = upgrade.recv().await.expect("a request").await.expect("upgraded");
        let mut client = upgraded(&mut response.expect("a response")).await.expect("upgraded");
        client.write_u8(7).await.expect("open");
        assert_eq!(TokioIo::new(server).read_u8().await.expect("open"), 7);
    }
}
