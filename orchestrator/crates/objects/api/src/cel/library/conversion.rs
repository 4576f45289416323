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
        ("double", _) => parse_double(&text.to_ascii_lowercase()).map(Value::Float),
        _ => None,
    }
}

/// Go's `ParseFloat`, for a text in lower case.
fn parse_double(text: &str) -> Option<f64> {
    let radix = if text.contains('x') { 16 } else { 10 };
    let is_between_digits = |at: usize| {
        text[..at].ends_with(|last: char| last.is_digit(radix) || last == 'x')
            && text[at + 1..].starts_with(|next: char| next.is_digit(radix))
    };
    if !text.match_indices('_').all(|(at, _)| is_between_digits(at)) {
        return None;
    }

    let text = text.replace('_', "");
    let number: f64 = match text.split_once("0x") {
        Some(("" | "+", digits)) => parse_hexadecimal(digits)?,
        Some(("-", digits)) => -parse_hexadecimal(digits)?,
        _ => text.parse().ok()?,
    };
    // Rust rounds a number that is too large to infinity, and allows NaN a sign.
    (number.is_finite() || text.contains('i') || text == "nan").then_some(number)
}

/// `1.8p3`, which is 1.5 · 2³.
fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (digits, exponent) = text.split_once('p')?;
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }

    let mut exponent = i64::from(exponent.parse::<i32>().ok()?);
    exponent -= 4 * i64::try_from(fraction.len()).ok()?;
    let mut mantissa = 0_u64;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if let Some(shifted) = mantissa.checked_mul(16) {
            mantissa = shifted + digit;
        } else {
            // A digit beyond the precision only breaks a tie in rounding.
            mantissa |= u64::from(digit != 0);
            exponent += 4;
        }
    }

    // In two steps, since the power alone may be out of range.
    let exponent = i32::try_from(exponent.clamp(-2000, 2000)).ok()?;
    Some(mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2))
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
