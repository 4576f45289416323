//! Reads an object's surroundings with the user's own rights, so that its explanation reveals
//! nothing that the user may not read. Only the object itself must be readable.

mod gateway;
mod pod;
mod reader;
mod related;

use bytes::Bytes;
use http::Request;
use object_model::Object;
use pod_health::why::related::Subject;
use pod_health::why::{Crash, Explanation};

pub use self::pod::explain_pod;
use self::reader::Reader;
use crate::{Client, Resource, escape, with_query};

const CRASH_LINES: &str = "10";
const CRASH_BYTES_MAX: &str = "65536";
/// A longer line of a log is cut.
const LINE_CHARS_MAX: usize = 300;

/// Whether [`explain`] knows the objects of a resource.
pub fn has_explanation(resource: &Resource) -> bool {
    let api_version = resource.api_version();
    (api_version == "v1" && resource.kind == "Pod")
        || Subject::of(&api_version, &resource.kind).is_some()
}

/// Says why an object does not do its work, and goes on with the objects that hold it up.
#[tasks::boxed]
pub async fn explain(client: &Client, object: Object) -> Explanation {
    let mut parts = Vec::new();
    let mut waits = false;
    let mut pending = vec![object];
    while let Some(object) = pending.pop() {
        let subject = Subject::of(object.api_version(), object.kind());
        let explanation = match subject {
            Some(subject) => related::explain(client, subject, &object).await,
            None => pod::explain(client, &object).await,
        };
        // An Ingress or a route names all its Services and Gateways. Those that work need no words.
        let is_named = matches!(subject, Some(Subject::Service | Subject::Gateway));
        if is_named && !explanation.waits && !parts.is_empty() {
            continue;
        }
        waits |= explanation.waits;
        parts.push(explanation.text);
        for crash in &explanation.crashes {
            parts.extend(last_lines(client, &object, crash).await);
        }
        pending.extend(explanation.blockers.into_iter().rev());
    }
    Explanation { waits, text: parts.join("\n"), ..Explanation::default() }
}

/// `None` if the log is empty or cannot be read.
async fn last_lines(client: &Client, pod: &Object, crash: &Crash) -> Option<String> {
    let path = format!("pods/{}/log", escape(pod.name()));
    let query = [
        ("container", crash.container.as_str()),
        ("previous", if crash.previous { "true" } else { "" }),
        ("tailLines", CRASH_LINES),
        ("limitBytes", CRASH_BYTES_MAX),
    ];
    let path = with_query(&Reader::beside(client, pod).path("api/v1", &path), &query);
    let body = client.open(Request::get(path).body(Bytes::new()).ok()?).await.ok()?;
    let log = client.collect(body).await.ok().filter(|log| !log.is_empty())?;
    let mut text = format!("The last lines of container {}:\n", crash.container);
    for line in String::from_utf8_lossy(&log).lines() {
        text += &format!("  | {}\n", String::from_iter(line.chars().take(LINE_CHARS_MAX)));
    }
    Some(text)
}
