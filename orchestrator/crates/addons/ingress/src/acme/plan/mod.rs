//! The next step for the certificates of one namespace, and the status of each. Pure.
//!
//! A namespace has one order at a time, and renewals go first. Namespaces do not wait for each other.
//! Of other namespaces, the plan knows only which hosts they own.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use reverse_proxy::Right;
use serde::{Deserialize, Serialize};

use crate::acme::ledger::{HOUR, Ledger, Pending};
use crate::acme::source::{Hosts, Request};
use crate::acme::time_text;
use crate::host_owners::Owners;

/// The most hosts that Let's Encrypt puts into a certificate.
const HOSTS_MAX: usize = 100;
/// The most Secrets of a namespace that wait for a certificate. It bounds the ledger.
const WAITING_MAX: usize = 500;
/// Time for all masters to learn a challenge, before the issuer is asked to check it.
const SETTLE: i64 = 2;
const ORDER_TIMEOUT: i64 = 600;
/// A certificate that may exist counts against the limits, so it is not given up as soon.
const FINALIZED_TIMEOUT: i64 = 6 * HOUR;
/// Changes in other namespaces do not start a run, so a host in use is checked this often.
const HOST_IN_USE_RECHECK: i64 = 15;

/// A request whose Secret is missing or ours.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub(crate) request: Request,
    /// The hosts of its certificate from the present issuer, and when to renew that.
    pub(crate) current: Option<(Hosts, i64)>,
}

/// What the plan of one namespace depends on. Times are seconds since 1970.
pub(crate) struct Input<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) wanted: &'a [Wanted],
    pub(crate) ledger: &'a Ledger,
    pub(crate) owners: &'a Owners,
    pub(crate) namespace_limit: usize,
    /// When the pending order may next be polled.
    pub(crate) poll_at: i64,
    pub(crate) now: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Order(Request),
    /// Take the next step of the pending order.
    Poll,
    /// Nothing needs the pending order any more.
    Abandon,
    TimeOut,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) action: Option<Action>,
    /// By the name of the Secret. One with a current certificate has none.
    pub(crate) statuses: BTreeMap<String, Status>,
    /// When the plan changes without a change of any object.
    pub(crate) wake: Option<i64>,
}

/// Why a Secret lacks a current certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) reason: Reason,
    pub(crate) message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry_at: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reason {
    Ordering,
    OrderFailed,
    RateLimited,
    HostInUse,
    UnsupportedHosts,
}

impl Wanted {
    fn renewal_time(&self) -> Option<i64> {
        let (hosts, renewal_time) = self.current.as_ref()?;
        self.request.hosts.is_subset(hosts).then_some(*renewal_time)
    }
}

impl Input<'_> {
    /// A renewal for only the hosts that the certificate has and the namespace may use, while
    /// another host of the Secret keeps the whole request from succeeding.
    fn partial_renewal(&self, Wanted { request, current }: &Wanted) -> Option<Request> {
        let (certified, renewal_time) = current.as_ref()?;
        let kept = request.hosts.intersection(certified);
        let kept = kept.filter(|host| self.owners.refusal(host, self.namespace).is_none());
        let partial = Request { hosts: kept.cloned().collect(), ..request.clone() };
        if partial.hosts.is_empty() || partial.hosts == request.hosts {
            return None;
        }

        let is_held_up = self.ledger.failure(request).is_some() || self.obstacle(request).is_some();
        (*renewal_time <= self.now && is_held_up || self.pending(&partial).is_some())
            .then_some(partial)
    }

    /// Sorts the pending order first, and then the renewals by their urgency.
    fn precedence(&self, request: &Request) -> (bool, i64, bool) {
        let deadline = self.ledger.deadline(request, self.now).unwrap_or(i64::MAX);
        (self.pending(request).is_none(), deadline, !self.ledger.is_renewal(request, self.now))
    }

    fn pending(&self, request: &Request) -> Option<&Pending> {
        let pending = self.ledger.pending.as_ref();
        pending.filter(|it| it.secret == request.secret && it.hosts == request.hosts)
    }

    /// The back-off or the limit that keeps a request from being ordered now, and its end.
    fn delay(&self, request: &Request) -> Option<(Status, i64)> {
        let failure = self.ledger.failure(request);
        let limit = self.ledger.limit(request, self.namespace_limit, self.now);
        let ends = failure.map(|it| it.until).into_iter().chain(limit.as_ref().map(|it| it.0));
        let until = ends.max().filter(|until| *until > self.now)?;
        // A failure says more than the limit that it has led to.
        let status = match (self.last_failure(request), limit) {
            (Some(status), _) => status,
            (None, limit) => Status::new(Reason::RateLimited, limit?.1),
        };
        Some((Status { retry_at: Some(time_text(until)), ..status }, until))
    }

    fn last_failure(&self, request: &Request) -> Option<Status> {
        let failure = self.ledger.failure(request)?;
        let reason = if failure.is_rate_limit { Reason::RateLimited } else { Reason::OrderFailed };
        Some(Status::new(reason, failure.message.clone()))
    }

    /// Why a request that is due cannot be ordered, and when to look again.
    fn obstacle(&self, request: &Request) -> Option<(Status, Option<i64>)> {
        if let Some(message) = unsupported(&request.hosts) {
            return Some((Status::new(Reason::UnsupportedHosts, message), None));
        }
        if self.pending(request).is_none()
            && let Some((status, until)) = self.delay(request)
        {
            return Some((status, Some(until)));
        }

        let is_renewal = self.ledger.is_renewal(request, self.now);
        let right = if is_renewal { Right::Serve } else { Right::Certify };
        let mut hosts = request.hosts.iter();
        let refusal = hosts.find_map(|host| self.owners.refusal_of(right, host, self.namespace))?;
        Some((Status::new(Reason::HostInUse, refusal), Some(self.now + HOST_IN_USE_RECHECK)))
    }
}

