//! The objects at one path of any Kubernetes, as the source of a reflector.
//!
//! A watch that ends in order is resumed. After any failure the objects are listed again, because
//! the server may have come back with older data.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use tokio::time::timeout;

use crate::connection::{Body, RESPONSE_BYTES_MAX, other};
use crate::{Api, Error, embedded};
use api::{Object, Status};
use component_client::{Lines, LinesError};
use controller_runtime::backend::{Failure, Reply, Sink};
use controller_runtime::projection::{Observed, Projection};
use controller_runtime::reflector::{ListWatch, Recovery};
use user_client::{JSON, with_query};

const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The server ends a watch after this time. One that is silent for longer has lost its connection.
const WATCH_SECONDS: u64 = 300;
/// Another cluster's versions need be no numbers, and may go back, so the revision never moves.
const REVISION: i64 = 1;

impl Api {
    /// Keeps what `project` returns of each object at `path`, which may have selectors.
    pub(crate) fn project<T: PartialEq + Send + Sync + 'static>(
        &self,
        path: String,
        project: impl Fn(Object) -> Option<T> + Send + Sync + 'static,
    ) -> Projection<T> {
        let api = self.clone();
        Projection::new(move || Collection::new(&api, &path), Arc::new(project))
    }
}

pub(crate) struct Collection {
    api: Api,
    path: String,
    /// The `resourceVersion` of the last list or event.
    version: String,
    watch: Option<Lines<Body>>,
}

impl Collection {
    pub(crate) fn new(api: &Api, path: &str) -> Self {
        Self { api: api.clone(), path: path.to_owned(), version: String::new(), watch: None }
    }

    async fn next_event(&mut self, sink: Sink<'_, Observed>) -> Result<Option<i64>, Error> {
        let watch = match &mut self.watch {
            Some(watch) => watch,
            none => none.insert(open_watch(&self.api, &self.path, &self.version).await?),
        };
        let silence = Duration::from_secs(WATCH_SECONDS + 10);
        let (change, object) = match timeout(silence, watch.next()).await.map_err(other)? {
            Ok(Some(line)) => parse_event(&line)?,
            Ok(None) => {
                self.watch = None;
                return Ok(None);
            }
            Err(LinesError::TooLong) => return Err(other("a watch event is too large")),
            Err(LinesError::Broken(error)) => return Err(error),
        };
        object.text("/metadata/resourceVersion").unwrap_or_default().clone_into(&mut self.version);
        match change.as_str() {
            "ADDED" | "MODIFIED" => sink((object.key(), Some(object))),
            "DELETED" => sink((object.key(), None)),
            "BOOKMARK" => {}
            _ => return Err(Error::Status(Box::new(object.into_value()))),
        }
        Ok(Some(REVISION))
    }
}

impl ListWatch for Collection {
    type Item = Observed;
    // A server that lists and cannot watch must not be asked for one list after another.
    const STABLE_AFTER: Duration = Duration::from_secs(30);

    fn list<'a>(&'a mut self, sink: Sink<'a, Observed>) -> Reply<'a, i64, Failure> {
        Box::pin(async move {
            let mut put = |object: Object| sink((object.key(), Some(object)));
            self.version = self.api.list_each(&self.path, &mut put).await.map_err(failure)?;
            Ok(REVISION)
        })
    }

    fn watch<'a>(
        &'a mut self,
        _: i64,
        sink: Sink<'a, Observed>,
    ) -> Reply<'a, Option<i64>, Failure> {
        Box::pin(async move { self.next_event(sink).await.map_err(failure) })
    }

    fn failed(&mut self, error: &Status, last_pause: Duration) -> Recovery {
        self.watch = None;
        // Once for each outage that lasts.
        if (PAUSE_MAX / 2..PAUSE_MAX).contains(&last_pause) {
            logging::warn!(path = self.path, error = %error.message, "cannot list and watch");
        }
        Recovery { lists_again: true, pause_max: PAUSE_MAX }
    }
}

async fn open_watch(api: &Api, path: &str, version: &str) -> Result<Lines<Body>, Error> {
    let query = [
        ("watch", "true"),
        ("allowWatchBookmarks", "true"),
        ("timeoutSeconds", &WATCH_SECONDS.to_string()),
        ("resourceVersion", version),
    ];
    let body = api.open(Method::GET, &with_query(path, &query), JSON, None).await?;
    Ok(Lines::new(body, RESPONSE_BYTES_MAX))
}

/// All failures are dealt with alike, so only the text is kept.
fn failure(error: impl ToString) -> Failure {
    Status::unavailable(error.to_string()).into()
}

/// The type and the object of a watch event.
fn parse_event(line: &[u8]) -> Result<(String, Object), Error> {
    let change = serde_json::from_slice(embedded::field(line, "type")?).map_err(other)?;
    Ok((change, embedded::object(embedded::field(line, "object")?)?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_may_hold_the_deepest_object() {
        let deep = (0..127).fold(json!(1), |inner, _| json!({"a": inner}));
        let line = format!("{}\n", json!({"type": "ADDED", "object": deep}));
        let (change, object) = parse_event(line.as_bytes()).unwrap();
        assert_eq!((change.as_str(), object.into_value()), ("ADDED", deep));
    }
}
