//! The client port: gRPC and plain HTTP beside each other, TLS with client certificates, and
//! nonsense that must not disturb anyone.

use std::path::Path;

use futures_util::TryFutureExt as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::*;
use store::config::TlsConfig;
use store::config::urls::Url;

/// Sends bytes and reads until the server closes or has nothing more to say.
pub(super) async fn exchange(address: std::net::SocketAddr, bytes: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).await.expect("a connection");
    socket.write_all(bytes).await.expect("sent");
    let mut answer = Vec::new();
    let read = socket.read_to_end(&mut answer);
    let _ = tokio::time::timeout(std::time::Duration::from_secs(5), read).await;
    String::from_utf8_lossy(&answer).into_owned()
}

pub(super) async fn get(address: std::net::SocketAddr, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    exchange(address, request.as_bytes()).await
}

#[tokio::test]
async fn http_is_served_beside_grpc() {
    let world = World::start_with(|config| {
        let url = |text| Url::parse(text).expect("a URL");
        config.listen.client_urls = vec![url("http://127.0.0.1:0")];
        config.listen.metrics_urls = vec![url("http://127.0.0.1:0")];
    })
    .await;
    world.put("a", "1").await;
    let [client, metrics] = world.node.addresses() else { panic!("two listeners") };
    for address in [client, metrics] {
        assert!(get(*address, "/health").await.ends_with("{\"health\":\"true\",\"reason\":\"\"}"));
        assert!(get(*address, "/livez").await.ends_with("ok\n"));
        assert!(get(*address, "/readyz?verbose").await.contains("[+]linearizable_read ok"));
        assert!(get(*address, "/readyz/non_learner").await.ends_with("ok\n"));
        let counted = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",\
                       grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1";
        assert!(get(*address, "/metrics").await.contains(counted));
    }
    assert!(get(*client, "/version").await.contains("\"etcdserver\":\"3.7.3\""));
    assert!(get(*metrics, "/version").await.starts_with("HTTP/1.1 404"));
    assert!(get(*client, "/nowhere").await.starts_with("HTTP/1.1 404"));
    assert!(get(*client, "/v3/kv/range").await.starts_with("HTTP/1.1 501"));
    // Of an endpoint that was written with a slash at its end.
    for address in [client, metrics] {
        let redirect = get(*address, "//health?x=1").await;
        assert!(redirect.starts_with("HTTP/1.1 307"), "{redirect}");
        assert!(redirect.contains("location: /health?x=1\r\n"), "{redirect}");
    }
    let post = "POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    assert!(exchange(*client, post.as_bytes()).await.starts_with("HTTP/1.1 405"));
    for nonsense in [
        &b"\x16\x03\x01\x02\x00\x01"[..],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\0\0\0\0\r\n\r\n",
    ] {
        exchange(*client, nonsense).await;
    }
    world.put("a", "2").await;
    world.stop().await;
}

/// A CA with one certificate for the server and one for a client.
pub(super) struct Authority {
    pub(super) ca: String,
    client: Identity,
    pub(super) files: TlsConfig,
}

pub(super) fn authority(dir: &Path) -> Authority {
    let key = || rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let ca_key = key();
    let mut ca_params = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
    ca_params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = ca_params.self_signed(&ca_key).expect("a CA").pem();
    let issuer = rcgen::Issuer::new(ca_params, ca_key);
    let issue = |name: &str| {
        let key = key();
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).expect("parameters");
        (params.signed_by(&key, &issuer).expect("a certificate").pem(), key.serialize_pem())
    };
    let (server, server_key) = issue("localhost");
    let (client, client_key) = issue("client");
    let mut files = TlsConfig::new(dir.join("server.pem"), dir.join("server.key"));
    files.client_ca_file = Some(dir.join("ca.pem"));
    std::fs::write(dir.join("server.pem"), server).expect("written");
    std::fs::write(dir.join("server.key"), server_key).expect("written");
    std::fs::write(dir.join("ca.pem"), &ca).expect("written");
    Authority { ca, client: Identity::from_pem(client, client_key), files }
}

