//! Parses request paths, without knowing which kinds exist.
//!
//! ```text
//! /api/v1/…                the core group         /apis/GROUP/VERSION/…     every other group
//!   RESOURCE[/NAME[/SUB]]                          cluster scope, or all namespaces
//!   namespaces/NS/RESOURCE[/NAME[/SUB]]            one namespace
//!   namespaces/NAME[/status|/finalize]             the namespace object itself
//! /orchestrator/v1/summaries/{pods,nodes}          what every node may read of them
//! /orchestrator/v1/usage/…                         the last day of their usage
//! /orchestrator/v1/observed/…                      the sockets of pods, the failures of routes
//! /orchestrator/v1/{at/TIME,history}/api…          the past of objects; see `history.rs`
//! ```
//!
//! A segment is percent-decoded once, here; one that decodes to something with a slash, or to `.`
//! or `..`, is no name of anything, and names nothing in the store either.

use http::Method;

use base::text::{percent_decode, query_decode};
use join::protocol::{JOIN_PATH, RENEW_PATH};

pub(crate) const CLAIMS: &str = "persistentvolumeclaims";

pub(crate) const DUMP_PREFIX: &str = "/debug/api_priority_and_fairness/";
pub(crate) const OPENID_CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
pub(crate) const OPENID_KEYS_PATH: &str = "/openid/v1/jwks";

/// Where a request goes. [`access`](crate::access) has what it must pass on the way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// `/livez`, `/readyz`, `/healthz`, and the single checks below them.
    Health,
    /// `/version`.
    Version,
    /// `/orchestrator/v1/tunnel`.
    Tunnel,
    /// `/orchestrator/v1/history`.
    History,
    /// A page about this server.
    Page(Page),
    /// `/orchestrator/v1/logs`.
    LogSearch,
    /// `/orchestrator/v1/join`.
    Join,
    /// `/orchestrator/v1/renew`.
    Renew,
    /// Anything below `/v2`.
    Images,
    /// The [`AdminPath`](crate::AdminPath) with this index.
    Admin(usize),
    /// `/metrics`.
    Metrics,
    /// `/metrics/slis`.
    HealthMetrics,
    /// Anything below [`DUMP_PREFIX`].
    FlowControlDump,
    /// [`OPENID_CONFIGURATION_PATH`].
    OpenIdConfiguration,
    /// [`OPENID_KEYS_PATH`].
    OpenIdKeys,
    /// Discovery or OpenAPI.
    Document(Document),
    /// An object, a collection, or a subresource.
    Resource(Target),
    /// Nothing is at this path.
    Unknown,
}

/// The documents with which the API describes itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Document {
    /// `/api`.
    CoreVersions,
    /// `/apis`.
    Groups,
    /// `/apis/GROUP`.
    Group(String),
    /// `/api/VERSION` with an empty group, or `/apis/GROUP/VERSION`.
    Resources { group: String, version: String },
    /// `/openapi/v3`.
    OpenApiIndex,
    /// `/openapi/v3/api/v1` or `/openapi/v3/apis/GROUP/VERSION`; what follows `/openapi/v3/`.
    OpenApiV3(String),
    /// `/openapi/v2`.
    OpenApiV2,
}

/// The pages about this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// `/`, `/index.html`.
    Index,
    /// `/statusz`.
    Statusz,
    /// `/flagz`.
    Flagz,
}

/// The parts of a resource path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) resource: String,
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) subresource: Option<String>,
    /// The path after a `proxy` subresource, or after any subresource of an extension server:
    /// empty, or beginning with a slash.
    pub(crate) rest: Option<String>,
    /// The path has the deprecated form `/api/v1/watch/pods`.
    pub(crate) watch: bool,
    /// The path names the summaries of the collection, which can only be listed and watched.
    pub(crate) summaries: bool,
    /// The path names the usage history of a resource, and is authorized as that resource.
    pub(crate) usage: bool,
    /// The path names what kubelets observe of a resource, and is authorized as that resource.
    pub(crate) observed: bool,
    /// The path names the deleted claims whose files are in the trash.
    pub(crate) trash: bool,
    /// The path asks for the past of the object or the collection.
    pub(crate) past: Option<Past>,
}

/// What a path asks about the past.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Past {
    /// The state at this time, which is not parsed yet.
    At(String),
    /// Who changed what when.
    Changes,
}

