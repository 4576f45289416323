//! Request bodies: bounded, then read from JSON, YAML or protobuf into one JSON value.

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use serde_json::Value;

use super::limits::{Permit, Pools};
use api::Status;
use api::decode::{self, Format};
use api::limits::{BODY_BYTES_MAX, LARGE_BODY_BYTES};
use api::schema;
use registry::{Actor, protobuf};

/// The stack for parsing YAML: address space, mostly untouched. A level takes some ten kilobytes.
const YAML_STACK_BYTES: usize = 32 << 20;

/// The media types bodies are read from, as a 415 lists them.
const READ: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";

/// Reads the whole body, or refuses one that is too large. The permit accounts for its memory.
pub(crate) async fn read(
    body: &mut Incoming,
    pools: &Pools,
    actor: &Actor,
) -> Result<(Bytes, Option<Permit>), Status> {
    let mut body = Limited::new(body, BODY_BYTES_MAX);
    let mut bytes = BytesMut::new();
    let mut permit = None;
    while let Some(frame) = body.frame().await {
        let frame = match frame {
            Ok(frame) => frame,
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(Status::too_large(BODY_BYTES_MAX));
            }
            Err(error) => {
                return Err(Status::bad_request(format!("cannot read the request body: {error}")));
            }
        };

        if let Ok(data) = frame.into_data() {
            pools.reserve_body_memory(actor, &mut permit, bytes.len() + data.len())?;
            bytes.extend_from_slice(&data);
        }
    }
    Ok((bytes.freeze(), permit))
}

/// The media type of a body without parameters, in lower case.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let header = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    header.split(';').next().unwrap_or("").trim().to_ascii_lowercase()
}

/// The size that a body may have once decoded, with all that YAML aliases or a JSON patch's `copy`
/// may add. Large requests are queued by this size.
pub(crate) fn expanded_bytes(headers: &HeaderMap, body: &[u8]) -> usize {
    let media = media_type(headers);
    let added = if media == "application/json-patch+json" {
        // JSON may write each letter of the operation as an escape.
        let text = String::from_utf8_lossy(body);
        let may_copy = [r#""copy""#, r"\u006", r"\u007"].iter().any(|word| text.contains(word));
        if may_copy { BODY_BYTES_MAX } else { 0 }
    } else if !media.ends_with("yaml") || !body.contains(&b'&') {
        0
    } else if body.len() < LARGE_BODY_BYTES {
        base::yaml::copied_bytes(&String::from_utf8_lossy(body))
    } else {
        // Too long to parse before its turn.
        BODY_BYTES_MAX
    };
    body.len().saturating_add(added).min(BODY_BYTES_MAX)
}

/// Decodes a body of the given media type; none means JSON, as upstream. The strings are the paths
/// of fields given twice.
pub(crate) fn decode(media: &str, body: &[u8]) -> Result<(Value, Vec<String>), Status> {
    match format(media) {
        Some(Format::Yaml) => on_a_large_stack(|| decode::value(body, Format::Yaml)),
        Some(Format::Json) => decode::value(body, Format::Json),
        None if media == super::negotiate::PROTOBUF => protobuf::decode(body)
            .map(|value| (value, Vec::new()))
            .map_err(|why| Status::bad_request(why.to_string())),
        None => Err(Status::unsupported_media_type(format!(
            "the body of the request was in an unknown format - accepted media types include: {READ}"
        ))),
    }
}

/// The line of the first key that a YAML text has twice.
pub(crate) fn line_of_duplicate(body: &[u8]) -> Option<u64> {
    let text = api::yaml_scalar::disambiguate(std::str::from_utf8(body).ok()?);
    on_a_large_stack(|| Some(serde_saphyr::from_str::<Value>(&text).err()?.location()?.line()))
}

/// Runs the YAML parser on a thread of its own: at the depth that JSON may have, it would overflow
/// a worker's stack.
fn on_a_large_stack<T: Send>(read: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(YAML_STACK_BYTES);
        let reading = thread.spawn_scoped(scope, read).expect("a thread can be started");
        reading.join().expect("reading does not panic")
    })
}

fn format(media: &str) -> Option<Format> {
    match media {
        "" | "application/json" => Some(Format::Json),
        "application/yaml" | "application/x-yaml" | "text/yaml" => Some(Format::Yaml),
        _ => None,
    }
}

/// The messages for a body's duplicate and unknown fields, in the order of the document.
pub(crate) fn strict_errors(
    media: &str,
    body: &[u8],
    twice: Vec<String>,
    unknown: Vec<String>,
) -> Vec<String> {
    let unknown_too = |path: &String| unknown.contains(path);
    let paths: Vec<_> =
        twice.iter().filter(|path| !unknown_too(path)).chain(&unknown).cloned().collect();

    // Nearly every body has nothing to order, and is not worth a thread.
    let ordered = match format(media) {
        Some(format) if paths.len() > 1 => {
            on_a_large_stack(|| decode::in_order(body, format, paths))
        }
        _ => paths,
    };

    let message = |path: String| {
        if unknown_too(&path) {
            schema::unknown_field(&path)
        } else {
            format!("duplicate field {path:?}")
        }
    };
    ordered.into_iter().map(message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: YAML may nest as deeply as JSON, also on the small stack of a worker.
    #[test]
    fn yaml_may_be_nested_as_deep_as_json() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        for media in ["application/json", "application/yaml"] {
            let (deepest, _) = decode(media, nested(127).as_bytes()).expect("reads");
            assert!(!decode::is_too_deep(&deepest), "{media}");
            assert!(decode::is_too_deep(&serde_json::json!([deepest])), "{media}");
            for depth in [128, 100_000] {
                assert_eq!(decode(media, nested(depth).as_bytes()).expect_err(media).code, 400);
            }
        }
    }

    #[test]
    fn all_complaints_are_told_in_the_order_of_the_document() {
        let body = br#"{"a": 1, "b": 1, "b": 2, "c": 1, "c": 2}"#;
        let paths = |all: [&str; 2]| all.map(str::to_owned).to_vec();
        assert_eq!(
            strict_errors("application/json", body, paths(["b", "c"]), paths(["c", "a"])),
            ["unknown field \"a\"", "duplicate field \"b\"", "unknown field \"c\""]
        );
    }

    #[test]
    fn the_media_type_decides() {
        assert!(decode("", b"{}").is_ok());
        assert!(decode("application/yaml", b"a: 1").is_ok());
        assert_eq!(decode("application/json", b"a: 1").expect_err("YAML").code, 400);
        assert_eq!(
            decode("application/vnd.kubernetes.protobuf", b"{}").expect_err("JSON").code,
            400
        );
        assert_eq!(decode("text/plain", b"{}").expect_err("unknown").code, 415);
    }

    #[test]
    fn a_short_body_that_expands_counts_as_large() {
        let aliases = format!("[&a {}{}]", "x".repeat(1000), ", *a".repeat(100));
        for (media, body, is_large) in [
            ("application/apply-patch+yaml", aliases.as_str(), true),
            ("application/yaml", "[&a x, *a, a && ls *]", false),
            ("application/json-patch+json", r#"[{"op": "copy"}]"#, true),
            ("application/json-patch+json", r#"[{"op": "cop\u0079"}]"#, true),
            ("application/json-patch+json", r#"[{"op": "add"}]"#, false),
        ] {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, media.parse().expect("a value"))]);
            let bytes = expanded_bytes(&headers, body.as_bytes());
            assert_eq!(bytes >= LARGE_BODY_BYTES, is_large, "{body}");
        }
    }
}
