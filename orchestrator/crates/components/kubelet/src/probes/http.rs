//! HTTP requests to containers, for probes and lifecycle hooks.
//!
//! As kubelets do: any certificate is accepted, redirects are followed as long as they stay on the
//! same host, nothing is compressed and no connection is kept.

use std::io;

use http::header::{
    ACCEPT, CONNECTION, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION, USER_AGENT,
};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use url::Url;

use super::{dial, port};
use base::tls::unverified;
use streams::http1::{self, ResponseBody, Stream};

/// At most this much of a response body is read.
const BODY_BYTES: usize = 10 << 10;
/// The 3xx status codes that are followed as redirects.
const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];
/// A request fails after this many redirects.
const REDIRECTS_MAX: usize = 10;

/// A request to a container.
#[derive(Debug, Clone)]
pub struct Get {
    url: Url,
    headers: HeaderMap,
}

/// The response, after all redirects that could be followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The beginning of the body.
    pub body: String,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum GetError {
    /// The request failed. Worded like Go's error, which people search for.
    #[error("Get \"{url}\": {why}")]
    Failed {
        /// The request's URL.
        url: Url,
        /// What went wrong.
        why: String,
    },
    /// The server does not speak TLS.
    #[error("Get \"{0}\": http: server gave HTTP response to HTTPS client")]
    Plain(Url),
}

impl Get {
    /// The request that an action asks for. `purpose` is part of the user agent's name.
    pub fn new(
        action: &HTTPGetAction,
        container: &Container,
        address: &str,
        purpose: &str,
    ) -> Result<Self, String> {
        let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(address);
        let server = object_model::ip::join_host_port(host, port(&action.port, container)?);
        let scheme = if action.scheme.as_deref() == Some("HTTPS") { "https" } else { "http" };
        let base = Url::parse(&format!("{scheme}://{server}/"))
            .map_err(|error| format!("{host}: {error}"))?;

        // The path may bring a query along, and often lacks its first slash.
        let path = action.path.as_deref().unwrap_or_default().trim_start_matches('/');
        let url = base.join(&format!("/{path}")).map_err(|error| format!("{path}: {error}"))?;
        Ok(Self { url, headers: headers(action, purpose)? })
    }

    /// The same request without TLS, and so without its `Authorization` header.
    pub fn plain(mut self) -> Self {
        let port = self.url.port_or_known_default();
        if self.url.set_scheme("http").is_ok() {
            // The address stays, default port or not.
            let _ = self.url.set_port(port);
        }
        self.headers.remove(http::header::AUTHORIZATION);
        self
    }

    /// The request's URL.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Sends the request, and follows redirects on the same host.
    pub async fn send(mut self) -> Result<Response, GetError> {
        for _ in 0..REDIRECTS_MAX {
            let (response, location) = self.exchange().await?;
            if !REDIRECTS.contains(&response.status.as_u16()) {
                return Ok(response);
            }

            let next = location
                .and_then(|location| self.url.join(&location).ok())
                .filter(|next| next.host() == self.url.host());
            match next {
                Some(next) => self.url = next,
                None => return Ok(response),
            }
        }
        Err(GetError::Failed { url: self.url, why: "stopped after 10 redirects".to_owned() })
    }

    /// Sends the request once, on a new connection. Returns the response and its `Location`.
    async fn exchange(&self) -> Result<(Response, Option<String>), GetError> {
        let failed = |why| GetError::Failed { url: self.url.clone(), why };
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.url.port_or_known_default().unwrap_or(80);
        let stream = dial(host, port).await.map_err(failed)?;
        if self.url.scheme() != "https" {
            return self.round_trip(stream).await.map_err(failed);
        }

        let name =
            ServerName::try_from(host.to_owned()).map_err(|error| failed(error.to_string()))?;
        match TlsConnector::from(unverified::client()).connect(name, stream).await {
            Ok(stream) => self.round_trip(stream).await.map_err(failed),
            Err(error) if speaks_no_tls(&error) => Err(GetError::Plain(self.url.clone())),
            Err(error) => Err(failed(error.to_string())),
        }
    }

