//! Validation of a conversion webhook's response. It may change anything but the metadata, of which
//! it may change labels and annotations.

use serde_json::Value;

use crate::validate::error::{Causes, Path, text};
use crate::validate::meta;
use crate::{Kind, Object, schema};

/// The objects in the response to a `ConversionReview`, one for each that was `sent`.
pub fn converted(to: &Kind, sent: &[Object], response: &Value) -> Result<Vec<Object>, String> {
    match ["status", "message"].map(|field| text(&response["result"], field)) {
        ["Success", _] => {}
        [status, ""] => {
            return Err(format!("response.result.status was '{status}', not 'Success'"));
        }
        [_, message] => return Err(message.to_owned()),
    }
    let all = response["convertedObjects"].as_array().map_or(&[][..], Vec::as_slice);
    if all.len() != sent.len() {
        return Err(format!("returned {} objects, expected {}", all.len(), sent.len()));
    }
    let checked = |(nth, (sent, made))| {
        one(to, sent, made).map_err(|why| format!("returned invalid object at index {nth}: {why}"))
    };
    sent.iter().zip(all).enumerate().map(checked).collect()
}

fn one(to: &Kind, sent: &Object, made: &Value) -> Result<Object, String> {
    let mut made = Object::from_value(made.clone()).ok_or("it is not a JSON object")?;
    let expected = to.api_version();
    let received = made.api_version();
    if expected != received {
        return Err(format!("invalid groupVersion (expected {expected}, received {received})"));
    }
    for (name, field) in [
        ("kind", "/kind"),
        ("name", "/metadata/name"),
        ("namespace", "/metadata/namespace"),
        ("UID", "/metadata/uid"),
    ] {
        let [before, after] = [sent, &made].map(|object| object.text(field).unwrap_or(""));
        if before != after {
            return Err(format!("must have the same {name}: {before} != {after}"));
        }
    }
    let changeable =
        ["/metadata/labels", "/metadata/annotations"].map(|field| (field, made.remove(field)));
    made.copy(sent, "/metadata");
    for (field, value) in changeable {
        made.set(field, value);
    }
    let (metadata, path, mut causes) =
        (&mut made.as_value_mut()["metadata"], Path::root("metadata"), Causes::default());
    schema::unknown_fields(schema::METADATA, metadata)?;
    meta::labels(metadata, "labels", &path, &mut causes);
    meta::annotations(metadata, &path, &mut causes);
    causes
        .into_vec()
        .first()
        .map_or(Ok(made), |cause| Err(format!("{}: {}", cause.field, cause.message)))
}
