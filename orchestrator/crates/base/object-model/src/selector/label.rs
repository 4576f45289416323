//! Label selectors, as text (`app=web,tier in (a, b),!old`) and as JSON (`matchLabels`,
//! `matchExpressions`).
//!
//! `!=` and `notin` also select objects that lack the label: Kubernetes' rule, and the one people
//! trip over.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::object::Object;
use crate::status::Status;
use crate::validate::names;

/// How a label is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum Operator {
    /// It has this value. Written `=`, or as a pair of `matchLabels`.
    #[serde(skip)]
    Equals,
    /// It has another value, or is absent. Written `!=`.
    #[serde(skip)]
    NotEquals,
    /// Its value is one of those named.
    In,
    /// Its value is none of those named, or it is absent.
    NotIn,
    /// It is present.
    Exists,
    /// It is absent.
    DoesNotExist,
    /// Its value is a number above the one named.
    #[serde(rename = "Gt")]
    GreaterThan,
    /// Its value is a number below the one named.
    #[serde(rename = "Lt")]
    LessThan,
}

/// One condition on one label.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Requirement {
    /// The label.
    pub key: String,
    /// How it is compared.
    pub operator: Operator,
    /// The values to compare with.
    #[serde(default, deserialize_with = "or_none")]
    pub values: Vec<String>,
}

/// Reads `null` as the default value.
fn or_none<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl Requirement {
    /// Whether a label with this value, or its absence, meets the requirement.
    pub fn matches(&self, value: Option<&str>) -> bool {
        let named = |value| self.values.iter().any(|listed| listed == value);
        match self.operator {
            Operator::Equals | Operator::In => value.is_some_and(named),
            Operator::NotEquals | Operator::NotIn => !value.is_some_and(named),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::GreaterThan => self.numbers(value).is_some_and(|(own, bound)| own > bound),
            Operator::LessThan => self.numbers(value).is_some_and(|(own, bound)| own < bound),
        }
    }

    fn numbers(&self, value: Option<&str>) -> Option<(i64, i64)> {
        Some((value?.parse().ok()?, self.values.first()?.parse().ok()?))
    }

    fn equals(key: &str, value: &str) -> Self {
        Self { key: key.to_owned(), operator: Operator::Equals, values: vec![value.to_owned()] }
    }
}

/// All conditions must hold. The default, without conditions, selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Written")]
pub struct LabelSelector {
    /// The conditions.
    pub requirements: Vec<Requirement>,
}

/// The JSON form, `metav1.LabelSelector`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Written {
    #[serde(default, deserialize_with = "or_none")]
    match_labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_none")]
    match_expressions: Vec<Requirement>,
}

impl From<Written> for LabelSelector {
    fn from(written: Written) -> Self {
        let pairs = written.match_labels.iter();
        let mut requirements: Vec<_> =
            pairs.map(|(key, value)| Requirement::equals(key, value)).collect();
        requirements.extend(written.match_expressions);
        Self { requirements }
    }
}

/// Whether labels match a selector that is a plain map, as that of a Service.
pub fn map_matches(selector: &BTreeMap<String, String>, labels: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

impl LabelSelector {
    /// Whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty()
    }

    /// Whether the object's labels fulfil every condition.
    pub fn matches(&self, object: &Object) -> bool {
        self.requirements
            .iter()
            .all(|requirement| requirement.matches(object.label(&requirement.key)))
    }

    /// Whether the labels that a function looks up are selected.
    pub(super) fn matches_by<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.requirements.iter().all(|requirement| requirement.matches(label(&requirement.key)))
    }

    /// Whether some labels fulfil every condition.
    pub fn matches_map(&self, labels: &BTreeMap<String, String>) -> bool {
        self.requirements.iter().all(|requirement| {
            requirement.matches(labels.get(&requirement.key).map(String::as_str))
        })
    }

    /// Whether a JSON map of labels fulfils every condition.
    pub fn matches_labels(&self, labels: Option<&Value>) -> bool {
        self.requirements.iter().all(|requirement| {
            requirement
                .matches(labels.and_then(|all| all.get(&requirement.key)).and_then(Value::as_str))
        })
    }

    /// Selects by a plain map of labels, as a Service does.
    pub fn from_map(labels: &Value) -> Self {
        let pairs = labels.as_object().into_iter().flatten();
        let equals =
            |(key, value): (&String, &Value)| Some(Requirement::equals(key, value.as_str()?));
        Self { requirements: pairs.filter_map(equals).collect() }
    }

    /// Reads `{"matchLabels": …, "matchExpressions": …}`. `None` if it is malformed, which
    /// validation reports to the client.
    pub fn from_json(selector: &Value) -> Option<Self> {
        Self::deserialize(selector).ok()
    }

    /// Adds the requirement that a label has this value.
    #[must_use]
    pub fn and(mut self, key: &str, value: &str) -> Self {
        self.requirements.push(Requirement::equals(key, value));
        self
    }

    /// The JSON form, `metav1.LabelSelector`.
    pub fn to_json(&self) -> Value {
        let mut selector = json!({});
        for one in &self.requirements {
            match (&one.operator, one.values.as_slice()) {
                (Operator::Equals, [value]) => {
                    selector["matchLabels"][&one.key] = value.as_str().into();
                }
                (_, values) => {
                    let mut expression = json!({"key": one.key, "operator": one.operator.name()});
                    if !values.is_empty() {
                        expression["values"] = json!(values);
                    }
                    match selector["matchExpressions"].as_array_mut() {
                        Some(all) => all.push(expression),
                        None => selector["matchExpressions"] = json!([expression]),
                    }
                }
            }
        }
        selector
    }

    /// Reads the text form of `labelSelector=`.
    pub fn parse(text: &str) -> Result<Self, Status> {
        let mut parser = Parser { rest: text };
        let refuse =
            |why: String| Status::bad_request(format!("unable to parse requirement: {why}"));
        let mut requirements = Vec::new();
        parser.spaces();
        while !parser.rest.is_empty() {
            requirements.push(parser.requirement().map_err(refuse)?);
            parser.spaces();
            match parser.next_token() {
                "" => break,
                "," => parser.spaces(),
                other => {
                    return Err(Status::bad_request(format!(
                        "found '{other}', expected: ',' or 'end of string'"
                    )));
                }
            }
            if parser.rest.is_empty() {
                return Err(Status::bad_request("found '', expected: identifier after ','"));
            }
        }
        Ok(Self { requirements })
    }

    /// The text form, sorted by label: `a=b,c in (d,e),!f`.
    pub fn to_text(&self) -> String {
        let mut sorted: Vec<&Requirement> = self.requirements.iter().collect();
        sorted.sort_by_key(|requirement| &requirement.key);
        let parts: Vec<String> = sorted.into_iter().map(Requirement::to_text).collect();
        parts.join(",")
    }
}

