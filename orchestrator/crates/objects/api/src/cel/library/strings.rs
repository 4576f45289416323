//! Functions of strings and regular expressions.

use super::{Called, failed, format};
use crate::cel::eval::ITEMS_MAX;
use crate::cel::{Error, Outcome, Value};

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    use Value::{Int, List, String};
    let [String(text), rest @ ..] = args else { return Ok(None) };
    Ok(Some(match (name, rest) {
        ("contains", [String(part)]) => text.contains(part.as_str()).into(),
        ("replace", [String(old), String(new), count @ ..]) => {
            text.replacen(old.as_str(), new, limit(count)?).into()
        }
        ("split", [String(separator), count @ ..]) => split(text, separator, limit(count)?).into(),
        ("format", [List(values)]) => format::format(text, values)?.into(),

        // The regular expressions of the crates bound no memory.
        ("matches", [String(pattern)]) => {
            crate::pattern::compile(pattern).map_err(Error::Failed)?.is_match(text).into()
        }
        ("find", [String(pattern)]) => find(text, pattern, 1)?.pop().unwrap_or("").into(),
        ("findAll", [String(pattern), count @ ..]) => find(text, pattern, limit(count)?)?.into(),

        ("indexOf" | "lastIndexOf", [String(part), Int(offset)]) => {
            let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
            if *offset < 0 {
                return Err(failed(format!("index out of range: {offset}")));
            }
            if *offset < length {
                return Ok(None);
            }
            Int(if part.is_empty() { length } else { -1 })
        }

        // The crates ignore a last argument of the wrong type.
        ("substring", [Int(_), Int(_)]) => return Ok(None),
        ("substring" | "indexOf" | "lastIndexOf", [_, _]) | ("contains" | "matches", _) => {
            return Err(Error::Overload);
        }
        _ => return Ok(None),
    }))
}

/// The optional last argument that limits a number of results. A negative one is no limit.
fn limit(args: &[Value]) -> Outcome<usize> {
    match args {
        [] => Ok(usize::MAX),
        [Value::Int(count)] => Ok(usize::try_from(*count).unwrap_or(usize::MAX)),
        _ => Err(Error::Overload),
    }
}

fn split<'a>(text: &'a str, separator: &str, count: usize) -> Vec<&'a str> {
    if separator.is_empty() && count > 0 {
        // Rust finds the empty string also before the first letter and after the last.
        return text.splitn(count.saturating_add(1), "").filter(|part| !part.is_empty()).collect();
    }
    text.splitn(count, separator).collect()
}

fn find<'a>(text: &'a str, pattern: &str, count: usize) -> Outcome<Vec<&'a str>> {
    let regex = crate::pattern::compile(pattern).map_err(Error::Failed)?;
    let found = regex.find_all(text, count.min(ITEMS_MAX + 1));
    Ok(found.into_iter().map(|range| &text[range]).collect())
}
