//! The protocol of webhooks: `AdmissionReview` and `ConversionReview`.

use serde_json::{Value, json};

use super::list;
use crate::status::{Cause, Details, known_reason};
use crate::validate::error::text;
use crate::{Status, bytes, decode};

/// The versions of both reviews.
pub const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// Builds a review in the first of the webhook's `versions` that this server supports.
pub fn new(group: &str, kind: &str, versions: &Value, request: Value) -> Value {
    let version =
        list(versions).iter().filter_map(Value::as_str).find(|version| VERSIONS.contains(version));
    let mut review =
        json!({"apiVersion": format!("{group}/{}", version.unwrap_or("v1")), "kind": kind});
    review["request"] = request;
    review
}

/// Extracts a review's `response`. Only `v1` requires a matching uid, group, version and kind.
pub fn response(review: &Value, reply: &Value) -> Result<Value, String> {
    let response = reply
        .get("response")
        .filter(|response| response.is_object())
        .ok_or("webhook response was absent")?;
    let gvk = |of| format!("{}, Kind={}", text(of, "apiVersion"), text(of, "kind"));
    let expected = text(&review["request"], "uid");
    let got = text(response, "uid");
    if is_strict(review) && expected != got {
        Err(format!("expected response.uid={expected:?}, got {got:?}"))
    } else if is_strict(review) && gvk(review) != gvk(reply) {
        Err(format!("expected webhook response of {}, got {}", gvk(review), gvk(reply)))
    } else {
        Ok(response.clone())
    }
}

fn is_strict(review: &Value) -> bool {
    text(review, "apiVersion").ends_with("/v1")
}

/// The operations of the JSON patch in an admission response.
pub fn patch(review: &Value, response: &Value, mutating: bool) -> Result<Vec<Value>, String> {
    let json = patch_bytes(&response["patch"]);
    let has_patch = !json.as_ref().is_ok_and(Vec::is_empty);

    // A faulty patch must not turn a denial into a call failure, which may be ignored.
    let refuses = response["allowed"] != true;
    if is_strict(review) {
        match (mutating, has_patch, response["patchType"].as_str()) {
            (_, false, None) | (true, true, Some("JSONPatch")) => Ok(()),
            (true, true, Some(_)) if refuses => Ok(()),
            (false, true, _) => Err("validating webhook may not return response.patch"),
            (false, false, _) => Err("validating webhook may not return response.patchType"),
            (true, true, None) => Err("webhook returned response.patch but not response.patchType"),
            (true, false, _) => Err("webhook returned response.patchType but not response.patch"),
            (true, true, _) => Err("unsupported patch type"),
        }?;
    }
    if !has_patch || !mutating || refuses {
        return Ok(Vec::new());
    }

    let json = json?;
    let json = String::from_utf8_lossy(&json);
    let json = decode::replace_lone_surrogates(&json);
    let operations = serde_json::from_str::<Option<_>>(&json).map(Option::unwrap_or_default);
    operations.map_err(|why| format!("received undecodable patch in webhook response: {why}"))
}

/// Decodes `response.patch`. Webhooks that are written with kube-rs send it as an array.
fn patch_bytes(patch: &Value) -> Result<Vec<u8>, String> {
    match patch {
        Value::Null => Ok(Vec::new()),
        Value::String(encoded) => bytes::decode(encoded).map_err(|why| why.to_string()),
        other => other
            .as_array()
            .and_then(|items| bytes::from_array(items))
            .ok_or_else(|| "response.patch is neither base64 nor an array of bytes".to_owned()),
    }
}

/// The status that the client gets when a webhook denies its request.
pub fn denied_status(webhook: &str, status: &Value) -> Status {
    let why =
        [text(status, "message"), text(status, "reason")].into_iter().find(|why| !why.is_empty());
    let why = why.map_or_else(|| " without explanation".into(), |why| format!(": {why}"));
    let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let message = format!("admission webhook {webhook:?} denied the request{why}");
    let refusal = Status::new(code.unwrap_or(0).max(400), known_reason(status), message);
    let Some(details) = status.get("details") else { return refusal };
    let cause = |cause| Cause {
        reason: known_reason(cause),
        message: text(cause, "message").into(),
        field: text(cause, "field").into(),
    };
    let [name, group, kind, uid] =
        ["name", "group", "kind", "uid"].map(|field| text(details, field).to_owned());
    let retry_after_seconds =
        details["retryAfterSeconds"].as_u64().and_then(|seconds| seconds.try_into().ok());
    let causes = list(&details["causes"]).iter().map(cause).collect();
    refusal.with(Details { name, group, kind, uid, causes, retry_after_seconds })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_of_a_refusal_is_not_read() {
        let review = json!({"apiVersion": "admission.k8s.io/v1"});
        for (kind, allowed) in
            [("JSONPatch", true), ("JSONPatch", false), ("x", true), ("x", false)]
        {
            let response =
                json!({"allowed": allowed, "patchType": kind, "patch": bytes::encode(b"{}")});
            assert_eq!(patch(&review, &response, true).is_err(), allowed, "{response}");
        }
    }
}
