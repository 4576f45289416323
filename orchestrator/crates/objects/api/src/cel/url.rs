//! URLs, whose parts are returned as they were written.
//!
//! The library normalizes as browsers do: it drops a default port and adds a path.

use std::sync::Arc;

use kube_cel::cel::objects::Opaque;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::functions::library;
use super::{Error, Outcome, Value};

const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Url(pub(super) String);

impl Opaque for Url {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.URL"
    }
}

pub(super) fn parse(text: &str) -> Outcome {
    library("url", false, &[text.into()])?;
    Ok(Value::Opaque(Arc::new(Url(text.to_owned()))))
}

impl Url {
    pub(super) fn get(&self, getter: &str) -> Outcome {
        let text = self.0.split(['?', '#']).next().unwrap_or("");
        let (scheme, rest) =
            text.split_once(':').filter(|_| !text.starts_with('/')).unwrap_or(("", text));
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", if rest.starts_with('/') { rest } else { "" }),
        };
        let host = authority.rsplit('@').next().unwrap_or("");
        let (name, port) =
            host.rsplit_once(':').filter(|_| !host.ends_with(']')).unwrap_or((host, ""));
        Ok(match getter {
            "getScheme" => scheme.to_ascii_lowercase().into(),
            "getHost" => host.into(),
            "getHostname" => name.trim_matches(['[', ']']).into(),
            "getPort" => port.into(),
            "getEscapedPath" => utf8_percent_encode(path, ESCAPED).to_string().into(),
            "getQuery" => {
                library(getter, true, &[library("url", false, &[self.0.as_str().into()])?])?
            }
            _ => return Err(Error::Overload),
        })
    }
}