/// Parses a request path.
pub(crate) fn route(path: &str) -> Route {
    let Some((own_path, rest)) = split_proxy(path) else {
        return match parse(path) {
            Route::Unknown => literal(path),
            route => route,
        };
    };

    match parse(own_path) {
        Route::Resource(target) => {
            Route::Resource(Target { rest: Some(rest.to_owned()), ..target })
        }
        route => route,
    }
}

pub(crate) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// The paths that are matched as they are sent, without decoding.
fn literal(path: &str) -> Route {
    match path {
        "/" => Route::Page(Page::Index),
        "/metrics" => Route::Metrics,
        "/metrics/slis" => Route::HealthMetrics,
        "/orchestrator/v1/logs" => Route::LogSearch,
        JOIN_PATH => Route::Join,
        RENEW_PATH => Route::Renew,
        _ if path == "/v2" || path.starts_with("/v2/") => Route::Images,
        _ if path.starts_with(DUMP_PREFIX) => Route::FlowControlDump,
        _ => match path.trim_end_matches('/') {
            OPENID_CONFIGURATION_PATH => Route::OpenIdConfiguration,
            OPENID_KEYS_PATH => Route::OpenIdKeys,
            _ => Route::Unknown,
        },
    }
}

/// Cuts a path behind its `proxy` subresource: the rest is the backend's to interpret.
fn split_proxy(path: &str) -> Option<(&str, &str)> {
    let inner = path.strip_prefix("/api/v1/").filter(|inner| inner.contains("/proxy"))?;
    let parts: Vec<&str> = inner.splitn(6, '/').collect();
    let own = match parts[..] {
        ["nodes", _, "proxy", ..] => &parts[..3],
        ["namespaces", _, "pods" | "services", _, "proxy", ..] => &parts[..5],
        _ => return None,
    };

    let own_bytes = "/api/v1".len() + own.iter().map(|part| 1 + part.len()).sum::<usize>();
    Some(path.split_at(own_bytes))
}

fn parse(path: &str) -> Route {
    let Some(segments) = segments(path) else { return Route::Unknown };
    if memchr::memchr3(b'%', b'\\', 0, path.as_bytes()).is_none() {
        return parse_names(&segments);
    }

    let decode =
        |text: &str| percent_decode(text).filter(|name| !name.contains(['/', '\\', '%', '\0']));
    match segments.into_iter().map(decode).collect::<Option<Vec<_>>>() {
        Some(names) => parse_names(&Vec::from_iter(names.iter().map(String::as_str))),
        None => Route::Unknown,
    }
}

/// Parses the decoded segments of a path.
fn parse_names(parts: &[&str]) -> Route {
    if parts.iter().any(|part| matches!(*part, "" | "." | "..")) {
        return Route::Unknown;
    }

    match parts {
        ["livez" | "readyz" | "healthz", ..] => Route::Health,
        ["version"] => Route::Version,
        ["index.html"] => Route::Page(Page::Index),
        ["statusz"] => Route::Page(Page::Statusz),
        ["flagz"] => Route::Page(Page::Flagz),
        ["api"] => Route::Document(Document::CoreVersions),
        ["apis"] => Route::Document(Document::Groups),
        ["openapi", "v2"] => Route::Document(Document::OpenApiV2),
        ["openapi", "v3"] => Route::Document(Document::OpenApiIndex),
        ["openapi", "v3", document @ ..] => {
            Route::Document(Document::OpenApiV3(document.join("/")))
        }
        ["api", version] => Route::Document(Document::Resources {
            group: String::new(),
            version: (*version).to_owned(),
        }),
        ["apis", group] => Route::Document(Document::Group((*group).to_owned())),
        ["apis", group, version] => Route::Document(Document::Resources {
            group: (*group).to_owned(),
            version: (*version).to_owned(),
        }),
        ["orchestrator", "v1", "tunnel"] => Route::Tunnel,
        ["orchestrator", "v1", "summaries", resource @ ("pods" | "nodes")] => {
            let version = "v1".to_owned();
            let resource = (*resource).to_owned();
            Route::Resource(Target { version, resource, summaries: true, ..Target::default() })
        }
        ["orchestrator", "v1", "usage", rest @ ..] => usage(rest),
        ["orchestrator", "v1", "observed", rest @ ..] => observed(rest),
        ["orchestrator", "v1", "bin", "namespaces", namespace, CLAIMS] => Route::Resource(Target {
            version: "v1".to_owned(),
            resource: CLAIMS.to_owned(),
            namespace: Some((*namespace).to_owned()),
            trash: true,
            ..Target::default()
        }),
        ["orchestrator", "v1", "history"] => Route::History,
        ["orchestrator", "v1", "history", rest @ ..] => past(rest, Past::Changes),
        ["orchestrator", "v1", "at", time, rest @ ..] => past(rest, Past::At((*time).to_owned())),
        parts => resource_path(parts),
    }
}

