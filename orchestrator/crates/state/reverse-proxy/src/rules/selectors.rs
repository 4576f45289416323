//! What a rule decides by its client: admission by address, affinity, and canaries. Pure.

use std::net::IpAddr;
use std::sync::Arc;

use base::regex::Regex;
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;

use crate::message::headers::{self, cookie};
use crate::message::protocol::Scheme;
use crate::rules::budget::Allowance;
use crate::rules::reader::Reader;

/// The clients that are admitted.
#[derive(Debug, Clone)]
pub struct SourceRanges {
    allowed: Option<Arc<[IpNet]>>,
    denied: Option<Arc<[IpNet]>>,
}

impl SourceRanges {
    pub(crate) fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
        let whitelist = read.with("whitelist-source-range", ranges)?;
        let allowed = read.with("allowlist-source-range", ranges)?.or(whitelist);
        let denied = read.with("denylist-source-range", ranges)?;
        Ok((allowed.is_some() || denied.is_some()).then_some(Self { allowed, denied }))
    }

    pub(crate) fn admit(&self, client: IpAddr) -> bool {
        let lists = |ranges: &Arc<[IpNet]>| ranges.iter().any(|range| range.contains(&client));
        self.allowed.as_ref().is_none_or(lists) && !self.denied.as_ref().is_some_and(lists)
    }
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

/// The cookie that keeps a client at its endpoint.
#[derive(Debug, Clone)]
pub struct Affinity {
    pub(crate) name: String,
    pub(crate) path: Option<String>,
    pub(crate) attributes: String,
    pub(crate) secure: bool,
}

impl Affinity {
    pub(crate) fn read(read: &mut Reader<'_>) -> Result<Option<Self>, String> {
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
    pub(crate) fn cookie(&self, id: &str, scheme: Scheme) -> Option<HeaderValue> {
        let name = &self.name;
        let path = self.path.as_deref().unwrap_or("/");
        let secure = if self.secure || scheme == Scheme::Https { "; Secure" } else { "" };
        headers::value(&format!("{name}={id}; Path={path}{}{secure}; HttpOnly", self.attributes))
    }
}

/// Selects the requests that go to a canary backend.
#[derive(Debug, Default)]
pub struct Canary {
    header: Option<HeaderName>,
    pattern: Option<Regex>,
    cookie: Option<String>,
    weight: u32,
    total: u32,
}

impl Canary {
    pub(crate) fn read(
        read: &mut Reader<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self>, String> {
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
    pub(crate) fn takes(&self, headers: &HeaderMap, random: u32) -> bool {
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
