//! The annotations of ingress-nginx, read into options. Pure.
//!
//! An invalid annotation is an error, and so is an unsupported annotation that restricts access:
//! the Ingress then answers 503 instead of admitting everybody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode};

use crate::message::headers;
use crate::message::protocol::Protocol;
use crate::rules::auth_server::ExternalAuth;
use crate::rules::budget::Allowance;
use crate::rules::cors::Cors;
use crate::rules::model::Buffering;
use crate::rules::reader::{Reader, boolean};
use crate::rules::selectors::{Affinity, Canary, SourceRanges};

/// How the requests of one Ingress are handled.
#[derive(Debug, Default)]
pub struct Options {
    regex: bool,
    /// It has annotations that may restrict access.
    pub(crate) is_guarded: bool,
    pub(crate) rewrite: Option<String>,
    pub(crate) app_root: Option<HeaderValue>,
    pub(crate) redirect: Option<(StatusCode, HeaderValue)>,
    pub(crate) ssl_redirect: bool,
    pub(crate) force_ssl_redirect: bool,
    pub(crate) hsts: bool,
    pub(crate) buffering: Buffering,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) body_bytes_max: Option<u64>,
    pub(crate) connect_timeout: Duration,
    /// For how long an exchange may make no progress in either direction.
    pub(crate) timeout: Duration,
    pub(crate) upstream_host: Option<HeaderValue>,
    pub(crate) forwarded_prefix: Option<HeaderValue>,
    pub(crate) source_ranges: Option<SourceRanges>,
    pub auth: Option<Auth>,
    pub(crate) external_auth: Option<Arc<ExternalAuth>>,
    /// `None` leaves it to `Config::logs_by_default`.
    pub(crate) is_logged: Option<bool>,
    pub(crate) cors: Option<Arc<Cors>>,
    pub(crate) affinity: Option<Affinity>,
    pub(crate) canary: Option<Arc<Canary>>,
    /// Annotations that have no effect.
    pub ignored: Vec<String>,
}

/// Basic authentication.
#[derive(Debug)]
pub struct Auth {
    pub secret: String,
    /// The Secret has a key for each user, instead of one htpasswd file.
    pub map: bool,
    pub(crate) challenge: HeaderValue,
}

impl Options {
    /// Whether a path is a regular expression: by `use-regex`, or because it is rewritten.
    pub(crate) fn is_regex(&self, path: &str) -> bool {
        self.regex || self.rewrite.as_ref().is_some_and(|to| to != path)
    }

    /// In ingress-nginx, `use-regex` of one Ingress applies to all of its host. A guarded path that
    /// relies on this must not be taken only literally: it would guard nothing.
    pub(crate) fn may_be_regex(&self, path: &str) -> bool {
        // In PCRE, a brace that begins no count is plain text, as in `/users/{id}`.
        let has_count = path.split('{').skip(1).any(|rest| rest.starts_with(char::is_numeric));
        self.is_guarded
            && (has_count || path.contains(['*', '+', '?', '(', '[', '|', '^', '$', '\\']))
    }

