//! Type checking of a validating policy's expressions against the kinds that it matches.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{declared, list};
use crate::cel::{Program, Type};
use crate::validate::error::{Path, items, text};
use crate::{Kind, Kinds};

const KINDS_MAX: usize = 10;

/// The policy's `status.typeChecking`. Kinds that only a wildcard matches are not checked.
pub fn type_checking(spec: &Value, kinds: &Kinds) -> Value {
    let compile = |text: &str| Program::compile(text, &declared(spec));
    let params = kinds.of(text(&spec["paramKind"], "apiVersion"), text(&spec["paramKind"], "kind"));
    let params = params.map_or(Type::DYN, Type::of_kind);
    let [request, namespace] = &*super::environment::TYPES;
    let mut expressions = Vec::new();
    for (path, validation) in items(spec, "validations", &Path::root("spec")) {
        for field in ["expression", "messageExpression"] {
            let given = Some(text(validation, field)).filter(|given| !given.is_empty());
            expressions.extend(given.map(|given| (path.child(field), compile(given), Vec::new())));
        }
    }
    for kind in kinds.iter().filter(|kind| is_named(spec, kind)).take(KINDS_MAX) {
        let object = Type::of_kind(kind);
        let mut variables = Type::object(BTreeMap::new());
        let check = |program: &Program, variables: &Type| {
            program.check(&[
                ("object", &object),
                ("oldObject", &object),
                ("params", &params),
                ("request", request),
                ("namespaceObject", namespace),
                ("variables", variables),
            ])
        };
        for variable in list(&spec["variables"]) {
            let checked = check(&compile(text(variable, "expression")), &variables);
            let of = checked.map_or(Type::DYN, |(of, _)| of);
            variables.add_variable(text(variable, "name"), &of);
        }
        for (_, program, warnings) in &mut expressions {
            if let Err(why) = check(program, &variables) {
                warnings
                    .push(format!("{}/{}, Kind={}: {why}\n", kind.group, kind.version, kind.kind));
            }
        }
    }
    expressions.retain(|(.., warnings)| !warnings.is_empty());
    if expressions.is_empty() {
        return json!({});
    }
    let warnings = expressions
        .iter()
        .map(|(path, _, all)| json!({"fieldRef": path.as_str(), "warning": all.join("\n")}));
    json!({"expressionWarnings": warnings.collect::<Value>()})
}

fn is_named(spec: &Value, kind: &Kind) -> bool {
    let names =
        [("apiGroups", &kind.group), ("apiVersions", &kind.version), ("resources", &kind.plural)];
    let rules = list(&spec["matchConstraints"]["resourceRules"]);
    rules.iter().any(|rule| {
        names.iter().all(|&(field, name)| list(&rule[field]).iter().any(|listed| listed == name))
    })
}
