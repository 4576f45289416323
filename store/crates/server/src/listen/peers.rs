//! Connections to the peer port: a link, or HTTP, as the first byte decides.

use std::io;

use futures_util::future::BoxFuture;
use tokio::io::AsyncBufReadExt as _;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::{Dispatcher, GREETING_DEADLINE, Shutdown, log_no_request, serve_http};
use crate::rpc::link;
use crate::socket::{Stream, peek};
use crate::tasks::grace_period;

type Accepted = Either<Stream, TlsStream<Stream>>;

/// Boxed, so that the tasks of client connections need no room for it.
pub(super) fn serve(
    mut stream: Accepted,
    dispatcher: Dispatcher,
    shutdown: Shutdown,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let first = tokio::select! {
            first = timeout(GREETING_DEADLINE, first_byte(&mut stream)) => first,
            () = grace_period(&shutdown.stop) => return,
        };
        let Ok(Ok(Some(first))) = first else { return log_no_request() };
        let stream = match stream {
            Either::Left(plain) if first == link::FIRST_BYTE => Either::Left(plain),
            Either::Right(secure) if first == link::FIRST_BYTE => Either::Right(secure.into()),
            Either::Left(plain) => return serve_http(Box::new(plain), dispatcher, shutdown).await,
            Either::Right(secure) => {
                return serve_http(Box::new(secure), dispatcher, shutdown).await;
            }
        };
        shutdown.stop.run_until_cancelled(link::accept(dispatcher.router.member(), stream)).await;
    })
}

async fn first_byte(stream: &mut Accepted) -> io::Result<Option<u8>> {
    match stream {
        Either::Left(plain) => peek(plain).await,
        Either::Right(secure) => Ok(secure.fill_buf().await?.first().copied()),
    }
}
