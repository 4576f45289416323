//! What a namespace has ordered lately, and what follows from that for its next order. Pure.
//!
//! The limits are those of Let's Encrypt, or a share of them. The ledger lies outside its namespace,
//! so deleting an Ingress, a Secret or the namespace itself resets nothing. It knows a set of hosts
//! by its digest. Times are seconds since 1970.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::source::{Hosts, Request};

const MINUTE: i64 = 60;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const WEEK: i64 = 7 * 24 * HOUR;
/// The time over which the issuer counts an account's orders.
const ORDERS_WINDOW: i64 = 3 * HOUR;
/// For one set of hosts: certificates in a week, and orders in an hour.
const SAME_HOSTS_MAX: usize = 5;
const BACKOFF_FIRST: Duration = Duration::from_secs(60);
/// The issuer pauses a host that keeps failing more often than a few times a day.
const BACKOFF_MAX: Duration = Duration::from_secs(6 * 3600);
const MESSAGE_CHARS_MAX: usize = 500;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    directory: String,
    orders: Vec<Entry>,
    certificates: Vec<Entry>,
    failures: BTreeMap<String, Failure>,
    pub(crate) pending: Option<Pending>,
}

/// An order or a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    at: i64,
    hosts: String,
    /// Only of the newest certificate for these hosts.
    expires: i64,
    is_renewal: bool,
}

/// The last of the failures in a row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) until: i64,
    pub(crate) is_rate_limit: bool,
    count: u32,
    retry: String,
}

/// The order under way.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Pending {
    pub(crate) secret: String,
    pub(crate) hosts: Hosts,
    pub(crate) retry: String,
    pub(crate) started: i64,
    pub(crate) url: String,
    /// The private key of the certificate, in PEM.
    pub(crate) key: String,
    /// The answer for each `HOST/TOKEN`.
    pub(crate) challenges: BTreeMap<String, String>,
    /// The issuer may have made the certificate.
    pub(crate) is_finalized: bool,
    /// Why the last step failed, if it can be tried again.
    pub(crate) error: String,
}

/// What decides the time until the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No order was placed, because the issuer or the account cannot be used.
    Account,
    Order,
    /// The issuer has named this time.
    RateLimit(i64),
}