fn resource_path(parts: &[&str]) -> Route {
    match parts {
        ["api", version, rest @ ..] => target("", version, rest),
        ["apis", group, version, rest @ ..] => target(group, version, rest),
        _ => Route::Unknown,
    }
}

fn usage(rest: &[&str]) -> Route {
    let group = match rest {
        ["nodes" | "pods"] | ["nodes", _] | ["namespaces", _, "pods"] => {
            Some(super::resource_metrics::GROUP)
        }
        [CLAIMS] | ["namespaces", _, CLAIMS] => Some(""),
        [resource] | ["namespaces", _, resource] | ["namespaces", _, resource, _] => {
            super::usage::group_of_routes(resource)
        }
        _ => None,
    };

    match group.map(|group| target(group, "v1", rest)) {
        Some(Route::Resource(target)) => Route::Resource(Target { usage: true, ..target }),
        _ => Route::Unknown,
    }
}

fn observed(rest: &[&str]) -> Route {
    let ([resource] | ["namespaces", _, resource] | ["namespaces", _, resource, _]) = rest else {
        return Route::Unknown;
    };
    match super::observed::group_of(resource).map(|group| target(group, "v1", rest)) {
        Some(Route::Resource(target)) => Route::Resource(Target { observed: true, ..target }),
        _ => Route::Unknown,
    }
}

fn past(parts: &[&str], past: Past) -> Route {
    match resource_path(parts) {
        Route::Resource(target) => Route::Resource(Target { past: Some(past), ..target }),
        other => other,
    }
}

/// Parses the segments after group and version, as upstream's `NewRequestInfo`.
fn target(group: &str, version: &str, rest: &[&str]) -> Route {
    let mut found =
        Target { group: group.to_owned(), version: version.to_owned(), ..Target::default() };
    found.watch = matches!(rest, ["watch", _, ..]);
    let rest = &rest[usize::from(found.watch)..];

    let parts = match rest {
        // The namespace object and its own two subresources.
        ["namespaces"] | ["namespaces", _] | ["namespaces", _, "status" | "finalize"] => {
            found.namespace = rest.get(1).map(|name| (*name).to_owned());
            rest
        }
        // A role in one namespace must not reach the objects of the others.
        ["namespaces", _, "namespaces", ..] if group.is_empty() => return Route::Unknown,
        ["namespaces", namespace, inner @ ..] => {
            found.namespace = Some((*namespace).to_owned());
            inner
        }
        cluster => cluster,
    };

    let [resource, after @ ..] = parts else { return Route::Unknown };
    found.resource = (*resource).to_owned();
    found.name = after.first().map(|name| (*name).to_owned());
    found.subresource = after.get(1).map(|name| (*name).to_owned());
    if after.len() > 2 {
        found.rest = Some(format!("/{}", after[2..].join("/")));
    }

    if (found.rest.is_some() && group.is_empty()) || (found.watch && found.subresource.is_some()) {
        return Route::Unknown;
    }
    Route::Resource(found)
}

/// The segments of an absolute path, not yet decoded. A trailing slash is allowed, as upstream.
fn segments(path: &str) -> Option<Vec<&str>> {
    let path = path.strip_prefix('/')?;
    let path = path.strip_suffix('/').unwrap_or(path);

    let mut segments = Vec::with_capacity(8);
    let mut start = 0;
    for end in memchr::memchr_iter(b'/', path.as_bytes()) {
        segments.push(&path[start..end]);
        start = end + 1;
    }
    segments.push(&path[start..]);
    Some(segments)
}

