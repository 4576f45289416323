//! The validation rules of a schema, `x-kubernetes-validations`.
//!
//! A rule sees the value that it is attached to as `self`. A rule that uses `oldSelf` is a
//! *transition rule*: it runs where an update has both an old and a new value. Any other rule
//! *ratchets*: an unchanged value may go on breaking it, with a warning. A rule that cannot be
//! evaluated refuses even that value.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde_json::Value;

use super::ratchet::is_unchanged;
use super::structure::{below, error_path, property};
use crate::cel::{self, Error, Evaluator, Program, Type};
use crate::validate::error::{Causes, Path, as_warnings, collected, text};

pub(super) const RULES: &str = "x-kubernetes-validations";
pub(super) const DECLARED: [&str; 2] = ["self", "oldSelf"];
/// The reasons of the errors after which no rule runs: rules, and the estimates of their cost, rely
/// on the schema's types and bounds.
const BLOCKING: [&str; 5] = [
    "FieldValueNotSupported",
    "FieldValueRequired",
    "FieldValueTooLong",
    "FieldValueTooMany",
    "FieldValueTypeInvalid",
];

/// The compiled rules of a schema node and its descendants.
#[derive(Debug)]
pub(super) struct Rules {
    own: Vec<Rule>,
    properties: Vec<(String, Self)>,
    /// The rules for the items of a list, or the values of a map.
    each: Option<Box<Self>>,
}

#[derive(Debug)]
struct Rule {
    spec: Value,
    program: Program,
    message: Option<Program>,
}

/// A value as JSON and as CEL.
type JsonAndCel<'v> = (&'v Value, &'v cel::Value);

impl Rules {
    /// Compiles a schema's rules; `None` if it has none.
    pub(super) fn compile(schema: &Value) -> Option<Self> {
        Self::compile_node(schema, true)
    }

    fn compile_node(schema: &Value, is_root: bool) -> Option<Self> {
        let own: Vec<_> =
            schema[RULES].as_array().into_iter().flatten().map(Rule::compile).collect();
        let this = LazyCell::new(|| Type::of_schema(schema, is_root));
        for rule in &own {
            for program in rule.message.iter().chain([&rule.program]) {
                let old = old_self_type(&rule.spec, &this);
                let _ = program.check(&[("self", &*this), ("oldSelf", &old)]);
            }
        }

        let properties = schema["properties"].as_object().into_iter().flatten();
        let properties: Vec<_> = properties
            .filter_map(|(name, one)| Some((name.clone(), Self::compile_node(one, false)?)))
            .collect();
        let each = schema.get("items").or_else(|| schema.get("additionalProperties"));
        let each = each.and_then(|each| Self::compile_node(each, false)).map(Box::new);
        (!own.is_empty() || !properties.is_empty() || each.is_some()).then_some(Self {
            own,
            properties,
            each,
        })
    }

    /// Reports each rule that an object breaks. `causes` has the object's other errors.
    pub(super) fn check(
        &self,
        schema: &Value,
        new: &Value,
        old: Option<&Value>,
        causes: &mut Causes,
    ) {
        // An update's errors in metadata may yet be ratcheted away.
        let errors = collected(causes).iter();
        let mut errors =
            errors.filter(|cause| old.is_none() || !cause.field.starts_with("metadata."));
        if errors.any(|cause| BLOCKING.contains(&cause.reason)) {
            let why = "some validation rules were not checked because the object was invalid; \
                       correct the existing errors to complete validation";
            return causes.invalid(&error_path(""), Value::Null, why);
        }

        let mut evaluator = Evaluator::new(cel::BUDGET, &[]);
        let new = visible(new);
        let old = old.map(visible);
        let imported = evaluator.import(&new, schema);
        let imported_old = old.as_ref().map(|old| evaluator.import(old, schema));
        let at = Cursor {
            schema,
            path: String::new(),
            new: (&new, &imported),
            old: old.as_ref().zip(imported_old.as_ref()),
            unchanged: false,
        };
        self.walk(at, &mut evaluator, causes);
    }

