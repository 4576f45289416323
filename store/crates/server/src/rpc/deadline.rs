//! Call deadlines: gRPC's `grpc-timeout` header.
//!
//! A call that exceeds its deadline ends with DEADLINE_EXCEEDED, in the trailers if a stream has
//! already started. The deadline cancels nothing else: a write that was proposed is still applied.
//!
//! The gateway has a header of the same name with rules of its own, and keeps them itself.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either};
use http::{HeaderMap, HeaderName};
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::Status;
use tonic::body::Body;

use super::status;

/// Why the header cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Malformed {
    TooShort(String),
    TooLong(String),
    Unit(String),
    Number(String),
}

/// The duration of a unit.
pub(super) fn unit(name: &str) -> Option<Duration> {
    Some(match name {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    })
}

/// The deadline of a call that arrived at `received_at`; `None` if it has none.
pub(super) fn of(
    headers: &HeaderMap,
    received_at: impl Fn() -> Instant,
) -> Result<Option<Instant>, Malformed> {
    let mut deadline = None;
    for requested in headers.get_all(const { HeaderName::from_static("grpc-timeout") }) {
        let timeout = timeout(&String::from_utf8_lossy(requested.as_bytes()))?;
        // A deadline that overflows the clock is no deadline.
        deadline = received_at().checked_add(timeout);
    }
    Ok(deadline)
}

/// Parses a `grpc-timeout` value: up to eight digits and a unit.
fn timeout(text: &str) -> Result<Duration, Malformed> {
    const LENGTH_MAX: usize = 9;
    if text.len() < 2 {
        return Err(Malformed::TooShort(text.to_owned()));
    }
    if text.len() > LENGTH_MAX {
        return Err(Malformed::TooLong(text.to_owned()));
    }

    let split = text.split_at_checked(text.len() - 1);
    let named = split.and_then(|(number, name)| Some((number, unit(name)?)));
    let Some((number, unit)) = named else { return Err(Malformed::Unit(text.to_owned())) };

    let is_all_digits = number.bytes().all(|byte| byte.is_ascii_digit());
    let number = if is_all_digits { number.parse().ok() } else { None };
    let number: u32 = number.ok_or_else(|| Malformed::Number(text[..text.len() - 1].to_owned()))?;
    Ok(unit.saturating_mul(number))
}

/// Awaits `responded`, or fails with DEADLINE_EXCEEDED when the deadline passes.
pub(super) fn within<F: Future>(
    deadline: Option<Instant>,
    responded: F,
) -> impl Future<Output = Result<F::Output, Status>> {
    match deadline {
        None => Either::Left(responded.map(Ok)),
        Some(deadline) => Either::Right(
            timeout_at(deadline, responded)
                .map(|responded| responded.map_err(|_| status::deadline_exceeded())),
        ),
    }
}

/// A response stream that a future can end early with a status.
pub(super) struct Until {
    /// `None` once the stream has ended.
    body: Option<Body>,
    over: BoxFuture<'static, Status>,
}

impl Until {
    /// Ends `body` at the deadline.
    pub(super) fn new(body: Body, deadline: Instant) -> Self {
        Self::ended_by(body, sleep_until(deadline).map(|()| status::deadline_exceeded()))
    }

    /// Ends `body` with the status that `over` resolves to.
    pub(super) fn ended_by(
        body: Body,
        over: impl Future<Output = Status> + Send + 'static,
    ) -> Self {
        Self { body: Some(body), over: Box::pin(over) }
    }
}

impl http_body::Body for Until {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        // Polled first, so that a stream that is always ready ends too.
        let Poll::Ready(status) = this.over.as_mut().poll(context) else {
            return Pin::new(body).poll_frame(context);
        };

        this.body = None;
        let mut trailers = HeaderMap::new();
        let added = status.add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http::HeaderValue;
    use http_body_util::{BodyExt as _, StreamBody};
    use tonic::Code;

    use super::*;

    /// Goal: what etcd takes is taken, and what it refuses is refused, in its words.
    #[test]
    fn limits_are_read_as_grpc_reads_them() {
        let millis = Duration::from_millis;
        for (text, expected) in [
            ("5S", millis(5000)),
            ("0n", millis(0)),
            ("0000001m", millis(1)),
            ("99999999u", Duration::from_micros(99_999_999)),
            ("2M", millis(120_000)),
            ("99999999H", Duration::from_secs(3600 * 99_999_999)),
        ] {
            assert_eq!(timeout(text), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("", "transport: timeout string is too short: \"\""),
            ("1", "transport: timeout string is too short: \"1\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("123456789S", "transport: timeout string is too long: \"123456789S\""),
            ("1x", "transport: timeout unit is not recognized: \"1x\""),
            ("abc", "transport: timeout unit is not recognized: \"abc\""),
            ("1ü", "transport: timeout unit is not recognized: \"1ü\""),
            ("-1S", "strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ("+1S", "strconv.ParseUint: parsing \"+1\": invalid syntax"),
            ("1 S", "strconv.ParseUint: parsing \"1 \": invalid syntax"),
        ] {
            let status = status::malformed_timeout(&timeout(text).expect_err(text));
            let expected = format!("malformed grpc-timeout: {expected}");
            assert_eq!((status.code(), status.message()), (Code::Internal, &*expected), "{text}");
        }
    }

    #[tokio::test]
    async fn the_header_counts_from_when_the_call_came() {
        let now = Instant::now();
        let mut headers = HeaderMap::new();
        assert_eq!(of(&headers, || now), Ok(None));
        headers.insert("grpc-timeout", HeaderValue::from_static("20m"));
        assert_eq!(of(&headers, || now), Ok(Some(now + Duration::from_millis(20))));
        headers.append("grpc-timeout", HeaderValue::from_static("never"));
        assert_eq!(of(&headers, || now), Err(Malformed::Unit("never".to_owned())));
    }

    /// Goal: nothing waits beyond its deadline, and a result that is ready in time is returned.
    #[tokio::test]
    async fn a_call_ends_at_its_deadline() {
        assert_eq!(within(None, std::future::ready(1)).await.expect("no limit"), 1);
        let past = Some(Instant::now());
        assert_eq!(within(past, std::future::ready(1)).await.expect("it is there"), 1);
        let late = within(past, std::future::pending::<()>()).await.expect_err("nothing comes");
        assert_eq!(late.code(), Code::DeadlineExceeded);
    }

    /// Goal: a stream ends at its deadline also if it has always something to say, and with a status.
    #[tokio::test]
    async fn a_stream_ends_at_its_deadline() {
        let busy = stream::repeat_with(|| Ok::<_, Status>(Frame::data(Bytes::from_static(b"on"))));
        let idle = stream::pending::<Result<Frame<Bytes>, Status>>();
        for body in [Body::new(StreamBody::new(busy)), Body::new(StreamBody::new(idle))] {
            let mut body = Until::new(body, Instant::now() + Duration::from_millis(20));
            let trailers = loop {
                let frame =
                    body.frame().await.expect("it ends with trailers").expect("never fails");
                match frame.into_trailers() {
                    Ok(trailers) => break trailers,
                    Err(frame) => assert!(frame.is_data()),
                }
                tokio::task::yield_now().await;
            };
            assert_eq!(trailers["grpc-status"], "4");
            assert_eq!(trailers["grpc-message"], "context%20deadline%20exceeded");
            assert!(http_body::Body::is_end_stream(&body) && body.frame().await.is_none());
        }
    }
}
