//! The recent failures of routes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Key;
use api::observed::FailureReason;
use jiff::Timestamp;
use tokio::net::TcpSocket;

use super::compile;
use super::harness::{ANY_PORT, Harness, ask, origin, soon, target};
use crate::rules::model::{Match, RouteKind};
use crate::tables::matching::Handler;
use crate::traffic::recent_failures::{Fault, Outcome, RecentFailures};

#[tokio::test]
async fn each_failure_is_reported_with_its_step() {
    let mut proxy = Harness::new();
    let web = proxy.backend("web").await;
    let not_listening = TcpSocket::new_v4().expect("a socket");
    not_listening.bind(ANY_PORT.into()).expect("a free port");
    proxy.add_ingress(compile(&[], "a", "Prefix", "/"), not_listening.local_addr().expect("bound"));
    for (host, annotation) in [
        ("b", ("proxy-body-size", "1")),
        ("c", ("whitelist-source-range", "192.0.2.1")),
        ("d", ("auth-type", "digest")),
    ] {
        proxy.add_ingress(compile(&[annotation], host, "Prefix", "/"), web);
    }

    let address = proxy.listen_for_ingresses();
    let of_b = ["GET b /|x-status: 500", "GET b /", "PUT b /||too long"];
    for request in ["GET a /", "GET a /other", "GET c /", "GET d /"].into_iter().chain(of_b) {
        ask(address, request).await;
    }
    soon(proxy.drain()).await;

    let shared = proxy.router.shared();
    let now = Timestamp::now().as_second();
    let report = |query: &str| shared.config.traffic.failures(&format!("now={now}&{query}")).items;
    let all = report("of=ingresses&namespace=default");
    let found = all.iter().map(|it| (it.reason, it.status, it.count, it.is_resolved()));
    let expected = [
        (FailureReason::ConnectFailed, 502, 2, false),
        (FailureReason::BackendError, 500, 1, true),
        (FailureReason::BadRequest, 413, 1, false),
        (FailureReason::Denied, 403, 1, false),
        (FailureReason::InvalidRule, 503, 1, false),
    ];
    assert_eq!(Vec::from_iter(found), expected);
    for query in ["of=httproutes", "namespace=other", "name=other"] {
        assert!(report(query).is_empty(), "{query}");
    }
}

#[tokio::test]
async fn a_url_is_routed_as_its_request_would_be() {
    let mut proxy = Harness::new();
    let web = proxy.backend("web").await;
    for path in ["/public", "/admin"] {
        proxy.add_ingress(compile(&[], "a", "Prefix", path), web);
    }
    let ports = Arc::clone(&proxy.ports);
    let route = |url: &str| ports.routing(&format!("url={url}")).items.pop();
    assert_eq!(route("http://a/"), None);

    proxy.listen_for_ingresses();
    for (url, path, rule) in [
        ("http://A./public/..%252Fadmin", Some("/admin"), Some("/admin")),
        ("http://a:81//public/x", Some("/public/x"), Some("/public")),
        ("http://a", Some("/"), None),
        ("http://a/..", None, None),
    ] {
        let routing = route(url).expect("the port is open");
        let found = routing.rule.as_ref().map(|rule| rule.path.as_str());
        assert_eq!((routing.port, routing.path.as_deref(), found), (80, path, rule), "{url}");
    }
}

#[test]
fn a_success_under_another_path_ends_only_a_failure_to_connect() {
    let route = Arc::new(origin(RouteKind::Http, "web"));
    let [broken, working] = ["/api", "/static"].map(|path| {
        let path = compile(&[], "a", "Prefix", path).rules[0].path.clone();
        Handler::new(Arc::clone(&route), Match { path, ..Match::default() }, Arc::default())
    });
    let endpoint = Some(SocketAddr::from(([10, 244, 0, 5], 80)));
    let began = Instant::now();

    for (reason, ends) in
        [(FailureReason::ConnectFailed, true), (FailureReason::BackendError, false)]
    {
        let mut failures = RecentFailures::default();
        let fault = Fault { reason, status: 502, cause: "" };
        for (handler, fault) in [(&broken, Some(fault)), (&working, None)] {
            let Handler { condition, action, .. } = handler;
            failures.note(&Outcome { condition, action, target: None, endpoint, began, fault }, 0);
        }
        assert_eq!(failures.report(&route.key, "", 0)[0].succeeded_since, ends, "{reason:?}");
    }
}

#[test]
fn a_failure_lasts_until_its_endpoint_answers_or_leaves() {
    let route = Arc::new(origin(RouteKind::Http, "web"));
    let handler = Handler::new(Arc::clone(&route), Match::default(), Arc::default());
    let endpoint = |port: u16| SocketAddr::from(([10, 244, 0, 5], port));
    let service = target(endpoint(80));
    let start = Instant::now();
    let outcome = |port: u16, second: u64, status: Option<u16>| Outcome {
        condition: &handler.condition,
        action: &handler.action,
        target: Some(&service),
        endpoint: Some(endpoint(port)),
        began: start + Duration::from_secs(second),
        fault: status.map(|status| Fault { reason: FailureReason::Other, status, cause: "" }),
    };

    let mut failures = RecentFailures::default();
    for (step, is_resolved) in [
        (outcome(80, 1, Some(502)), false),
        (outcome(80, 0, None), false),
        (outcome(81, 2, None), false),
        (outcome(80, 2, None), true),
        (outcome(80, 3, Some(502)), false),
    ] {
        failures.note(&step, 0);
        assert_eq!(failures.report(&route.key, "", 0)[0].is_resolved(), is_resolved);
    }
    service.resolved.get().expect("resolved").set(None, [endpoint(8080)].into());
    assert!(failures.report(&route.key, "", 0)[0].endpoints_changed);
    assert_eq!(failures.report(&Key::namespaced("other", "web"), "", 0)[0].endpoint, None);

    (100..200).for_each(|port| failures.note(&outcome(port, 4, Some(408)), 0));
    let kept = failures.report(&route.key, "", 0);
    assert!(kept.len() == 16 && kept.iter().any(|failure| failure.status == 502));
    assert!(failures.report(&route.key, "", 900).is_empty());
}