    /// `None` when a cost limit ends all validation.
    fn walk<'a>(
        &'a self,
        mut at: Cursor<'_>,
        evaluator: &mut Evaluator<'a>,
        causes: &mut Causes,
    ) -> Option<()> {
        if at.new.0.is_null() {
            return Some(());
        }
        at.old = at.old.filter(|old| !old.0.is_null());
        at.unchanged =
            at.unchanged || at.old.is_some_and(|old| is_unchanged(at.schema, old.0, at.new.0));
        // Conversion hides whether these two have changed.
        at.unchanged &= !matches!(at.path.as_str(), "apiVersion" | "kind");
        self.own.iter().try_for_each(|rule| rule.check(&at, evaluator, causes))?;
        for (name, rules) in &self.properties {
            if let Some(field) = at.field(name, below(&at.path, name)) {
                rules.walk(field, evaluator, causes)?;
            }
        }
        let Some(each) = &self.each else { return Some(()) };
        at.parts().try_for_each(|part| each.walk(part, evaluator, causes))
    }
}

/// A rule's `fieldPath`, such as `.a['b.c']`, as errors write it; `None` if the schema has no such field.
pub(super) fn resolve_field_path(mut schema: &Value, mut rest: &str) -> Option<String> {
    let mut path = String::new();
    while !rest.is_empty() {
        let (name, after) = match rest.strip_prefix('.') {
            Some(plain) => plain.split_at(plain.find(['.', '[', ']']).unwrap_or(plain.len())),
            None => rest.strip_prefix("['")?.split_once("']")?,
        };
        let name = name.replace(r"\'", "'").replace(r"\\", r"\");
        rest = after;

        if let Some(properties) = schema.get("properties") {
            schema = properties.get(&name)?;
            path = below(&path, &name);
        } else {
            schema = schema.get("additionalProperties")?;
            path = format!("{path}[{name}]");
        }
    }
    Some(path)
}

/// The object as rules see it: its metadata has only `name` and `generateName`.
fn visible(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|name, _| matches!(name.as_str(), "name" | "generateName"));
    }
    object
}

struct Cursor<'v> {
    schema: &'v Value,
    path: String,
    new: JsonAndCel<'v>,
    old: Option<JsonAndCel<'v>>,
    /// The value, or one that encloses it, is unchanged.
    unchanged: bool,
}

impl<'v> Cursor<'v> {
    fn field(&self, name: &str, path: String) -> Option<Self> {
        let field =
            |(json, imported): JsonAndCel<'v>| json.get(name).zip(cel::field(imported, name));
        let new = field(self.new)?;
        let old = self.old.and_then(field);
        Some(Self {
            schema: property(self.schema, name)?,
            path,
            new,
            old,
            unchanged: self.unchanged,
        })
    }

    /// The values of a map, or the items of a list. Items have old values only in a list with keys.
    /// They are made one by one, since each has a copy of the path, which a key can make long.
    fn parts(&self) -> Box<dyn Iterator<Item = Self> + '_> {
        if let Value::Object(fields) = self.new.0 {
            let value = |key: &String| self.field(key, format!("{}[{key}]", self.path));
            return Box::new(fields.keys().filter_map(value));
        }
        let items = |list: JsonAndCel<'v>| match list {
            (Value::Array(json), cel::Value::List(imported)) => {
                json.iter().zip(imported.iter()).collect()
            }
            _ => Vec::new(),
        };
        let key = |item: &Value| {
            let keys = self.schema["x-kubernetes-list-map-keys"].as_array()?.iter();
            keys.map(|key| Some(item[key.as_str()?].to_string())).collect::<Option<Vec<_>>>()
        };
        let old = self.old.into_iter().flat_map(items);
        let old: BTreeMap<_, _> = old.filter_map(|item| Some((key(item.0)?, item))).collect();
        let part = move |(nth, new): (usize, JsonAndCel<'v>)| Self {
            schema: &self.schema["items"],
            path: format!("{}[{nth}]", self.path),
            new,
            old: key(new.0).and_then(|key| old.get(&key).copied()),
            unchanged: self.unchanged,
        };
        Box::new(items(self.new).into_iter().enumerate().map(part))
    }
}

/// The type of `oldSelf` in a rule whose `self` has the type `this`.
pub(super) fn old_self_type(rule: &Value, this: &Type) -> Type {
    if rule["optionalOldSelf"] == true { this.clone().optional() } else { this.clone() }
}

