//! The last failures of one route, and whether each has ended, for `why` and the dashboard. Pure.
//!
//! The list lies under the lock that every request takes in order to be counted. So a good request
//! pays only for a look at it, and it is empty unless the route has failed lately.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use api::Key;
use api::observed::{FailureReason, RouteFailure};

use crate::message::failure::CAUSE_BYTES_MAX;
use crate::rules::model::{Action, Match, Target};
use crate::upstream::endpoint::SharedBackend;

/// The most different failures that are kept of one route.
const ENTRIES_MAX: usize = 16;
/// A failure is forgotten so long after it last happened.
const KEPT_SECONDS: i64 = 15 * 60;

/// How a request has ended, or the attempt to relay a connection.
pub(crate) struct Outcome<'a> {
    pub(crate) condition: &'a Match,
    pub(crate) action: &'a Arc<Action>,
    pub(crate) target: Option<&'a Target>,
    pub(crate) endpoint: Option<SocketAddr>,
    pub(crate) began: Instant,
    /// `None` if the backend has answered well.
    pub(crate) fault: Option<Fault<'a>>,
}

pub(crate) struct Fault<'a> {
    pub(crate) reason: FailureReason,
    pub(crate) status: u16,
    pub(crate) cause: &'a str,
}

#[derive(Clone, Default)]
pub(crate) struct RecentFailures(Vec<Entry>);

#[derive(Clone)]
struct Entry {
    path: String,
    service: Option<Key>,
    endpoint: Option<SocketAddr>,
    reason: FailureReason,
    status: u16,
    count: u64,
    last: LastFailure,
    has_succeeded_since: bool,
}

#[derive(Clone)]
struct LastFailure {
    cause: String,
    began: Instant,
    /// In seconds since 1970.
    ended: i64,
    rule: Weak<Action>,
    backend: Weak<SharedBackend>,
}

impl Outcome<'_> {
    fn path(&self) -> &str {
        match self.condition.path.text.as_str() {
            "" => "/",
            path => shortened(path),
        }
    }

    fn service(&self) -> Option<&Key> {
        self.target.map(|target| &target.service)
    }
}

impl RecentFailures {
    pub(crate) fn note(&mut self, outcome: &Outcome<'_>, now: i64) {
        self.0.retain(|entry| entry.is_recent(now));
        // A 404 too shows that the backend is reached.
        if outcome.fault.as_ref().is_none_or(|fault| fault.reason == FailureReason::NotFound) {
            for entry in &mut self.0 {
                entry.has_succeeded_since |= entry.is_ended_by(outcome);
            }
        }
        if let Some(fault) = &outcome.fault {
            self.add(outcome, fault, now);
        }
    }

    fn add(&mut self, outcome: &Outcome<'_>, fault: &Fault<'_>, now: i64) {
        let backend = outcome.target.and_then(|target| target.resolved.get());
        let last = LastFailure {
            cause: shortened(fault.cause).to_owned(),
            began: outcome.began,
            ended: now,
            rule: Arc::downgrade(outcome.action),
            backend: backend.map(Arc::downgrade).unwrap_or_default(),
        };

        let known = self.0.iter_mut().find(|entry| {
            entry.reason == fault.reason
                && entry.status == fault.status
                && entry.endpoint == outcome.endpoint
                && entry.service.as_ref() == outcome.service()
                && entry.path == outcome.path()
        });
        if let Some(entry) = known {
            entry.count += 1;
            entry.last = last;
            entry.has_succeeded_since = false;
            return;
        }

        if self.0.len() == ENTRIES_MAX {
            // Failures that have ended go first, then the 4xx, which any client can cause.
            self.0.sort_by_key(|it| (!it.has_succeeded_since, it.status >= 500, it.last.began));
            self.0.remove(0);
        }
        self.0.push(Entry {
            path: outcome.path().to_owned(),
            service: outcome.service().cloned(),
            endpoint: outcome.endpoint,
            reason: fault.reason,
            status: fault.status,
            count: 1,
            last,
            has_succeeded_since: false,
        });
    }

    pub(crate) fn report(&self, route: &Key, namespace_uid: &str, now: i64) -> Vec<RouteFailure> {
        let recent = self.0.iter().filter(|entry| entry.is_recent(now));
        recent.map(|entry| entry.report(route, namespace_uid)).collect()
    }
}

impl Entry {
    /// A clock that is set back does not make a failure stay.
    fn is_recent(&self, now: i64) -> bool {
        (now - self.last.ended).abs() < KEPT_SECONDS
    }

    fn is_ended_by(&self, success: &Outcome<'_>) -> bool {
        // A long download may end well after its backend has stopped listening.
        if success.began < self.last.began {
            return false;
        }
        if self.endpoint.is_some() && self.reason != FailureReason::NotFound {
            // An endpoint that answers one rule well may still fail another.
            let is_of_any_rule =
                matches!(self.reason, FailureReason::ConnectFailed | FailureReason::ConnectTimeout);
            return self.endpoint == success.endpoint
                && (is_of_any_rule || self.path == success.path());
        }
        self.path == success.path()
            && (self.service.is_none() || self.service.as_ref() == success.service())
    }

    fn have_endpoints_changed(&self) -> bool {
        let Some(backend) = self.last.backend.upgrade() else {
            // No route leads to that port of the Service any more.
            return self.service.is_some();
        };
        let current = backend.current();
        match self.endpoint {
            Some(endpoint) => !current.has(endpoint),
            None => self.reason == FailureReason::NoEndpoint && !current.endpoints.is_empty(),
        }
    }

    fn report(&self, route: &Key, namespace_uid: &str) -> RouteFailure {
        let is_own_service =
            self.service.as_ref().is_some_and(|service| service.namespace == route.namespace);
        RouteFailure {
            namespace: route.namespace.clone().unwrap_or_default(),
            namespace_uid: namespace_uid.to_owned(),
            name: route.name.clone(),
            // The API server knows which node it has asked.
            node: String::new(),
            path: self.path.clone(),
            reason: self.reason,
            status: self.status,
            // A backend chooses some of the text, and a terminal shows it.
            cause: self.last.cause.replace(char::is_control, " "),
            service: self.service.as_ref().map(Key::to_string),
            endpoint: if is_own_service { self.endpoint } else { None },
            count: self.count,
            last_seen: self.last.ended,
            succeeded_since: self.has_succeeded_since,
            endpoints_changed: self.have_endpoints_changed(),
            rule_reloaded: self.last.rule.strong_count() == 0,
        }
    }
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(CAUSE_BYTES_MAX)]
}
