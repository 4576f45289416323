//! Which master a node's client uses, among servers on loopback that answer as they are told.

use std::sync::Arc;
use std::time::Duration;

use component_client::{Client, SERVER_NAME};
use http::Method;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::PrivateKeyDer;
use tasks::Tasks;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(30);
const SILENT: u16 = 0;
const FULL: u16 = 507;

type Identity = rcgen::CertifiedKey<rcgen::KeyPair>;

/// Starts a server that answers with `code` and its `name`, and never at `/watch`.
async fn serve(
    name: &'static str,
    code: watch::Receiver<u16>,
    identity: &Identity,
    tasks: &Tasks,
) -> String {
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let tls = rustls::ServerConfig::builder_with_provider(base::tls::provider());
    let tls = tls.with_safe_default_protocol_versions().expect("there are some");
    let tls = tls.with_no_client_auth().with_single_cert(vec![identity.cert.der().clone()], key);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls.expect("they fit")));
    let service =
        hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let code = *code.borrow();
            async move {
                if code == SILENT || request.uri().path() == "/watch" {
                    std::future::pending::<()>().await;
                }
                let is_excused = code == FULL && request.uri().query() == Some("exclude=disk");
                http::Response::builder()
                    .status(if is_excused { 200 } else { code })
                    .body(format!("{name:?}"))
            }
        });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    tasks.spawn_transient(Box::pin(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                let http = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                connections.spawn(http.serve_connection(TokioIo::new(stream), service.clone()));
            }
        }
    }));
    address
}

async fn leaves_a_server_that_answers(failure: u16) {
    let identity = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]).expect("signed");
    let (tasks, code) = (Tasks::new(), watch::Sender::new(FULL));
    let first = serve("first", code.subscribe(), &identity, &tasks).await;
    let second = serve("second", watch::channel(200).1, &identity, &tasks).await;
    let (certificate, key) = (identity.cert.pem(), identity.signing_key.serialize_pem());
    let tls = component_client::tls(&certificate, &certificate, &key).expect("they fit");
    let client = Client::new(vec![first.clone()], tls, &tasks);
    let post = async |path: &str| client.json(Method::POST, path, None).await;
    assert_eq!(post("/").await.map_err(|status| status.code), Err(FULL), "the last resort");

    code.send_replace(failure);
    client.set_servers(vec![first, second]);
    let (watch, ()) = tokio::join!(post("/watch"), async {
        while !post("/").await.is_ok_and(|name| name == "second") {
            sleep(Duration::from_millis(100)).await;
        }
    });
    watch.expect_err("what was open at the first server ends");
    tasks.stop();
}

#[tokio::test]
async fn a_node_leaves_a_master_that_is_silent_failing_or_full() {
    let all = futures_util::future::join_all([SILENT, 500, FULL].map(leaves_a_server_that_answers));
    timeout(PATIENCE, all).await.expect("all move");
}
