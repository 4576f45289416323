//! Access control for plain HTTP: CORS and the host whitelist.
//!
//! Both guard people whose browser is turned against a store that it can reach. A page of another
//! origin may read a response only if the response says so, and `--cors` says whose may. DNS
//! rebinding makes a foreign page look like our own origin, but it cannot change the name the
//! browser asked for: `--host-whitelist` names the hosts that are ours. Over TLS the certificate
//! already does that. etcd's default for both is everybody.

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use store_config::{Allowed, HttpConfig};
use store_engine::logging;
use tonic::body::Body;

use super::refuse;
use crate::tls::PeerCertificate;

/// The two lists.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    origins: Allowed,
    hosts: Allowed,
}

impl Access {
    pub(crate) fn new(config: &HttpConfig) -> Self {
        Self { origins: config.cors.clone(), hosts: config.hosts.clone() }
    }

    /// The refusal, if the request is for a host that is not ours.
    pub(super) fn check_host<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let host = host(request);
        if self.hosts.allows(host) {
            return None;
        }
        logging::warn!(host, "refused a request for a host that is not listed");
        Some(refuse(
            421,
            format!(
                "\nThis host name is not one that this store answers to: {host:?}.\n\n\
             Either of these helps:\n\
             - Use TLS: any HTTPS request is allowed.\n\
             - Add the name to the list in the settings.\n  \
               - e.g. etcd --host-whitelist {host:?}\n\n\
             The list prevents DNS rebinding attacks (CVE-2018-5702).\n\n"
            ),
        ))
    }

    /// Adds the CORS headers to a response.
    pub(super) fn add_cors_headers(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let allowed = match origin {
            _ if self.origins == Allowed::Any => HeaderValue::from_static("*"),
            Some(origin) if self.lists(origin) => origin.clone(),
            _ => return,
        };
        let pairs: [(HeaderName, HeaderValue); 3] = [
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
            ),
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed),
            (
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                HeaderValue::from_static("accept, content-type, authorization"),
            ),
        ];
        headers.extend(pairs);
    }

    /// Whether the page that opens a WebSocket, if any, is of a listed origin or of our own. Browsers
    /// do not apply CORS to WebSockets, so the server must.
    pub(super) fn allows_websocket(&self, headers: &HeaderMap) -> bool {
        let Some(origin) = headers.get(header::ORIGIN) else { return true };
        let parts = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        let hosts = parts.zip(headers.get(header::HOST));
        self.lists(origin) || hosts.is_some_and(|((_, theirs), ours)| ours == theirs)
    }

    fn lists(&self, origin: &HeaderValue) -> bool {
        origin.to_str().is_ok_and(|origin| self.origins.allows(origin))
    }
}

/// Refuses a gateway request whose certificate has a common name while such names authenticate
/// users: the gateway would ignore it, contrary to the client's expectation.
pub(super) fn check_gateway_certificate<B>(
    request: &Request<B>,
    names_count: bool,
) -> Option<Response<Body>> {
    let certificate = request.extensions().get::<PeerCertificate>()?;
    let is_named = certificate.common_name().is_some();
    let is_for_gateway = super::below_v3(request.uri().path()).is_some();
    if !(names_count && is_named && is_for_gateway) {
        return None;
    }
    let text = "CommonName of client sending a request against gateway will be ignored and not \
                used as expected\n";
    Some(refuse(400, text))
}

/// The host a request is for, without the port and without the brackets of an IPv6 address. What the
/// request line or `:authority` says counts before the header `Host`, as in Go.
fn host<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let authority = request.uri().authority().map(http::uri::Authority::as_str);
    let named = authority.or(header).unwrap_or("");
    if let Some(rest) = named.strip_prefix('[') {
        return rest.split_once(']').map_or(rest, |(address, _)| address);
    }
    match named.rsplit_once(':') {
        Some((host, _)) if !host.contains(':') => host,
        _ => named,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(host: &str) -> Request<()> {
        Request::builder().header(header::HOST, host).body(()).expect("a request")
    }

    fn only(names: &[&str]) -> Allowed {
        Allowed::Only(names.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn only_listed_hosts_are_answered_whatever_the_port() {
        let access = Access { origins: Allowed::Any, hosts: only(&["store.local", "::1"]) };
        for good in ["store.local", "store.local:2379", "[::1]:2379", "[::1]"] {
            assert!(access.check_host(&asked(good)).is_none(), "{good}");
        }
        for bad in ["evil.example", "evil.example:2379", "store.local.evil", "127.0.0.1:2379", ""] {
            let refused = access.check_host(&asked(bad)).expect(bad);
            assert_eq!(refused.status(), 421);
        }
        let everybody = Access { origins: Allowed::Any, hosts: Allowed::Any };
        assert!(everybody.check_host(&asked("evil.example")).is_none());
        let mut two = asked("store.local");
        *two.uri_mut() = "http://evil.example/health".parse().expect("a URL");
        assert!(access.check_host(&two).is_some(), "the header hides no other name");
    }

    #[test]
    fn only_listed_origins_are_told_that_they_may() {
        let told = |access: &Access, origin: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            access.add_cors_headers(origin.map(HeaderValue::from_static).as_ref(), &mut headers);
            headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).cloned()
        };
        let listed = Access { origins: only(&["http://ours"]), hosts: Allowed::Any };
        let everybody = Access { origins: Allowed::Any, hosts: Allowed::Any };
        assert_eq!(told(&listed, Some("http://ours")).expect("told"), "http://ours");
        assert_eq!(told(&listed, Some("http://theirs")), None);
        assert_eq!(told(&listed, None), None);
        assert_eq!(told(&everybody, Some("http://theirs")).expect("told"), "*");
        assert_eq!(told(&everybody, None).expect("told"), "*");
    }

    #[test]
    fn a_named_certificate_is_no_way_into_the_gateway_where_names_are_logins() {
        let certified = |name: Option<&str>, path: &str| {
            let mut subject = rcgen::DistinguishedName::new();
            if let Some(name) = name {
                subject.push(rcgen::DnType::CommonName, name);
            }
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name = subject;
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
            let certificate = params.self_signed(&key).expect("a certificate");
            let peer = PeerCertificate::new(&[certificate.der().clone()]).expect("it is one");
            let mut request = Request::builder().uri(path).body(()).expect("a request");
            request.extensions_mut().insert(peer);
            request
        };
        let refused = check_gateway_certificate(&certified(Some("root"), "/v3/kv/put"), true)
            .expect("refused");
        assert_eq!(refused.status(), 400);
        assert!(check_gateway_certificate(&certified(Some("root"), "/v3/kv/put"), false).is_none());
        assert!(check_gateway_certificate(&certified(Some("root"), "/health"), true).is_none());
        assert!(check_gateway_certificate(&certified(None, "/v3/kv/put"), true).is_none());
        assert!(check_gateway_certificate(&asked("x"), true).is_none());
    }
}
