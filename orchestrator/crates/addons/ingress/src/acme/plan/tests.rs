//! A namespace's orders over time, with an issuer that answers as each test says.

use crate::host_owners::{Claim, Claimant, Source};

use super::*;
use crate::acme::ledger::{Cause, WEEK};

const DIRECTORY: &str = "https://issuer.test/dir";
const LIFETIME: i64 = 12 * WEEK;

struct Namespace {
    wanted: Vec<Wanted>,
    owners: Owners,
    lifetime: i64,
    ledger: Ledger,
    now: i64,
}

impl Namespace {
    /// Each Secret is named as its host.
    fn wanting(hosts: &[&str]) -> Self {
        let wanted = hosts.iter().map(|host| {
            let hosts = host.split_terminator(',').map(str::to_owned).collect();
            let request = Request { secret: (*host).to_owned(), hosts, retry: String::new() };
            Wanted { request, current: None }
        });
        let owners = Owners::default().restarted();
        owners.mark_listed(Source::Ingresses);
        owners.settle();
        Self {
            wanted: wanted.collect(),
            owners,
            lifetime: LIFETIME,
            ledger: Ledger::default(),
            now: 1_800_000_000,
        }
    }

    fn claim(&self, namespace: &str, hosts: &[&str]) {
        let claimant =
            Claimant { namespace: namespace.to_owned(), kind: "Ingress", ..Claimant::default() }
                .into();
        let claims = hosts.iter().map(|host| Claim::new(host, &claimant));
        self.owners.set_claims("Ingress", &namespace, claims.collect());
        self.owners.settle();
    }

    /// Plans as a new leader would: from the stored text of the ledger.
    fn plan(&mut self) -> Plan {
        let stored = serde_json::to_string(&self.ledger).expect("it encodes");
        self.ledger = serde_json::from_str(&stored).expect("it decodes");
        let requests = Vec::from_iter(self.wanted.iter().map(|wanted| wanted.request.clone()));
        self.ledger.prune(DIRECTORY, &requests, self.now);
        let input = Input {
            namespace: "shop",
            wanted: &self.wanted,
            ledger: &self.ledger,
            owners: &self.owners,
            namespace_limit: 3,
            poll_at: 0,
            now: self.now,
        };
        plan(&input)
    }

    #[track_caller]
    fn order(&mut self) -> Request {
        let plan = self.plan();
        let Some(Action::Order(request)) = plan.action else { panic!("no order: {plan:?}") };
        self.ledger.add_order(&request, self.now);
        let Request { secret, hosts, retry } = request.clone();
        let pending = Pending { secret, hosts, retry, started: self.now, ..Pending::default() };
        self.ledger.pending = Some(pending);
        request
    }

    /// Returns the name of the Secret.
    #[track_caller]
    fn issue(&mut self) -> String {
        let request = self.order();
        self.ledger.add_certificate(self.now + self.lifetime, self.now);
        let wanted = self.wanted.iter_mut().find(|wanted| wanted.request.secret == request.secret);
        wanted.expect("it was wanted").current =
            Some((request.hosts, self.now + self.lifetime / 3 * 2));
        request.secret
    }

    #[track_caller]
    fn fail(&mut self, cause: Cause) {
        let request = self.order();
        self.ledger.add_failure(&request, cause, "no such host", self.now);
    }

    /// Asserts that nothing is to be done, and returns the seconds until that changes.
    #[track_caller]
    fn idle(&mut self) -> i64 {
        let plan = self.plan();
        assert_eq!(plan.action, None);
        plan.wake.expect("it looks again") - self.now
    }

    #[track_caller]
    fn assert_status(&mut self, secret: &str, reason: Reason, words: &str) {
        let status = &self.plan().statuses[secret];
        assert!(status.reason == reason && status.message.contains(words), "{status:?}");
    }
}

#[test]
fn a_missing_certificate_is_ordered_once_and_renewed_in_time() {
    let mut shop = Namespace::wanting(&["a.test"]);
    shop.assert_status("a.test", Reason::Ordering, "");
    shop.issue();
    assert!(shop.plan().statuses.is_empty());
    assert_eq!(shop.idle(), 8 * WEEK);
    shop.now += 8 * WEEK;
    shop.issue();
    assert_eq!(shop.idle(), 8 * WEEK);
}

