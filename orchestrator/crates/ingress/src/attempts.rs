//! The timeouts and retries that a rule asks for.

use std::time::Duration;

use http::{Request, Response, StatusCode};
use tokio::time::{Instant, sleep, timeout_at};

use super::balance::Choice;
use super::body::{RequestBody, ResponseBody};
use super::model::{Action, Retry, Timeouts};
use super::upstream::{Protocol, copy};

/// Whatever a rule says.
const RETRIES_MAX: usize = 10;
/// How long a body that is kept for retries may take to arrive, unless the rule says it.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A response and the index of its endpoint.
type Sent = Result<(Response<ResponseBody>, usize), StatusCode>;

pub(super) async fn send(
    choice: &Choice<'_>,
    request: Request<RequestBody>,
    protocol: Protocol,
    Action { timeouts, retry, .. }: &Action,
) -> Sent {
    let deadline = timeouts.request.map(|timeout| Instant::now() + timeout);
    if let Some(retry) = retry {
        return Box::pin(repeat(choice, request, protocol, timeouts, retry, deadline)).await;
    }
    let deadline = attempt_deadline(timeouts, deadline);
    choice.endpoints.send(request, choice.sticky, protocol, timeouts, deadline).await
}

fn attempt_deadline(timeouts: &Timeouts, of_request: Option<Instant>) -> Option<Instant> {
    let own = timeouts.backend_request.map(|timeout| Instant::now() + timeout);
    own.into_iter().chain(of_request).min()
}

async fn repeat(
    Choice { endpoints, sticky, .. }: &Choice<'_>,
    mut request: Request<RequestBody>,
    protocol: Protocol,
    timeouts: &Timeouts,
    retry: &Retry,
    deadline: Option<Instant>,
) -> Sent {
    let upload_deadline = deadline.unwrap_or_else(|| Instant::now() + UPLOAD_TIMEOUT);
    let kept = timeout_at(upload_deadline, request.body_mut().keep_if_small()).await;
    kept.map_err(|_| StatusCode::REQUEST_TIMEOUT)?.map_err(|_| StatusCode::BAD_REQUEST)?;
    let mut retries_left = retry.attempts.min(RETRIES_MAX);
    loop {
        let again = if retries_left > 0 { copy(&request) } else { None };
        let until = attempt_deadline(timeouts, deadline);
        let sent = endpoints.send(request, *sticky, protocol, timeouts, until).await;
        let has_failed = match &sent {
            Ok((response, _)) => retry.codes.contains(&response.status()),
            Err(status) => status.is_server_error(),
        };
        let has_time = deadline.is_none_or(|deadline| Instant::now() + retry.backoff < deadline);
        let Some(again) = again.filter(|_| has_failed && has_time) else { return sent };
        drop(sent);
        sleep(retry.backoff).await;
        (request, retries_left) = (again, retries_left - 1);
    }
}
