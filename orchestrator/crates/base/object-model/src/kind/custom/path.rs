//! JSONPath as the printer columns of custom resources use it: `.spec.replicas`,
//! `.status.conditions[?(@.type=="Ready")].status`.

use std::cmp::Ordering;

use serde_json::Value;

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    /// Items from one index up to another, which count from the end when negative.
    Slice(i64, Option<i64>),
    All,
    /// The value and everything within it.
    Descend,
    /// Items that have a value at the path, for which the comparison holds.
    Where(JsonPath, Option<(&'static str, Value)>),
}

/// A parsed JSONPath expression.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct JsonPath(Vec<Step>);

impl JsonPath {
    /// Parses a path. `None` if it is malformed, or uses syntax that columns do not support.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // A second descent would search the object once for each of its values.
        if text.matches("..").count() > 1 {
            return None;
        }
        let mut steps = Vec::new();
        let mut rest = text.strip_prefix('$').unwrap_or(text).trim_end();
        while !rest.is_empty() {
            let (step, left) = match rest.strip_prefix('[') {
                Some(inside) => bracket(inside)?,
                None if rest.starts_with("..") => (Step::Descend, &rest[1..]),
                None => field(rest.strip_prefix('.')?)?,
            };
            steps.push(step);
            rest = left;
        }
        Some(Self(steps))
    }

    /// The first value at the path.
    pub(super) fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        follow(&self.0, value)
    }
}

fn follow<'a>(steps: &[Step], value: &'a Value) -> Option<&'a Value> {
    let Some((step, rest)) = steps.split_first() else { return Some(value) };
    let next = |value| follow(rest, value);
    match step {
        Step::Field(name) => value.get(name).and_then(next),
        Step::Slice(from, to) => {
            let items = value.as_array()?;
            let length = i64::try_from(items.len()).ok()?;
            let index = |nth: i64| usize::try_from(if nth < 0 { nth + length } else { nth }).ok();
            items.get(index(*from)?..index(to.unwrap_or(length))?)?.iter().find_map(next)
        }
        Step::All => children(value).find_map(next),
        Step::Descend => {
            next(value).or_else(|| children(value).find_map(|child| follow(steps, child)))
        }
        Step::Where(path, comparison) => {
            let passes = |found| {
                comparison.as_ref().is_none_or(|(operator, other)| holds(found, operator, other))
            };
            value
                .as_array()?
                .iter()
                .filter(|item| path.first(item).is_some_and(passes))
                .find_map(next)
        }
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let fields = value.as_object().into_iter().flat_map(serde_json::Map::values);
    fields.chain(value.as_array().into_iter().flatten())
}

fn holds(left: &Value, operator: &str, right: &Value) -> bool {
    match (operator, (left.as_f64(), left.as_str()).partial_cmp(&(right.as_f64(), right.as_str())))
    {
        ("==", _) => left == right,
        ("!=", _) => left != right,
        (_, Some(Ordering::Less)) => operator.starts_with('<'),
        (_, Some(Ordering::Greater)) => operator.starts_with('>'),
        _ => operator.ends_with('='),
    }
}

/// Parses a field up to the next step. A backslash escapes a dot within a name.
fn field(text: &str) -> Option<(Step, &str)> {
    let mut name = String::new();
    let mut letters = text.char_indices();
    let mut end = text.len();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '.' | '[' => {
                end = at;
                break;
            }
            '\\' => name.push(letters.next()?.1),
            _ => name.push(letter),
        }
    }
    let step = match name.as_str() {
        "" => return None,
        "*" => Step::All,
        _ => Step::Field(name),
    };
    Some((step, &text[end..]))
}

/// Parses a step in brackets, and returns it with the remaining text.
fn bracket(text: &str) -> Option<(Step, &str)> {
    if let Some(filter) = text.strip_prefix("?(") {
        let (filter, rest) = filter.split_once(")]")?;
        return Some((condition(filter)?, rest));
    }
    let (inside, rest) = text.split_once(']')?;
    let step = match (quoted(inside), inside) {
        (Some(name), _) => Step::Field(name.to_owned()),
        (None, "*") => Step::All,
        // A cell shows one value: that of the first index of a union.
        (None, indexes) => slice(indexes.split(',').next()?)?,
    };
    Some((step, rest))
}

fn condition(text: &str) -> Option<Step> {
    let (path, rest) = text.split_at(text.find(['!', '<', '=', '>']).unwrap_or(text.len()));
    let path = JsonPath::parse(path.trim().strip_prefix('@')?)?;
    if rest.is_empty() {
        return Some(Step::Where(path, None));
    }
    let operator = ["==", "!=", "<=", ">=", "<", ">"]
        .into_iter()
        .find(|operator| rest.starts_with(operator))?;
    let value = rest[operator.len()..].trim();
    let value = quoted(value).map_or_else(|| value.parse().ok(), |text| Some(text.into()))?;
    Some(Step::Where(path, Some((operator, value))))
}

fn slice(text: &str) -> Option<Step> {
    let mut bounds = text.split(':');
    let from: i64 = match bounds.next()? {
        "" => 0,
        number => number.parse().ok()?,
    };
    let to = match bounds.next() {
        None => from.checked_add(1).filter(|to| *to != 0),
        Some("") => None,
        Some(number) => Some(number.parse().ok()?),
    };
    Some(Step::Slice(from, to))
}

fn quoted(text: &str) -> Option<&str> {
    let strip = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    strip('"').or_else(|| strip('\''))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_lead_to_values() {
        let object = json!({
            "metadata": {"annotations": {"a.b/c": "d"}},
            "spec": {"replicas": 3, "hosts": ["x", "y"]},
            "status": {"conditions": [
                {"type": "Synced", "status": "False"}, {"type": "Ready", "status": "True", "n": 1},
            ]},
        });
        for (path, expected) in [
            (".spec.replicas", Some(json!(3))),
            ("$.spec.hosts[1]", Some(json!("y"))),
            (".spec.hosts[-2]", Some(json!("x"))),
            (".spec.hosts[*]", Some(json!("x"))),
            (".status.conditions[?(@.type==\"Ready\")].status", Some(json!("True"))),
            (".status.conditions[?(@.type!='Ready')].status", Some(json!("False"))),
            (".status.conditions[?(@.n==1)].type", Some(json!("Ready"))),
            (".metadata.annotations['a.b/c']", Some(json!("d"))),
            (".metadata.annotations.a\\.b/c", Some(json!("d"))),
            (".spec.missing.field", None),
        ] {
            let parsed = JsonPath::parse(path).expect(path);
            assert_eq!(parsed.first(&object).cloned(), expected, "{path}");
        }
        for bad in ["spec", ".", ".a[", ".a[b]", ".a[?(@.b=1)]", "..a..b"] {
            assert_eq!(JsonPath::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn no_text_makes_the_reader_panic() {
        let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
        proptest!(config, |(text in "[.\\[\\]?(@='!<:,*a\\\\\"0-9é-]*")| {
            if let Some(path) = JsonPath::parse(&text) {
                path.first(&json!({"a": [{"a": 1}]}));
            }
        });
    }
}