#[test]
fn an_added_host_needs_an_order_and_a_removed_one_does_not() {
    let mut shop = Namespace::wanting(&["a.test,b.test"]);
    shop.issue();
    shop.wanted[0].request.hosts.remove("b.test");
    shop.idle();
    shop.wanted[0].request.hosts.insert("c.test".to_owned());
    assert_eq!(Vec::from_iter(shop.order().hosts), ["a.test", "c.test"]);
}

#[test]
fn an_order_is_polled_after_the_masters_know_its_challenges_and_not_for_ever() {
    let mut shop = Namespace::wanting(&["b.test", "c.test"]);
    shop.order();
    shop.wanted.insert(0, Namespace::wanting(&["a.test"]).wanted.remove(0));
    assert_eq!(shop.idle(), SETTLE);
    shop.now += SETTLE;
    assert_eq!(shop.plan().action, Some(Action::Poll));
    shop.now += ORDER_TIMEOUT;
    assert_eq!(shop.plan().action, Some(Action::TimeOut));
    shop.ledger.pending.as_mut().expect("an order").is_finalized = true;
    assert_eq!(shop.plan().action, Some(Action::Poll));
}

#[test]
fn an_order_whose_secret_is_written_already_is_still_recorded() {
    let mut shop = Namespace::wanting(&["a.test"]);
    let request = shop.order();
    shop.wanted[0].current = Some((request.hosts, shop.now + WEEK));
    shop.now += SETTLE;
    assert_eq!(shop.plan().action, Some(Action::Poll));
}

#[test]
fn an_abandoned_order_counts_as_a_certificate_once_it_was_finalized() {
    let mut shop = Namespace::wanting(&["a.test", "b.test", "c.test", "d.test", "e.test"]);
    for is_finalized in [true, false, true, true] {
        shop.order();
        shop.ledger.pending.as_mut().expect("an order").is_finalized = is_finalized;
        shop.wanted.remove(0);
        assert_eq!(shop.plan().action, Some(Action::Abandon));
        shop.ledger.abandon(shop.now);
    }
    shop.assert_status("e.test", Reason::RateLimited, "3 new certificates in a week");
}

#[test]
fn failures_back_off_also_if_the_object_is_made_anew() {
    let mut shop = Namespace::wanting(&["a.test"]);
    let mut waits = Vec::new();
    for _ in 0..11 {
        shop.fail(Cause::Order);
        let wanted = std::mem::take(&mut shop.wanted);
        shop.plan();
        shop.wanted = wanted;
        shop.assert_status("a.test", Reason::OrderFailed, "no such host");
        waits.push(shop.idle() / 60);
        shop.now += shop.idle();
    }
    // The fifth wait fills the hour, and the sixth the namespace's three hours.
    assert_eq!(waits, [1, 2, 4, 8, 45, 120, 64, 128, 256, 360, 360]);
    shop.issue();
    assert!(shop.plan().statuses.is_empty());
}

#[test]
fn a_user_can_end_a_back_off_but_no_limit() {
    let mut shop = Namespace::wanting(&["a.test"]);
    for attempt in 0..5 {
        shop.fail(Cause::Order);
        shop.wanted[0].request.retry = attempt.to_string();
    }
    shop.assert_status("a.test", Reason::RateLimited, "5 orders for these hosts in an hour.");
    shop.now += shop.idle();
    shop.fail(Cause::RateLimit(shop.now + 5 * HOUR));
    shop.wanted[0].request.retry = "again".to_owned();
    assert_eq!(shop.idle(), 5 * HOUR);
}

#[test]
fn an_unreachable_issuer_uses_up_nothing() {
    let mut shop = Namespace::wanting(&["a.test"]);
    for _ in 0..20 {
        shop.fail(Cause::Account);
        assert_eq!(shop.idle(), 60);
        shop.now += 60;
    }
    shop.assert_status("a.test", Reason::OrderFailed, "no such host");
}

#[test]
fn the_same_hosts_get_five_certificates_in_a_week() {
    let mut shop = Namespace::wanting(&["a.test"]);
    for _ in 0..5 {
        shop.issue();
        shop.wanted[0].current = None;
        shop.now += 24 * HOUR;
    }
    shop.assert_status("a.test", Reason::RateLimited, "5 certificates for these hosts in a week");
    assert_eq!(shop.idle(), 48 * HOUR);
    shop.ledger.prune("https://another.test/dir", &[], shop.now);
    shop.issue();
}

