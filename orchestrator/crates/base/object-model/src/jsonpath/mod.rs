//! Kubernetes' JSONPath, for the output of commands and the printer columns of custom resources.
//! A template is text with paths in braces:
//!
//! ```text
//! {range .items[?(@.status.phase=="Running")]}{.metadata.name}{"\n"}{end}
//! ```
//!
//! Each step of a path turns a list of values into the next.

mod parse;
mod column;

use std::cmp::Ordering;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

pub(crate) use self::column::ColumnPath;
use self::parse::Dialect;

/// A parsed template.
pub struct Template(Vec<Node>);

/// One path, as `--sort-by` and custom columns take it.
pub struct Path(Vec<Step>);

/// What a path does about a field that no value has.
#[derive(Clone, Copy, PartialEq)]
pub enum Missing {
    /// Finds nothing.
    Ignore,
    /// Finds nothing, and also skips values of the wrong type and arrays that are too short.
    IgnoreMisfits,
    /// Fails, and names the field.
    Fail,
}

enum Node {
    /// Prints the values at a path. Text is a path of one literal.
    Print(Vec<Step>),
    /// Runs the body on each value at a path.
    Range(Vec<Step>, Vec<Self>),
}

#[derive(Debug)]
enum Step {
    Literal(Value),
    Field(String),
    /// `.*`
    Wildcard,
    /// `..`: the value and all values within it.
    Descend,
    /// `[from:to:step]`. Negative bounds count from the end.
    Slice {
        from: i64,
        to: Option<i64>,
        step: usize,
    },
    /// `[a,b]`
    Union(Vec<Vec<Self>>),
    /// `[?(path)]`, or `[?(path OPERATOR path)]`.
    Filter(Vec<Self>, Option<(Operator, Vec<Self>)>),
}

/// A comparison, as the orderings for which it holds.
type Operator = &'static [Ordering];

impl Template {
    pub fn parse(text: &str) -> Result<Self> {
        parse::template(text).map(Self)
    }

    /// The values to print: one list for each piece of text, and for each run of a path.
    pub fn find<'a>(&'a self, value: &'a Value, missing: Missing) -> Result<Vec<Vec<&'a Value>>> {
        let mut results = Vec::new();
        run(&self.0, value, missing, &mut results)?;
        Ok(results)
    }
}

impl Path {
    /// Parses a path whose braces and first dot are optional.
    pub fn parse(text: &str) -> Result<Self> {
        parse::path(&Self::canonical(text)?, Dialect::Kubectl).map(Self)
    }

    /// `.a.b` for `a.b`, `.a.b`, `{a.b}` and `{.a.b}`.
    pub fn canonical(text: &str) -> Result<String> {
        let bare = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')).unwrap_or(text);
        ensure!(
            !bare.contains(['{', '}']),
            "unexpected path string, expected a 'name1.name2' or '.name1.name2' or \
             '{{name1.name2}}' or '{{.name1.name2}}'"
        );
        Ok(format!(".{}", bare.strip_prefix('.').unwrap_or(bare)))
    }

    /// The values at the path.
    pub fn find<'a>(&'a self, value: &'a Value) -> Result<Vec<&'a Value>> {
        follow(&self.0, vec![value], Missing::Ignore)
    }
}

fn run<'a>(
    nodes: &'a [Node],
    value: &'a Value,
    missing: Missing,
    results: &mut Vec<Vec<&'a Value>>,
) -> Result<()> {
    for node in nodes {
        match node {
            Node::Print(path) => results.push(follow(path, vec![value], missing)?),
            Node::Range(path, body) => {
                for item in follow(path, vec![value], missing)? {
                    run(body, item, missing, results)?;
                }
            }
        }
    }
    Ok(())
}

fn follow<'a>(path: &'a [Step], start: Vec<&'a Value>, missing: Missing) -> Result<Vec<&'a Value>> {
    let mut values = start;
    for step in path {
        // The rest of a column's path can find nothing, and must cost the API server nothing.
        if values.is_empty() && missing == Missing::IgnoreMisfits {
            break;
        }
        values = step.apply(&values, missing)?;
    }
    Ok(values)
}

