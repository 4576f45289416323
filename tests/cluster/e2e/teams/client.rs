//! A team's connections to the API server, on which a test can also leave things unread and unsent.

use std::sync::Arc;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request};
use tests::cluster::Cluster;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub(super) const API: &str = "127.0.0.1:6443";

/// A namespace whose service accounts have the role `edit` there.
pub(super) struct Team {
    pub(super) namespace: &'static str,
    /// One for each account.
    pub(super) tokens: Vec<String>,
    tls: ClientConfig,
}

/// One HTTP/2 connection, closed on drop.
pub(super) struct Client {
    sender: SendRequest<Bytes>,
    bearer: String,
    namespace: &'static str,
    _connection: JoinSet<Result<(), h2::Error>>,
}

impl Team {
    /// Makes the namespace, its accounts, and the pod `app`, which runs testbox with `args`.
    pub(super) fn new(
        cluster: &Cluster,
        namespace: &'static str,
        accounts: usize,
        args: &str,
    ) -> Self {
        let kubectl = |args: &str| cluster.kubectl(&format!("-n {namespace} {args}"));
        kubectl(&format!("create namespace {namespace}"));
        let group = format!("system:serviceaccounts:{namespace}");
        kubectl(&format!("create rolebinding all --clusterrole=edit --group={group}"));
        let token = |nth| {
            kubectl(&format!("create serviceaccount a{nth}"));
            kubectl(&format!("create token a{nth}")).trim().to_owned()
        };
        let tokens = (0..accounts).map(token).collect();
        kubectl(&format!("run app --image=testbox:v1 -- {args}"));
        let ca = kubectl(r"get configmap kube-root-ca.crt -o jsonpath={.data.ca\.crt}");
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca.as_bytes()).flatten());
        #[expect(deprecated, reason = "ring is the only provider")]
        let tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        Self { namespace, tokens, tls }
    }

    pub(super) async fn socket(&self, protocol: &str) -> TlsStream<TcpStream> {
        let mut tls = self.tls.clone();
        tls.alpn_protocols = vec![protocol.into()];
        let socket = TcpStream::connect(API).await.expect("the server listens");
        socket.set_nodelay(true).expect("a socket");
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        TlsConnector::from(Arc::new(tls)).connect(name, socket).await.expect("a handshake")
    }

    /// A connection of the `nth` account.
    pub(super) async fn connect(&self, nth: usize) -> Client {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(256 << 10).initial_connection_window_size(1 << 30);
        let (sender, connection) =
            builder.handshake(self.socket("h2").await).await.expect("HTTP/2");
        let mut task = JoinSet::new();
        task.spawn(connection);
        let bearer = format!("Bearer {}", self.tokens[nth % self.tokens.len()]);
        Client { sender, bearer, namespace: self.namespace, _connection: task }
    }
}

impl Client {
    /// Sends the head of a request. A path without a leading slash is below the team's namespace.
    pub(super) async fn begin(
        &self,
        method: Method,
        path: &str,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let namespace = format!("/api/v1/namespaces/{}/", self.namespace);
        let prefix = if path.starts_with('/') { "" } else { &namespace };
        let media = if method == Method::PATCH { "merge-patch+json" } else { "json" };
        let is_whole = method == Method::GET;
        let head = Request::builder()
            .method(method)
            .uri(format!("https://{API}{prefix}{path}"))
            .header(AUTHORIZATION, &self.bearer)
            .header(CONTENT_TYPE, format!("application/{media}"));
        let mut sender = self.sender.clone().ready().await.expect("the connection is open");
        sender.send_request(head.body(()).expect("a request"), is_whole).expect("it is sent")
    }

    /// The unread body of a GET, or the refusal.
    pub(super) async fn open(&self, path: &str) -> Result<RecvStream, String> {
        accepted(self.begin(Method::GET, path).await.0).await
    }

    pub(super) async fn get(&self, path: &str) -> Result<String, String> {
        Ok(text(self.open(path).await?).await)
    }

    pub(super) async fn write(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<String, String> {
        let (response, mut upload) = self.begin(method, path).await;
        upload.send_data(body.into(), true).expect("it is sent");
        Ok(text(accepted(response).await?).await)
    }
}

/// The body of a success, or else the status code and the message.
pub(super) async fn accepted(response: ResponseFuture) -> Result<RecvStream, String> {
    let (head, body) = response.await.expect("a response").into_parts();
    if head.status.is_success() {
        return Ok(body);
    }
    let status: serde_json::Value = serde_json::from_str(&text(body).await).expect("a Status");
    Err(format!("{} {}", head.status.as_u16(), status["message"].as_str().unwrap_or_default()))
}

async fn text(mut body: RecvStream) -> String {
    read_until(&mut body, None).await
}

/// Reads to the end, or until `words` have come.
pub(super) async fn read_until(body: &mut RecvStream, words: Option<&str>) -> String {
    let mut bytes = Vec::new();
    while let Some(frame) = body.data().await {
        let frame = frame.expect("the body is not cut off");
        body.flow_control().release_capacity(frame.len()).expect("it was received");
        bytes.extend_from_slice(&frame);
        if words.is_some_and(|words| String::from_utf8_lossy(&bytes).contains(words)) {
            break;
        }
    }
    String::from_utf8(bytes).expect("bodies are text")
}
