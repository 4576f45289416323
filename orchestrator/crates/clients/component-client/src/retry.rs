//! When to repeat a request whose response has `Retry-After`: after that pause, up to ten times
//! within a minute.

use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use tokio::time::Instant;

/// As in client-go.
const RETRIES_MAX: u32 = 10;
const PATIENCE: Duration = Duration::from_secs(60);
/// A person waits, or a deadline of half a minute runs.
const USER_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The repetitions of one request.
#[derive(Debug)]
pub struct Retries {
    began: Instant,
    count: u32,
    after_server_errors: bool,
    pause_max: Duration,
}

impl Retries {
    /// Only after a 429, when nothing was written. A component meets a 5xx by failing over, or by
    /// planning anew.
    pub(crate) fn of_component() -> Self {
        Self {
            began: Instant::now(),
            count: 0,
            after_server_errors: false,
            pause_max: Duration::MAX,
        }
    }

    /// After a 5xx too, as kubectl.
    pub fn of_user() -> Self {
        Self { after_server_errors: true, pause_max: USER_PAUSE_MAX, ..Self::of_component() }
    }

    /// The pause before the next attempt, or `None` if the caller is to get this response.
    pub fn next_pause(&mut self, code: StatusCode, headers: &HeaderMap) -> Option<Duration> {
        let pause = self.pause(code, headers, self.began.elapsed())?;
        self.count += 1;
        // Clients that were refused together do not come back together.
        Some(pause.mul_f64(rand::random_range(1.0..1.25)))
    }

    fn pause(&self, code: StatusCode, headers: &HeaderMap, spent: Duration) -> Option<Duration> {
        let is_transient = code == StatusCode::TOO_MANY_REQUESTS
            || (self.after_server_errors && code.is_server_error());
        if !is_transient || self.count >= RETRIES_MAX {
            return None;
        }
        let pause = Duration::from_secs(headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?);
        let pause = pause.min(self.pause_max);
        (pause < PATIENCE.saturating_sub(spent)).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(retries: &Retries, code: u16, delay: &str, spent: u64) -> Option<u64> {
        let headers = HeaderMap::from_iter([(RETRY_AFTER, delay.parse().expect("a header"))]);
        let code = code.try_into().expect("a code");
        retries.pause(code, &headers, Duration::from_secs(spent)).map(|pause| pause.as_secs())
    }

    #[test]
    fn only_a_429_with_a_delay_is_retried_and_within_bounds() {
        let after = |count| Retries { count, ..Retries::of_component() };
        assert_eq!(seconds(&after(9), 429, "32", 20), Some(32));
        assert_eq!(seconds(&after(0), 429, "32", 30), None);
        assert_eq!(seconds(&after(10), 429, "1", 0), None);
        assert_eq!(seconds(&after(0), 429, "", 0), None);
        assert_eq!(seconds(&after(0), 504, "1", 0), None, "the write may have been applied");
    }

    #[test]
    fn a_user_also_retries_a_server_error_with_a_delay() {
        assert_eq!(seconds(&Retries::of_user(), 504, "1", 0), Some(1));
        assert_eq!(seconds(&Retries::of_user(), 504, "", 0), None);
        assert_eq!(seconds(&Retries::of_user(), 429, "90", 0), Some(10));
        assert_eq!(seconds(&Retries::of_user(), 403, "1", 0), None);
    }
}