#[test]
fn a_namespace_gets_its_share_of_new_certificates_and_renewals_go_first() {
    let mut shop = Namespace::wanting(&["a.test", "b.test", "c.test", "d.test"]);
    assert_eq!([(); 3].map(|()| shop.issue()), ["a.test", "b.test", "c.test"]);
    shop.assert_status("d.test", Reason::RateLimited, "(--acme-namespace-limit).");
    assert_eq!(shop.idle(), WEEK);
    shop.wanted[1].current = None;
    assert_eq!(shop.issue(), "b.test", "a renewal is not new");
    shop.wanted.reverse();
    shop.now += 8 * WEEK;
    assert_eq!([(); 4].map(|()| shop.issue()), ["c.test", "b.test", "a.test", "d.test"]);
}

#[test]
fn failing_orders_for_ever_new_hosts_reach_the_limit_of_the_namespace() {
    let mut shop = Namespace::wanting(&["a", "b", "c", "d", "e", "f", "g"]);
    (0..6).for_each(|_| shop.fail(Cause::Order));
    shop.assert_status("g", Reason::RateLimited, "6 orders in 3 hours");
    assert_eq!(shop.idle(), 3 * HOUR);
}

#[test]
fn a_host_of_another_namespace_gets_no_first_certificate() {
    let mut shop = Namespace::wanting(&["a.test"]);
    shop.order();
    shop.claim("bank", &["a.test"]);
    assert_eq!(shop.plan().action, Some(Action::Abandon));
    shop.ledger.abandon(shop.now);
    shop.assert_status("a.test", Reason::HostInUse, "belongs to namespace bank");
    assert_eq!(shop.idle(), HOST_IN_USE_RECHECK);
    // A Secret that its users have made look like ours, and due.
    shop.wanted[0].current = Some((shop.wanted[0].request.hosts.clone(), 0));
    shop.assert_status("a.test", Reason::HostInUse, "");
}

#[test]
fn a_certificate_is_renewed_whatever_others_name_later() {
    let mut shop = Namespace::wanting(&["a.test,old.test"]);
    shop.claim("shop", &["a.test"]);
    shop.issue();
    shop.wanted[0].request.hosts.remove("old.test");
    shop.claim("bank", &["a.test", "old.test", "*.test"]);
    shop.now += 8 * WEEK;
    shop.issue();
}

/// Two Secrets have the same host, one drops a host, and four of five orders fail.
#[test]
fn no_limit_or_back_off_lets_a_certificate_of_any_lifetime_expire() {
    for lifetime in [600, HOUR, 24 * HOUR, 160 * HOUR, LIFETIME] {
        let mut shop = Namespace { lifetime, ..Namespace::wanting(&["a", "a,", "b,c"]) };
        let mut issued = BTreeMap::from([(); 3].map(|()| (shop.issue(), shop.now)));
        shop.wanted[2].request.hosts.remove("c");
        for attempt in 0..100 {
            while shop.plan().action.is_none() {
                shop.now += shop.idle();
            }
            assert!(issued.values().all(|at| at + lifetime > shop.now), "{lifetime}, {attempt}");
            if attempt % 15 < 12 {
                shop.fail(Cause::Order);
            } else {
                issued.insert(shop.issue(), shop.now);
            }
        }
    }
}

#[test]
fn a_protected_renewal_cannot_be_retried_without_end() {
    let mut shop = Namespace::wanting(&["a.test"]);
    shop.issue();
    shop.now += 8 * WEEK;
    for attempt in 0..5 {
        shop.fail(Cause::Order);
        shop.wanted[0].request.retry = attempt.to_string();
    }
    assert_eq!(shop.idle(), HOUR);
}

#[test]
fn an_added_host_that_gets_no_certificate_does_not_stop_the_renewal_of_the_others() {
    for added in ["no-dns.test", "bank.test", "*.test"] {
        let mut shop = Namespace::wanting(&["a.test"]);
        shop.claim("bank", &["bank.test"]);
        shop.issue();
        shop.wanted[0].request.hosts.insert(added.to_owned());
        if added == "no-dns.test" {
            shop.fail(Cause::Order);
        }
        assert!(shop.idle() <= 8 * WEEK);
        shop.now += 8 * WEEK;
        assert_eq!(Vec::from_iter(shop.order().hosts), ["a.test"], "{added}");
        shop.now += SETTLE;
        assert_eq!(shop.plan().action, Some(Action::Poll));
    }
}

