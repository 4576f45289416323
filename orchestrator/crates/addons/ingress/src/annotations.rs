//! The annotations of ingress-nginx, read into options. Pure.
//!
//! An invalid annotation is an error, and so is an unsupported annotation that restricts access:
//! the Ingress then answers 503 instead of admitting everybody.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use base::regex::Regex;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use ipnet::IpNet;

use super::budget::Allowance;
use super::cors::Cors;
use super::external_auth::ExternalAuth;
use super::headers::cookie;
use super::model::Buffering;
use super::server::Scheme;
use super::upstream::Protocol;

const PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// Marks the annotations of ingress controllers, Traefik's among them.
const ANY_CONTROLLER: &str = "ingress.kubernetes.io/";
/// Parts of the names of annotations that may restrict access.
const RESTRICTING: [&str; 7] =
    ["auth-", "snippet", "source-range", "middlewares", "tls.options", "modsecurity", "proxy-ssl-"];

/// How the requests of one Ingress are handled.
#[derive(Debug, Default)]
pub(super) struct Options {
    regex: bool,
    /// It has annotations that may restrict access.
    pub(super) is_guarded: bool,
    pub(super) rewrite: Option<String>,
    pub(super) app_root: Option<HeaderValue>,
    pub(super) redirect: Option<(StatusCode, HeaderValue)>,
    pub(super) ssl_redirect: bool,
    pub(super) force_ssl_redirect: bool,
    pub(super) hsts: bool,
    pub(super) buffering: Buffering,
    pub(super) protocol: Option<Protocol>,
    pub(super) body_bytes_max: Option<u64>,
    pub(super) connect_timeout: Duration,
    /// For how long an exchange may make no progress in either direction.
    pub(super) timeout: Duration,
    pub(super) upstream_host: Option<HeaderValue>,
    pub(super) forwarded_prefix: Option<HeaderValue>,
    pub(super) source_ranges: Option<SourceRanges>,
    pub(super) auth: Option<Auth>,
    pub(super) external_auth: Option<Arc<ExternalAuth>>,
    /// `None` leaves it to `Config::logs_by_default`.
    pub(super) is_logged: Option<bool>,
    pub(super) cors: Option<Arc<Cors>>,
    pub(super) affinity: Option<Affinity>,
    pub(super) canary: Option<Arc<Canary>>,
    /// Annotations that have no effect.
    pub(super) ignored: Vec<String>,
}

/// The clients that are admitted.
#[derive(Debug, Clone)]
pub(crate) struct SourceRanges {
    allowed: Option<Arc<[IpNet]>>,
    denied: Option<Arc<[IpNet]>>,
}

/// Basic authentication.
#[derive(Debug)]
pub(super) struct Auth {
    pub(super) secret: String,
    /// The Secret has a key for each user, instead of one htpasswd file.
    pub(super) map: bool,
    pub(super) challenge: HeaderValue,
}

/// The cookie that keeps a client at its endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Affinity {
    pub(super) name: String,
    pub(super) path: Option<String>,
    pub(super) attributes: String,
    pub(super) secure: bool,
}

/// Selects the requests that go to a canary backend.
#[derive(Debug, Default)]
pub(super) struct Canary {
    header: Option<HeaderName>,
    pattern: Option<Regex>,
    cookie: Option<String>,
    weight: u32,
    total: u32,
}

