//! `'%s'.format([…])`, as in version 2 of cel-go's string library, which Kubernetes uses.
//!
//! That version is older than the specification: it quotes the strings in a list, and writes
//! doubles for the locale `en_US`.

use std::collections::BTreeMap;

use super::{conversion, failed};
use crate::cel::{Error, Outcome, Value, value};

const DEFAULT_PRECISION: usize = 6;
const SUPERSCRIPTS: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];

pub(super) fn format(mut rest: &str, values: &[Value]) -> Outcome<String> {
    let mut out = String::new();
    let mut unused = values.iter();
    while let Some((before, clause)) = rest.split_once('%') {
        out.push_str(before);
        if let Some(after) = clause.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }

        let value =
            unused.next().ok_or_else(|| failed(format!("index {} out of range", values.len())))?;
        let (precision, verb, after) =
            parse_clause(clause).ok_or_else(|| failed("could not parse formatting clause"))?;
        out.push_str(&apply(verb, precision, value)?);
        rest = after;
    }
    Ok(out + rest)
}

/// Checks the clauses against the names of their values' static types.
pub(in crate::cel) fn check(mut rest: &str, types: &[&str]) -> Result<(), String> {
    let mut used = 0;
    while let Some((_, clause)) = rest.split_once('%') {
        if let Some(after) = clause.strip_prefix('%') {
            rest = after;
            continue;
        }

        let of = *types.get(used).ok_or_else(|| format!("index {used} out of range"))?;
        let (_, verb, after) = parse_clause(clause).ok_or("could not parse formatting clause")?;
        let allowed = match verb {
            's' => "string bool bytes int uint double list map type duration timestamp null",
            'd' | 'o' => "int uint",
            'b' => "int uint bool",
            'x' | 'X' => "int uint string bytes",
            'f' | 'e' => "double string",
            _ => return Err(format!("unrecognized formatting clause \"{verb}\"")),
        };
        if of != "dyn" && !allowed.split(' ').any(|name| name == of) {
            return Err(format!("error during formatting: %{verb} cannot be used on {of}"));
        }
        used += 1;
        rest = after;
    }

    if used < types.len() {
        let counts = format!("expected {used}, got {}", types.len());
        return Err(format!("too many arguments supplied to string.format ({counts})"));
    }
    Ok(())
}

/// The precision and the verb after a `%`, and the remaining text.
fn parse_clause(mut clause: &str) -> Option<(usize, char, &str)> {
    let mut precision = DEFAULT_PRECISION;
    if let Some(rest) = clause.strip_prefix('.') {
        let (digits, after) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit())?);
        // Rust panics at a precision of more than 16 bits.
        precision = digits.parse::<u16>().ok()?.into();
        clause = after;
    }
    let mut letters = clause.chars();
    Some((precision, letters.next()?, letters.as_str()))
}

fn apply(verb: char, precision: usize, value: &Value) -> Outcome<String> {
    Ok(match (verb, value) {
        ('s', _) => plain(value)?,
        ('X', _) => apply('x', precision, value)?.to_uppercase(),
        ('d' | 'b' | 'o' | 'x', Value::Int(number)) => {
            let digits = apply(verb, precision, &Value::UInt(number.unsigned_abs()))?;
            if *number < 0 { format!("-{digits}") } else { digits }
        }
        ('d', Value::UInt(number)) => number.to_string(),
        ('b', Value::UInt(number)) => format!("{number:b}"),
        ('o', Value::UInt(number)) => format!("{number:o}"),
        ('x', Value::UInt(number)) => format!("{number:x}"),
        ('b', Value::Bool(truth)) => u8::from(*truth).to_string(),
        ('x', Value::String(text)) => hex::encode(text.as_bytes()),
        ('x', Value::Bytes(bytes)) => hex::encode(bytes.as_slice()),
        ('f' | 'e', Value::Float(number)) => double(verb, precision, *number),
        ('f' | 'e', Value::String(text))
            if matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity") =>
        {
            double(verb, precision, text.parse().unwrap_or(f64::NAN))
        }
        _ => {
            let of = value.type_of();
            return Err(failed(format!("error during formatting: %{verb} cannot be used on {of}")));
        }
    })
}