impl Missing {
    /// Turns the failure of a step on one value into an empty result, if misfits are ignored.
    fn tolerate<T: Default>(self, result: Result<T>) -> Result<T> {
        if self == Self::IgnoreMisfits { Ok(result.unwrap_or_default()) } else { result }
    }
}

impl Step {
    fn apply<'a>(&'a self, values: &[&'a Value], missing: Missing) -> Result<Vec<&'a Value>> {
        let mut found = Vec::new();
        let present = values.iter().copied().filter(|value| !value.is_null());
        match self {
            Self::Literal(literal) => found.push(literal),
            Self::Field(name) => {
                found.extend(present.filter_map(|value| value.get(name)));
                let is_missing = found.is_empty() && !values.is_empty();
                ensure!(!is_missing || missing != Missing::Fail, "{name} is not found");
            }
            Self::Wildcard => found.extend(present.flat_map(children)),
            Self::Descend => present.for_each(|value| descend(value, &mut found)),
            Self::Slice { from, to, step } => {
                for value in present {
                    let items = array(value).and_then(|items| slice(items, *from, *to));
                    found.extend(missing.tolerate(items)?.iter().step_by(*step));
                }
            }
            Self::Union(paths) => {
                for path in paths {
                    found.extend(follow(path, values.to_vec(), missing)?);
                }
            }
            Self::Filter(path, comparison) => {
                // A filter without a comparison asks whether a field is missing.
                let lenient = if missing == Missing::Fail { Missing::Ignore } else { missing };
                for value in present {
                    for item in missing.tolerate(array(value))? {
                        let passes = match comparison {
                            None => !follow(path, vec![item], lenient)?.is_empty(),
                            Some((holds, other)) => missing
                                .tolerate(compare(item, path, other, missing))?
                                .is_some_and(|ordering| holds.contains(&ordering)),
                        };
                        if passes {
                            found.push(item);
                        }
                    }
                }
            }
        }
        Ok(found)
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let fields = value.as_object().into_iter().flat_map(serde_json::Map::values);
    fields.chain(value.as_array().into_iter().flatten())
}

fn descend<'a>(value: &'a Value, found: &mut Vec<&'a Value>) {
    found.push(value);
    children(value).for_each(|child| descend(child, found));
}

fn array(value: &Value) -> Result<&[Value]> {
    match value {
        Value::Array(items) => Ok(items),
        Value::Object(_) => bail!("a map is not an array; `.*` gives its values"),
        _ => bail!("{value} is not an array"),
    }
}

fn slice(items: &[Value], from: i64, to: Option<i64>) -> Result<&[Value]> {
    let length = i64::try_from(items.len())?;
    let absolute = |index: i64| if index < 0 { index + length } else { index };
    let from = absolute(from);
    let to = to.map_or(length, absolute);
    if from == to {
        return Ok(&[]);
    }
    for index in [from, to.saturating_sub(1).max(0).min(to)] {
        let within = (0..length).contains(&index);
        ensure!(within, "array index out of bounds: index {index}, length {length}");
    }
    ensure!(from < to, "starting index {from} is greater than ending index {to}");
    Ok(&items[usize::try_from(from)?..usize::try_from(to)?])
}

/// Compares the values at two paths. `None` if one of them is absent.
fn compare(
    item: &Value,
    left: &[Step],
    right: &[Step],
    missing: Missing,
) -> Result<Option<Ordering>> {
    let left = follow(left, vec![item], missing)?;
    let right = follow(right, vec![item], missing)?;
    Ok(match (left.as_slice(), right.as_slice()) {
        ([] | [Value::Null], _) | (_, [] | [Value::Null]) => None,
        ([Value::String(left)], [Value::String(right)]) => Some(left.cmp(right)),
        ([Value::Bool(left)], [Value::Bool(right)]) => Some(left.cmp(right)),
        ([Value::Number(left)], [Value::Number(right)]) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => Some(left.cmp(&right)),
            _ => left.as_f64().partial_cmp(&right.as_f64()),
        },
        ([_], [_]) => bail!("incompatible types for comparison"),
        _ => bail!("can only compare one element at a time"),
    })
}
