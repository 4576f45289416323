//! What the rules of the model do to HTTP requests, through a socket.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, StatusCode};
use tokio::sync::watch;

use super::allowance;
use super::harness::{Harness, action, ask, check, origin, rule, target};
use crate::config::Config;
use crate::forward::balance::by_weight;
use crate::message::protocol::Scheme;
use crate::message::request_target::RequestTarget;
use crate::rules::cors::{Cors, CorsPolicy};
use crate::rules::model::{
    Action, Backend, Filter, HeaderModifier, ListenerProtocol, Match, PathModifier, Redirect,
    Retry, Route, RouteKind, Rule, Text, Timeouts,
};
use crate::rules::path::Pattern;

fn header(name: &'static str, value: &'static str) -> (HeaderName, HeaderValue) {
    (HeaderName::from_static(name), HeaderValue::from_static(value))
}

fn at(path: Pattern) -> Match {
    Match { path, ..Match::default() }
}

/// A rule that is known by its status.
fn answering(status: u16, condition: Match) -> Rule {
    let filters = vec![Filter::Respond(StatusCode::from_u16(status).expect("a status"))];
    rule(condition, Action { filters, ..Action::default() })
}

#[tokio::test]
async fn the_most_specific_listener_host_and_match_win() {
    let proxy = Harness::new();
    let address = proxy.listen(["", "*.own.test"].map(|it| (it, ListenerProtocol::Http)).into());
    let prefix = || at(Pattern::prefix("/a"));
    let version = Text::regex("v[0-9]", &mut allowance()).expect("an expression");
    let numbers = Pattern::whole_regex("/a/[0-9]+", &mut allowance()).expect("an expression");
    let rules = vec![
        answering(460, prefix()),
        answering(461, Match { query: vec![("q".into(), Text::Exact("a b".into()))], ..prefix() }),
        answering(462, Match { headers: vec![(header("v", "").0, version)], ..prefix() }),
        answering(463, Match { method: Some(Method::PUT), ..prefix() }),
        answering(464, at(Pattern::prefix("/a/b/"))),
        answering(465, at(numbers)),
        answering(466, at(Pattern::exact("/a/1"))),
        answering(467, at(Pattern::grpc(None, Some("Echo")))),
    ];
    proxy.route(RouteKind::Http, "old", ["", "*.test"], rules);
    proxy.route(RouteKind::Http, "newer", ["", "*.test"], vec![answering(470, prefix())]);
    let own = vec![answering(471, at(Pattern::prefix("/a/b")))];
    proxy.route(RouteKind::Http, "exact", ["", "exact.test"], own);
    for (request, status) in [
        ("GET x.y.test /a/", "460"),
        ("GET x.test /a?q=a+b", "461"),
        ("GET x.test /a?q=a%20b|v: v1", "462"),
        ("GET x.test /a?q=other&q=a+b|v: v12", "460"),
        ("PUT x.test /a|v: v1", "463"),
        ("PUT X.test:81 /c/../a/b", "464"),
        ("GET x.test /a/12", "465"),
        ("GET x.test /a/12x", "460"),
        ("GET x.test /a/1", "466"),
        ("POST x.test /any.Service/Echo", "467"),
        ("GET exact.test /a/b", "471"),
        ("GET exact.test /a/1", "466"),
        ("GET x.test /ab", "404"),
        ("GET test /a", "404"),
        ("GET x.own.test /a", "404"),
    ] {
        assert_eq!(&ask(address, request).await[9..12], status, "{request}");
    }
    proxy.router.set_route(&origin(RouteKind::Http, "old"), None).expect("removed");
    check(&ask(address, "GET x.test /a/1").await, &[" 470 "]);
}

#[test]
fn a_namespace_has_a_limit_of_matches_and_a_removed_route_makes_room() {
    let proxy = Harness::new();
    let set = |name: &str, hosts: usize| {
        let hosts = (0..hosts).map(|nth| ("listener".into(), format!("h{nth}"))).collect();
        let rules = (0..100).map(|_| answering(500, Match::default())).collect();
        proxy
            .router
            .set_route(&origin(RouteKind::Http, name), Some(Route { created: 0, hosts, rules }))
    };
    assert_eq!(set("large", 500), Ok(()));
    check(&set("small", 1).expect_err("no room"), &["this namespace exceed 50000"]);
    assert_eq!((set("large", 499), set("small", 1)), (Ok(()), Ok(())));
}

