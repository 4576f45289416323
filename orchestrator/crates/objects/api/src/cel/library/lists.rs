//! Functions of lists. Those of the crates cannot order bytes or sum durations, and they copy the
//! items, which would lose their marks.

use std::cmp::Ordering;
use std::mem::discriminant;

use super::{Called, failed};
use crate::cel::value::{as_optional, optional};
use crate::cel::{Error, Outcome, Value};

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    let [Value::List(items), rest @ ..] = args else { return Ok(None) };
    let is_string = |value: &Value| matches!(value, Value::String(_));
    Ok(Some(match (name, rest) {
        ("_+_", [Value::List(more)]) => Value::from([items.as_slice(), more.as_slice()].concat()),
        ("_+_", _) => return Err(Error::Overload),
        ("join", _) if !items.iter().chain(rest).all(is_string) => return Err(Error::Overload),
        ("first", []) => optional(items.first().cloned()),
        ("last", []) => optional(items.last().cloned()),
        ("reverse", []) => Vec::from_iter(items.iter().rev().cloned()).into(),
        ("slice", [Value::Int(start), Value::Int(end)]) => {
            let bounds = usize::try_from(*start).ok().zip(usize::try_from(*end).ok());
            let slice = bounds.and_then(|(start, end)| items.get(start..end));
            // The crates word the error.
            return Ok(slice.map(|slice| slice.to_vec().into()));
        }
        ("flatten", []) => flatten(items, 1).into(),
        ("flatten", [Value::Int(depth @ 0..)]) => flatten(items, *depth).into(),
        ("sum", []) => sum(items)?,
        ("min" | "max", []) => extreme(name, items)?.clone(),
        ("sort", []) => sort_by_key(items.iter().map(|item| (item, item)).collect())?,
        ("isSorted", []) => {
            let mut is_sorted = true;
            for pair in items.windows(2) {
                is_sorted = is_sorted && compare(&pair[0], &pair[1])? != Some(Ordering::Greater);
            }
            Value::Bool(is_sorted)
        }
        ("optional.unwrap" | "unwrapOpt", []) => {
            let mut present: Vec<Value> = Vec::new();
            for item in items.iter() {
                present.extend(as_optional(item).ok_or(Error::Overload)?.cloned());
            }
            Value::from(present)
        }
        _ => return Ok(None),
    }))
}

/// The list of the items, each given after its key, in the order of the keys.
pub(in crate::cel) fn sort_by_key(mut keyed: Vec<(&Value, &Value)>) -> Outcome {
    for &(key, _) in &keyed {
        let first = keyed[0].0;
        if discriminant(key) != discriminant(first) {
            return Err(failed("list elements must have the same type"));
        }
        compare(key, first)?;
    }

    super::pdqsort::sort(&mut keyed, |a, b| compare(a.0, b.0) == Ok(Some(Ordering::Less)));
    Ok(Value::from(Vec::from_iter(keyed.into_iter().map(|(_, item)| item.clone()))))
}

/// `None` for NaN and for different types, which upstream's `min`, `max` and `isSorted` pass over.
fn compare(a: &Value, b: &Value) -> Outcome<Option<Ordering>> {
    let has_no_order = |value: &Value| {
        matches!(value, Value::Null | Value::List(_) | Value::Map(_) | Value::Opaque(_))
    };
    match (a, b) {
        (Value::Bytes(a), Value::Bytes(b)) => Ok(Some(a.cmp(b))),
        _ if has_no_order(a) || has_no_order(b) => Err(Error::Overload),
        _ => Ok(a.partial_cmp(b)),
    }
}

fn flatten(items: &[Value], depth: i64) -> Vec<Value> {
    let mut flat = Vec::new();
    for item in items {
        match item {
            Value::List(inner) if depth > 0 => flat.extend(flatten(inner, depth - 1)),
            _ => flat.push(item.clone()),
        }
    }
    flat
}

fn extreme<'a>(name: &str, items: &'a [Value]) -> Outcome<&'a Value> {
    let wanted = if name == "min" { Ordering::Less } else { Ordering::Greater };
    let mut best = items.first().ok_or_else(|| failed(format!("{name} called on empty list")))?;
    for item in items {
        if compare(item, best)? == Some(wanted) {
            best = item;
        }
    }
    Ok(best)
}

/// The sum of no items of a type.
pub(in crate::cel) fn zero(type_name: &str) -> Value {
    match type_name {
        "uint" => Value::UInt(0),
        "double" => Value::Float(0.0),
        "duration" => Value::Duration(chrono::TimeDelta::zero()),
        _ => Value::Int(0),
    }
}

fn sum(items: &[Value]) -> Outcome {
    use Value::{Duration, Float, Int, UInt};
    let (first, rest) = match items {
        [] => return Ok(Int(0)),
        [first @ (Int(_) | UInt(_) | Float(_) | Duration(_)), rest @ ..] => (first, rest),
        _ => return Err(Error::Overload),
    };
    rest.iter().try_fold(first.clone(), |total, item| match (total, item) {
        (Int(a), Int(b)) => a.checked_add(*b).map(Int).ok_or_else(super::overflow),
        (UInt(a), UInt(b)) => a.checked_add(*b).map(UInt).ok_or_else(super::overflow),
        (Float(a), Float(b)) => Ok(Float(a + b)),
        (Duration(a), Duration(b)) => super::call("_+_", false, &[Duration(a), Duration(*b)]),
        _ => Err(Error::Overload),
    })
}
