//! Reads semantic versions. `kube-cel` compares them, but would include their build metadata.

use super::{Called, call_crates, failed};
use crate::cel::{Error, Outcome, Value};

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    if !matches!(name, "semver" | "isSemver") {
        return Ok(None);
    }
    let version = match args {
        [Value::String(text)] | [Value::String(text), Value::Bool(false)] => parse(text),
        [Value::String(text), Value::Bool(true)] => normalize(text).and_then(|text| parse(&text)),
        _ => return Err(Error::Overload),
    };
    Ok(Some(if name == "semver" { version? } else { Value::Bool(version.is_ok()) }))
}

fn parse(text: &str) -> Outcome {
    let version = call_crates("semver", false, &[text.into()])?;
    match text.split_once('+') {
        Some((without_build, _)) => parse(without_build),
        None => Ok(version),
    }
}

/// Turns `v01.2` into `1.2.0`.
fn normalize(text: &str) -> Outcome<String> {
    let parts = text.strip_prefix('v').unwrap_or(text).splitn(3, '.');
    let mut parts = Vec::from_iter(parts.map(|part| match part.trim_start_matches('0') {
        _ if part.len() <= 1 => part.to_owned(),
        rest if rest.starts_with(|letter: char| letter.is_ascii_digit()) => rest.to_owned(),
        rest => format!("0{rest}"),
    }));
    if parts.len() < 3 && text.contains(['+', '-']) {
        return Err(failed("short version cannot contain PreRelease/Build meta data"));
    }
    parts.resize(3, "0".to_owned());
    Ok(parts.join("."))
}
