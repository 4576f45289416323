//! What each filter does to a request and to its response.

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, StatusCode};

use crate::exchange::client::Exchange;
use crate::exchange::reply::{Reply, failed, plain, with};
use crate::message::failure::Failure;
use crate::message::headers::{self, is_end_to_end};
use crate::message::protocol::Scheme;
use crate::message::request_target::with_query;
use crate::message::validation::host_name;
use crate::rules::model::{ACME, Filter, HeaderModifier, PathModifier, Redirect};
use crate::rules::path::{Pattern, redirect_target};

const BAD: StatusCode = StatusCode::BAD_REQUEST;

impl Exchange<'_> {
    /// Changes the request or answers it. The filters for responses do not apply to an error.
    pub(crate) fn apply(
        &self,
        filter: &Filter,
        pattern: &Pattern,
        head: &mut Parts,
    ) -> Result<Option<Reply>, StatusCode> {
        match filter {
            Filter::Respond(status) => return Err(*status),
            Filter::Unavailable(cause) => {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                let failure = Failure { status, endpoint: None, cause: cause.clone().into() };
                return Ok(Some(failed(failure)));
            }
            Filter::SourceRanges(ranges) if !ranges.admit(self.remote.address) => {
                return Err(StatusCode::FORBIDDEN);
            }
            Filter::HttpsRedirect { is_forced }
                if self.remote.scheme == Scheme::Http
                    && (*is_forced || self.has_tls)
                    && !self.target.path().starts_with(ACME.as_bytes()) =>
            {
                let name = host_name(&self.host).ok_or(BAD)?;
                let target = self.target.spelled().as_str();
                let location = url(Scheme::Https, &name, self.https_port, target);
                return redirect(StatusCode::PERMANENT_REDIRECT, &location);
            }
            Filter::Redirect(to) => return redirect(to.status, &self.location(to, pattern)?),
            Filter::RedirectTo(status, to) => {
                let to = String::from_utf8_lossy(to.as_bytes());
                return redirect(
                    *status,
                    &redirect_target(&to, self.target.spelled().as_str()).ok_or(BAD)?,
                );
            }
            Filter::AppRoot(root) if self.target.path() == b"/" => {
                return Ok(Some(with(plain(StatusCode::FOUND), header::LOCATION, root.clone())));
            }
            Filter::Cors(cors) => {
                return Ok(cors.preflight(head).map(|headers| {
                    let mut response = plain(StatusCode::NO_CONTENT);
                    response.headers_mut().extend(headers);
                    response
                }));
            }
            Filter::RequestHeaders(modifier) => modifier.apply(&mut head.headers),
            Filter::Rewrite { hostname, path } => {
                if let Some(host) = hostname {
                    head.headers.insert(header::HOST, host.clone());
                }
                if let Some(path) = path {
                    head.uri = self.modified_target(path, pattern)?.parse().map_err(|_| BAD)?;
                }
            }
            Filter::ForwardedPrefix(to) => {
                let prefix = self.forwarded_prefix(to, pattern).ok_or(BAD)?;
                head.headers.insert("x-forwarded-prefix", prefix);
            }
            Filter::SourceRanges(_)
            | Filter::HttpsRedirect { .. }
            | Filter::StrictTransport
            | Filter::AppRoot(_)
            | Filter::ResponseHeaders(_)
            | Filter::Mirror { .. }
            | Filter::BasicAuth(_)
            | Filter::ExternalAuth(_) => {}
        }
        Ok(None)
    }

    pub(crate) fn apply_to_response(&self, filter: &Filter, headers: &mut HeaderMap) {
        match filter {
            Filter::ResponseHeaders(modifier) => modifier.apply(headers),
            // With other ports than 80 and 443, a browser would try TLS at the port for HTTP.
            Filter::StrictTransport
                if self.remote.scheme == Scheme::Https
                    && self.has_tls
                    && self.https_port == 443 =>
            {
                let one_year = HeaderValue::from_static("max-age=31536000");
                headers.entry(header::STRICT_TRANSPORT_SECURITY).or_insert(one_year);
            }
            _ => {}
        }
    }

    fn forwarded_prefix(&self, template: &HeaderValue, pattern: &Pattern) -> Option<HeaderValue> {
        match template.to_str() {
            Ok(text) if text.contains('$') => {
                headers::value(&pattern.rewrite(self.target.path(), text)?)
            }
            _ => Some(template.clone()),
        }
    }

    fn modified_target(&self, to: &PathModifier, pattern: &Pattern) -> Result<String, StatusCode> {
        let path = match to {
            PathModifier::Full(path) if path.starts_with('/') => Some(path.clone()),
            PathModifier::Full(path) => Some(format!("/{path}")),
            PathModifier::Prefix(prefix) => pattern.replace_prefix(&self.target, prefix),
            PathModifier::Groups(to) => pattern.rewrite(self.target.path(), to),
        };
        Ok(with_query(path.ok_or(BAD)?, self.target.spelled().query()))
    }

    fn location(&self, to: &Redirect, pattern: &Pattern) -> Result<String, StatusCode> {
        let own_port = self.port.to_str().ok().and_then(|port| port.parse().ok());
        let port = to.port.or_else(|| to.scheme.map(Scheme::default_port)).or(own_port);
        let own_name = host_name(&self.host).ok_or(BAD)?;
        let target = match &to.path {
            Some(path) => self.modified_target(path, pattern)?,
            None => self.target.spelled().to_string(),
        };
        let scheme = to.scheme.unwrap_or(self.remote.scheme);
        Ok(url(scheme, to.hostname.as_deref().unwrap_or(&own_name), port.ok_or(BAD)?, &target))
    }
}

pub(crate) fn url(scheme: Scheme, host: &str, port: u16, target: &str) -> String {
    if port == scheme.default_port() {
        format!("{}://{host}{target}", scheme.name())
    } else {
        format!("{}://{host}:{port}{target}", scheme.name())
    }
}

fn redirect(status: StatusCode, location: &str) -> Result<Option<Reply>, StatusCode> {
    Ok(Some(with(plain(status), header::LOCATION, headers::value(location).ok_or(BAD)?)))
}

impl HeaderModifier {
    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in self.set.iter().filter(|(name, _)| is_end_to_end(name)) {
            headers.insert(name, value.clone());
        }
        for (name, value) in self.add.iter().filter(|(name, _)| is_end_to_end(name)) {
            headers.append(name, value.clone());
        }
        for name in self.remove.iter().filter(|name| is_end_to_end(name)) {
            headers.remove(name);
        }
    }
}