#[test]
fn an_order_waits_for_a_busy_issuer_but_not_until_another_certificate_expires() {
    let mut shop = Namespace { lifetime: 3 * HOUR, ..Namespace::wanting(&["a.test", "b.test"]) };
    shop.issue();
    shop.order();
    let pending = shop.ledger.pending.as_mut().expect("an order");
    assert_eq!([2, HOUR].map(|until| pending.outlasts_pause(until, 0)), [true, false]);
    pending.is_finalized = true;
    assert!(pending.outlasts_pause(HOUR, 0));
    pending.busy_until = shop.now + HOUR;
    assert_eq!(shop.idle(), HOUR);
    shop.now += HOUR;
    assert_eq!(shop.plan().action, Some(Action::Poll));
    shop.now += HOUR;
    assert_eq!(shop.plan().action, Some(Action::TimeOut));
}

#[test]
fn hosts_that_http_01_cannot_prove_are_not_ordered() {
    let many = Vec::from_iter((0..=HOSTS_MAX).map(|nth| format!("{nth}.test"))).join(",");
    let mut shop = Namespace::wanting(&["a.test,*.a.test", "", &many]);
    assert_eq!(shop.plan().action, None);
    shop.assert_status("a.test,*.a.test", Reason::UnsupportedHosts, "*.a.test is a wildcard");
    shop.assert_status("", Reason::UnsupportedHosts, "No host");
    shop.assert_status(&many, Reason::UnsupportedHosts, "101 hosts");
}

#[test]
fn the_ledger_of_a_namespace_that_is_gone_ends_with_its_certificates() {
    let mut shop = Namespace::wanting(&["a.test", "b.test"]);
    shop.issue();
    shop.fail(Cause::Order);
    shop.wanted.clear();
    shop.now += LIFETIME;
    shop.plan();
    assert!(shop.ledger.is_empty(), "{:?}", shop.ledger);
}

#[test]
fn renewals_outlast_an_issuer_that_needs_three_minutes() {
    let mut shop = Namespace { lifetime: HOUR, ..Namespace::wanting(&["a.test", "b.test"]) };
    shop.issue();
    shop.issue();
    shop.now += shop.idle();
    for _ in 0..2 {
        let request = shop.order();
        shop.now += 180;
        assert_eq!(shop.plan().action, Some(Action::TimeOut));
        shop.ledger.add_failure(&request, Cause::Order, "timed out", shop.now);
    }
    shop.order();
    shop.now += 180;
    assert_eq!(shop.plan().action, Some(Action::Poll));
}

#[test]
fn a_host_that_was_shared_before_an_upgrade_is_renewed_but_gets_no_first_certificate() {
    let mut shop = Namespace::wanting(&["a.test", "b.test"]);
    shop.issue();
    shop.owners = Owners::default().restarted();
    shop.claim("bank", &["a.test", "b.test"]);
    shop.claim("shop", &["a.test", "b.test"]);
    shop.owners.mark_listed(Source::Ingresses);
    shop.owners.settle();

    shop.now += 8 * WEEK;
    assert_eq!(shop.issue(), "a.test");
    shop.assert_status("b.test", Reason::HostInUse, "belongs to namespace bank");
}

#[test]
fn the_cluster_owes_a_renewal_until_the_issuer_refuses_it() {
    let mut shop = Namespace::wanting(&["a.test"]);
    let owed = |shop: &mut Namespace| {
        shop.ledger.note_owed(shop.wanted.iter().map(|wanted| &wanted.request));
        serde_json::json!(shop.ledger)["owed"]["a.test"].as_i64()
    };
    assert_eq!(owed(&mut shop), None);
    shop.issue();
    let expires = shop.now + LIFETIME;
    assert_eq!(owed(&mut shop), Some(expires));

    for (cause, expected) in [(Cause::Account, Some(expires)), (Cause::Order, None)] {
        shop.now += LIFETIME;
        shop.fail(cause);
        assert_eq!(owed(&mut shop), expected);
    }
}
