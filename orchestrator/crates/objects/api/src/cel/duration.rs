//! Durations from text. The library ignores whatever follows the part that it can read.

use super::functions::library;
use super::{Error, Outcome, Value};
use crate::time;

/// Reads Go's syntax, as the function `duration` does.
pub(super) fn parse(text: &str) -> Outcome {
    if time::duration_seconds(text).is_none() {
        let why = "type conversion error from 'string' to 'google.protobuf.Duration'";
        return Err(Error::Failed(why.into()));
    }
    library("duration", false, &[text.trim_start_matches('+').replace(['µ', 'μ'], "u").into()])
}

/// Reads a string of OpenAPI's format `duration`.
pub(super) fn parse_format(text: &str) -> Option<Value> {
    parse(&time::openapi_duration(text)?).ok()
}
