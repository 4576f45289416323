//! Conversions between numbers, booleans, strings and bytes.

use super::{Called, failed, overflow};
use crate::cel::{Error, Value};

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    let [arg] = args else { return Ok(None) };
    Ok(Some(match (name, arg) {
        ("bool", Value::Bool(_)) | ("bytes", Value::Bytes(_)) => arg.clone(),
        ("bool" | "int" | "uint" | "double", Value::String(text)) => {
            parse(name, text).ok_or_else(|| error(name))?
        }
        ("int", Value::Float(number)) if number.is_nan() || number.abs() >= i64::MAX as f64 => {
            return Err(overflow());
        }
        ("uint", Value::Float(number)) if number.is_nan() || *number >= u64::MAX as f64 => {
            return Err(failed("unsigned integer overflow"));
        }
        ("string", Value::Bool(truth)) => truth.to_string().into(),
        ("string", Value::Float(number)) => double_text(*number).into(),
        ("string", Value::Bytes(bytes)) if str::from_utf8(bytes).is_err() => {
            return Err(failed("invalid UTF-8 in bytes, cannot convert to string"));
        }
        _ => return Ok(None),
    }))
}

/// The error for a string that is no value of the type.
pub(super) fn error(type_name: &str) -> Error {
    failed(format!("type conversion error from 'string' to '{type_name}'"))
}

fn parse(type_name: &str, text: &str) -> Option<Value> {
    match (type_name, text) {
        ("bool", "1" | "t" | "T" | "true" | "TRUE" | "True") => Some(Value::Bool(true)),
        ("bool", "0" | "f" | "F" | "false" | "FALSE" | "False") => Some(Value::Bool(false)),
        ("int", _) => text.parse().ok().map(Value::Int),
        ("uint", _) if !text.starts_with('+') => text.parse().ok().map(Value::UInt),
        ("double", _) => {
            // Rust rounds a number that is too large to infinity, and allows NaN a sign.
            let number: f64 = text.parse().ok()?;
            let is_word = text.contains(['i', 'I']) || text.eq_ignore_ascii_case("nan");
            (number.is_finite() || is_word).then_some(Value::Float(number))
        }
        _ => None,
    }
}

/// Go's `%g`: `0.5`, `1e+06`, `+Inf`.
fn double_text(number: f64) -> String {
    if number.is_infinite() {
        return format!("{}Inf", if number < 0.0 { '-' } else { '+' });
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = split_exponent(&scientific);
    if (-4..6).contains(&exponent) {
        number.to_string()
    } else {
        format!("{digits}e{exponent:+03}")
    }
}

/// The digits and the exponent of a number that was formatted with `{:e}`.
pub(super) fn split_exponent(scientific: &str) -> (&str, i32) {
    let (digits, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    (digits, exponent.parse().unwrap_or(0))
}