    pub(crate) fn parse(
        annotations: &BTreeMap<String, String>,
        allowance: &mut Allowance,
    ) -> Result<Self, String> {
        let read = &mut Reader::new(annotations);
        let rewrite = read.with("rewrite-target", rewrite_target)?;
        let timeout = read.seconds("proxy-read-timeout")?.unwrap_or(Duration::from_secs(60));
        let connect_timeout = read.seconds("proxy-connect-timeout")?;
        let ssl_redirect = read.flag("ssl-redirect", true)?;
        let force_ssl_redirect = read.flag("force-ssl-redirect", false)?;
        let guards = read.guards();
        let mut options = Self {
            is_guarded: !guards.is_empty(),
            regex: read.flag("use-regex", false)?,
            rewrite,
            app_root: read.with("app-root", headers::value)?,
            redirect: redirect(read)?,
            ssl_redirect,
            force_ssl_redirect,
            hsts: read.text("hsts").and_then(boolean).unwrap_or(ssl_redirect || force_ssl_redirect),
            buffering: read
                .text("proxy-request-buffering")
                .and_then(buffering)
                .unwrap_or(Buffering::Always),
            protocol: read.with("backend-protocol", Protocol::parse)?,
            body_bytes_max: read.with("proxy-body-size", size)?.filter(|bytes| *bytes > 0),
            connect_timeout: connect_timeout.unwrap_or(Duration::from_secs(5)),
            timeout: timeout.max(read.seconds("proxy-send-timeout")?.unwrap_or_default()),
            upstream_host: read.with("upstream-vhost", headers::value)?,
            forwarded_prefix: read.with("x-forwarded-prefix", headers::value)?,
            source_ranges: SourceRanges::read(read)?,
            auth: Auth::read(read)?,
            external_auth: ExternalAuth::read(read)?.map(Arc::new),
            is_logged: read.with("enable-access-log", boolean)?,
            cors: Cors::read(read, allowance)?.map(Arc::new),
            affinity: Affinity::read(read)?,
            canary: Canary::read(read, allowance)?.map(Arc::new),
            ignored: read.unread(),
        };

        if let Some(name) = read.guards().first() {
            return Err(format!("annotation {name} is not supported"));
        }
        // A canary is behind the guards of its main Ingress, and its own have no effect.
        if options.canary.is_some() {
            options.ignored.extend(guards);
        } else {
            let empty = guards.into_iter().filter(|name| annotations[name].trim().is_empty());
            options.ignored.extend(empty);
        }
        Ok(options)
    }

    /// Parses only the options that decide which requests an Ingress matches.
    pub(crate) fn matching_only(annotations: &BTreeMap<String, String>) -> Self {
        let read = &mut Reader::new(annotations);
        let regex = read.flag("use-regex", false) != Ok(false);
        let regex = regex || read.text("rewrite-target").is_some();
        let is_guarded = !read.guards().is_empty();

        // A canary claims no path, so a guarded Ingress does not become one by an invalid value.
        let is_canary = read.flag("canary", false).unwrap_or(!is_guarded);
        Self { regex, is_guarded, canary: is_canary.then(Arc::default), ..Self::default() }
    }
}

/// Of nginx's variables only the groups `$1` to `$9` exist here.
fn rewrite_target(text: &str) -> Option<String> {
    let is_group = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    (text.starts_with(['/', '$']) && text.split('$').skip(1).all(is_group)).then(|| text.to_owned())
}

fn redirect(read: &mut Reader<'_>) -> Result<Option<(StatusCode, HeaderValue)>, String> {
    let code = read.value("permanent-redirect-code")?.filter(StatusCode::is_redirection);
    let code = code.unwrap_or(StatusCode::MOVED_PERMANENTLY);
    let permanent = read.with("permanent-redirect", headers::value)?.map(|to| (code, to));
    Ok(read
        .with("temporal-redirect", headers::value)?
        .map(|to| (StatusCode::FOUND, to))
        .or(permanent))
}

fn size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = text[digits.len()..].to_ascii_lowercase();
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit)?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

fn buffering(text: &str) -> Option<Buffering> {
    let is_off = text.eq_ignore_ascii_case("off") || boolean(text) == Some(false);
    is_off.then_some(Buffering::Never)
}

impl Auth {
    fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
        if read.with("auth-type", |text| (text == "basic").then_some(()))?.is_none() {
            return Ok(None);
        }
        let secret = read.text("auth-secret").ok_or("annotation auth-secret is missing")?;
        let challenge = format!("Basic realm={:?}", read.text("auth-realm").unwrap_or_default());
        Ok(Some(Self {
            secret: secret.to_owned(),
            map: read.text("auth-secret-type") == Some("auth-map"),
            challenge: headers::value(&challenge).ok_or("annotation auth-realm is invalid")?,
        }))
    }
}
