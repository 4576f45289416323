//! Cross-origin resource sharing, with the defaults of ingress-nginx. Pure.

use base::regex::Regex;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::annotations::Reader;
use super::budget::Allowance;

const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,\
                       Content-Type,Range,Authorization";

#[derive(Debug)]
pub(super) struct Cors {
    /// `None` allows all.
    origins: Option<Regex>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Cors {
    pub(super) fn read(
        read: &mut Reader<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self>, String> {
        if !read.flag("enable-cors", false)? {
            return Ok(None);
        }
        let mut headers = Vec::new();
        for (annotation, name, default) in [
            ("cors-allow-methods", header::ACCESS_CONTROL_ALLOW_METHODS, Some(METHODS)),
            ("cors-allow-headers", header::ACCESS_CONTROL_ALLOW_HEADERS, Some(HEADERS)),
            ("cors-expose-headers", header::ACCESS_CONTROL_EXPOSE_HEADERS, None),
            ("cors-max-age", header::ACCESS_CONTROL_MAX_AGE, Some("1728000")),
        ] {
            let value = read.value(annotation)?.or_else(|| default.map(HeaderValue::from_static));
            headers.extend(value.map(|value| (name, value)));
        }
        if read.flag("cors-allow-credentials", true)? {
            let yes = HeaderValue::from_static("true");
            headers.push((header::ACCESS_CONTROL_ALLOW_CREDENTIALS, yes));
        }
        let restricts = |list: &&str| list.split(',').all(|origin| origin.trim() != "*");
        let origins = read.text("cors-allow-origin").filter(restricts).map(|list| {
            let pattern =
                |origin: &str| regex::escape(origin.trim()).replacen(r"\*", "[a-z0-9-]+", 1);
            let patterns: Vec<_> = list.split(',').map(pattern).collect();
            allowance.spend(|| Regex::for_text(&format!("(?i)^(?:{})$", patterns.join("|"))))
        });
        let origins = origins.transpose().map_err(|why| format!("cors-allow-origin: {why}"))?;
        Ok(Some(Self { origins, headers }))
    }

    /// The origin to allow, if the request may have one.
    pub(super) fn origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        let Some(origins) = &self.origins else { return Some(HeaderValue::from_static("*")) };
        let origin = request.get(header::ORIGIN)?;
        origins.is_match(origin.to_str().ok()?).then(|| origin.clone())
    }

    pub(super) fn apply(&self, origin: Option<HeaderValue>, response: &mut HeaderMap) {
        if self.origins.is_some() {
            response.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        let Some(origin) = origin else { return };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        for (name, value) in &self.headers {
            response.insert(name, value.clone());
        }
    }
}
