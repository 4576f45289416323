//! Validation of a CRD's CEL rules: they must type-check, and fit the cost limits on the largest
//! possible object.

use serde_json::Value;

use super::rules::{DECLARED, RULES, old_self_type, resolve_field_path};
use crate::cel::{Program, Type};
use crate::validate::error::{Causes, Path, entries, items, text};

/// Limits on the estimated cost of one rule over all its occurrences, and of a whole schema.
const RULE_COST_MAX: u64 = 10_000_000;
const SCHEMA_COST_MAX: u64 = 100_000_000;
const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Validates the rules in a definition's schema.
pub(super) fn validate(schema: &Value, path: &Path, causes: &mut Causes) {
    let mut walk = Walk { causes, costs: Vec::new() };
    walk.schema(schema, path, SchemaContext { is_root: true, count: Some(1), unkeyed: None });
    let Walk { causes, mut costs } = walk;
    let total = costs.iter().map(|(cost, _)| *cost).fold(0, u64::saturating_add);
    if total > SCHEMA_COST_MAX {
        costs.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        for (_, path) in costs.iter().take(4).filter(|(cost, _)| *cost >= SCHEMA_COST_MAX / 100) {
            let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            causes.forbidden(path, why);
        }
        let what = format!("{RULES} estimated rule cost total for entire OpenAPIv3 schema");
        causes.forbidden(path, &exceeds(&what, total, SCHEMA_COST_MAX));
    }
}

#[derive(Clone, Copy)]
struct SchemaContext<'a> {
    is_root: bool,
    /// How often the value can occur in an object, if all enclosing lists and maps are bounded.
    count: Option<u64>,
    /// The enclosing list without keys, whose items cannot be correlated with old ones.
    unkeyed: Option<&'a Path>,
}

struct Walk<'a> {
    causes: &'a mut Causes,
    costs: Vec<(u64, Path)>,
}

impl Walk<'_> {
    fn schema(&mut self, schema: &Value, path: &Path, at: SchemaContext<'_>) {
        if schema.get(RULES).is_some() {
            let this = Type::of_schema(schema, at.is_root);
            for (path, rule) in items(schema, RULES, path) {
                validate_reporting(rule, schema, &path, self.causes);
                self.rule(rule, &this, &path, at);
            }
        }
        let at = SchemaContext { is_root: false, ..at };
        let times = |bound: &str| Some(at.count?.saturating_mul(schema[bound].as_u64()?));
        for (name, schema) in entries(schema, "properties") {
            self.schema(schema, &path.child("properties").key(name), at);
        }
        if let Some(values) = schema.get("additionalProperties") {
            self.schema(
                values,
                &path.child("additionalProperties"),
                SchemaContext { count: times("maxProperties"), ..at },
            );
        }
        if let Some(items) = schema.get("items") {
            let this = (schema["x-kubernetes-list-type"] != "map").then_some(path);
            self.schema(
                items,
                &path.child("items"),
                SchemaContext { count: times("maxItems"), unkeyed: at.unkeyed.or(this), ..at },
            );
        }
    }

    fn rule(&mut self, rule: &Value, this: &Type, path: &Path, at: SchemaContext<'_>) {
        let given = text(rule, "rule");
        if given.trim().is_empty() {
            return self.causes.required(&path.child("rule"), "rule is not specified");
        }
        let old = old_self_type(rule, this);
        let variables = [("self", this), ("oldSelf", &old)];
        let program = Program::compile(given, &DECLARED);
        let count = at.count.unwrap_or_else(|| this.count_max());
        let checked = match program.check(&variables) {
            Ok((of, _)) if !of.is("bool") => Err("cel expression must evaluate to a bool".into()),
            checked => checked.map(|(_, cost)| cost.saturating_mul(count)),
        };
        self.record(rule, "rule", path, checked);
        if !text(rule, "messageExpression").is_empty() {
            let checked = match Program::compile(text(rule, "messageExpression"), &DECLARED)
                .check(&variables)
            {
                Ok((of, _)) if !of.is("string") => Err("must evaluate to a string".into()),
                checked => checked.map(|(_, cost)| cost),
            };
            self.record(
                rule,
                "messageExpression",
                path,
                checked.map_err(|why| format!("messageExpression {why}")),
            );
        }
        match (program.uses("oldSelf"), at.unkeyed, rule["optionalOldSelf"].as_bool()) {
            (true, Some(list), _) => {
                let why =
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within";
                self.causes.invalid(
                    &path.child("rule"),
                    given,
                    &format!("{why} {}", list.as_str()),
                );
            }
            (false, _, Some(optional)) => {
                let why = "may not be set if oldSelf is not used in rule";
                self.causes.invalid(&path.child("optionalOldSelf"), optional, why);
            }
            _ => {}
        }
    }

    fn record(&mut self, rule: &Value, field: &str, path: &Path, cost: Result<u64, String>) {
        let path = path.child(field);
        match cost {
            Err(why) => self.causes.invalid(&path, text(rule, field), &why),
            Ok(cost) => {
                if cost > RULE_COST_MAX {
                    self.causes.forbidden(
                        &path,
                        &exceeds(&format!("estimated {field} cost"), cost, RULE_COST_MAX),
                    );
                }
                self.costs.push((cost, path));
            }
        }
    }
}

/// Validates the fields that say how a rule's failure is reported.
fn validate_reporting(rule: &Value, schema: &Value, path: &Path, causes: &mut Causes) {
    let has_line_breaks = |field: &str| text(rule, field).trim().contains(['\n', '\r']);
    let message = text(rule, "message");
    let field = path.child("message");
    if !message.is_empty() && message.trim().is_empty() {
        causes.invalid(&field, message, "must be non-empty if specified");
    } else if has_line_breaks("message") {
        causes.invalid(&field, message, "must not contain line breaks");
    } else if message.is_empty() && has_line_breaks("rule") {
        causes.required(&field, "message must be specified if rule contains line breaks");
    }

    causes.supported(&path.child("reason"), rule.get("reason"), &REASONS);
    let field_path = text(rule, "fieldPath");
    if resolve_field_path(schema, field_path).is_none() {
        causes.invalid(&path.child("fieldPath"), field_path, "must be a valid path");
    }
}

fn exceeds(what: &str, cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    format!(
        "{what} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, \
         maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}
