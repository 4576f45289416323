//! gRPC channels over connections that the store opens itself.

use std::io;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};

use crate::socket::Io;

type Connect = Box<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Io>>> + Send>;

/// A channel that calls `connect` on its first use, and again after a failure.
pub fn lazy<T, F>(endpoint: &Endpoint, connect: impl Fn() -> F + Send + 'static) -> Channel
where
    T: Io + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let boxed = |connection: T| -> Box<dyn Io> { Box::new(connection) };
    lazy_boxed(endpoint, Box::new(move || connect().map_ok(boxed).boxed()))
}

/// Not generic, so that tonic's transport is compiled once.
fn lazy_boxed(endpoint: &Endpoint, connect: Connect) -> Channel {
    let connector = tower::service_fn(move |_: http::Uri| connect().map_ok(TokioIo::new));
    endpoint.connect_with_connector_lazy(connector)
}
