//! Plain HTTP beside gRPC: access control ([`access`]), health ([`health`]), version, metrics, the
//! member list, and under `/v3/` the JSON gateway of `rpc`, also over a [`websocket`].
//!
//! Bodies and headers are etcd's to the letter, since probes and scripts compare them.

mod access;
mod health;
mod peers;
mod websocket;

use std::sync::Arc;

use ::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use tonic::body::Body;

pub(crate) use access::Access;
pub(crate) use websocket::{OverWebSocket, WebSocket};

use crate::rpc::{Member, Router, SERVER_VERSION, Surface};

/// Answers a request that is not gRPC.
pub(crate) async fn handle(
    router: Arc<Router>,
    request: Request<Body>,
    surface: Surface,
    secure: bool,
) -> Response<Body> {
    if surface == Surface::Peers {
        return peers::handle(&router, &request.into_parts().0).await;
    }
    let access = Arc::clone(router.access());
    let member = router.member();
    let refused = match secure {
        false => access.check_host(&request),
        true => access::check_gateway_certificate(
            &request,
            member.reader.auth_enabled() && member.gate.names_count(),
        ),
    };
    if let Some(refused) = refused {
        return refused;
    }
    let origin = request.headers().get(header::ORIGIN).cloned();
    let mut response = match *request.method() {
        Method::OPTIONS => Response::new(Body::empty()),
        _ => serve(router, request, surface).await,
    };
    if surface.serves_clients() {
        access.add_cors_headers(origin.as_ref(), response.headers_mut());
    }
    response
}

async fn serve(router: Arc<Router>, request: Request<Body>, surface: Surface) -> Response<Body> {
    if surface == Surface::Grpc {
        return not_found();
    }
    let path = request.uri().path();
    let clients = surface.serves_clients();
    if let Some(clean) = other_path(path, clients && router.gateway().is_some()) {
        return redirect(&request, &clean);
    }
    // etcd serves its metrics whatever the method.
    if path == "/metrics" {
        let page = router.metrics().render(router.member());
        return respond(
            200,
            "text/plain; version=0.0.4; charset=utf-8; escaping=underscores",
            page,
        );
    }
    if clients && let Some(rest) = below_v3(path) {
        let path = rest.to_owned();
        return match router.gateway() {
            Some(_) if websocket::is_requested(request.headers()) => {
                websocket::accept(router, path, request)
            }
            Some(gateway) => gateway.handle(Arc::clone(&router), &path, request).await,
            None => not_found(),
        };
    }
    let Some(page) = Page::of(path, clients) else { return not_found() };
    if request.method() != Method::GET {
        return only_get();
    }
    let query = Query(request.uri().query().unwrap_or(""));
    match page {
        Page::Version => respond(200, "application/json", version(router.member())),
        Page::Variables => {
            respond(200, "application/json; charset=utf-8", variables(router.member()))
        }
        Page::Health => health::health(router.member(), router.metrics(), query).await,
        Page::Checks(checklist) => {
            health::checks(router.member(), router.metrics(), checklist, query).await
        }
    }
}

fn only_get() -> Response<Body> {
    let mut response = refuse(405, "Method Not Allowed\n");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}

/// Where a request is sent that could mean only another path: endpoints are often written with a slash
/// at their end, which makes paths that begin with two.
fn other_path(path: &str, has_gateway: bool) -> Option<String> {
    let clean = clean_path(path);
    match &*clean {
        "/v3" if has_gateway => Some("/v3/".to_owned()),
        _ => (clean != path).then_some(clean),
    }
}

/// A path without empty, `.` and `..` segments, as Go's `ServeMux` has it. A slash at its end stays.
fn clean_path(path: &str) -> String {
    let mut clean = String::with_capacity(path.len());
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => clean.truncate(clean.rfind('/').unwrap_or(0)),
            _ => {
                clean.push('/');
                clean.push_str(segment);
            }
        }
    }
    if clean.is_empty() || path.ends_with('/') {
        clean.push('/');
    }
    clean
}

/// Sends a client to another path. It repeats its method and its body there.
fn redirect(request: &Request<Body>, path: &str) -> Response<Body> {
    let place = match request.uri().query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let Ok(location) = HeaderValue::from_str(&place) else { return not_found() };
    let mut response = match *request.method() {
        Method::GET => {
            let link = format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", escape(&place));
            respond(307, "text/html; charset=utf-8", link)
        }
        _ => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            response
        }
    };
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Text as HTML has it.
fn escape(text: &str) -> String {
    let escapes = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
    escapes.iter().fold(text.to_owned(), |text, (plain, escaped)| text.replace(plain, escaped))
}

