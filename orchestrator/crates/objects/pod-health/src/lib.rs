//! Why a pod is unwell. Pure.
//!
//! `rules` and `container` find the causes, from the pod and the [`Facts`] around it, and say how
//! serious each is. `messages` parses what the API carries only as text. The other modules put the
//! diagnosis into words:
//!
//! | module | for | says |
//! |---|---|---|
//! | [`why`] | `orchestrator why`, the dashboard's overview | every cause, each with a remedy |
//! | [`summary`] | `orchestrator status` | the main cause in one line, if it needs attention |
//! | [`card`] | the dashboard | the same in a sentence, with a hint and the log to read |

pub mod card;
pub mod conditions;
mod container;
mod facts;
mod messages;
pub mod network_policy;
mod rules;
pub mod summary;
mod volume;
pub mod why;

use jiff::Timestamp;
use object_model::{HasFamily as _, IpFamily, Ips, Object};
use serde_json::Value;

pub use self::facts::{Facts, Warnings, event_uid, last_seen};

/// The finalizer by which `rewind` keeps a pod stopped while it replaces the pod's claim.
pub const REWIND_FINALIZER: &str = "orchestrator.local/rewind";

/// The most items that a sentence lists.
const LISTED_MAX: usize = 5;

/// `a, b, c, d, e and 7 more`.
fn list(items: impl IntoIterator<Item = impl Into<String>>) -> String {
    let items: Vec<String> = items.into_iter().map(Into::into).collect();
    match items.len().saturating_sub(LISTED_MAX) {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..LISTED_MAX].join(", ")),
    }
}

fn containers(pod: &Object) -> impl Iterator<Item = &Value> {
    pod.items("/spec/initContainers").iter().chain(pod.items("/spec/containers"))
}

fn namespace(object: &Object) -> &str {
    object.namespace().unwrap_or_default()
}

fn pod_ips(pod: &Object) -> Option<Ips> {
    let listed = pod.items("/status/podIPs").iter().map(|entry| text(&entry["ip"]));
    Ips::first_of_each(pod.text("/status/podIP").into_iter().chain(listed).flat_map(str::parse))
}

/// The family of a pod's first address, to which probes go.
fn pod_family(pod: &Object) -> IpFamily {
    pod_ips(pod).map_or(IpFamily::V4, |addresses| addresses.primary().family())
}

/// The first of a Service's `ipFamilies`.
fn service_family(service: &Object) -> IpFamily {
    let first = service.items("/spec/ipFamilies").first();
    first.and_then(|name| IpFamily::from_name(text(name))).unwrap_or(IpFamily::V4)
}

fn phase(pod: &Object) -> &str {
    pod.text("/status/phase").unwrap_or("Pending")
}

fn has_ended(pod: &Object) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether a pod's condition `Ready` is true.
pub fn is_ready(pod: &Object) -> bool {
    pod.condition("Ready").is_some_and(|ready| ready["status"] == "True")
}

fn field<'a>(object: &'a Object, pointer: &str) -> &'a str {
    object.text(pointer).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn time(value: &Value) -> Option<Timestamp> {
    object_model::time::parse(value.as_str()?)
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