    async fn round_trip(&self, stream: impl Stream) -> Result<(Response, Option<String>), String> {
        let path = &self.url[url::Position::BeforePath..url::Position::AfterQuery];
        let mut request = Request::get(path).body(String::new()).map_err(text)?;
        *request.headers_mut() = self.headers.clone();
        if !self.headers.contains_key(HOST) {
            let host = HeaderValue::from_str(self.url.authority()).map_err(text)?;
            request.headers_mut().insert(HOST, host);
        }

        let client = http1::connect(stream).ignore_invalid_headers();
        let response = client.send(request).await.map_err(text)?;
        let location = response.headers().get(LOCATION);
        let location = location.and_then(|value| value.to_str().ok()).map(str::to_owned);
        let status = response.status();
        Ok((Response { status, body: read_body_prefix(response.into_body()).await? }, location))
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

async fn read_body_prefix(mut body: ResponseBody) -> Result<String, String> {
    let mut bytes = Vec::new();
    while bytes.len() < BODY_BYTES
        && let Some(frame) = body.frame().await
    {
        if let Ok(data) = frame.map_err(text)?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    bytes.truncate(BODY_BYTES);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The action's headers, with the defaults that it does not override.
fn headers(action: &HTTPGetAction, purpose: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for header in action.http_headers.iter().flatten() {
        let name: HeaderName =
            header.name.parse().map_err(|error| format!("{:?}: {error}", header.name))?;
        let value = HeaderValue::from_bytes(header.value.trim().as_bytes())
            .map_err(|error| format!("{name}: {error}"))?;
        headers.append(name, value);
    }

    if !headers.contains_key(USER_AGENT) {
        let agent = format!("kube-{purpose}/1.37");
        headers.insert(USER_AGENT, HeaderValue::from_str(&agent).map_err(text)?);
    }
    match headers.get(ACCEPT) {
        None => drop(headers.insert(ACCEPT, HeaderValue::from_static("*/*"))),
        Some(accept) if accept.is_empty() => drop(headers.remove(ACCEPT)),
        Some(_) => {}
    }
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(headers)
}

fn speaks_no_tls(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(inner, Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn get(action: Value) -> Result<Get, String> {
        let container = serde_json::from_value(json!({"name": "c"})).expect("a container");
        let action = serde_json::from_value(action).expect("an action");
        Get::new(&action, &container, "127.0.0.1", "probe")
    }

    #[test]
    fn urls_are_made_from_what_manifests_say() {
        for (action, url) in [
            (json!({"port": 80}), "http://127.0.0.1/"),
            (json!({"port": 8080, "path": "healthz"}), "http://127.0.0.1:8080/healthz"),
            (json!({"port": 8080, "path": "/a b?full=1"}), "http://127.0.0.1:8080/a%20b?full=1"),
            (json!({"port": 8080, "path": "//x/y"}), "http://127.0.0.1:8080/x/y"),
            (json!({"port": 8443, "scheme": "HTTPS", "host": "::1"}), "https://[::1]:8443/"),
        ] {
            assert_eq!(get(action).expect("is one").url.as_str(), url);
        }
        assert!(get(json!({"port": "none"})).is_err());
        assert!(get(json!({"port": 1, "httpHeaders": [{"name": "a b", "value": ""}]})).is_err());
    }

    #[test]
    fn headers_have_defaults_that_can_be_replaced_or_removed() {
        let plain = get(json!({"port": 80})).expect("is one").headers;
        assert_eq!([&plain[USER_AGENT], &plain[ACCEPT]], ["kube-probe/1.37", "*/*"]);
        let own = json!([{"name": "Accept", "value": ""}, {"name": "host", "value": "a.test"},
            {"name": "User-Agent", "value": "me"}]);
        let own = get(json!({"port": 80, "httpHeaders": own})).expect("is one").headers;
        assert_eq!([&own[HOST], &own[USER_AGENT]], ["a.test", "me"]);
        assert!(!own.contains_key(ACCEPT));
    }

    /// Answers each request with the next of `answers`, and returns what was asked for.
    async fn serve(listener: TcpListener, answers: Vec<String>) -> Vec<String> {
        let mut requests = Vec::new();
        for answer in answers {
            let (mut stream, _) = listener.accept().await.expect("accepts");
            let mut request = [0_u8; 1024];
            let length = stream.read(&mut request).await.expect("reads");
            let text = String::from_utf8_lossy(&request[..length]).into_owned();
            requests.push(text.lines().next().unwrap_or_default().to_owned());
            stream.write_all(answer.as_bytes()).await.expect("writes");
        }
        requests
    }

    async fn play(answers: &[&str]) -> (Result<Response, GetError>, Vec<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("has an address").port();
        let answers = answers.iter().map(|text| text.replace("PORT", &port.to_string())).collect();
        let request = get(json!({"port": port, "path": "start"})).expect("is one");
        tokio::join!(request.send(), serve(listener, answers))
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host() {
        let (response, requests) = play(&[
            "HTTP/1.1 302 Found\r\nLocation: /next?a=b\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 301 Moved\r\nLocation: http://127.0.0.1:PORT/last\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 503 Busy\r\nContent-Length: 4\r\n\r\nbusy",
        ])
        .await;
        let response = response.expect("an answer");
        assert_eq!((response.status.as_u16(), response.body.as_str()), (503, "busy"));
        let wanted = ["GET /start HTTP/1.1", "GET /next?a=b HTTP/1.1", "GET /last HTTP/1.1"];
        assert_eq!(requests, wanted);
    }

    #[tokio::test]
    async fn a_redirect_to_another_host_is_the_answer() {
        let answer =
            "HTTP/1.1 302 Found\r\nLocation: http://localhost/\r\nContent-Length: 2\r\n\r\nno";
        let (response, _) = play(&[answer]).await;
        assert_eq!(response.expect("an answer").status, StatusCode::FOUND);
    }

    #[tokio::test]
    async fn any_certificate_will_do() {
        let made = rcgen::generate_simple_self_signed(["elsewhere.test".to_owned()]);
        let made = made.expect("a certificate");
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let provider = base::tls::provider();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .expect("fits");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("has an address").port();
        let server = async {
            let (stream, _) = listener.accept().await.expect("accepts");
            let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
            let mut stream = acceptor.accept(stream).await.expect("a handshake");
            let _ = stream.read(&mut [0_u8; 1024]).await;
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(answer).await.expect("writes");
            let _ = stream.shutdown().await;
        };
        let request = get(json!({"port": port, "scheme": "HTTPS"})).expect("is one");
        let (response, ()) = tokio::join!(request.send(), server);
        assert_eq!(response.expect("an answer").status, StatusCode::OK);
    }

    #[tokio::test]
    async fn a_server_without_tls_is_told_apart() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("has an address").port();
        let request = get(json!({"port": port, "scheme": "HTTPS"})).expect("is one");
        let answer = "HTTP/1.1 400 Bad Request\r\n\r\n".to_owned();
        let (response, _) = tokio::join!(request.clone().send(), serve(listener, vec![answer]));
        assert!(matches!(response, Err(GetError::Plain(_))), "{response:?}");
        assert_eq!(request.plain().url.as_str(), format!("http://127.0.0.1:{port}/"));
    }

    #[tokio::test]
    async fn what_is_not_http_is_an_error() {
        let (response, _) = play(&["hello\n"]).await;
        let message = response.expect_err("is no answer").to_string();
        assert!(message.starts_with("Get \"http://127.0.0.1:"), "{message}");
    }
}
