//! Sends a request to the endpoints of a backend, until one answers or the attempts or the time end.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use tokio::time::{Instant, sleep, timeout};

use crate::capacity::Account;
use crate::forward::replay::Replay;
use crate::message::failure::Failure;
use crate::message::protocol::Protocol;
use crate::message::watchdog::Watchdog;
use crate::rules::model::{Retry, Timeouts};
use crate::upstream::endpoint::{
    ATTEMPTS, BackendRequest, Connection, Endpoint, Endpoints, Unanswered,
};
use crate::upstream::response::ResponseBody;

/// The most retries that a rule can ask for.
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
pub(crate) struct Attempts<'a> {
    pub(crate) backend: &'a Endpoints,
    pub(crate) protocol: Protocol,
    /// HTTP/2 is tried only because the request looks like gRPC.
    pub(crate) is_protocol_guessed: bool,
    pub(crate) account: &'a Arc<Account>,
    /// The index of the endpoint to begin with, in place of the next in turn.
    pub(crate) sticky: Option<usize>,
    pub(crate) timeouts: Timeouts,
    /// For all attempts together.
    pub(crate) deadline: Option<Instant>,
}

/// How an attempt on an open connection has ended.
enum Outcome {
    Answered(Response<ResponseBody>),
    Unanswered(Unanswered),
    TimedOut,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(
        backend: &'a Endpoints,
        protocol: Protocol,
        account: &'a Arc<Account>,
    ) -> Self {
        let timeouts = Timeouts::default();
        Self {
            backend,
            protocol,
            is_protocol_guessed: false,
            account,
            sticky: None,
            timeouts,
            deadline: None,
        }
    }

    /// Repeats a request that was not processed, or is idempotent and has at most a small body.
    pub(crate) async fn send(&self, mut request: BackendRequest) -> Sent {
        let began = Instant::now();
        let own_deadline = self.timeouts.backend_request.map(|timeout| began + timeout);
        let deadline = own_deadline.into_iter().chain(self.deadline).min();
        let mut next_index = self.sticky.unwrap_or_else(|| self.backend.next_turn());
        let mut failure = Failure::NO_ENDPOINT;
        let mut attempts = 0;
        let mut refusals = 0;
        let mut timed_out = Vec::new();
        let mut is_endpoint_at_fault = false;

        while attempts < ATTEMPTS + refusals.min(REFUSALS_MAX)
            && let Some(nth) = next_index.checked_rem(self.backend.endpoints.len())
            && !timed_out.contains(&nth)
        {
            if is_endpoint_at_fault {
                warn_of_retry(&failure);
            }
            let endpoint = &self.backend.endpoints[nth];
            let pooled = match attempts {
                0 => endpoint.take_pooled(self.protocol, self.account),
                _ => None,
            };
            attempts += 1;
            // The failure of a pooled connection says nothing about its endpoint, which is tried again.
            is_endpoint_at_fault = pooled.is_none();
            next_index = nth + usize::from(is_endpoint_at_fault);

            let connected = match pooled {
                Some(pooled) => Ok(pooled),
                None => Box::pin(self.connect(endpoint, deadline)).await,
            };
            let connection = match connected {
                Ok(connection) => connection,
                Err(error) => {
                    failure = self.connect_failure(&error)?.at(endpoint.address);
                    if lacks_route(&error) && began.elapsed() < ROUTE_TIMEOUT {
                        attempts -= 1;
                        Box::pin(sleep(ROUTE_PAUSE)).await;
                    }
                    continue;
                }
            };

            let replay = if request.method().is_idempotent() { Replay::of(&request) } else { None };
            let again = match self.exchange(connection, request, endpoint, deadline).await? {
                Outcome::Answered(response) => return Ok((response, nth)),
                Outcome::Unanswered(Unanswered { error, unprocessed }) => {
                    failure = Failure::bad_gateway("no response", &*error).at(endpoint.address);
                    refusals += usize::from(unprocessed.is_some());
                    is_endpoint_at_fault &= unprocessed.is_none();
                    unprocessed.or_else(|| replay?.into_request())
                }
                Outcome::TimedOut => {
                    failure = Failure::SLOW_RESPONSE.at(endpoint.address);
                    timed_out.push(nth);
                    is_endpoint_at_fault = true;
                    next_index = nth + 1;
                    if deadline.is_none() { replay.and_then(Replay::into_request) } else { None }
                }
            };
            let Some(again) = again else { break };
            request = again;
        }
        Err(failure)
    }

    /// Sends the request once, and waits for the response's head. An error is the client's fault.
    async fn exchange(
        &self,
        mut connection: Connection,
        request: BackendRequest,
        endpoint: &Endpoint,
        deadline: Option<Instant>,
    ) -> Result<Outcome, Failure> {
        let timer = connection.take_timer();
        let mut watchdog = Watchdog::new(&request, self.timeouts.idle, deadline, timer);
        let sent = tokio::select! {
            biased;
            sent = connection.send(request, self.account) => Some(sent),
            () = poll_fn(|cx| watchdog.poll(cx)) => None,
        };

        match sent {
            Some(Ok(response)) => {
                let body = |it| ResponseBody::new(it, endpoint.address, watchdog, self.account);
                Ok(Outcome::Answered(response.map(body)))
            }
            Some(Err(unanswered)) => match watchdog.upload_failure() {
                Some(of_client) => Err(of_client),
                None => Ok(Outcome::Unanswered(unanswered)),
            },
            // A gRPC client may rightly keep its side open while it waits for the backend.
            None if watchdog.waits_for_client() && !self.protocol.http2 => {
                Err(Failure::SLOW_UPLOAD.at(endpoint.address))
            }
            None => Ok(Outcome::TimedOut),
        }
    }

    /// Like [`Self::send`], and also repeats the request as a rule's `retry` asks.
    pub(crate) async fn send_with(&self, mut request: BackendRequest, retry: &Retry) -> Sent {
        let mut retries_left = retry.attempts.min(RETRIES_MAX);
        loop {
            let replay = if retries_left > 0 { Replay::of(&request) } else { None };
            let sent = self.send(request).await;
            let has_failed = match &sent {
                Ok((response, _)) => retry.codes.contains(&response.status()),
                Err(failure) => failure.status.is_server_error(),
            };
            let has_time = self.deadline.is_none_or(|end| Instant::now() + retry.backoff < end);
            if !has_failed || !has_time {
                return sent;
            }
            let Some(again) = replay.and_then(Replay::into_request) else { return sent };
            request = again;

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

    /// The endpoint's failure, or an error if the endpoint is not at fault and no other would help.
    fn connect_failure(&self, error: &io::Error) -> Result<Failure, Failure> {
        let of_http2 = error.get_ref().and_then(|cause| cause.downcast_ref::<h2::Error>());
        if self.account.is_shed() {
            Err(Failure::SHED)
        } else if self.is_protocol_guessed && of_http2.is_some_and(h2::Error::is_library) {
            Err(Failure::NO_GRPC)
        } else {
            Ok(Failure::of_connect(error))
        }
    }
}

/// A request's record has only its last attempt, which would hide a dead endpoint beside a live one.
fn warn_of_retry(Failure { endpoint, cause, .. }: &Failure) {
    if let Some(endpoint) = endpoint {
        logging::warn!(%endpoint, %cause, "a backend has failed, and the request is sent again");
    }
}

fn lacks_route(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable)
}