#[tokio::test]
async fn a_tls_listener_admits_certificates_of_its_authority() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let authority = authority(dir.path());
    let world = World::start_with(|config| {
        config.listen.tls = Some(authority.files.clone());
        let urls = ["http://127.0.0.1:0", "https://127.0.0.1:0"];
        config.listen.client_urls = urls.map(|url| Url::parse(url).expect("a URL")).into();
    })
    .await;
    let [plain, secure] = world.node.addresses() else { panic!("two listeners") };
    let ask = |url: String, tls: Option<ClientTlsConfig>| async move {
        let mut endpoint = Endpoint::from_shared(url).expect("a URL");
        if let Some(tls) = tls {
            endpoint = endpoint.tls_config(tls).expect("TLS");
        }
        let channel =
            endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
        pb::kv_client::KvClient::new(channel).range(range("a", "")).await
    };
    let tls = || {
        ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&authority.ca))
            .domain_name("localhost")
    };
    let secure_url = format!("https://localhost:{}", secure.port());
    ask(format!("http://{plain}"), None).await.expect("the plain one");
    ask(secure_url.clone(), Some(tls().identity(authority.client.clone())))
        .await
        .expect("a client");
    ask(secure_url.clone(), Some(tls())).await.expect_err("without a certificate");
    ask(format!("http://{secure}"), None).await.expect_err("plain text on the TLS port");
    world.stop().await;
}

/// Goal: a socket with both schemes treats each connection by the rules of the scheme that it
/// chose. TLS needs a certificate, which names a user; a plain client needs none, and is nobody.
#[tokio::test]
async fn one_socket_serves_both_schemes() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let mut authority = authority(dir.path());
    authority.files.client_cert_auth = true;
    let (port, path) = (ports::free_port(), dir.path().join("socket"));
    let [plain, secure] = ["http", "https"].map(|scheme| format!("{scheme}://127.0.0.1:{port}"));
    let [unix, unixs] = ["unix", "unixs"].map(|scheme| format!("{scheme}://{}", path.display()));
    let world = World::start_with(|config| {
        let urls = format!("{plain},{secure},{unix},{unixs}");
        let file = format!(
            "listen-client-urls: {urls}\nadvertise-client-urls: {plain}\n\
             client-transport-security: {{auto-tls: true}}"
        );
        config.listen.client_urls = Config::from_yaml(&file).expect("valid").0.listen.client_urls;
        config.listen.tls = Some(authority.files.clone());
    })
    .await;
    let [address] = world.node.addresses() else { panic!("one port") };
    assert!(get(*address, "/health").await.starts_with("HTTP/1.1 200"));
    let endpoint = |url: &String| Endpoint::from_shared(url.clone()).expect("a URL");
    let ca = Certificate::from_pem(&authority.ca);
    let tls = ClientTlsConfig::new().ca_certificate(ca).domain_name("localhost");
    let anonymous = endpoint(&secure).tls_config(tls.clone()).expect("TLS");
    let certified = endpoint(&secure).tls_config(tls.identity(authority.client)).expect("TLS");
    let over_unix = tower::service_fn(move |_: http::Uri| {
        tokio::net::UnixStream::connect(path.clone()).map_ok(hyper_util::rt::TokioIo::new)
    });
    let read = async |channel: &Channel| {
        pb::kv_client::KvClient::new(channel.clone()).range(range("a", "")).await
    };
    read(&anonymous.connect_lazy()).await.expect_err("TLS without a certificate");
    let mut clients = Vec::new();
    for (endpoint, refusal) in [
        (endpoint(&plain), says(Code::InvalidArgument, "user name is empty")),
        (certified, says(Code::PermissionDenied, "permission denied")),
    ] {
        clients.push((endpoint.connect_lazy(), refusal.clone()));
        clients.push((endpoint.connect_with_connector_lazy(over_unix.clone()), refusal));
    }
    for (channel, _) in &clients {
        read(channel).await.expect("auth is disabled");
    }
    world.enable_auth().await;
    for (channel, refusal) in clients {
        assert_eq!(refused(read(&channel).await), refusal);
    }
    world.stop().await;
}

/// Goal: alerts that divide by the quota, or look at how long the database's disk takes, stay quiet
/// on a store that is well.
#[tokio::test]
async fn metrics_tell_no_quota_and_every_sync() {
    let world = World::start_with(|config| {
        config.listen.metrics_urls = vec![Url::parse("http://127.0.0.1:0").expect("a URL")];
        config.disk.quota_bytes = None;
    })
    .await;
    let page = get(world.node.addresses()[0], "/metrics").await;
    assert!(page.contains("\netcd_server_quota_backend_bytes -1\n"));
    // Making the database syncs it; no checkpoint has been due.
    assert!(!page.contains("\netcd_disk_backend_commit_duration_seconds_count 0\n"));
    assert!(page.contains("\nstore_checkpoint_commit_duration_seconds_count "));
    world.stop().await;
}
