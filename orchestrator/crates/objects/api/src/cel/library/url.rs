//! URLs as Go's `net/url` reads them.
//!
//! `kube-cel` reads them as browsers do: it drops line breaks and default ports, and adds a path.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;

use kube_cel::cel::objects::{Key, Opaque};
use percent_encoding::{percent_decode_str, percent_encode_byte};

use super::{Called, failed};
use crate::cel::{Value, value};

/// What a part may have unescaped, beside letters and digits.
const USER_SIGNS: &[u8] = b"-._~!$&'()*+,;=:@%";
const HOST_SIGNS: &[u8] = b"-._~!$&'()*+,;=:[]<>\"%";
const PATH_SIGNS: &[u8] = b"-._~!$&'()*+,;=:@[]/%";
/// What stays unescaped in a path that has to be escaped anew.
const PLAIN_PATH_SIGNS: &[u8] = b"-._~$&+,;=:@/";
/// A query of more parameters counts as empty, as in Go.
const PARAMETERS_MAX: usize = 10_000;
const BAD_ESCAPE: &str = "invalid URL escape";

type Parsed<T> = Result<T, &'static str>;

#[derive(Debug, Default, PartialEq, Eq)]
struct Url {
    scheme: String,
    /// What follows the scheme unless it begins with a slash, as in `mailto:ann`.
    opaque: String,
    user: String,
    /// Unescaped, with the port.
    host: String,
    escaped_path: String,
    query: String,
    fragment: String,
}

impl Opaque for Url {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.URL"
    }
}

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    Ok(match (name, args) {
        ("isURL", [Value::String(text)]) => Some(Value::Bool(parse(text, true).is_ok())),
        ("url", [Value::String(text)]) => {
            let url = parse(text, true).and_then(|_| parse(text, false)).map_err(|why| {
                let what = "URL parse error during conversion from string";
                failed(format!("{what}: parse {text:?}: {why}"))
            })?;
            Some(Value::Opaque(Arc::new(url)))
        }
        (_, [receiver]) => value::downcast::<Url>(receiver).and_then(|url| url.get(name)),
        _ => None,
    })
}

/// Why a text is neither an absolute URL nor an absolute path.
pub(super) fn request_uri_error(text: &str) -> Option<String> {
    parse(text, true).err().map(|why| format!("parse {text:?}: {why}"))
}

/// The bytes that a getter of a URL may read beside those that it returns; 0 for any other value.
pub(in crate::cel) fn scanned_bytes(receiver: &Value) -> usize {
    value::downcast::<Url>(receiver).map_or(0, |url| url.host.len() + url.query.len())
}

/// The URI of a request has no fragment, and no host without a scheme.
fn parse(mut text: &str, is_request: bool) -> Parsed<Url> {
    if text.is_empty() {
        return Err("empty url");
    }
    if text.contains(|letter: char| letter.is_ascii_control()) {
        return Err("net/url: invalid control character in URL");
    }

    let mut url = Url::default();
    if !is_request && let Some((before, fragment)) = text.split_once('#') {
        url.fragment = unescape(fragment)?;
        text = before;
    }
    let (mut rest, query) = text.split_once('?').unwrap_or((text, ""));
    url.query = query.to_owned();

    if let Some((scheme, after)) = rest.split_once(':')
        && scheme.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && consists_of(scheme, b"+-.")
    {
        url.scheme = scheme.to_ascii_lowercase();
        rest = after;
    }
    if !rest.starts_with('/') && text != "*" {
        url.opaque = rest.to_owned();
        return if url.scheme.is_empty() { Err("invalid URI for request") } else { Ok(url) };
    }

    let is_only_path = url.scheme.is_empty() && (is_request || rest.starts_with("///"));
    if !is_only_path && let Some(after) = rest.strip_prefix("//") {
        let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        if !consists_of(user, USER_SIGNS) {
            return Err("net/url: invalid userinfo");
        }
        url.user = unescape(user)?;
        url.host = parse_host(&url.scheme, host)?;
        rest = path;
    }
    url.escaped_path = escape_path(rest)?;
    Ok(url)
}

fn parse_host(scheme: &str, host: &str) -> Parsed<String> {
    let after_name = match host.rfind('[') {
        Some(0) => {
            let (literal, after) = host[1..].rsplit_once(']').ok_or("missing ']' in host")?;
            let zoned = literal.split_once("%25").filter(|(_, zone)| !zone.is_empty());
            let address = zoned.map_or(literal, |(address, _)| address);
            address.parse::<Ipv6Addr>().map_err(|_| "invalid IP-literal")?;
            after
        }
        Some(_) => return Err("invalid IP-literal"),
        None => {
            // The URLs of databases list several hosts with their ports.
            let is_web = matches!(scheme, "http" | "https");
            let colon = if is_web { host.find(':') } else { host.rfind(':') };
            colon.map_or("", |colon| &host[colon..])
        }
    };
    if !(after_name.is_empty() || after_name.strip_prefix(':').is_some_and(is_port)) {
        return Err("invalid port after host");
    }

    if host.bytes().any(|byte| byte.is_ascii() && !is_allowed(byte, HOST_SIGNS)) {
        return Err("invalid character in host name");
    }
    // Of ASCII, a name may have only the percent sign escaped.
    let escapes_ascii = host.split('%').skip(1).any(|code| code < "8" && !code.starts_with("25"));
    if escapes_ascii && !host.starts_with('[') { Err(BAD_ESCAPE) } else { unescape(host) }
}

fn escape_path(path: &str) -> Parsed<String> {
    unescape(path)?;
    if consists_of(path, PATH_SIGNS) {
        return Ok(path.to_owned());
    }

    let mut escaped = String::new();
    for byte in percent_decode_str(path) {
        if is_allowed(byte, PLAIN_PATH_SIGNS) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(percent_encode_byte(byte));
        }
    }
    Ok(escaped)
}

fn unescape(text: &str) -> Parsed<String> {
    let has_code = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(has_code) {
        return Err(BAD_ESCAPE);
    }
    Ok(percent_decode_str(text).decode_utf8_lossy().into_owned())
}

fn consists_of(text: &str, signs: &[u8]) -> bool {
    text.bytes().all(|byte| is_allowed(byte, signs))
}

fn is_allowed(byte: u8, signs: &[u8]) -> bool {
    byte.is_ascii_alphanumeric() || signs.contains(&byte)
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Url {
    fn get(&self, getter: &str) -> Option<Value> {
        let host = self.host.as_str();
        let (name, port) =
            host.rsplit_once(':').filter(|(_, port)| is_port(port)).unwrap_or((host, ""));
        Some(Value::from(match getter {
            "getScheme" => self.scheme.as_str(),
            "getHost" => host,
            "getHostname" => {
                name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name)
            }
            "getPort" => port,
            "getEscapedPath" => self.escaped_path.as_str(),
            "getQuery" => return Some(self.parameters()),
            _ => return None,
        }))
    }

    /// The values of each parameter. Malformed parameters are left out.
    fn parameters(&self) -> Value {
        if self.query.split('&').count() > PARAMETERS_MAX {
            return value::map([]);
        }

        let query = self.query.replace('+', " ");
        let mut all = BTreeMap::<String, Vec<String>>::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let (name, text) = pair.split_once('=').unwrap_or((pair, ""));
            if let (Ok(name), Ok(text)) = (unescape(name), unescape(text)) {
                all.entry(name).or_default().push(text);
            }
        }
        value::map(all.into_iter().map(|(name, texts)| (Key::from(name), Value::from(texts))))
    }
}
