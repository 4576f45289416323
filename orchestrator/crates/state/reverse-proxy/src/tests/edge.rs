//! Clients behind proxies, external authentication, the access log, metrics, and draining.

use std::net::SocketAddr;
use std::sync::Arc;

use metrics::Collect as _;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::compile;
use super::harness::{Harness, ask, ask_on, check, origin, soon};
use crate::config::Config;
use crate::rules::model::RouteKind;
use crate::traffic::access_log;
use crate::traffic::counts::Traffic;

fn trusting(ranges: &[&str], proxy_protocol: bool) -> Harness {
    let trusted_proxies = ranges.iter().map(|range| range.parse().expect("a range")).collect();
    Harness::with(Config { trusted_proxies, proxy_protocol, ..Config::default() })
}

/// The port of Ingresses, with one for all paths of `a.test`.
async fn serve(proxy: &mut Harness, annotations: &[(&str, &str)]) -> SocketAddr {
    let backend = proxy.backend("web").await;
    proxy.add_ingress(compile(annotations, "a.test", "Prefix", "/"), backend);
    proxy.listen_for_ingresses()
}

#[tokio::test]
async fn only_a_trusted_proxy_says_who_the_client_is() {
    let (near, redirecting) = (["127.0.0.0/8", "10.0.0.0/8"], [("force-ssl-redirect", "true")]);
    for (ranges, hops, client) in [
        (&near[..], "192.0.2.1", "192.0.2.1"),
        (&near, "192.0.2.9, 192.0.2.1, 10.0.0.1", "192.0.2.1"),
        (&near, "192.0.2.9|x-forwarded-for: [2001:db8::1]:4711", "2001:db8::1"),
        (&near, "192.0.2.9, unknown, 10.0.0.1", "10.0.0.1"),
        (&near[1..], "192.0.2.1", ""),
    ] {
        let mut proxy = trusting(ranges, false);
        let request = format!("GET a.test /|x-forwarded-proto: https|x-forwarded-for: {hops}");
        let answer = ask(serve(&mut proxy, &redirecting).await, &request).await;
        if client.is_empty() {
            check(&answer, &[" 308 "]);
        } else {
            check(&answer, &[&format!(r#"for": "{client}""#), r#"port": "443""#]);
        }
    }
}

#[tokio::test]
async fn a_trusted_proxy_must_send_the_proxy_protocol_and_no_other_peer_may() {
    let v1 = b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 80\r\n".to_vec();
    let v2 = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
    for (range, header, wanted) in [
        ("127.0.0.0/8", v1.clone(), r#"for": "192.0.2.1""#),
        (
            "127.0.0.0/8",
            v2(&[0x21, 0x11, 0, 12, 192, 0, 2, 7, 0, 0, 0, 0, 0, 1, 0, 80]),
            "192.0.2.7",
        ),
        ("127.0.0.0/8", v2(&[0x20, 0, 0, 0]), " 200 "),
        ("127.0.0.0/8", v2(&[0x21, 0x11, 0, 1, 192]), "!HTTP"),
        ("127.0.0.0/8", [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat(), "!HTTP"),
        ("127.0.0.0/8", Vec::new(), "!HTTP"),
        ("10.0.0.0/8", v1, " 400 "),
        ("10.0.0.0/8", Vec::new(), r#"for": "127.0.0.1""#),
    ] {
        let mut proxy = trusting(&[range], true);
        let mut stream =
            TcpStream::connect(serve(&mut proxy, &[]).await).await.expect("it listens");
        stream.write_all(&header).await.expect("written");
        check(&ask_on(stream, "GET a.test /|x-forwarded-for: 192.0.2.9").await, &[wanted]);
    }
}

/// The server gets the client's headers, so `x-status` is its verdict.
#[tokio::test]
async fn an_external_server_admits_refuses_or_sends_to_the_sign_in() {
    let mut proxy = Harness::new();
    let annotations = [
        ("auth-url", "https://$host/oauth2/auth?from=$host"),
        ("auth-signin", "https://$host/oauth2/start"),
        ("auth-response-headers", "X-Backend, X-User"),
    ];
    let (address, server) = (serve(&mut proxy, &annotations).await, proxy.backend("auth").await);
    check(&ask(address, "GET a.test /").await, &[" 500 "]);
    proxy.add_ingress(compile(&[], "a.test", "Prefix", "/oauth2"), server);

    let answer =
        ask(address, "PUT a.test /a?b|x-user: root|x_user: root|x-original-url: /||body").await;
    check(
        &answer,
        &["<web> PUT /a?b [body]", r#""x-backend": "auth""#, "!root", "set-cookie: by=auth"],
    );
    proxy.seen("<auth> GET /oauth2/auth?from=a.test []").await;
    proxy.seen(r#""x-original-url": "http://a.test/a?b""#).await;
    let signin = "location: https://a.test/oauth2/start?rd=http://a.test/a%3Fb%26c\r";
    for (verdict, wanted) in [(401, signin), (403, " 403 "), (302, " 500 "), (404, " 500 ")] {
        check(&ask(address, &format!("GET a.test /a?b&c|x-status: {verdict}")).await, &[wanted]);
    }
    assert_eq!(proxy.seen("<web>").await, 1);
}

#[tokio::test]
async fn an_external_server_is_never_one_that_only_the_master_may_reach() {
    let mut proxy = Harness::new();
    let url = format!("http://{}/", proxy.backend("auth").await);
    check(&ask(serve(&mut proxy, &[("auth-url", &url)]).await, "GET a.test /").await, &[" 500 "]);
    for url in ["http://$host.test/", "http://a.test/$cookie_user", "http://user@a.test/"] {
        assert!(compile(&[("auth-url", url)], "", "Prefix", "/").error.is_some(), "{url}");
    }
}

#[tokio::test]
async fn a_request_leaves_one_line_in_its_namespace_and_is_counted() {
    let mut proxy = Harness::with(Config { logs_by_default: true, ..Config::default() });
    let (address, quiet) = (serve(&mut proxy, &[]).await, proxy.backend("quiet").await);
    proxy.add_ingress(compile(&[("enable-access-log", "false")], "b.test", "Prefix", "/"), quiet);
    for request in
        ["GET a.test /a?secret|x-status: 503|user-agent: \" x=y", "GET b.test /", "GET c /"]
    {
        ask(address, request).await;
    }
    soon(proxy.drain()).await;
    let shared = proxy.router.shared();
    let logs = Vec::from_iter(shared.access_log.take().into_values().map(String::from_utf8));
    let [Ok(of_route), Ok(of_system)] = &logs[..] else { panic!("{logs:?}") };
    check(
        of_route,
        &["Z stdout F level=error status=503", "route=Ingress/a.test", "!secret", "!b.test"],
    );
    check(of_route, &["client=127.0.0.1 ", r#"path=/a agent="\" x=y""#, "endpoint=127.0.0.1:"]);
    check(of_system, &["status=404", "bytes=14", "!route="]);

    let mut page = metrics::Page::default();
    shared.config.traffic.collect(&mut page);
    let counts = [r#"route="a.test Prefix /",code="5xx"} 1"#, r#"route="",code="4xx"} 1"#];
    check(&page.into_text(), &counts);
}

#[test]
fn the_access_log_is_bounded_in_memory_and_on_disk() {
    let (log, line) = (access_log::AccessLog::default(), "x".repeat(1 << 20));
    let fits =
        |namespace| (0..9).filter(|_| log.add(namespace, std::time::UNIX_EPOCH, &line)).count();
    assert_eq!(["a", "b", "c", "d", "e", "f"].map(fits), [3, 3, 3, 3, 3, 0]);
    let dir = tempfile::tempdir().expect("a folder");
    for _ in 0..7 {
        access_log::append(&dir.path().join("a"), line.repeat(4).as_bytes()).expect("written");
    }
    assert_eq!(dir.path().join("a").read_dir().expect("made").count(), 5);
}

#[test]
fn the_history_has_rates_and_quantiles_for_the_routes_that_are_asked_for() {
    let (traffic, web) = (Traffic::default(), origin(RouteKind::Ingress, "web"));
    let series = traffic.series(&web, "first".into(), 0);
    (0..30).for_each(|nth| series.observe(9000, [200, 500][nth % 2], 0.003, None));
    let report = |query: &str| traffic.report(&format!("range=1h&now=9020&{query}"));
    let item: Value = report("of=ingresses&namespace=ns").parse().expect("one line");
    let last = |name: &str| json!(item["series"][name].as_array().expect("points")[238..]);
    assert_eq!([last("requests"), last("serverErrors")], [json!([2.0, 0.0]), json!([1.0, 0.0])]);
    assert_eq!(last("latencyP99"), json!([0.005, null]));
    for query in ["of=httproutes", "namespace=other", "name=other", "now=20000"] {
        assert_eq!(report(query), "", "{query}");
    }
    traffic.series(&web, "second".into(), 0);
    assert_eq!(report(""), "", "a later namespace of that name does not see it");
}

#[test]
fn routes_beyond_the_limit_are_counted_together_until_others_are_gone() {
    let traffic = Traffic::default();
    let series =
        |nth: usize| traffic.series(&origin(RouteKind::Http, &nth.to_string()), String::new(), 0);
    let mut all = Vec::from_iter((0..260).map(series));
    assert_eq!(all.iter().filter(|it| Arc::ptr_eq(it, &traffic.other)).count(), 10);
    all.remove(0);
    assert!(!Arc::ptr_eq(&series(300), &traffic.other));
}

#[tokio::test]
async fn a_draining_proxy_asks_clients_to_close_and_finishes_their_requests() {
    let mut proxy = Harness::new();
    let address = serve(&mut proxy, &[]).await;
    let mut upload = TcpStream::connect(address).await.expect("it listens");
    let head =
        "PUT / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 4\r\nexpect: 100-continue\r\n\r\n";
    upload.write_all(head.as_bytes()).await.expect("written");
    soon(upload.read_exact(&mut [0; 12])).await.expect("the request is under way");
    proxy.router.begin_draining();
    let mut late = TcpStream::connect(address).await.expect("it still listens");
    let read = async |stream: &mut TcpStream, sent: &str| {
        let mut answer = String::new();
        stream.write_all(sent.as_bytes()).await.expect("written");
        soon(stream.read_to_string(&mut answer)).await.expect("it is closed in order");
        answer
    };
    let answer = read(&mut late, "GET / HTTP/1.1\r\nhost: a.test\r\n\r\n").await;
    check(&answer, &[" 200 ", "connection: close"]);
    let ((), answer) = tokio::join!(soon(proxy.drain()), read(&mut upload, "body"));
    check(&answer, &["[body]"]);
}
