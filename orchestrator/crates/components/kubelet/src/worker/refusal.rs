//! Why a pod cannot run on this node: rejection by admission fails it, unsupported fields keep it
//! Pending.

use serde_json::Value;

use super::ManagedPod;
use crate::admission::Rejection;
use crate::pod::status::refused;
use pod_spec::support::unsupported;

/// How a pod that cannot run is reported.
pub(super) struct Refusal {
    pub(super) status: Value,
    /// The reason and the message of the event.
    pub(super) rejection: Rejection,
    /// The pod's RuntimeClass could not be read, so the answer may change.
    pub(super) is_transient: bool,
}

/// The refusal of a pod, unless it can run. `written` is its present status.
pub(super) async fn check(pod: &ManagedPod, written: &Value) -> Option<Refusal> {
    let rejection = pod.latest_update().rejection;
    let spec = pod.object().get("/spec").unwrap_or(&Value::Null);
    let mut unknown = unsupported(spec, pod.shared().node.selinux);
    let handler = pod.runtime_handler().await;
    unknown.extend(match &handler {
        Ok(handler) => pod.shared().runtime.unsupported(pod.spec(), handler.as_deref()),
        Err(status) => vec![status.message.clone()],
    });

    let (phase, prefix, rejection) = if let Some(rejection) = rejection {
        ("Failed", "Pod was rejected: ", rejection)
    } else if unknown.is_empty() {
        return None;
    } else {
        let message = format!("this node does not honour yet: {}", unknown.join(", "));
        ("Pending", "", Rejection { reason: "UnsupportedFields".to_owned(), message })
    };

    let message = format!("{prefix}{}", rejection.message);
    let generation = pod.object().generation();
    Some(Refusal {
        status: refused(written, phase, &rejection.reason, &message, generation),
        rejection,
        is_transient: handler.is_err_and(|status| status.is_retryable()),
    })
}