pub(crate) fn plan(input: &Input<'_>) -> Plan {
    let mut plan = Plan::default();
    let partial = Vec::from_iter(input.wanted.iter().filter_map(|it| input.partial_renewal(it)));
    let mut due = Vec::from_iter(&partial);
    for wanted in input.wanted {
        let is_current = wanted.renewal_time().is_some_and(|time| time > input.now);
        // The last leader may have written the Secret, but not the ledger.
        if !is_current || input.pending(&wanted.request).is_some() {
            due.push(&wanted.request);
        }
        let renewal_time = wanted.current.as_ref().map(|(_, time)| *time);
        plan.wake_at(renewal_time.filter(|time| *time > input.now));
    }
    due.sort_by_cached_key(|request| input.precedence(request));

    let mut ready = Vec::new();
    for (nth, request) in due.into_iter().enumerate() {
        let (status, wake) = if nth >= WAITING_MAX {
            let message = format!("{WAITING_MAX} other Secrets of the namespace are before it.");
            (Status::new(Reason::RateLimited, message), None)
        } else if let Some(obstacle) = input.obstacle(request) {
            obstacle
        } else {
            ready.push(request);
            (progress(input, request), None)
        };
        plan.statuses.insert(request.secret.clone(), status);
        plan.wake_at(wake);
    }

    let first = ready.first().copied();
    plan.action = match (&input.ledger.pending, first.and_then(|first| input.pending(first))) {
        (None, _) => first.cloned().map(Action::Order),
        (Some(_), None) => Some(Action::Abandon),
        (Some(_), Some(pending)) => plan.advance(pending, &ready, input),
    };
    plan
}

/// The status of a request that is being ordered, or is next.
fn progress(input: &Input<'_>, request: &Request) -> Status {
    let failure = match input.pending(request) {
        Some(pending) if pending.error.is_empty() => None,
        Some(pending) => Some(Status::new(Reason::OrderFailed, pending.error.clone())),
        None => input.last_failure(request),
    };
    failure
        .unwrap_or_else(|| Status::new(Reason::Ordering, "A certificate is being ordered.".into()))
}

fn unsupported(hosts: &Hosts) -> Option<String> {
    if let Some(wildcard) = hosts.iter().find(|host| host.starts_with('*')) {
        return Some(format!(
            "{wildcard} is a wildcard, which needs the challenge DNS-01. List each host, or use \
             cert-manager."
        ));
    }
    match hosts.len() {
        0 => Some(
            "No host is named for it. Set the hosts of the Ingress, or the listener's hostname."
                .into(),
        ),
        1..=HOSTS_MAX => None,
        count => Some(format!("It has {count} hosts. Use one Secret for at most {HOSTS_MAX}.")),
    }
}

impl Plan {
    /// Whether the namespace may order the hosts of a request, now or after a wait.
    pub(crate) fn is_orderable(&self, request: &Request) -> bool {
        let reason = self.statuses.get(&request.secret).map(|status| status.reason);
        !matches!(reason, Some(Reason::HostInUse | Reason::UnsupportedHosts))
    }

    fn wake_at(&mut self, time: Option<i64>) {
        self.wake = self.wake.into_iter().chain(time).min();
    }

    /// The next step of the pending order, for which the `ready` requests wait.
    fn advance(
        &mut self,
        pending: &Pending,
        ready: &[&Request],
        input: &Input<'_>,
    ) -> Option<Action> {
        let timeout = if pending.is_finalized { FINALIZED_TIMEOUT } else { ORDER_TIMEOUT };
        let patience = ready.iter().filter_map(|request| input.ledger.patience(request, input.now));
        let timeout = patience.fold(timeout, i64::min);

        let poll_at = input.poll_at.max(pending.started + SETTLE).max(pending.busy_until);
        if (input.now - pending.started).abs() > timeout {
            Some(Action::TimeOut)
        } else if poll_at <= input.now {
            Some(Action::Poll)
        } else {
            self.wake_at(Some(poll_at.min(pending.started + timeout + 1)));
            None
        }
    }
}

impl Status {
    fn new(reason: Reason, message: String) -> Self {
        Self { reason, message, retry_at: None }
    }
}
