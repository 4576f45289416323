//! Operators and functions, applied to evaluated arguments.
//!
//! A call into the libraries copies its arguments, so what must be cheap on large values (size,
//! index, equality, membership) is done here.

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock};

use kube_cel::KubeCelExt as _;
use kube_cel::cel::common::ast::{CallExpr, Expr};
use kube_cel::cel::{Context, ExecutionError, IdedExpr};

use super::eval::{ITEMS_MAX, STEP, no_such_key, select};
use super::url::{self, Url};
use super::value::{self, as_optional, optional};
use super::{Error, Evaluator, Outcome, Value, authorizer, duration};

static LIBRARY: LazyLock<Context<'static>> = LazyLock::new(|| Context::default().with_all());

impl Evaluator<'_> {
    pub(super) fn function(&mut self, name: &str, method: bool, args: &[Value]) -> Outcome {
        let size = |size: usize| Value::Int(i64::try_from(size).unwrap_or(i64::MAX));
        Ok(match (name, args) {
            ("!_", [Value::Bool(truth)]) => (!truth).into(),
            ("_==_", [a, b]) => self.equal(a, b)?.into(),
            ("_!=_", [a, b]) => (!self.equal(a, b)?).into(),
            (
                "_<_" | "_<=_" | "_>_" | "_>=_",
                [a @ (Value::Int(_) | Value::UInt(_) | Value::Float(_)), b],
            ) => name
                .contains(match a.partial_cmp(b).ok_or(Error::Overload)? {
                    Ordering::Less => '<',
                    Ordering::Equal => '=',
                    Ordering::Greater => '>',
                })
                .into(),
            ("@in", [one, Value::List(items)]) => self.contains(items, one)?.into(),
            ("@in", [key, Value::Map(map)]) => map.get(&value::key(key.clone())?).is_some().into(),
            ("_[_]" | "_[?_]", [of, at]) => index(of, at, name == "_[?_]")?,
            ("_?._", [of, Value::String(name)]) => select(of, name, true)?,
            ("size", [Value::List(items)]) => size(items.len()),
            ("size", [Value::Map(fields)]) => size(fields.map.len()),
            ("size", [Value::String(text)]) => {
                self.charge(text.len() / 100)?;
                size(text.chars().count())
            }
            ("hasValue", [one]) => as_optional(one).ok_or(Error::Overload)?.is_some().into(),
            ("value", [one]) => {
                let inner = as_optional(one).ok_or(Error::Overload)?.cloned();
                inner.ok_or_else(|| Error::Failed("optional.none() dereference".into()))?
            }
            ("type", [one]) => value::type_of(one),
            ("dyn", [one])
            | ("bool", [one @ Value::Bool(_)])
            | ("duration", [one @ Value::Duration(_)])
            | ("timestamp", [one @ Value::Timestamp(_)]) => one.clone(),
            ("string", [Value::Bool(truth)]) => truth.to_string().into(),
            ("int", [Value::Timestamp(time)]) => Value::Int(time.timestamp()),
            ("bool", [Value::String(text)]) => match text.as_str() {
                "1" | "t" | "T" | "true" | "TRUE" | "True" => true.into(),
                "0" | "f" | "F" | "false" | "FALSE" | "False" => false.into(),
                _ => {
                    return Err(Error::Failed(
                        "type conversion error from 'string' to 'bool'".into(),
                    ));
                }
            },
            _ if authorizer::FUNCTIONS.contains(&name) => self.authorize(name, args)?,
            _ => {
                args.iter().try_for_each(|arg| self.charge_size(arg))?;
                self.charge(surcharge(name, args))?;
                let items =
                    args.iter().map(count_items).fold(new_items(name, args), usize::saturating_add);
                let result = self.holding(items, |this| this.call_library(name, method, args))?;
                self.charge_size(&result)?;
                self.keep(count_items(&result))?;
                result
            }
        })
    }

    /// Calls the libraries, or our replacement where they differ from Go's.
    fn call_library(&mut self, name: &str, method: bool, args: &[Value]) -> Outcome {
        if let [Value::Opaque(one)] = args
            && let Some(url) = one.downcast_ref::<Url>().filter(|_| method)
        {
            self.charge(url.0.len())?;
            return url.get(name);
        }
        match (name, args) {
            ("url", [Value::String(text)]) => url::parse(text),
            ("duration", [Value::String(text)]) => duration::parse(text),
            ("matches" | "find" | "findAll", _) => search(name, args),
            _ => library(name, method, args),
        }
    }

    fn equal(&mut self, a: &Value, b: &Value) -> Outcome<bool> {
        self.charge(1)?;
        if let (Some(Some(a)), Some(Some(b))) = (as_optional(a), as_optional(b)) {
            return self.equal(a, b);
        }
        match (a, b) {
            (Value::List(a), Value::List(b)) if a.len() == b.len() => {
                let unordered = self.unordered.contains_key(&Arc::as_ptr(a).addr());
                for (ours, theirs) in a.iter().zip(b.iter()) {
                    if !(self.equal(ours, theirs)? || unordered && self.contains(b, ours)?) {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            (Value::Map(a), Value::Map(b)) if a.map.len() == b.map.len() => {
                self.charge(a.map.len())?;
                for (key, ours) in value::entries(a) {
                    if !b.get(&key).map_or(Ok(false), |theirs| self.equal(&ours, theirs))? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            (Value::String(a), Value::String(b)) => {
                self.charge(a.len().min(b.len())).map(|()| a == b)
            }
            _ => Ok(a == b),
        }
    }

    fn contains(&mut self, items: &[Value], one: &Value) -> Outcome<bool> {
        items
            .iter()
            .map(|item| self.equal(one, item))
            .find(|same| *same != Ok(false))
            .unwrap_or(Ok(false))
    }
}

fn index(of: &Value, at: &Value, maybe: bool) -> Outcome {
    if let Some(inner) = as_optional(of) {
        return inner.map_or_else(|| Ok(optional(None)), |inner| index(inner, at, true));
    }
    let found = match (of, at) {
        (Value::List(items), Value::Int(nth)) => {
            let item = usize::try_from(*nth).ok().and_then(|nth| items.get(nth));
            item.ok_or_else(|| Error::Failed(format!("index out of bounds: {nth}")))
        }
        (Value::Map(fields), key) => {
            let key = value::key(key.clone())?;
            fields.get(&key).ok_or_else(|| no_such_key(&key))
        }
        _ => return Err(Error::Overload),
    };
    if maybe { Ok(optional(found.ok().cloned())) } else { found.cloned() }
}

/// The functions of regular expressions. Those of the libraries bound no memory.
fn search(name: &str, args: &[Value]) -> Outcome {
    let [Value::String(text), Value::String(pattern), rest @ ..] = args else {
        return Err(Error::Overload);
    };
    let regex = crate::pattern::compile(pattern).map_err(Error::Failed)?;
    let find = |count: usize| {
        let found = regex.find_all(text, count.min(ITEMS_MAX + 1));
        Vec::from_iter(found.into_iter().map(|range| Value::from(&text[range])))
    };
    Ok(match (name, rest) {
        ("matches", []) => regex.is_match(text).into(),
        ("find", []) => find(1).pop().unwrap_or_else(|| "".into()),
        ("findAll", []) => find(usize::MAX).into(),
        ("findAll", [Value::Int(count)]) => {
            find(usize::try_from(*count).unwrap_or(usize::MAX)).into()
        }
        _ => return Err(Error::Overload),
    })
}

/// The items and entries at all depths of a value whose size has been charged.
fn count_items(value: &Value) -> usize {
    match value {
        Value::List(items) => items.iter().map(|item| 1 + count_items(item)).sum(),
        // A hash table takes as much for an entry as a list for several items.
        Value::Map(fields) => fields.map.values().map(|field| 4 + count_items(field)).sum(),
        other => as_optional(other).flatten().map_or(0, count_items),
    }
}

/// How many items a call can make out of none.
fn new_items(name: &str, args: &[Value]) -> usize {
    match (name, args) {
        ("lists.range", [Value::Int(count)]) => usize::try_from(*count).unwrap_or(0),
        ("split", [Value::String(text), Value::String(between), ..]) => {
            text.matches(&**between).count()
        }
        _ => 0,
    }
}

/// The cost of a call beyond reading its arguments, charged before the call.
fn surcharge(name: &str, args: &[Value]) -> usize {
    use Value::{Int, List, String};
    match (name, args) {
        ("lists.range", [Int(count)]) => usize::try_from(*count).unwrap_or(0).saturating_mul(STEP),
        ("replace", [String(text), String(old), String(new), ..]) => {
            text.matches(&**old).count() * new.len()
        }
        ("join", [List(items), String(between)]) => items.len() * between.len(),
        ("distinct", [List(items)]) => items.len() * items.len() * STEP,
        (_, [List(a), List(b)]) if name.starts_with("sets.") => a.len() * b.len() * STEP,
        ("indexOf" | "lastIndexOf", [String(text), String(part), ..]) => {
            text.len() * (part.len() / 100)
        }
        // The pattern may have to be compiled.
        ("matches" | "find" | "findAll", [String(text), String(pattern), ..]) => {
            (text.len() + 100) * pattern.len().div_ceil(4)
        }
        ("format", [String(form), _]) => {
            let precision = |rest: &str| rest.split(['f', 'e']).next()?.parse().ok();
            form.split("%.").skip(1).filter_map(precision).fold(0, usize::saturating_add)
        }
        _ => 0,
    }
}

/// Whether there is such a function or operator.
pub(super) fn exists(name: &str) -> bool {
    if !name.starts_with(char::is_alphabetic)
        && name.contains(|letter: char| !letter.is_alphanumeric() && letter != '_')
    {
        return true;
    }
    // The libraries reveal whether a function exists only when it is called.
    let unknown = || {
        matches!(
            invoke(name, false, &[const { Value::Null }; 4]),
            Err(ExecutionError::UndeclaredReference(_))
        )
    };
    ["type", "dyn", "bool"].contains(&name) || authorizer::FUNCTIONS.contains(&name) || !unknown()
}

pub(super) fn library(name: &str, method: bool, args: &[Value]) -> Outcome {
    invoke(name, method, args).map_err(|error| match error {
        ExecutionError::FunctionError { message, .. } => Error::Failed(message),
        ExecutionError::DivisionByZero(_) => Error::Failed("division by zero".into()),
        ExecutionError::RemainderByZero(_) => Error::Failed("modulus by zero".into()),
        ExecutionError::Overflow(..) => Error::Failed("integer overflow".into()),
        _ => Error::Overload,
    })
}

fn invoke(name: &str, method: bool, args: &[Value]) -> Result<Value, ExecutionError> {
    let mut scope = LIBRARY.new_inner_scope();
    let mut names = args.iter().enumerate().map(|(nth, arg)| {
        scope.add_variable_from_value(nth.to_string(), arg);
        IdedExpr { id: 0, expr: Expr::Ident(nth.to_string()) }
    });
    let target = if method { names.next().map(Box::new) } else { None };
    let call = CallExpr { func_name: name.to_owned(), target, args: names.collect() };
    // Some functions panic on too few arguments, which no type checker has ruled out.
    let call = AssertUnwindSafe(|| scope.resolve(&IdedExpr { id: 0, expr: Expr::Call(call) }));
    catch_unwind(call).unwrap_or(Err(ExecutionError::NoSuchOverload))
}