/// The path below `/v3/`; `/v3beta/` is an old name of the same.
fn below_v3(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// A page that answers to GET.
enum Page<'a> {
    Version,
    Variables,
    Health,
    Checks(health::Checklist<'a>),
}

impl<'a> Page<'a> {
    /// `/debug/pprof` is not served: there is no profiler to expose or to leave on by mistake.
    fn of(path: &'a str, clients: bool) -> Option<Self> {
        match path {
            "/version" => clients.then_some(Self::Version),
            "/debug/vars" => clients.then_some(Self::Variables),
            "/health" => Some(Self::Health),
            _ => health::Checklist::of(path).map(Self::Checks),
        }
    }
}

/// Of etcd's variables those that are not about Go. The command line may hold secrets.
fn variables(member: &Member) -> String {
    use nix::sys::resource::{Resource, getrlimit};
    let raft = member.raft.status();
    let variables = serde_json::json!({
        "file_descriptor_limit": getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
        "raft.status": {
            "id": format!("{:x}", raft.id),
            "lead": format!("{:x}", raft.leader.unwrap_or(0)),
            "term": raft.term,
            "commit": raft.committed,
            "applied": raft.applied,
        },
    });
    format!("{variables}\n")
}

fn version(member: &Member) -> String {
    let cluster = member.cluster_versions().api_text();
    format!(
        "{{\"etcdserver\":\"{SERVER_VERSION}\",\"etcdcluster\":\"{cluster}\",\
         \"storage\":\"{cluster}\"}}"
    )
}

/// The query part of a URL.
#[derive(Clone, Copy)]
struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    /// All values given for a name. Names and values of ours need no escapes.
    fn values(self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.split('&').filter_map(move |pair| match pair.split_once('=') {
            Some((found, value)) => (found == name).then_some(value),
            None => (pair == name).then_some(""),
        })
    }

    fn has(self, name: &'a str, value: &str) -> bool {
        self.values(name).any(|found| found == value)
    }
}

/// A panic in a handler.
pub(crate) fn failed() -> Response<Body> {
    refuse(500, "Internal Server Error\n")
}

fn not_found() -> Response<Body> {
    refuse(404, "404 page not found\n")
}

/// What Go's `http.Error` makes.
fn refuse(status: u16, body: impl Into<String>) -> Response<Body> {
    let mut response = respond(status, TEXT, body.into());
    no_sniffing(&mut response);
    response
}

const TEXT: &str = "text/plain; charset=utf-8";

/// Browsers are to take the content type at its word.
fn no_sniffing(response: &mut Response<Body>) {
    let value = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, value);
}

fn respond(status: u16, kind: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::from(body)));
    *response.status_mut() = StatusCode::from_u16(status).expect("a status of ours");
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_gives_all_values_of_a_name() {
        let query = Query("exclude=NOSPACE&verbose&exclude=CORRUPT&serializable=true");
        assert_eq!(query.values("exclude").collect::<Vec<_>>(), ["NOSPACE", "CORRUPT"]);
        assert!(query.values("verbose").next().is_some());
        assert!(query.has("serializable", "true"));
        assert!(!Query("").has("verbose", "true"));
    }

    #[test]
    fn a_path_is_cleaned_as_go_does() {
        for (path, clean) in [
            ("//health", "/health"),
            ("//v3/kv/range", "/v3/kv/range"),
            ("/v3//kv/./put", "/v3/kv/put"),
            ("//", "/"),
            ("/a//", "/a/"),
            ("/a/.", "/a"),
            ("/a/../../b/", "/b/"),
        ] {
            assert_eq!(other_path(path, true).as_deref(), Some(clean), "{path}");
        }
        for path in ["/", "/health", "/v3/", "/v3/kv/put", "/health/"] {
            assert_eq!(other_path(path, true), None, "{path}");
        }
        assert_eq!(other_path("/v3", true).as_deref(), Some("/v3/"));
        assert_eq!(other_path("/v3", false), None);
    }

    #[test]
    fn the_old_name_of_the_gateway_is_known_and_the_older_one_is_not() {
        assert_eq!(below_v3("/v3/kv/put"), Some("kv/put"));
        assert_eq!(below_v3("/v3beta/kv/put"), Some("kv/put"));
        assert_eq!(below_v3("/v3alpha/kv/put"), None);
        assert_eq!(below_v3("/v3"), None);
    }
}
