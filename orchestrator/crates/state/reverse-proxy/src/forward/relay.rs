//! Copies bytes both ways, for WebSockets and for TCP and TLS routes. A quiet relay has no buffer.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::time::{sleep, timeout};

use crate::capacity::costs;
use crate::socket::client_socket::Meter;
use crate::socket::stream::Stream;

const READ_BYTES_MAX: usize = 16 << 10;
/// A relay ends after a whole period in which nothing has moved, unless its rule allows more.
const IDLE: Duration = Duration::from_secs(3600);

pub(crate) async fn run(
    client: Box<dyn Stream>,
    backend: Box<dyn Stream>,
    meter: &Meter,
    rule_idle: Option<Duration>,
) -> io::Result<()> {
    let (from_client, to_client) = split(client);
    let (from_backend, to_backend) = split(backend);
    let idle = IDLE.max(rule_idle.unwrap_or_default());
    let capacity = &meter.account.capacity;
    let relay = Relay { meter, has_moved: AtomicBool::new(true) };

    let upstream = relay.copy(from_client, to_backend, idle);
    let downstream = async {
        let copied = relay.copy(from_backend, to_client, capacity.limits.client_timeout).await;
        if copied.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            capacity.send_timeouts.inc();
        }
        copied
    };
    let silence = async {
        while relay.has_moved.swap(false, Ordering::Relaxed) {
            sleep(idle).await;
        }
    };
    tokio::select! {
        copied = async { tokio::try_join!(upstream, downstream) } => copied.map(drop),
        () = silence => Err(io::ErrorKind::TimedOut.into()),
    }
}

struct Relay<'a> {
    meter: &'a Meter,
    has_moved: AtomicBool,
}

impl Relay<'_> {
    async fn copy(
        &self,
        mut source: ReadHalf<Box<dyn Stream>>,
        mut target: WriteHalf<Box<dyn Stream>>,
        write_timeout: Duration,
    ) -> io::Result<()> {
        loop {
            let bytes = read(&mut source).await?;
            if bytes.is_empty() {
                return timeout(write_timeout, target.shutdown()).await?;
            }
            self.has_moved.store(true, Ordering::Relaxed);
            self.meter.note_payload(bytes.len());

            let mut write = pin!(async {
                target.write_all(&bytes).await?;
                target.flush().await
            });
            if let Some(written) = write.as_mut().now_or_never() {
                written?;
            } else {
                let _backlog = self.meter.account.charge(costs::UNREAD);
                timeout(write_timeout, write).await??;
            }
        }
    }
}

/// Allocates only once bytes have arrived.
async fn read(source: &mut ReadHalf<Box<dyn Stream>>) -> io::Result<Vec<u8>> {
    poll_fn(|cx| {
        let mut space = [MaybeUninit::uninit(); READ_BYTES_MAX];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut *source).poll_read(cx, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().to_vec()))
    })
    .await
}
