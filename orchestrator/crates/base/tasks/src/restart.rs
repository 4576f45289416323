//! Restarts a long-lived task that nobody joins, and whose panic would thus go unnoticed.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;

use crate::{health, panic_text};
use base::backoff::Backoff;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Runs the future that `start` makes, and a new one after each panic. The restarts show in
/// [`health`], under the name `task`.
pub async fn restart_on_panic<F: Future>(task: &str, mut start: impl FnMut() -> F) -> F::Output {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    loop {
        let attempt = AssertUnwindSafe(Box::pin(start()));
        let reason = match attempt.catch_unwind().await {
            Ok(output) => return output,
            Err(panic) => panic_text(&*panic),
        };

        logging::error!(%reason, "{task} panicked, and is restarted");
        health::restarted(task, &reason, PAUSE_MAX);
        backoff.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_restarted_and_recorded() {
        let mut starts = 0;
        let start = || {
            starts += 1;
            let attempt = starts;
            async move {
                assert!(attempt > 1, "boom");
                attempt
            }
        };
        assert_eq!(restart_on_panic("the probe", start).await, 2);

        let recorded = || {
            health::failing()
                .into_iter()
                .find(|task| task.summary == "cannot keep the probe running")
        };
        assert!(recorded().is_some_and(|task| task.error == "boom" && !task.is_persistent()));
        health::succeeded("cannot keep the probe running");
        assert_eq!(recorded(), None);
    }
}
