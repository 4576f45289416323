//! When to repeat a request that an overloaded server has refused. After a 429 nothing was
//! written, so any method may be repeated.

use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{Response, StatusCode};

use super::RESPONSE_TIMEOUT;

/// As in client-go.
const RETRIES_MAX: u32 = 10;

/// The pause before the next attempt, or `None` if the caller is to get this response.
pub(super) fn pause<B>(response: &Response<B>, retries: u32, spent: Duration) -> Option<Duration> {
    if response.status() != StatusCode::TOO_MANY_REQUESTS || retries >= RETRIES_MAX {
        return None;
    }
    let seconds = response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    let pause = Duration::from_secs(seconds);
    (pause < RESPONSE_TIMEOUT.saturating_sub(spent)).then_some(pause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_429_with_a_delay_is_retried_and_within_bounds() {
        let seconds = |code: u16, delay: &str, retries, spent| {
            let response = Response::builder().status(code).header(RETRY_AFTER, delay).body(());
            pause(&response.expect("valid"), retries, Duration::from_secs(spent))
                .map(|pause| pause.as_secs())
        };
        assert_eq!(seconds(429, "32", 9, 20), Some(32));
        assert_eq!(seconds(429, "32", 0, 30), None);
        assert_eq!(seconds(429, "1", 10, 0), None);
        assert_eq!(seconds(429, "", 0, 0), None);
        assert_eq!(seconds(504, "1", 0, 0), None, "the write may have been applied");
    }
}
