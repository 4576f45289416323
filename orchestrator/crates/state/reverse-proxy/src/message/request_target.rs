//! The path and query of a request, decided once. Pure.
//!
//! Routing, filters, redirects, the authentication server, the backend and the log all read the
//! same [`RequestTarget`]. What the client has sent is not kept beside it.
//!
//! | the client sends | rules match | other servers get |
//! |---|---|---|
//! | `/a//%62%2Fc` | `/a/b/c` | `/a//%62%2Fc`: applications give meaning to such spellings |
//! | `/public/..%2Fadmin` | `/admin` | `/admin`: servers differ in how they resolve `..` |

use std::borrow::Cow;

use http::Uri;
use http::uri::PathAndQuery;

use crate::message::normalized::{self, Normalized};

#[derive(Clone)]
pub(crate) struct RequestTarget {
    /// It has no `..` in any spelling.
    spelled: PathAndQuery,
    /// The normalized path, if that differs from the spelled one.
    normalized: Option<Vec<u8>>,
}

impl RequestTarget {
    /// `None` if it has no path, or one that is malformed or leaves the root.
    pub(crate) fn decide(uri: &Uri) -> Option<Self> {
        let sent = uri.path_and_query()?;
        let path = Normalized::new(sent.path())?;
        let spelled = if path.has_dot_dot {
            with_query(normalized::encode(&path.bytes), sent.query()).parse().ok()?
        } else if sent.as_str().starts_with('/') {
            sent.clone()
        } else {
            with_query("/".to_owned(), sent.query()).parse().ok()?
        };
        let normalized = match path.bytes {
            Cow::Owned(bytes) => Some(bytes),
            Cow::Borrowed(_) => None,
        };
        Some(Self { spelled, normalized })
    }

    /// The path that rules match: decoded, without empty and dot segments.
    pub(crate) fn path(&self) -> &[u8] {
        self.normalized.as_deref().unwrap_or_else(|| self.spelled.path().as_bytes())
    }

    /// The path and query that other servers get.
    pub(crate) fn spelled(&self) -> &PathAndQuery {
        &self.spelled
    }

    pub(crate) fn to_uri(&self) -> Uri {
        self.spelled.clone().into()
    }

    /// The same target, spelled as rules match it.
    pub(crate) fn into_canonical(mut self) -> Option<Self> {
        if let Some(path) = &self.normalized {
            self.spelled =
                with_query(normalized::encode(path), self.spelled.query()).parse().ok()?;
        }
        Some(self)
    }
}

pub(crate) fn with_query(mut path: String, query: Option<&str>) -> String {
    if let Some(query) = query {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(query);
    }
    path
}
