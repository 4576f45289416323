//! Reads the values of ingress-nginx's annotations, and notes those that nothing has read. Pure.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Marks the annotations of ingress controllers, Traefik's among them.
const ANY_CONTROLLER: &str = "ingress.kubernetes.io/";

/// Parts of the names of annotations that may restrict access.
const RESTRICTING: [&str; 7] =
    ["auth-", "snippet", "source-range", "middlewares", "tls.options", "modsecurity", "proxy-ssl-"];

/// The annotations that have not been read yet.
pub(crate) struct Reader<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Reader<'a> {
    pub(crate) fn new(annotations: &'a BTreeMap<String, String>) -> Self {
        let all = annotations.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        Self(all.filter(|(name, _)| name.contains(ANY_CONTROLLER)).collect())
    }

    pub(crate) fn unread(&self) -> Vec<String> {
        self.0.keys().map(ToString::to_string).collect()
    }

    /// The names of the annotations that may restrict access.
    pub(crate) fn guards(&self) -> Vec<String> {
        self.0.keys().filter(|name| restricts(name)).map(ToString::to_string).collect()
    }

    pub(crate) fn text(&mut self, name: &str) -> Option<&'a str> {
        self.0
            .remove(format!("{PREFIX}{name}").as_str())
            .map(str::trim)
            .filter(|value| !value.is_empty())
    }

    pub(crate) fn with<T>(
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

    pub(crate) fn value<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, String> {
        self.with(name, |text| text.parse().ok())
    }

    pub(crate) fn flag(&mut self, name: &str, default: bool) -> Result<bool, String> {
        Ok(self.with(name, boolean)?.unwrap_or(default))
    }

    pub(crate) fn seconds(&mut self, name: &str) -> Result<Option<Duration>, String> {
        let seconds: Option<u32> =
            self.with(name, |text| text.trim_end_matches('s').parse().ok())?;
        Ok(seconds
            .filter(|seconds| *seconds > 0)
            .map(|seconds| Duration::from_secs(seconds.into())))
    }
}

pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

/// Whether an annotation may restrict access.
fn restricts(name: &str) -> bool {
    RESTRICTING.iter().any(|part| name.contains(part))
}
