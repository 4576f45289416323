//! The server that an Ingress names in `auth-url`, and the variables in its URLs.

use std::fmt;
use std::sync::Arc;

use http::header::{HeaderName, HeaderValue};
use http::{Method, Uri};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::message::headers;
use crate::message::protocol::Scheme;
use crate::message::request_target::with_query;
use crate::rules::reader::Reader;
use crate::upstream::endpoint::SharedBackend;

const VARIABLES: [&str; 7] = [
    "scheme",
    "host",
    "http_host",
    "best_http_host",
    "request_uri",
    "escaped_request_uri",
    "request_method",
];

const VARIABLES_MAX: usize = 8;

pub struct ExternalAuth {
    pub(crate) server: Server,
    /// The path and query, with variables.
    pub(crate) target: String,
    pub(crate) method: Method,
    /// The URL of the sign-in page, with variables and the parameter for the way back.
    pub(crate) signin: Option<String>,
    /// The headers that are copied from the answer to the request. The client's own are dropped.
    pub(crate) response_headers: Vec<HeaderName>,
}

pub(crate) enum Server {
    /// The Ingresses of the request's host. The DNS is not asked, since the client chooses the name.
    OwnHost,
    Named(Box<Named>),
}

pub(crate) struct Named {
    pub(crate) authority: HeaderValue,
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    /// Made for the first request. For a name outside the cluster, with the time of its next look-up.
    pub(crate) backend: Mutex<Option<(Arc<SharedBackend>, Option<Instant>)>>,
}

impl fmt::Debug for ExternalAuth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ExternalAuth").field("target", &self.target).finish_non_exhaustive()
    }
}

impl ExternalAuth {
    pub(crate) fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
        let Some((server, target)) = read.with("auth-url", parse_url)? else { return Ok(None) };
        let parameter = read.text("auth-signin-redirect-param").unwrap_or("rd");
        let signin = read.with("auth-signin", |url| {
            let query = url.split_once('?').map_or("", |(_, query)| query);
            let has_parameter =
                query.split('&').any(|pair| pair.split('=').next() == Some(parameter));
            let back = format!("{parameter}=$scheme://$http_host$escaped_request_uri");
            let url = with_query(url.to_owned(), (!has_parameter).then_some(&back));
            has_known_variables(&url).then_some(url)
        })?;

        let response_headers = read.with("auth-response-headers", |list| {
            let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
            names.map(|name| name.parse().ok().filter(headers::is_end_to_end)).collect()
        })?;
        let method = read.value("auth-method")?.unwrap_or(Method::GET);
        let response_headers = response_headers.unwrap_or_default();
        Ok(Some(Self { server, target, method, signin, response_headers }))
    }
}

fn parse_url(url: &str) -> Option<(Server, String)> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let target = if target.is_empty() { "/" } else { target };
    if !has_known_variables(target) {
        return None;
    }

    if ["$host", "$http_host", "$best_http_host"].contains(&authority) {
        let is_known = ["http", "https", "$scheme"].contains(&scheme);
        return is_known.then(|| (Server::OwnHost, target.to_owned()));
    }

    let scheme = [Scheme::Http, Scheme::Https].into_iter().find(|known| known.name() == scheme)?;
    if authority.contains(['$', '@']) {
        return None;
    }
    let parsed: Uri = authority.parse().ok()?;
    let named = Named {
        authority: authority.parse().ok()?,
        name: api::ip::bare_host(parsed.host()?).to_ascii_lowercase(),
        port: parsed.port_u16().unwrap_or_else(|| scheme.default_port()),
        is_tls: scheme == Scheme::Https,
        backend: Mutex::default(),
    };
    Some((Server::Named(Box::new(named)), target.to_owned()))
}

/// Each variable of a text, with the plain text after it.
pub(crate) fn variables(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('$').skip(1).map(|part| {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        part.split_at(end.unwrap_or(part.len()))
    })
}

fn has_known_variables(text: &str) -> bool {
    variables(text)
        .enumerate()
        .all(|(nth, (name, _))| nth < VARIABLES_MAX && VARIABLES.contains(&name))
}