impl Rule {
    fn compile(spec: &Value) -> Self {
        let message = Some(text(spec, "messageExpression")).filter(|text| !text.is_empty());
        let message = message.map(|text| Program::compile(text, &DECLARED));
        Self {
            spec: spec.clone(),
            program: Program::compile(text(spec, "rule"), &DECLARED),
            message,
        }
    }

    fn check<'a>(
        &'a self,
        at: &Cursor<'_>,
        evaluator: &mut Evaluator<'a>,
        causes: &mut Causes,
    ) -> Option<()> {
        let mut old = at.old.map(|old| old.1.clone());
        if self.spec["optionalOldSelf"] == true {
            old = Some(cel::optional(old));
        }
        let is_transition = self.program.uses("oldSelf");
        let ratchets = at.unchanged && !is_transition;
        if (is_transition && old.is_none()) || (ratchets && evaluator.is_out_of_work()) {
            return Some(());
        }
        evaluator.bind("self", at.new.1.clone());
        evaluator.bind("oldSelf", old.into());
        let message = Some(text(&self.spec, "message").trim()).filter(|text| !text.is_empty());
        let rule = message.unwrap_or(&self.program.text);
        let error = match evaluator.eval_bool(&self.program) {
            Ok(true) => return Some(()),
            Ok(false) => {
                let why =
                    evaluator.message(self.message.as_ref()).or_else(|| message.map(str::to_owned));
                let why = why.unwrap_or_else(|| format!("failed rule: {rule}"));
                let cost = evaluator.check_cost();
                let report = |causes: &mut Causes| match &cost {
                    Ok(()) => self.report(at, &why, causes),
                    Err(limit) => self.report_costly_message(at, limit, causes),
                };
                if ratchets {
                    as_warnings(causes, report);
                } else {
                    report(causes);
                }
                return cost.ok();
            }
            Err(error) => error,
        };
        let why = match error {
            Error::Failed(_) => format!("{error} evaluating rule: {rule}"),
            Error::Overload => format!(
                "'{error}': call arguments did not match a supported operator, function or macro \
                 signature for rule: {rule}"
            ),
            Error::CallLimit => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds limit \
                 for rule: {rule}"
            ),
            Error::Budget => error.to_string(),
        };

        let report = |causes: &mut Causes| {
            causes.invalid(&error_path(&at.path), text(at.schema, "type"), &why)
        };
        let is_limit = matches!(error, Error::CallLimit | Error::Budget);
        if ratchets && is_limit && evaluator.check_cost().is_ok() {
            // A limit that upstream lacks must not lock a stored object.
            as_warnings(causes, report);
            return Some(());
        }
        report(causes);
        (!is_limit).then_some(())
    }

    fn field_path(&self, at: &Cursor<'_>) -> Path {
        match resolve_field_path(at.schema, text(&self.spec, "fieldPath")) {
            Some(further) if !further.is_empty() => error_path(&below(&at.path, &further)),
            _ => error_path(&at.path),
        }
    }

    fn report_costly_message(&self, at: &Cursor<'_>, limit: &Error, causes: &mut Causes) {
        let end = "no further validation rules will be run";
        let why = if *limit == Error::Budget {
            format!("messageExpression evaluation failed due to running out of cost budget, {end}")
        } else {
            let source = text(&self.spec, "messageExpression");
            format!("{end} due to call cost exceeds limit for messageExpression: {source:?}")
        };
        causes.invalid(&self.field_path(at), text(at.schema, "type"), &why);
    }

    fn report(&self, at: &Cursor<'_>, why: &str, causes: &mut Causes) {
        let path = self.field_path(at);
        let value = at.new.0;
        match text(&self.spec, "reason") {
            "FieldValueForbidden" => causes.forbidden(&path, why),
            "FieldValueRequired" => causes.required(&path, why),
            "FieldValueDuplicate" => causes.duplicate(&path, value.clone()),
            _ if value.is_object() || value.is_array() => causes.invalid_without_value(&path, why),
            _ => causes.invalid(&path, value.clone(), why),
        }
    }
}
