//! Sends a request to the endpoints of a backend, until one answers or the attempts or the time end.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use tokio::time::{Instant, sleep, timeout};

use super::body::{RequestBody, ResponseBody, Watchdog};
use super::capacity::Account;
use super::failure::Failure;
use super::model::{Retry, Timeouts};
use super::upstream::{ATTEMPTS, Connection, Endpoint, Endpoints, Protocol};

/// Whatever a rule says.
const RETRIES_MAX: usize = 10;
/// So many refusals cost no attempt: a healthy backend refuses whenever it recycles a connection.
const REFUSALS_MAX: usize = 8;
/// How long a request waits for a route to any of its endpoints. The proxy of a machine that has
/// just booted listens before the pod network leads to the other nodes.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(3);
const ROUTE_PAUSE: Duration = Duration::from_millis(50);

/// A response and the index of its endpoint.
type Sent = Result<(Response<ResponseBody>, usize), Failure>;

/// Where and how one request is sent.
pub(super) struct Attempts<'a> {
    pub(super) backend: &'a Endpoints,
    pub(super) protocol: Protocol,
    pub(super) account: &'a Arc<Account>,
    /// The index of the endpoint to begin with, in place of the next in turn.
    pub(super) sticky: Option<usize>,
    pub(super) timeouts: Timeouts,
    /// For all attempts together.
    pub(super) deadline: Option<Instant>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(
        backend: &'a Endpoints,
        protocol: Protocol,
        account: &'a Arc<Account>,
    ) -> Self {
        let timeouts = Timeouts::default();
        Self { backend, protocol, account, sticky: None, timeouts, deadline: None }
    }

    /// Repeats a request that was not processed, or is idempotent and has at most a small body.
    pub(super) async fn send(&self, mut request: Request<RequestBody>) -> Sent {
        let began = Instant::now();
        let own_deadline = self.timeouts.backend_request.map(|timeout| began + timeout);
        let deadline = own_deadline.into_iter().chain(self.deadline).min();
        let mut next_index = self.sticky.unwrap_or_else(|| self.backend.next_turn());
        let mut failure = Failure::new(StatusCode::SERVICE_UNAVAILABLE, "no endpoint is ready");
        let mut attempts = 0;
        let mut refusals = 0;

        while attempts < ATTEMPTS + refusals.min(REFUSALS_MAX)
            && let Some(nth) = next_index.checked_rem(self.backend.endpoints.len())
        {
            let endpoint = &self.backend.endpoints[nth];
            let pooled = if attempts == 0 {
                endpoint.take_pooled(self.protocol, self.account)
            } else {
                None
            };
            attempts += 1;
            // The failure of a pooled connection says nothing about its endpoint, which is tried again.
            next_index = nth + usize::from(pooled.is_none());

            let connected = match pooled {
                Some(pooled) => Ok(pooled),
                None => Box::pin(self.connect(endpoint, deadline)).await,
            };
            let mut connection = match connected {
                Ok(connection) => connection,
                Err(_) if self.account.is_shed() => return Err(Failure::SHED),
                Err(error) => {
                    failure = connect_failure(&error).at(endpoint.address);
                    if lacks_route(&error) && began.elapsed() < ROUTE_TIMEOUT {
                        attempts -= 1;
                        Box::pin(sleep(ROUTE_PAUSE)).await;
                    }
                    continue;
                }
            };

            let copy = if request.method().is_idempotent() { copy(&request) } else { None };
            let timer = connection.take_timer();
            let mut watchdog = Watchdog::new(&request, self.timeouts.idle, deadline, timer);
            let sent = tokio::select! {
                biased;
                sent = connection.send(request, self.account) => sent,
                () = poll_fn(|cx| watchdog.poll(cx)) => {
                    return Err(self.timeout_failure(&watchdog).at(endpoint.address));
                }
            };
            let unanswered = match sent {
                Ok(response) => {
                    let body = |it| ResponseBody::new(it, endpoint.address, watchdog, self.account);
                    return Ok((response.map(body), nth));
                }
                Err(unanswered) => unanswered,
            };

            if let Some(of_client) = watchdog.upload_failure() {
                return Err(of_client);
            }
            failure = Failure::bad_gateway("no response", &*unanswered.error).at(endpoint.address);
            refusals += usize::from(unanswered.unprocessed.is_some());
            let Some(again) = unanswered.unprocessed.map(|it| *it).or(copy) else { break };
            request = again;
        }
        Err(failure)
    }

    /// Also repeats it as a rule asks.
    pub(super) async fn send_with(&self, mut request: Request<RequestBody>, retry: &Retry) -> Sent {
        let mut retries_left = retry.attempts.min(RETRIES_MAX);
        loop {
            let again = if retries_left > 0 { copy(&request) } else { None };
            let sent = self.send(request).await;
            let has_failed = match &sent {
                Ok((response, _)) => retry.codes.contains(&response.status()),
                Err(failure) => failure.status.is_server_error(),
            };
            let has_time = self.deadline.is_none_or(|end| Instant::now() + retry.backoff < end);
            match again {
                Some(again) if has_failed && has_time => request = again,
                _ => return sent,
            }

            drop(sent);
            retries_left -= 1;
            sleep(retry.backoff).await;
        }
    }

    async fn connect(
        &self,
        endpoint: &Arc<Endpoint>,
        deadline: Option<Instant>,
    ) -> io::Result<Connection> {
        let left = deadline.map_or(Duration::MAX, |end| end - Instant::now());
        timeout(self.timeouts.connect.min(left), endpoint.connect(self.protocol, self.account))
            .await?
    }

    fn timeout_failure(&self, watchdog: &Watchdog) -> Failure {
        // A gRPC client may rightly keep its side open while it waits for the backend.
        if watchdog.waits_for_client() && !self.protocol.http2 {
            return Failure::SLOW_UPLOAD;
        }
        Failure::new(StatusCode::GATEWAY_TIMEOUT, "timed out waiting for the response")
    }
}

fn connect_failure(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::TimedOut => {
            Failure::new(StatusCode::GATEWAY_TIMEOUT, "timed out connecting")
        }
        _ => Failure::bad_gateway("cannot connect", error),
    }
}

fn lacks_route(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable)
}

/// A copy of the request, if its body is small and in memory.
fn copy(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    request.body().copy().map(|body| {
        let mut copy = Request::new(body);
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}