#[tokio::test]
async fn headers_are_modified_by_the_rule_and_then_by_its_backend() {
    let mut proxy = Harness::new();
    let modifier = |set| HeaderModifier {
        set: vec![header("set", set), header("content-length", "1")],
        add: vec![header("add", set)],
        remove: vec![header("x-backend", "").0, header("x-real-ip", "").0],
    };
    let filters =
        |by| vec![Filter::RequestHeaders(modifier(by)), Filter::ResponseHeaders(modifier(by))];
    let mut action = action(proxy.backend("web").await, filters("rule"));
    action.backends[0].filters = filters("backend");
    let answer = ask(proxy.serve(action), "POST a.test /|set: own|add: own||body").await;
    check(
        &answer,
        &["[body]", r#""set": "backend""#, r#""x-forwarded-port": "8080""#, "!x-real-ip"],
    );
    check(&answer, &[r#""add": "own", "add": "rule", "add": "backend""#, r#"!"set": "own""#]);
    check(&answer, &["\r\nset: backend", "\r\nadd: rule\r\nadd: backend", "!x-backend"]);
}

#[test]
fn a_prefix_is_replaced_by_whole_segments() {
    for (prefix, replacement, path, wanted) in [
        ("/foo", "/xyz", "/foo/bar", "/xyz/bar"),
        ("/foo/", "/xyz/", "/foo/bar", "/xyz/bar"),
        ("/foo", "/xyz", "/foo", "/xyz"),
        ("/foo", "/xyz", "/foo/", "/xyz/"),
        ("/foo", "", "/foo/bar", "/bar"),
        ("/foo", "", "/foo", "/"),
        ("/foo", "/", "/foo/", "/"),
        ("/", "/xyz", "/bar", "/xyz/bar"),
        ("/foo", "/xyz", "/foo/a%2Fb", "/xyz/a%2Fb"),
        ("/foo", "/xyz", "//%66oo/a%20b", "/xyz/a%20b"),
        ("/foo", "/xyz", "/foo/%2e%2e/foo/bar", "/xyz/bar"),
    ] {
        let target = RequestTarget::decide(&path.parse().expect("a URI")).expect("a path");
        let made = Pattern::prefix(prefix).replace_prefix(&target, replacement);
        assert_eq!(made.as_deref(), Some(wanted), "{prefix} {replacement} {path}");
    }
}

#[tokio::test]
async fn rewrites_and_redirects_keep_what_they_do_not_name() {
    let mut proxy = Harness::new();
    let (backend, path) = (proxy.backend("web").await, Some(PathModifier::Prefix("/new".into())));
    let rewrite = Filter::Rewrite { hostname: Some(header("host", "inner").1), path: path.clone() };
    let answer = ask(proxy.serve(action(backend, vec![rewrite])), "GET a.test /x?y").await;
    check(
        &answer,
        &[
            "GET /new/x?y ",
            r#""host": "inner""#,
            r#"!"host": "a.test""#,
            r#""x-forwarded-host": "a.test""#,
        ],
    );

    let status = StatusCode::SEE_OTHER;
    let same = Redirect { status, scheme: None, hostname: None, port: None, path: None };
    for (to, location) in [
        (Redirect { path, ..same.clone() }, "http://a.test:8080/new/x?y"),
        (Redirect { scheme: Some(Scheme::Https), ..same.clone() }, "https://a.test/x?y"),
        (Redirect { hostname: Some("b".into()), port: Some(80), ..same }, "http://b/x?y"),
    ] {
        let address = proxy.serve(action(backend, vec![Filter::Redirect(to)]));
        check(
            &ask(address, "GET a.test:1 /x?y").await,
            &[" 303 ", &format!("location: {location}\r")],
        );
    }
}

#[tokio::test]
async fn cors_answers_preflights_and_marks_responses_for_its_origins_only() {
    let mut proxy = Harness::new();
    let policy = CorsPolicy {
        origins: vec!["https://*.a.test:443".into()],
        methods: vec!["*".into()],
        headers: vec!["x-one".into(), "x-two".into()],
        expose: vec!["*".into()],
        credentials: true,
        max_age: 9,
    };
    let cors = Filter::Cors(Arc::new(Cors::new(&policy).expect("valid")));
    let backend = proxy.backend("web").await;
    let address = proxy.serve(action(backend, vec![cors]));
    let preflight =
        |origin| format!("OPTIONS a /|origin: {origin}|access-control-request-method: PUT");
    let answer = ask(address, &preflight("https://x.y.a.test")).await;
    check(
        &answer,
        &[" 204 ", "origin: https://x.y.a.test", "methods: PUT", "x-one, x-two", "age: 9"],
    );
    for origin in ["https://a.test", "http://x.a.test", "https://x.a.test:1", "https://xa.test"] {
        check(&ask(address, &preflight(origin)).await, &[" 204 ", "!access-control"]);
    }
    let answer = ask(address, "OPTIONS a /|origin: https://x.a.test").await;
    check(&answer, &["<web>", "credentials: true", "expose-headers: x-backend", "vary: Origin"]);
}

#[tokio::test]
async fn each_backend_gets_its_weight_and_an_invalid_one_answers_500() {
    let backends = Vec::from([3, 0, 1].map(|weight| Backend::new(weight, None, Vec::new())));
    let weights = (0..8).map(|random| by_weight(&backends, random).map(|it| it.weight));
    assert!(weights.eq([3, 3, 3, 1, 3, 3, 3, 1].map(Some)));

    let proxy = Harness::new();
    let unknown = crate::model::Target::new(api::Key::namespaced("ns", "none"), 80, None);
    let without_endpoints = vec![Backend::new(1, Some(unknown), Vec::new())];
    for (backends, status) in
        [(backends, " 500 "), (Vec::new(), " 500 "), (without_endpoints, " 503 ")]
    {
        check(
            &ask(proxy.serve(Action { backends, ..Action::default() }), "GET a /").await,
            &[status],
        );
    }
}

#[tokio::test]
async fn a_grpc_route_speaks_http2_to_its_backend() {
    let mut proxy = Harness::new();
    let rule = rule(Match::default(), action(proxy.backend("web").await, Vec::new()));
    proxy.route(RouteKind::Grpc, "calls", ["", ""], vec![rule]);
    let answer = ask(proxy.listen(vec![("", ListenerProtocol::Http)]), "POST a /s/m||call").await;
    check(&answer, &["POST http://a/s/m [call] HTTP/2"]);
}

#[tokio::test]
async fn mirrors_get_the_body_and_their_answers_are_dropped() {
    let mut proxy = Harness::new();
    let mut filters = Vec::new();
    for (name, numerator) in [("never", 0), ("one", 5), ("two", 5)] {
        let target = target(proxy.backend(name).await);
        filters.push(Filter::Mirror { target, numerator, denominator: 5 });
    }
    let backend = proxy.backend("web").await;
    let address = proxy.serve(action(backend, filters));
    for (request, seen) in [
        ("GET a /empty", "GET /empty []"),
        ("PUT a /sized||body", "PUT /sized [body]"),
        ("PUT a /|transfer-encoding: chunked||1\r\na\r\n1\r\nb\r\n0\r\n\r\n", "PUT / [ab]"),
    ] {
        check(&ask(address, request).await, &[&format!("<web> {seen}")]);
        for name in ["one", "two"] {
            proxy.seen(&format!("<{name}> {seen}")).await;
        }
        assert_eq!(proxy.seen(seen).await, 3);
    }
}

#[tokio::test]
async fn a_request_is_retried_with_its_body_until_the_attempts_or_the_time_end() {
    let mut proxy = Harness::new();
    let backend = proxy.backend("web").await;
    let retrying = |timeouts| {
        let codes = vec![StatusCode::BAD_GATEWAY];
        let retry = Some(Retry { codes, attempts: 2, backoff: Duration::ZERO });
        proxy.serve(Action { retry, timeouts, ..action(backend, Vec::new()) })
    };
    let address = retrying(Timeouts::default());
    let large = "x".repeat(70_000);
    for (status, body, attempts) in [(502, "listed", 3), (500, "other", 1), (502, &large, 1)] {
        let answer = ask(address, &format!("POST a /|x-status: {status}||{body}")).await;
        check(&answer, &[&format!(" {status} "), "<web>"]);
        assert_eq!(proxy.seen(&format!("[{body}]")).await, attempts);
    }
    let short = Some(Duration::from_millis(20));
    let endless = Timeouts { idle: None, ..Timeouts::default() };
    for timeouts in
        [Timeouts { request: short, ..endless }, Timeouts { backend_request: short, ..endless }]
    {
        check(&ask(retrying(timeouts), "GET a /|x-hang: yes").await, &[" 504 "]);
    }
}

#[tokio::test]
async fn a_known_acme_token_is_answered_before_any_route() {
    let known = (("a.test".to_owned(), "token".to_owned()), "token.key".to_owned());
    let challenges = Some(watch::channel([known].into()).1);
    let proxy = Harness::with_challenges(Config::default(), challenges);
    let address = proxy.serve(answering(460, Match::default()).action);
    for (host, token, wanted) in [
        ("A.test:80", "token", "\r\n\r\ntoken.key"),
        ("a.test", "other", " 460 "),
        ("b", "token", " 460 "),
    ] {
        let request = format!("GET {host} /.well-known/acme-challenge/{token}");
        check(&ask(address, &request).await, &[wanted]);
    }
}
