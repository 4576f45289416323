//! When the cause of a slice's change happened. The slice says so in an annotation, from which each
//! proxy measures how long the change took to reach its node.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use super::Action;
use client::view::{EndpointSlice, Pod, Service};

/// The Service's creation for its first slices, and else the earliest change of readiness among the
/// pods that the write is about. `None` for other causes, of which no object has the time.
pub(super) fn time(
    action: &Action,
    service: &Service,
    pods: &[Arc<Pod>],
    slices: &[Arc<EndpointSlice>],
) -> Option<Timestamp> {
    match action {
        Action::Create(_) if slices.is_empty() => service.meta.created,
        Action::Change(slice, content) => {
            let mut changed: BTreeSet<_> = content.endpoints.iter().map(state).collect();
            slice.endpoints.iter().for_each(|old| _ = changed.remove(&state(old)));
            let pods =
                pods.iter().filter(|pod| changed.contains(&(&*pod.meta.uid, pod.is_ready())));
            pods.filter_map(|pod| pod.condition("Ready")?.transition).min()
        }
        Action::Create(_) | Action::Delete(_) => None,
    }
}

/// The UID of an endpoint's pod, and whether that is ready.
fn state(endpoint: &Value) -> (&str, bool) {
    let uid = endpoint["targetRef"]["uid"].as_str().unwrap_or_default();
    (uid, endpoint["conditions"]["serving"] == true)
}
