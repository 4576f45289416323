//! Server-side keepalive: detects clients that have vanished.
//!
//! The connection of a vanished client looks like an idle one. So an idle client is sent a PING,
//! and is disconnected if it then stays silent. Any received byte counts, not only the ack: the ack
//! comes late behind a long upload, and the upload proves as well that the client lives.

use std::pin::pin;
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{Instant, sleep_until, timeout};

use crate::metered::LastRead;

/// Returns when a client has sent nothing for `interval`, and nothing for `ping_timeout` after a
/// PING.
pub(super) async fn keepalive_timeout(
    mut pings: PingPong,
    interval: Duration,
    ping_timeout: Duration,
    last_read: LastRead,
) {
    loop {
        idle_for(&last_read, interval).await;
        let mut pong = pin!(pings.ping(Ping::opaque()));
        loop {
            let before = last_read.last();
            match timeout(ping_timeout, pong.as_mut()).await {
                Ok(Ok(_)) => break,
                // The connection has ended; its driver will notice.
                Ok(Err(_)) => return std::future::pending().await,
                // The client lives, and the ack is still on its way.
                Err(_) if last_read.last() != before => idle_for(&last_read, interval).await,
                Err(_) => return,
            }
        }
    }
}

/// Returns when nothing has been received for `interval`.
async fn idle_for(last_read: &LastRead, interval: Duration) {
    loop {
        let due = last_read.last() + interval;
        if Instant::now() >= due {
            return;
        }
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;
    use crate::metered::Metered;
    use crate::metrics::Metrics;
    use crate::pings::PREFACE;
    use crate::tasks::Tasks;

    const INTERVAL: Duration = Duration::from_millis(50);
    const PING_TIMEOUT: Duration = Duration::from_millis(400);

    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    /// A kind of frame that nobody knows and everybody has to ignore.
    const NOISE: &[u8] = b"\0\0\x01\xf0\0\0\0\0\0.";
    const ACK: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0";

    /// A client made of bytes, and the task that watches it.
    async fn connect() -> (DuplexStream, tokio::task::JoinHandle<()>) {
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        let last_read = LastRead::new();
        let io = Metered::new(ours, Some(Arc::new(Metrics::new(false, None))), last_read.clone());
        theirs.write_all(&[&PREFACE[..], SETTINGS].concat()).await.expect("room");
        let shaken = h2::server::Builder::new().handshake::<_, Bytes>(io).await;
        let mut connection = shaken.expect("it begins well");
        let pings = connection.ping_pong().expect("taken once");
        Tasks::new().spawn("connection", async move {
            while let Some(Ok(_)) = connection.accept().await {}
        });
        let watched = tokio::spawn(keepalive_timeout(pings, INTERVAL, PING_TIMEOUT, last_read));
        (theirs, watched)
    }

    /// Goal: a client that speaks stays, even if it does not come to answer pings; one that does not
    /// is given up, but not before its time.
    #[tokio::test]
    async fn whoever_speaks_is_there() {
        let (mut client, watched) = connect().await;
        let until = Instant::now() + 4 * PING_TIMEOUT;
        while Instant::now() < until {
            client.write_all(NOISE).await.expect("the server goes on");
            // More than the interval, so that pings are sent; none of them is answered.
            tokio::time::sleep(INTERVAL + INTERVAL / 2).await;
            assert!(!watched.is_finished(), "it was given up in the middle of a word");
        }
        let silent = Instant::now();
        watched.await.expect("it does not panic");
        let took = silent.elapsed();
        assert!(took > PING_TIMEOUT / 2, "given up after {took:?}");
    }

    /// Goal: a client that answers pings and says nothing else stays.
    #[tokio::test]
    async fn whoever_answers_is_there() {
        let (mut client, watched) = connect().await;
        let until = Instant::now() + 3 * PING_TIMEOUT;
        let mut pings = 0;
        while Instant::now() < until {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.expect("a frame");
            let mut payload = vec![0; usize::from(head[2])];
            client.read_exact(&mut payload).await.expect("a frame");
            if head[3..5] == [6, 0] {
                client.write_all(&[ACK, &payload].concat()).await.expect("the server goes on");
                pings += 1;
            }
            assert!(!watched.is_finished());
        }
        assert!(pings > 3, "asked {pings} times");
    }

    /// Goal: a connection that has ended is not taken for a silent one.
    #[tokio::test]
    async fn an_end_is_no_silence() {
        let (client, watched) = connect().await;
        drop(client);
        let ended = timeout(3 * PING_TIMEOUT, watched).await;
        assert!(ended.is_err(), "whoever drives the connection sees its end");
    }
}