/// The pairs of a query string, decoded; a later pair of the same name does not replace the first,
/// which is the one Go's handlers read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Splits and decodes a query. `None` if an escape in it is broken.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| {
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                Some((query_decode(name)?, query_decode(value)?))
            })
            .collect::<Option<Vec<_>>>()
            .map(Self)
    }

    /// The first value of a parameter, if it is there and not empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Every value of a parameter.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Whether a flag is set: present and neither `0` nor `false`, which Python writes `False`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.all(name)
            .next()
            .is_some_and(|value| !value.eq_ignore_ascii_case("false") && value != "0")
    }

    /// The value of a parameter as a number. The error names the parameter.
    pub(crate) fn number(&self, name: &'static str) -> Result<Option<i64>, BadNumber> {
        let parse = |text: &str| text.parse().map_err(|_| BadNumber(name, text.to_owned()));
        self.get(name).map(parse).transpose()
    }
}

/// A query parameter that should have been a number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("parsing query parameter {0}: invalid syntax: {1:?}")]
pub(crate) struct BadNumber(pub(crate) &'static str, pub(crate) String);

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(path: &str) -> String {
        match route(path) {
            Route::Resource(found) => format!(
                "{}/{} {} ns={} name={} sub={}",
                found.group,
                found.version,
                found.resource,
                found.namespace.as_deref().unwrap_or("-"),
                found.name.as_deref().unwrap_or("-"),
                found.subresource.as_deref().unwrap_or("-"),
            ),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn resource_paths() {
        let cases = [
            ("/api/v1/pods", "/v1 pods ns=- name=- sub=-"),
            ("/api/v1/namespaces", "/v1 namespaces ns=- name=- sub=-"),
            ("/api/v1/namespaces/a", "/v1 namespaces ns=a name=a sub=-"),
            ("/api/v1/namespaces/a/finalize", "/v1 namespaces ns=a name=a sub=finalize"),
            ("/api/v1/namespaces/a/pods", "/v1 pods ns=a name=- sub=-"),
            ("/api/v1/namespaces/a/pods/p/log", "/v1 pods ns=a name=p sub=log"),
            ("/api/v1/nodes/n/status", "/v1 nodes ns=- name=n sub=status"),
            (
                "/apis/apps/v1/namespaces/a/deployments/d/scale",
                "apps/v1 deployments ns=a name=d sub=scale",
            ),
            ("/apis/apps/v1/deployments/", "apps/v1 deployments ns=- name=- sub=-"),
            ("/api/v1/namespaces/a/services/s/proxy/x/y", "/v1 services ns=a name=s sub=proxy"),
        ];
        for (path, expected) in cases {
            assert_eq!(resource(path), expected, "{path}");
        }
    }

    #[test]
    fn other_paths() {
        assert_eq!(route("/readyz/etcd"), Route::Health);
        assert_eq!(
            route("/openapi/v3/apis/apps/v1"),
            Route::Document(Document::OpenApiV3("apis/apps/v1".into()))
        );
        assert_eq!(
            route("/api/v1"),
            Route::Document(Document::Resources { group: String::new(), version: "v1".into() })
        );
        for path in ["", "/foo", "//api/v1", "/api/v1/pods/a/b/c", "/apis//v1/pods"] {
            assert_eq!(route(path), Route::Unknown, "{path}");
        }
    }

    /// A name that could escape its prefix in the store's key space is no route.
    #[test]
    fn traversal_is_no_route() {
        for name in ["..", ".", "%2e%2e", "a%2fb", "%252e", "a%00", "%zz", "%ff"] {
            assert_eq!(
                route(&format!("/api/v1/namespaces/{name}/pods/p")),
                Route::Unknown,
                "{name}"
            );
        }
    }

    #[test]
    fn queries() {
        let query =
            Query::parse("a=1&b=x%3Dy&watch&nope=0&nope=1&c=&a=2&d=p+q").expect("well formed");
        assert_eq!(query.get("a"), Some("1"));
        assert_eq!(query.get("b"), Some("x=y"));
        assert_eq!(query.get("c"), None);
        assert_eq!(query.get("d"), Some("p q"));
        assert!(query.flag("watch") && !query.flag("nope"));
        assert_eq!(query.all("a").collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!(query.number("a"), Ok(Some(1)));
        assert!(query.number("b").is_err());
        assert_eq!(Query::parse("a=%z"), None);
    }
}
