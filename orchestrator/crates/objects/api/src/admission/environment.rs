//! The names and types that the expressions of one webhook or policy are compiled with.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

use super::declared;
use crate::cel::{Program, Type};

/// The types of `request` and `namespaceObject`. Upstream declares only these fields.
pub(super) static TYPES: LazyLock<[Type; 2]> = LazyLock::new(|| {
    let [string, time] = ["string", "timestamp"].map(Type::plain);
    let list = |items: &Type| Type::generic("list", vec![items.clone()]);
    let map = |values: &Type| Type::generic("map", vec![string.clone(), values.clone()]);
    let strings = list(&string);

    let user = [("username uid", &string), ("groups", &strings), ("extra", &map(&strings))];
    let request = object(&[
        ("name namespace operation subResource requestSubResource", &string),
        ("kind requestKind", &object(&[("group version kind", &string)])),
        ("resource requestResource", &object(&[("group version resource", &string)])),
        ("userInfo", &object(&user)),
        ("dryRun", &Type::plain("bool")),
        ("options", &Type::DYN),
    ]);

    let metadata = object(&[
        ("name generateName namespace UID resourceVersion", &string),
        ("labels annotations", &map(&string)),
        ("creationTimestamp deletionTimestamp", &time),
        ("generation deletionGracePeriodSeconds", &Type::plain("int")),
        ("finalizers", &strings),
    ]);
    let condition =
        object(&[("type status reason message", &string), ("lastTransitionTime", &time)]);
    let namespace = object(&[
        ("metadata", &metadata),
        ("spec", &object(&[("finalizers", &strings)])),
        ("status", &object(&[("phase", &string), ("conditions", &list(&condition))])),
    ]);
    [request, namespace]
});

/// The type of an object, from the names that share each type.
fn object(fields: &[(&str, &Type)]) -> Type {
    let mut all = BTreeMap::new();
    for &(names, of) in fields {
        all.extend(names.split(' ').map(|name| (name.to_owned(), of.clone())));
    }
    Type::object(all)
}

pub(crate) struct Environment {
    declared: Vec<&'static str>,
    variables: Type,
}

impl Environment {
    /// The environment of a webhook or a policy's `spec`, as yet without its `variables`.
    pub(crate) fn new(spec: &Value) -> Self {
        Self { declared: declared(spec), variables: Type::object(BTreeMap::new()) }
    }

    /// Compiles a stored expression, which runs even if its types are wrong.
    pub(super) fn compile(&self, text: &str) -> Program {
        let program = Program::compile(text, &self.declared);
        let _ = self.type_of(&program);
        program
    }

    /// Compiles a stored variable, and lets later expressions use it.
    pub(super) fn compile_variable(&mut self, name: &str, text: &str) -> Program {
        let program = Program::compile(text, &self.declared);
        let of = self.type_of(&program).unwrap_or(Type::DYN);
        self.add_variable(name, &of);
        program
    }

    pub(crate) fn add_variable(&mut self, name: &str, of: &Type) {
        self.variables.add_variable(name, of);
    }

    /// The type of a new expression, which must be one of `results` if there are any.
    pub(crate) fn check(&self, text: &str, results: &[&str]) -> Result<Type, String> {
        // As upstream, only a mutation can build objects, and a message cannot ask the authorizer.
        let hidden: &[&str] = match results {
            ["Object" | "list(JSONPatch)"] => &[],
            ["string"] => &["authorizer"],
            _ => &["Object", "JSONPatch"],
        };
        let mut declared = self.declared.clone();
        declared.retain(|name| !hidden.contains(name));

        let of = self.type_of(&Program::compile(text, &declared))?;
        if results.is_empty() || results.iter().any(|name| of.is(name)) {
            return Ok(of);
        }
        Err(format!("must evaluate to {} but got {of}", results.join(" or ")))
    }

    fn type_of(&self, program: &Program) -> Result<Type, String> {
        let [request, namespace] = &*TYPES;
        let types =
            [("request", request), ("namespaceObject", namespace), ("variables", &self.variables)];
        program.check(&types).map(|(of, _)| of)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cel::{BUDGET, Evaluator};

    #[test]
    fn requests_variables_and_results_have_types() {
        let mut environment = Environment::new(&json!({"variables": [], "mutations": []}));
        let none = environment.compile_variable("none", "[1.5].filter(x, x < 0.0)");
        for (text, why) in [
            ("'a' in request.userInfo.extra['b'] && request.options.any", ""),
            ("namespaceObject == null || namespaceObject.metadata.labels.a == request.name", ""),
            ("authorizer.group('').resource('pods').check('get').allowed()", ""),
            ("Object{} == object", "undeclared reference to 'Object' (in container '')"),
            ("object.a + object.b", "must evaluate to bool but got dyn"),
            ("object.a && object.b.all(x, x)", ""),
            ("dyn(optional.of(true)).orValue(false)", ""),
            ("object.?a['b'].orValue(false)", ""),
            ("object.a[?'b'].orValue(false)", ""),
            ("(true ? {object.b: true} : {'a': object.a})['a']", ""),
            ("object.?a.orValue(false)", "must evaluate to bool but got dyn"),
            ("object.spec.paused", "must evaluate to bool but got dyn"),
            ("true ? object['a'] : false", "must evaluate to bool but got dyn"),
            ("1 in [1, object.a]", "expected type 'int' but found 'dyn' in a literal"),
            ("request.user == 'a'", "undefined field 'user'"),
            ("variables.other", "undefined field 'other'"),
            ("variables.none", "must evaluate to bool but got list(double)"),
        ] {
            let error = environment.check(text, &["bool"]).err().unwrap_or_default();
            assert_eq!(error.trim_start_matches("compilation failed: "), why, "{text}");
        }

        for (text, result, fits) in [
            ("Object{a: 1, b: 'c'}", "Object", true),
            ("authorizer.path('/').check('get').reason()", "string", false),
            ("Object.spec{}", "Object", false),
            ("{'a': 1}", "Object", false),
            ("true ? [JSONPatch{}] : []", "list(JSONPatch)", true),
            ("[{'op': 'add'}]", "list(JSONPatch)", false),
        ] {
            assert_eq!(environment.check(text, &[result]).is_ok(), fits, "{text}");
        }

        let sum = environment.compile("type(variables.none.sum()) == double");
        let variables = [("none".to_owned(), none)];
        assert_eq!(Evaluator::new(BUDGET, &variables).eval_bool(&sum), Ok(true));
    }

    #[test]
    fn the_calls_of_the_authorizer_have_an_order() {
        let mut environment = Environment::new(&json!({"variables": []}));
        environment.compile_variable("pods", "authorizer.group('').resource('pods')");
        environment.compile_variable("root", "authorizer.path('/')");
        environment.compile_variable("all", "['/'].map(path, authorizer.path(path))");
        environment.compile_variable("maybe", "object.?a.optMap(path, authorizer.path(path))");
        for (check, compiles) in [
            ("variables.all[0]", true),
            ("variables.maybe.value()", true),
            ("authorizer.requestResource.name('a')", true),
            ("authorizer.serviceAccount('a', 'b').path('/')", true),
            ("variables.pods.namespace('a')", true),
            ("(true ? variables.pods : variables.root)", true),
            ("authorizer.resource('pods')", false),
            ("authorizer.group('')", false),
            ("variables.root.namespace('a')", true),
            ("dyn(authorizer)", true),
        ] {
            let checked = environment.check(&format!("{check}.check('get').allowed()"), &["bool"]);
            assert_eq!(checked.is_ok(), compiles, "{check}: {checked:?}");
        }
    }
}