/// The annotations that have not been read yet.
pub(super) struct Reader<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Reader<'a> {
    fn new(annotations: &'a BTreeMap<String, String>) -> Self {
        let all = annotations.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        Self(all.filter(|(name, _)| name.contains(ANY_CONTROLLER)).collect())
    }

    /// The names of the annotations that may restrict access.
    fn guards(&self) -> Vec<String> {
        self.0.keys().filter(|name| restricts(name)).map(ToString::to_string).collect()
    }

    pub(super) fn text(&mut self, name: &str) -> Option<&'a str> {
        self.0
            .remove(format!("{PREFIX}{name}").as_str())
            .map(str::trim)
            .filter(|value| !value.is_empty())
    }

    pub(super) fn with<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let invalid = |text: &str| {
            // A URL may hold a password or a token, and the message becomes an event.
            if text.contains("://") {
                format!("annotation {PREFIX}{name} has a URL that is invalid or not supported")
            } else {
                format!("annotation {PREFIX}{name} cannot be {text:?}")
            }
        };
        self.text(name).map(|text| parse(text).ok_or_else(|| invalid(text))).transpose()
    }

    pub(super) fn value<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, String> {
        self.with(name, |text| text.parse().ok())
    }

    pub(super) fn flag(&mut self, name: &str, default: bool) -> Result<bool, String> {
        Ok(self.with(name, boolean)?.unwrap_or(default))
    }

    fn seconds(&mut self, name: &str) -> Result<Option<Duration>, String> {
        let seconds: Option<u32> =
            self.with(name, |text| text.trim_end_matches('s').parse().ok())?;
        Ok(seconds
            .filter(|seconds| *seconds > 0)
            .map(|seconds| Duration::from_secs(seconds.into())))
    }
}

impl Options {
    /// Whether a path is a regular expression: by `use-regex`, or because it is rewritten.
    pub(super) fn is_regex(&self, path: &str) -> bool {
        self.regex || self.rewrite.as_ref().is_some_and(|to| to != path)
    }

    /// In ingress-nginx, `use-regex` of one Ingress applies to all of its host. A guarded path that
    /// relies on this must not be taken only literally: it would guard nothing.
    pub(super) fn may_be_regex(&self, path: &str) -> bool {
        // In PCRE, a brace that begins no count is plain text, as in `/users/{id}`.
        let has_count = path.split('{').skip(1).any(|rest| rest.starts_with(char::is_numeric));
        self.is_guarded
            && (has_count || path.contains(['*', '+', '?', '(', '[', '|', '^', '$', '\\']))
    }

    pub(super) fn parse(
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
            app_root: read.value("app-root")?,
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
            upstream_host: read.value("upstream-vhost")?,
            forwarded_prefix: read.value("x-forwarded-prefix")?,
            source_ranges: SourceRanges::read(read)?,
            auth: Auth::read(read)?,
            external_auth: ExternalAuth::read(read)?.map(Arc::new),
            is_logged: read.with("enable-access-log", boolean)?,
            cors: Cors::read(read, allowance)?.map(Arc::new),
            affinity: Affinity::read(read)?,
            canary: Canary::read(read, allowance)?.map(Arc::new),
            ignored: read.0.keys().map(ToString::to_string).collect(),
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
    pub(super) fn matching_only(annotations: &BTreeMap<String, String>) -> Self {
        let read = &mut Reader::new(annotations);
        let regex = read.flag("use-regex", false) != Ok(false);
        let regex = regex || read.text("rewrite-target").is_some();
        let is_guarded = !read.guards().is_empty();

        // A canary claims no path, so a guarded Ingress does not become one by an invalid value.
        let is_canary = read.flag("canary", false).unwrap_or(!is_guarded);
        Self { regex, is_guarded, canary: is_canary.then(Arc::default), ..Self::default() }
    }
}

impl SourceRanges {
    fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
        let whitelist = read.with("whitelist-source-range", ranges)?;
        let allowed = read.with("allowlist-source-range", ranges)?.or(whitelist);
        let denied = read.with("denylist-source-range", ranges)?;
        Ok((allowed.is_some() || denied.is_some()).then_some(Self { allowed, denied }))
    }

    pub(super) fn admit(&self, client: IpAddr) -> bool {
        let lists = |ranges: &Arc<[IpNet]>| ranges.iter().any(|range| range.contains(&client));
        self.allowed.as_ref().is_none_or(lists) && !self.denied.as_ref().is_some_and(lists)
    }
}

fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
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
    let permanent = read.value("permanent-redirect")?.map(|to| (code, to));
    Ok(read.value("temporal-redirect")?.map(|to| (StatusCode::FOUND, to)).or(permanent))
}

fn size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = text[digits.len()..].to_ascii_lowercase();
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit)?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

/// The ranges and addresses of a list.
fn ranges(text: &str) -> Option<Arc<[IpNet]>> {
    let range = |item: &str| match item.split_once('/') {
        Some((address, bits)) => {
            IpNet::new(address.trim().parse().ok()?, bits.trim().parse().ok()?).ok()
        }
        None => item.trim().parse::<IpAddr>().ok().map(IpNet::from),
    };
    text.split(',').map(range).collect()
}

fn buffering(text: &str) -> Option<Buffering> {
    let is_off = text.eq_ignore_ascii_case("off") || boolean(text) == Some(false);
    is_off.then_some(Buffering::Never)
}

/// Whether an annotation may restrict access.
fn restricts(name: &str) -> bool {
    RESTRICTING.iter().any(|part| name.contains(part))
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
            challenge: challenge.parse().map_err(|_| "annotation auth-realm is invalid")?,
        }))
    }
}

impl Affinity {
    fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
        if read.with("affinity", |text| (text == "cookie").then_some(()))?.is_none() {
            return Ok(None);
        }
        let expires = read.text("session-cookie-expires");
        let attributes = [
            ("Max-Age", read.text("session-cookie-max-age").or(expires)),
            ("Domain", read.text("session-cookie-domain")),
            ("SameSite", read.text("session-cookie-samesite")),
        ];
        let attribute = |(name, value): (&str, Option<&str>)| Some(format!("; {name}={}", value?));
        Ok(Some(Self {
            name: read.text("session-cookie-name").unwrap_or("INGRESSCOOKIE").to_owned(),
            path: read.value("session-cookie-path")?,
            attributes: attributes.into_iter().filter_map(attribute).collect(),
            secure: read.flag("session-cookie-secure", false)?,
        }))
    }

    /// The value of `Set-Cookie` for an endpoint.
    pub(super) fn cookie(&self, id: &str, scheme: Scheme) -> Option<HeaderValue> {
        let name = &self.name;
        let path = self.path.as_deref().unwrap_or("/");
        let secure = if self.secure || scheme == Scheme::Https { "; Secure" } else { "" };
        format!("{name}={id}; Path={path}{}{secure}; HttpOnly", self.attributes).parse().ok()
    }
}

impl Canary {
    fn read(read: &mut Reader<'_>, allowance: &mut Allowance) -> Result<Option<Self>, String> {
        if !read.flag("canary", false)? {
            return Ok(None);
        }
        let mut compile = |text: &str| allowance.spend(|| Regex::for_text(text)).ok();
        let pattern = read.with("canary-by-header-pattern", &mut compile)?;
        let exactly = |text| compile(&format!("^{}$", regex::escape(text)));
        Ok(Some(Self {
            header: read.value("canary-by-header")?,
            pattern: read.with("canary-by-header-value", exactly)?.or(pattern),
            cookie: read.value("canary-by-cookie")?,
            weight: read.value("canary-weight")?.unwrap_or(0),
            total: read.value::<u32>("canary-weight-total")?.unwrap_or(0),
        }))
    }

    /// The header decides, then the cookie, then the weight.
    pub(super) fn takes(&self, headers: &HeaderMap, random: u32) -> bool {
        let forced = |text: &str| ["always", "never"].contains(&text).then_some(text == "always");
        let header = self.header.as_ref().and_then(|name| headers.get(name)?.to_str().ok());
        let by_header = header.and_then(|value| match &self.pattern {
            Some(pattern) => pattern.is_match(value).then_some(true),
            None => forced(value),
        });
        let by_cookie = || forced(cookie(headers, self.cookie.as_ref()?)?);
        by_header.or_else(by_cookie).unwrap_or_else(|| random % self.total.max(100) < self.weight)
    }
}
