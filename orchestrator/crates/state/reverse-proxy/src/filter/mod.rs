//! Step 4: applies the filters of a rule. Unless one answers, the request goes to `forward`.

mod apply;
mod external_auth;
mod forwarded;

use api::observed::FailureReason;
use http::StatusCode;
use http::header::{self, HeaderValue};
use http::request::Parts;
use tokio::time::timeout;

use crate::exchange::client::Exchange;
use crate::exchange::record::Progress;
use crate::exchange::reply::{Reply, failed, plain, with};
use crate::filter::external_auth::AUTH_TIMEOUT;
use crate::forward;
use crate::forward::balance::Choice;
use crate::message::failure::Failure;
use crate::message::headers;
use crate::message::upload::Upload;
use crate::rules::model::{Filter, RouteKind};
use crate::tables::matching::Handler;

pub(crate) async fn respond(
    handler: &Handler,
    exchange: &Exchange<'_>,
    mut head: Box<Parts>,
    body: Option<Upload>,
    progress: &mut Progress,
) -> Reply {
    let choice = Choice::new(&handler.action, &head.headers, rand::random);
    let of_backend = choice.as_ref().map_or(&[][..], |choice| &choice.backend.filters);
    let filters = || handler.action.filters.iter().chain(of_backend);
    let cors = filters().find_map(|filter| match filter {
        Filter::Cors(cors) => Some((cors, cors.origin(&head.headers))),
        _ => None,
    });

    let upgrade = headers::upgrade(&head.headers);
    forwarded::rewrite(&mut head.headers, exchange);
    let mut answer = None;
    let mut cookies = Vec::new();
    for filter in filters() {
        answer = match exchange.apply(filter, &handler.condition.path, &mut head) {
            Ok(None) if filter.waits() => {
                Box::pin(authenticate(exchange, filter, &mut head, &mut cookies)).await
            }
            Ok(answer) => answer,
            Err(status) => {
                *progress = Progress::answered_by(filter, status);
                return plain(status);
            }
        };
        if let Some(answer) = &answer {
            *progress = Progress::answered_by(filter, answer.status());
            break;
        }
    }

    let mut response = match (answer, &choice) {
        (Some(answer), _) => answer,
        (None, Some(choice)) => {
            *progress = Progress::sent_to(choice.backend, handler);
            forward::send(handler, exchange, choice, upgrade, head, body)
                .await
                .unwrap_or_else(failed)
        }
        (None, None) => {
            *progress =
                Progress::Refused(FailureReason::InvalidRule, "the rule has no valid backend");
            match handler.origin.kind {
                // gRPC reads it as UNAVAILABLE.
                RouteKind::Grpc => plain(StatusCode::SERVICE_UNAVAILABLE),
                _ => plain(StatusCode::INTERNAL_SERVER_ERROR),
            }
        }
    };

    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    if let Some((cors, origin)) = cors {
        cors.apply(origin, response.headers_mut());
    }
    for filter in filters() {
        exchange.apply_to_response(filter, response.headers_mut());
    }
    response
}

/// Returns the answer for a client that is not admitted. `cookies` are for any response.
async fn authenticate(
    exchange: &Exchange<'_>,
    filter: &Filter,
    head: &mut Parts,
    cookies: &mut Vec<HeaderValue>,
) -> Option<Reply> {
    let auth = match filter {
        Filter::BasicAuth(auth) => auth,
        Filter::ExternalAuth(auth) => return auth.check(exchange, head, cookies).await,
        _ => return None,
    };
    let checking = auth.users.admit(head.headers.remove(header::AUTHORIZATION));
    let Ok(is_admitted) = timeout(AUTH_TIMEOUT, checking).await else {
        let cause = "timed out waiting to check the password";
        return Some(failed(Failure::new(StatusCode::SERVICE_UNAVAILABLE, cause)));
    };
    if is_admitted {
        return None;
    }
    Some(with(plain(StatusCode::UNAUTHORIZED), header::WWW_AUTHENTICATE, auth.challenge.clone()))
}
