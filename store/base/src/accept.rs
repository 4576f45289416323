//! The accept loop of every server.
//!
//! Connections beyond a server's limit wait in the kernel's backlog. An error, most likely a lack
//! of file descriptors, never closes the port: the loop logs it, pauses and tries again.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const PAUSE: Duration = Duration::from_millis(100);

/// The next connection, for a server that counts its connections itself. Cancel safe.
pub async fn next(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    next_from(|| listener.accept(), |error| log(listener, error)).await
}

/// As [`next`], for any kind of listener, and with the caller's own log line.
pub async fn next_from<T, F: Future<Output = std::io::Result<T>>>(
    accept: impl Fn() -> F,
    log: impl Fn(&std::io::Error),
) -> T {
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => log(&error),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn log(listener: &TcpListener, error: &std::io::Error) {
    let address = listener.local_addr().ok().map(tracing::field::display);
    // The crate `logging` depends on this one.
    tracing::warn!(target: "orchestrator::base::accept", %error, address, "cannot accept a connection");
}

/// Runs `handle` in a task for each connection, at most `limit` at once, and ignores its result.
/// Dropping the future aborts them.
pub async fn serve<F: Future<Output: Send> + Send + 'static>(
    listener: &TcpListener,
    limit: usize,
    handle: impl FnMut(TcpStream, SocketAddr) -> F,
) -> ! {
    serve_in(&mut JoinSet::new(), listener, limit, handle).await
}

/// As [`serve`], but the tasks outlive the future in `connections`, for a graceful shutdown.
pub async fn serve_in<F: Future<Output: Send> + Send + 'static>(
    connections: &mut JoinSet<F::Output>,
    listener: &TcpListener,
    limit: usize,
    mut handle: impl FnMut(TcpStream, SocketAddr) -> F,
) -> ! {
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            (stream, peer) = next(listener), if connections.len() < limit => {
                connections.spawn(handle(stream, peer));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_connection_beyond_the_limit_waits_for_another_to_end() -> std::io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let greet = |mut stream: TcpStream, _| async move {
            stream.write_u8(1).await?;
            stream.read_u8().await
        };
        let mut server = JoinSet::new();
        server.spawn(async move { serve(&listener, 1, greet).await });

        let mut first = TcpStream::connect(address).await?;
        first.read_u8().await?;
        let mut second = TcpStream::connect(address).await?;
        assert!(tokio::time::timeout(PAUSE, second.read_u8()).await.is_err());
        drop(first);
        second.read_u8().await?;
        drop(server);
        assert!(second.read_u8().await.is_err());
        Ok(())
    }
}
