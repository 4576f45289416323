//! What to do when another controller writes the status of a Service too. Pure.
//!
//! MetalLB and its like replace every address that they have not given, and clear it while they have
//! none to give. Writing it back at once would never end. So a Service with another's address is given
//! up, and a cleared status is restored after a delay that doubles.

use std::time::{Duration, Instant};

use serde_json::Value;

use api::Object;
use api::managed::MANAGED_FIELDS;
use controller_runtime::view::Service;

const DELAY_FIRST: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(600);

/// Whether the address cannot be ours, since ours lists the ports that it has granted.
pub(super) fn lacks_ports(service: &Service) -> bool {
    let status = &service.status;
    status.address().is_some() && !status.load_balancer["ingress"][0]["ports"].is_array()
}

/// The field managers of a Service's addresses.
pub(super) fn address_managers(service: &Object) -> impl Iterator<Item = &str> {
    managers(service, "/fieldsV1/f:status/f:loadBalancer/f:ingress")
}

/// The field managers of the finalizer of load balancers.
pub(super) fn finalizer_managers(service: &Object) -> impl Iterator<Item = &str> {
    managers(
        service,
        r#"/fieldsV1/f:metadata/f:finalizers/v:"service.kubernetes.io~1load-balancer-cleanup""#,
    )
}

fn managers<'a>(service: &'a Object, field: &'static str) -> impl Iterator<Item = &'a str> {
    let entries = service.items(MANAGED_FIELDS).iter();
    entries
        .filter(move |entry| entry.pointer(field).is_some())
        .filter_map(|entry| entry["manager"].as_str())
}

/// The recent writes of one Service's status.
#[derive(Debug, Default)]
pub(super) struct Contest {
    /// The addresses that we have published and not yet seen changed, and since when.
    published: Option<(Value, Instant)>,
    /// How often in a row they were overwritten.
    overwrites: u32,
    paused_until: Option<Instant>,
}

impl Contest {
    /// Whether these are the addresses that we have published last.
    pub(super) fn has_published(&self, ingress: &Value) -> bool {
        self.published.as_ref().is_some_and(|(known, _)| known == ingress)
    }

    /// Records that the status has our addresses.
    pub(super) fn publish(&mut self, ingress: &Value, now: Instant) {
        if !self.has_published(ingress) {
            self.published = Some((ingress.clone(), now));
        }
    }

    /// How long to leave the status as it is now; `None` if it may be written.
    pub(super) fn delay(&mut self, ingress: &Value, now: Instant) -> Option<Duration> {
        if let Some((_, since)) = self.published.take_if(|(known, _)| known != ingress) {
            if now - since > DELAY_MAX {
                self.overwrites = 0;
            }
            // The first time, a user may have changed the Service's type and changed it back.
            let repeats = self.overwrites.checked_sub(1);
            let delay =
                repeats.map(|repeats| base::backoff::delay(DELAY_FIRST, DELAY_MAX, repeats));
            self.paused_until = delay.map(|delay| now + delay);
            self.overwrites = self.overwrites.saturating_add(1);
        }
        self.paused_until.filter(|until| *until > now).map(|until| until - now)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_controller_that_clears_every_address_gets_few_writes() {
        let ours = json!([{"ip": "192.0.2.1"}]);
        let mut contest = Contest::default();
        let start = Instant::now();
        let mut now = start;
        let mut writes = 0;
        while now - start < Duration::from_secs(3600) {
            match contest.delay(&Value::Null, now) {
                Some(delay) => now += delay,
                None => {
                    contest.publish(&ours, now);
                    writes += 1;
                    assert!(writes < 20);
                }
            }
        }

        // Once it has gone, the address stays, and a single change is mended at once.
        contest.publish(&ours, now);
        assert_eq!(contest.delay(&ours, now), None);
        assert_eq!(contest.delay(&Value::Null, now + 2 * DELAY_MAX), None);
    }
}
