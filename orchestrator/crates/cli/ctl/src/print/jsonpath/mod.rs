//! kubectl's JSONPath templates: text with paths in braces.
//!
//! ```text
//! {range .items[?(@.status.phase=="Running")]}{.metadata.name}{"\n"}{end}
//! ```
//!
//! Each step of a path turns a list of values into the next. The JSONPath of `api`, for printer
//! columns, finds only the first value and has no templates.

mod parse;

use std::cmp::Ordering;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use super::{compact_json, entries, items, json, plain};

/// A parsed template.
pub(crate) struct Template(Vec<Node>);

/// One path, as `--sort-by` and custom columns take it.
pub(crate) struct Path(Vec<Step>);

/// What a path does about a field that no value has.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Missing {
    Ignore,
    Fail,
}

enum Node {
    /// Prints the values at a path. Text is a path of one literal.
    Print(Vec<Step>),
    /// Runs the body on each value at a path.
    Range(Vec<Step>, Vec<Self>),
}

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
    pub(crate) fn parse(text: &str) -> Result<Self> {
        parse::template(text).map(Self)
    }

    /// The values of each path, separated by spaces; with `as_json`, as one JSON array each.
    pub(crate) fn render(&self, value: &Value, missing: Missing, as_json: bool) -> Result<String> {
        let mut results = Vec::new();
        run(&self.0, value, missing, &mut results)?;
        let show = |value: &Value| match value {
            Value::Null | Value::Array(_) | Value::Object(_) => compact_json(value),
            _ => plain(value),
        };
        let show_all = |values: Vec<&Value>| match as_json {
            true => json(&values.into_iter().cloned().collect()),
            false => Vec::from_iter(values.into_iter().map(show)).join(" "),
        };
        Ok(results.into_iter().map(show_all).collect())
    }
}

impl Path {
    /// Parses a path whose braces and first dot are optional.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        parse::path(&Self::canonical(text)?).map(Self)
    }

    /// `.a.b` for `a.b`, `.a.b`, `{a.b}` and `{.a.b}`.
    pub(crate) fn canonical(text: &str) -> Result<String> {
        let bare = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')).unwrap_or(text);
        ensure!(
            !bare.contains(['{', '}']),
            "unexpected path string, expected a 'name1.name2' or '.name1.name2' or \
             '{{name1.name2}}' or '{{.name1.name2}}'"
        );
        Ok(format!(".{}", bare.strip_prefix('.').unwrap_or(bare)))
    }

    /// The values at the path.
    pub(crate) fn find<'a>(&'a self, value: &'a Value) -> Result<Vec<&'a Value>> {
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
    path.iter().try_fold(start, |values, step| step.apply(&values, missing))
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
                ensure!(!is_missing || missing == Missing::Ignore, "{name} is not found");
            }
            Self::Wildcard => found.extend(present.flat_map(children)),
            Self::Descend => present.for_each(|value| descend(value, &mut found)),
            Self::Slice { from, to, step } => {
                for value in present {
                    found.extend(slice(array(value)?, *from, *to)?.iter().step_by(*step));
                }
            }
            Self::Union(paths) => {
                for path in paths {
                    found.extend(follow(path, values.to_vec(), missing)?);
                }
            }
            Self::Filter(path, comparison) => {
                for value in present {
                    for item in array(value)? {
                        let passes = match comparison {
                            None => !follow(path, vec![item], Missing::Ignore)?.is_empty(),
                            Some((holds, other)) => compare(item, path, other, missing)?
                                .is_some_and(|ordering| holds.contains(&ordering)),
                        };
                        found.extend(passes.then_some(item));
                    }
                }
            }
        }
        Ok(found)
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    entries(value).map(|(_, child)| child).chain(items(value))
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
    for index in [from, (to - 1).max(0).min(to)] {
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(template: &str, missing: Missing) -> String {
        let list = json!({"kind": "List", "items": [
            {"name": "a", "n": 1, "labels": {"x.y/z": "1"}, "up": true},
            {"name": "b)", "n": 2, "ports": [80, 443, 8080]},
        ]});
        let text =
            Template::parse(template).and_then(|parsed| parsed.render(&list, missing, false));
        text.unwrap_or_else(|error| format!("error: {error}"))
    }

    #[test]
    fn templates_print_values() {
        for (template, expected) in [
            ("kind is {.kind}!", "kind is List!"),
            ("{$.items[*].name}", "a b)"),
            ("{..n}", "1 2"),
            ("{.items[-1].ports[0:3:2]} {.items[1].ports[-2:]}", "80 8080 443 8080"),
            ("{.items[*]['name', 'n']}", "a b) 1 2"),
            (r"{.items[0].labels.x\.y/z}{.items[0].labels['x\.y/z']}", "11"),
            ("{.items[0].labels}{.items[0].labels.*}", r#"{"x.y/z":"1"}1"#),
            (r#"{.items[?(@.name=="b)")].n}"#, "2"),
            ("{.items[?(@.n <= 1)].name}{.items[?(@.ports)].n}{.items[?(@.up!=false)].n}", "a21"),
            (
                r#"{range .items[*]}{.n}:{range .ports[*]}{@},{end}{"}\n"}{end}"#,
                "1:}\n2:80,443,8080,}\n",
            ),
            (r"{'\t\x41\u00e9\101'}{.absent.field}", "\tAéA"),
        ] {
            assert_eq!(render(template, Missing::Ignore), expected, "{template}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (template, expected) in [
            ("{.kind", "unclosed action"),
            ("{.items[0}", "unterminated array"),
            ("{.items[x]}", "invalid array index x"),
            ("{.items[::0]}", "step must be > 0"),
            ("{.items[?(@.n=1)]}", "unrecognized filter operator ="),
            ("{end}", "not in range, nothing to end"),
            ("{kind}", "unrecognized identifier kind"),
            ("{.items[2]}", "array index out of bounds: index 2, length 2"),
            ("{.items[-9223372036854775808:9223372036854775807]}", "array index out of bounds"),
            ("{.items[?(@.n=='1')]}", "incompatible types for comparison"),
            ("{.absent}", "absent is not found"),
        ] {
            let text = render(template, Missing::Fail);
            assert!(text.starts_with(&format!("error: {expected}")), "{template}: {text}");
        }
    }
}
