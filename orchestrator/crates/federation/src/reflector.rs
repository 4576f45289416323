//! List and watch, for objects of any kind.
//!
//! A watch that ends in order is resumed. After any failure the objects are listed again, because
//! the server may have come back with older data.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use http_body_util::BodyExt as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::{RESPONSE_BYTES_MAX, other};
use crate::{Api, Error, embedded};
use api::{Key, Object};
use user_client::{JSON, with_query};

const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// The server ends a watch after this time. One that is silent for longer has lost its connection.
const WATCH_SECONDS: u64 = 300;

/// Receives what a reflector sees.
pub(crate) trait Sink: Sync {
    fn put(&self, object: Object);
    fn remove(&self, key: &Key);
    /// A list has ended, and there are no objects but these.
    fn listed(&self, keys: &BTreeSet<Key>);
}

/// Follows the objects at `path` until it is dropped.
#[tasks::boxed]
pub(crate) async fn run(api: &Api, path: &str, sink: &dyn Sink) {
    let mut pause = RETRY_MIN;
    loop {
        let began = Instant::now();
        let Err(error) = follow(api, path, sink).await;
        if began.elapsed() > RETRY_MAX * 10 {
            pause = RETRY_MIN;
        }
        // Once for each outage that lasts.
        if pause < RETRY_MAX && pause * 2 >= RETRY_MAX {
            logging::warn!(path, %error, "cannot list and watch");
        }
        sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

async fn follow(api: &Api, path: &str, sink: &dyn Sink) -> Result<std::convert::Infallible, Error> {
    let mut keys = BTreeSet::new();
    let mut put = |object: Object| {
        keys.insert(object.key());
        sink.put(object);
    };
    let mut version = api.list_each(path, &mut put).await?;
    sink.listed(&keys);
    drop(keys);
    loop {
        let earliest = Instant::now() + RETRY_MIN;
        watch(api, path, sink, &mut version).await?;
        sleep_until(earliest).await;
    }
}

async fn watch(api: &Api, path: &str, sink: &dyn Sink, version: &mut String) -> Result<(), Error> {
    let query = [
        ("watch", "true"),
        ("allowWatchBookmarks", "true"),
        ("timeoutSeconds", &WATCH_SECONDS.to_string()),
        ("resourceVersion", version),
    ];
    let mut body = api.open(Method::GET, &with_query(path, &query), JSON, None).await?;
    let (mut line, silence) = (Vec::new(), Duration::from_secs(WATCH_SECONDS + 10));
    while let Some(frame) = timeout(silence, body.frame()).await.map_err(other)? {
        for part in frame?.into_data().unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.ends_with(b"\n") {
                *version = deliver(&std::mem::take(&mut line), sink)?;
            }
        }
        if line.len() > RESPONSE_BYTES_MAX {
            return Err(other("a watch event is too large"));
        }
    }
    Ok(())
}

/// Passes on one watch event, and returns its `resourceVersion`.
fn deliver(line: &[u8], sink: &dyn Sink) -> Result<String, Error> {
    let (change, object) = parse_event(line)?;
    let version = object.text("/metadata/resourceVersion").unwrap_or_default().to_owned();
    match change.as_str() {
        "ADDED" | "MODIFIED" => sink.put(object),
        "DELETED" => sink.remove(&object.key()),
        "BOOKMARK" => {}
        _ => return Err(Error::Status(Box::new(object.into_value()))),
    }
    Ok(version)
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