/// `1,234.500000` for the verb `f`, and `1.234500×10⁰³` for `e`.
fn double(verb: char, precision: usize, number: f64) -> String {
    let sign = if number < 0.0 { "-" } else { "" };
    let size = number.abs();
    let digits = match verb {
        _ if size.is_nan() => "NaN".to_owned(),
        _ if size.is_infinite() => "∞".to_owned(),
        'f' => group_thousands(format!("{size:.precision$}")),
        _ => scientific(size),
    };

    // cel-go takes the precision of `%e` for a width.
    let width = if verb == 'e' { precision } else { 0 };
    let text = format!("{sign}{digits}");
    format!("{text:>width$}")
}

fn group_thousands(mut digits: String) -> String {
    let mut end = digits.find('.').unwrap_or(digits.len());
    while end > 3 {
        end -= 3;
        digits.insert(end, ',');
    }
    digits
}

fn scientific(number: f64) -> String {
    let text = format!("{number:.6e}");
    let (digits, exponent) = conversion::split_exponent(&text);
    let mut out = format!("{digits}×10{}", if exponent < 0 { "⁻" } else { "" });
    let exponent = format!("{:02}", exponent.abs());
    out.extend(exponent.bytes().map(|digit| SUPERSCRIPTS[usize::from(digit - b'0')]));
    out
}

/// A value for `%s`.
fn plain(value: &Value) -> Outcome<String> {
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::List(_) | Value::Map(_) => literal(value)?,
        Value::Opaque(_) => value::downcast::<value::Type>(value).ok_or(Error::Overload)?.0.clone(),
        _ => match super::call("string", false, std::slice::from_ref(value))? {
            Value::String(text) => text.to_string(),
            _ => return Err(Error::Overload),
        },
    })
}

/// A value within a list or a map.
fn literal(value: &Value) -> Outcome<String> {
    let mut out = String::new();
    write_literal(value, &mut out)?;
    Ok(out)
}

fn write_literal(value: &Value, out: &mut String) -> Outcome<()> {
    let separator = |nth: usize| if nth == 0 { "" } else { ", " };
    match value {
        Value::List(items) => {
            out.push('[');
            for (nth, item) in items.iter().enumerate() {
                out.push_str(separator(nth));
                write_literal(item, out)?;
            }
            out.push(']');
        }
        Value::Map(fields) => {
            let mut entries = BTreeMap::new();
            for (key, field) in fields.map.iter() {
                entries.insert((scalar_literal(&Value::from(key))?, key), field);
            }

            out.push('{');
            for (nth, ((key, _), field)) in entries.into_iter().enumerate() {
                out.extend([separator(nth), key.as_str(), ":"]);
                write_literal(field, out)?;
            }
            out.push('}');
        }
        _ => out.push_str(&scalar_literal(value)?),
    }
    Ok(())
}

fn scalar_literal(value: &Value) -> Outcome<String> {
    let text = plain(value)?;
    Ok(match value {
        Value::Float(number) if number.is_finite() => format!("{number:.6}"),
        Value::Float(_) | Value::String(_) => quote(&text),
        Value::Bytes(_) => format!("b{}", quote(&text)),
        Value::Timestamp(_) => format!("timestamp(\"{text}\")"),
        Value::Duration(_) => format!("duration(\"{text}\")"),
        _ => text,
    })
}

/// Go's `%q`.
fn quote(text: &str) -> String {
    let escape = |letter: char| match (letter, u32::from(letter)) {
        ('"' | '\\', _) => format!("\\{letter}"),
        (' '..='~', _) => letter.to_string(),
        (_, code @ 7..=13) => format!("\\{}", char::from(b"abtnvfr"[code as usize - 7])),
        (_, code @ ..0x80) => format!("\\x{code:02x}"),
        // Rust escapes the same letters as unprintable, and at the start of a string also accents.
        _ if format!(" {letter}").escape_debug().count() == 2 => letter.to_string(),
        (_, code @ ..0x1_0000) => format!("\\u{code:04x}"),
        (_, code) => format!("\\U{code:08x}"),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