impl Ledger {
    /// Forgets what no limit counts any more, and all that another issuer has counted.
    pub(crate) fn prune(&mut self, directory: &str, requests: &[Request], now: i64) {
        if self.directory != directory {
            let certificates = self.certificates.drain(..).map(|entry| Entry { at: 0, ..entry });
            let (directory, certificates) = (directory.to_owned(), certificates.collect());
            *self = Self { directory, certificates, ..Self::default() };
        }
        self.orders.retain(|order| is_within(order.at, ORDERS_WINDOW, now));
        self.certificates.retain(|entry| is_within(entry.at, WEEK, now) || entry.expires > now);
        let requested = Vec::from_iter(requests.iter().map(|request| id(&request.hosts)));
        self.failures.retain(|hosts, failure| {
            // A later time was written by a master with a wrong clock.
            failure.until <= now + WEEK + HOUR && (failure.until > now || requested.contains(hosts))
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self { directory: self.directory.clone(), ..Self::default() }
    }

    /// Whether the namespace was given a certificate for exactly these hosts that is still valid.
    /// Its Secrets are no evidence of that, because its users can write them.
    pub(crate) fn is_renewal(&self, hosts: &Hosts, now: i64) -> bool {
        let hosts = id(hosts);
        self.certificates.iter().any(|entry| entry.hosts == hosts && entry.expires > now)
    }

    /// The last failure, unless the user has asked for a new attempt since.
    pub(crate) fn failure(&self, request: &Request) -> Option<&Failure> {
        let failure = self.failures.get(&id(&request.hosts))?;
        (failure.is_rate_limit || failure.retry == request.retry).then_some(failure)
    }

    /// The limit that forbids an order for the longest time, and when that ends.
    pub(crate) fn limit(&self, hosts: &Hosts, new_max: usize, now: i64) -> Option<(i64, String)> {
        let (id, is_renewal) = (id(hosts), self.is_renewal(hosts, now));
        let same: &dyn Fn(&Entry) -> bool = &|entry| entry.hosts == id;
        let new: &dyn Fn(&Entry) -> bool = &|entry| !entry.is_renewal && !is_renewal;
        let flag = "(--acme-namespace-limit)";
        let limits = [
            (
                &self.certificates,
                same,
                SAME_HOSTS_MAX,
                WEEK,
                "certificates for these hosts in a week",
                "",
            ),
            (&self.orders, same, SAME_HOSTS_MAX, HOUR, "orders for these hosts in an hour", ""),
            (&self.certificates, new, new_max, WEEK, "new certificates in a week", flag),
            (&self.orders, &|_| true, 2 * new_max, ORDERS_WINDOW, "orders in 3 hours", flag),
        ];
        let reached =
            limits.into_iter().filter_map(|(entries, counts, max, window, what, flag)| {
                let recent =
                    entries.iter().filter(|it| counts(it) && is_within(it.at, window, now));
                let oldest = recent.rev().nth(max.saturating_sub(1))?;
                let message = format!("The namespace has reached its limit of {max} {what} {flag}");
                Some((oldest.at + window, format!("{}.", message.trim_end())))
            });
        reached.max()
    }

    /// Counts an order before it is placed, so that no crash can hide it.
    pub(crate) fn add_order(&mut self, hosts: &Hosts, now: i64) {
        self.orders.push(Entry { at: now, hosts: id(hosts), ..Entry::default() });
    }

    /// Ends the pending order with a certificate.
    pub(crate) fn add_certificate(&mut self, expires: i64, now: i64) {
        let Some(Pending { hosts, .. }) = self.pending.take() else { return };
        let (is_renewal, hosts) = (self.is_renewal(&hosts, now), id(&hosts));
        for earlier in self.certificates.iter_mut().filter(|entry| entry.hosts == hosts) {
            earlier.expires = 0;
        }
        self.failures.remove(&hosts);
        self.certificates.push(Entry { at: now, hosts, expires, is_renewal });
    }

    /// Ends the pending order without the issuer's verdict. The issuer may count a certificate.
    pub(crate) fn abandon(&mut self, now: i64) {
        if let Some(Pending { hosts, is_finalized: true, .. }) = self.pending.take() {
            let is_renewal = self.is_renewal(&hosts, now);
            self.certificates.push(Entry { at: now, hosts: id(&hosts), expires: 0, is_renewal });
        }
    }

    /// Ends the attempt for a request, and starts its back-off.
    pub(crate) fn add_failure(&mut self, request: &Request, cause: Cause, message: &str, now: i64) {
        self.pending = None;
        let earlier = self.failure(request).map_or(0, |failure| failure.count);
        let backoff = base::backoff::delay(BACKOFF_FIRST, BACKOFF_MAX, earlier).as_secs();
        let backoff = now.saturating_add_unsigned(backoff);
        let (count, until) = match cause {
            Cause::Account => {
                self.orders.pop();
                (earlier, now + MINUTE)
            }
            Cause::Order => (earlier + 1, backoff),
            Cause::RateLimit(until) => (earlier + 1, until.clamp(backoff, now + WEEK)),
        };
        let failure = Failure {
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
            until,
            is_rate_limit: matches!(cause, Cause::RateLimit(_)),
            count,
            retry: request.retry.clone(),
        };
        self.failures.insert(id(&request.hosts), failure);
    }
}

impl Pending {
    pub(crate) fn request(&self) -> Request {
        Request {
            secret: self.secret.clone(),
            hosts: self.hosts.clone(),
            retry: self.retry.clone(),
        }
    }
}

fn id(hosts: &Hosts) -> String {
    crate::digest(&Vec::from_iter(hosts.iter().map(String::as_str)).join(","))
}

/// A time far in the future was written by a master with a wrong clock.
fn is_within(at: i64, window: i64, now: i64) -> bool {
    (now - at).abs() < window
}