impl Operator {
    /// The operator's name in `matchExpressions`.
    fn name(self) -> &'static str {
        match self {
            Self::Equals | Self::In => "In",
            Self::NotEquals | Self::NotIn => "NotIn",
            Self::Exists => "Exists",
            Self::DoesNotExist => "DoesNotExist",
            Self::GreaterThan => "Gt",
            Self::LessThan => "Lt",
        }
    }
}

impl Requirement {
    fn to_text(&self) -> String {
        let key = &self.key;
        let mut values = self.values.clone();
        values.sort();
        let values = values.join(",");
        match self.operator {
            Operator::Equals => format!("{key}={values}"),
            Operator::NotEquals => format!("{key}!={values}"),
            Operator::In => format!("{key} in ({values})"),
            Operator::NotIn => format!("{key} notin ({values})"),
            Operator::Exists => key.clone(),
            Operator::DoesNotExist => format!("!{key}"),
            Operator::GreaterThan => format!("{key}>{values}"),
            Operator::LessThan => format!("{key}<{values}"),
        }
    }
}

/// Characters that end an identifier.
const SYMBOLS: [char; 7] = ['=', '!', '(', ')', ',', '<', '>'];

/// A hand-written scanner: symbols `! = == != ( ) , < >` and words between them.
struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn spaces(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn peek(&self) -> &'a str {
        let rest = self.rest;
        for symbol in ["==", "!=", "=", "!", "(", ")", ",", "<", ">"] {
            if rest.starts_with(symbol) {
                return &rest[..symbol.len()];
            }
        }
        let end =
            rest.find(|c: char| c.is_whitespace() || SYMBOLS.contains(&c)).unwrap_or(rest.len());
        &rest[..end]
    }

    fn next_token(&mut self) -> &'a str {
        let token = self.peek();
        self.rest = self.rest[token.len()..].trim_start();
        token
    }

    fn requirement(&mut self) -> Result<Requirement, String> {
        if self.peek() == "!" {
            self.next_token();
            let key = self.key()?;
            return Ok(Requirement { key, operator: Operator::DoesNotExist, values: Vec::new() });
        }
        let key = self.key()?;
        let (operator, values) = match self.peek() {
            "" | "," => (Operator::Exists, Vec::new()),
            "=" | "==" => (Operator::Equals, vec![self.after_symbol()]),
            "!=" => (Operator::NotEquals, vec![self.after_symbol()]),
            ">" => (Operator::GreaterThan, vec![self.number(&key)?]),
            "<" => (Operator::LessThan, vec![self.number(&key)?]),
            "in" => (Operator::In, self.set()?),
            "notin" => (Operator::NotIn, self.set()?),
            other => {
                return Err(format!("found '{other}', expected: in, notin, =, ==, !=, gt, lt"));
            }
        };
        for value in &values {
            if let Some(why) = names::label_value(value).into_iter().next() {
                return Err(format!("values[0][{key}]: Invalid value: {value:?}: {why}"));
            }
        }
        Ok(Requirement { key, operator, values })
    }

    fn key(&mut self) -> Result<String, String> {
        let key = self.next_token();
        if key.is_empty() || key.starts_with(SYMBOLS) {
            return Err(format!("found '{key}', expected: identifier"));
        }
        match names::qualified_name(key).into_iter().next() {
            Some(why) => Err(format!("key: Invalid value: {key:?}: {why}")),
            None => Ok(key.to_owned()),
        }
    }

    /// The word after an operator; none at all is the empty value.
    fn after_symbol(&mut self) -> String {
        self.next_token();
        match self.peek() {
            "" | "," => String::new(),
            _ => self.next_token().to_owned(),
        }
    }

    fn number(&mut self, key: &str) -> Result<String, String> {
        let value = self.after_symbol();
        match value.parse::<i64>() {
            Ok(_) => Ok(value),
            Err(_) => Err(format!(
                "values[0][{key}]: Invalid value: {value:?}: for 'Gt', 'Lt' operators, the value \
                 must be an integer"
            )),
        }
    }

    fn set(&mut self) -> Result<Vec<String>, String> {
        self.next_token();
        let open = self.next_token();
        if open != "(" {
            return Err(format!("found '{open}' expected: '('"));
        }
        let mut values = Vec::new();
        loop {
            let token = self.next_token();
            match token {
                ")" if values.is_empty() => values.push(String::new()),
                "," => {
                    values.push(String::new());
                    continue;
                }
                "" => return Err("found '', expected: ',' or ')'".into()),
                word if word != ")" => values.push(word.to_owned()),
                _ => values.push(String::new()),
            }
            if token == ")" {
                break;
            }
            match self.next_token() {
                ")" => break,
                "," => {}
                other => return Err(format!("found '{other}', expected: ',' or ')'")),
            }
        }
        values.sort();
        values.dedup();
        Ok(values)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(selector: &str, labels: Value) -> bool {
        LabelSelector::parse(selector).expect(selector).matches_labels(Some(&labels))
    }

    #[test]
    fn text_selects() {
        let web = || json!({"app": "web", "tier": "front", "n": "5"});
        for yes in [
            "",
            "app=web",
            "app==web",
            "app = web , tier=front",
            "app in (web, api)",
            "app,!old",
            "other!=x",
            "app notin (db)",
            "other notin (db)",
            "n>4,n<6",
        ] {
            assert!(matches(yes, web()), "{yes}");
        }
        for no in ["app=db", "app!=web", "!app", "old", "tier notin (front,back)", "n>5", "app="] {
            assert!(!matches(no, web()), "{no}");
        }
    }

    #[test]
    fn bad_text_is_refused() {
        for bad in ["a=b,", "=b", "a in b", "a in (b", "a b", "a=b c", "a>x", "a=-", "-a=b", "é=1"]
        {
            assert_eq!(LabelSelector::parse(bad).map_err(|s| s.code), Err(400), "{bad}");
        }
    }

    #[test]
    fn json_selects() {
        let selector = json!({
            "matchLabels": {"app": "web"},
            "matchExpressions": [
                {"key": "tier", "operator": "NotIn", "values": ["back"]},
                {"key": "old", "operator": "DoesNotExist"},
            ],
        });
        let selector = LabelSelector::from_json(&selector).expect("a valid selector");
        assert!(selector.matches_labels(Some(&json!({"app": "web"}))));
        assert!(!selector.matches_labels(Some(&json!({"app": "web", "tier": "back"}))));
        assert!(!selector.matches_labels(None));
        assert_eq!(selector.to_text(), "app=web,!old,tier notin (back)");
        assert_eq!(LabelSelector::from_json(&selector.to_json()), Some(selector));
    }

    #[test]
    fn operators_of_expressions_follow_the_documentation() {
        for (operator, values, value, expected) in [
            ("In", json!(["a", "b"]), Some("a"), true),
            ("In", json!(["a"]), None, false),
            ("NotIn", json!(["a"]), Some("b"), true),
            ("NotIn", json!(["a"]), None, true),
            ("Exists", json!(null), Some(""), true),
            ("DoesNotExist", json!([]), Some("x"), false),
            ("Gt", json!(["3"]), Some("4"), true),
            ("Gt", json!(["3"]), Some("x"), false),
            ("Lt", json!(["3"]), Some("2"), true),
        ] {
            let text = json!({"key": "k", "operator": operator, "values": values});
            let requirement = Requirement::deserialize(&text).expect("a known operator");
            assert_eq!(requirement.matches(value), expected, "{text} {value:?}");
        }
        let near = json!({"key": "k", "operator": "Near"});
        assert!(Requirement::deserialize(near).is_err(), "guessing would select wrongly");
    }

    #[test]
    fn no_text_makes_the_reader_panic() {
        let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
        proptest!(config, |(text in ".*", symbols in "[a=!(),<>é in\\\\]*")| {
            for text in [text, symbols] {
                if let Ok(selector) = LabelSelector::parse(&text) {
                    let again = LabelSelector::parse(&selector.to_text());
                    prop_assert!(again.is_ok(), "{:?} is read, its canonical text is not", text);
                }
            }
        });
    }
}
