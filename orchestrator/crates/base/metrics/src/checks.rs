//! The outcomes of a component's health checks, for `/metrics/slis`.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::Page;

/// The paths at which a component says whether it is healthy.
pub const HEALTH_ENDPOINTS: [&str; 3] = ["healthz", "livez", "readyz"];

/// How the checks have turned out, by check and endpoint.
#[derive(Debug, Default)]
pub struct Checks(Mutex<BTreeMap<(&'static str, &'static str), Tally>>);

#[derive(Debug, Default)]
struct Tally {
    passed_last: bool,
    successes: f64,
    errors: f64,
}

impl Checks {
    /// The checks of a component that has just started, and so has passed `ping`. No kubelet probes
    /// our components, so the page would else be empty.
    pub fn started() -> Self {
        let checks = Self::default();
        checks.record("ping", "healthz", true);
        checks
    }

    /// Records a run of `check` for one of the [`HEALTH_ENDPOINTS`].
    pub fn record(&self, check: &'static str, endpoint: &str, passed: bool) {
        let Some(endpoint) = HEALTH_ENDPOINTS.into_iter().find(|known| *known == endpoint) else {
            return;
        };
        let mut all = self.0.lock();
        let tally = all.entry((check, endpoint)).or_default();
        tally.passed_last = passed;
        *if passed { &mut tally.successes } else { &mut tally.errors } += 1.0;
    }

    /// The page `/metrics/slis`.
    pub fn page(&self) -> Page {
        let mut page = Page::with_start_time();
        for (&(check, endpoint), tally) in &*self.0.lock() {
            let name = ("name", check);
            let endpoint = ("type", endpoint);
            let last = tally.passed_last;
            page.sample("kubernetes_healthcheck", &[name, endpoint], u8::from(last).into());
            for (status, count) in [("success", tally.successes), ("error", tally.errors)] {
                let labels = [name, ("status", status), endpoint];
                page.sample("kubernetes_healthchecks_total", &labels, count);
            }
        }
        page
    }
}
