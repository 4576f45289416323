//! Evaluation of the CEL in admission policies and in the match conditions of webhooks.

use serde_json::Value;

use super::{Environment, Pass, list};
use crate::Object;
use crate::cel::{self, Authorizer, Error, Evaluator, Program};
use crate::managed::Type;
use crate::status::aggregate;
use crate::validate::error::text;
use crate::{patch, schema};

/// The fields of `request` that are structs, with their types.
const REQUEST_STRUCTS: [(&str, &str); 5] = [
    ("kind", "GroupVersionKind"),
    ("requestKind", "GroupVersionKind"),
    ("resource", "GroupVersionResource"),
    ("requestResource", "GroupVersionResource"),
    ("userInfo", "io.k8s.api.authentication.v1.UserInfo"),
];

/// The CEL variables available to a webhook or to a policy's `spec`.
pub fn declared(spec: &Value) -> Vec<&'static str> {
    let optional = [
        ("paramKind", "params"),
        ("variables", "variables"),
        ("mutations", "Object"),
        ("mutations", "JSONPatch"),
    ];
    let optional = optional.into_iter().filter_map(|(field, name)| spec.get(field).map(|_| name));
    ["object", "oldObject", "request", "namespaceObject", "authorizer"]
        .into_iter()
        .chain(optional)
        .collect()
}

/// The values bound to the CEL variables.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// An `AdmissionRequest` without its objects.
    pub request: &'a Value,
    /// The new object; `None` on delete.
    pub object: Option<&'a Object>,
    /// The stored object; `None` on create.
    pub old: Option<&'a Object>,
    /// The object's Namespace.
    pub namespace: Option<&'a Object>,
    /// The binding's parameter object.
    pub params: Option<&'a Object>,
    /// The request's authorization checks.
    pub authorizer: &'a Authorizer,
}

impl<'a> Input<'a> {
    fn evaluator(
        &self,
        budget: usize,
        variables: &'a [(String, Program)],
        pass: Pass,
    ) -> Evaluator<'a> {
        let mut evaluator = Evaluator::new(budget, variables);
        let request = self.request;
        let objects = [
            ("object", self.object),
            ("oldObject", self.old),
            ("namespaceObject", self.namespace),
            ("params", self.params),
        ];
        let objects = objects.map(|(name, one)| (name, one.map_or(&Value::Null, Object::as_value)));
        for (name, json) in objects {
            let value = evaluator.import(json, &Value::Null);
            if pass.is_typed(name)
                && let Some(definition) = definition_of(json)
            {
                evaluator.mark_struct(&value, definition);
            }
            evaluator.bind(name, value);
        }

        let value = evaluator.import(request, &Value::Null);
        evaluator.mark_struct(&value, "AdmissionRequest");
        for (name, definition) in REQUEST_STRUCTS {
            if let Some(field) = cel::field(&value, name) {
                evaluator.mark_struct(field, definition);
            }
        }
        evaluator.bind("request", value);

        let resource = ["group", "resource"].map(|name| (name, text(&request["resource"], name)));
        let rest = ["subResource", "namespace", "name"].map(|name| (name, text(request, name)));
        let own =
            resource.into_iter().chain(rest).map(|(name, one)| (name.to_lowercase(), one.into()));
        evaluator.bind_authorizer(self.authorizer, own.collect());
        evaluator
    }
}

/// `matchConditions`.
#[derive(Debug)]
pub struct Conditions(Vec<Program>);

impl Conditions {
    pub(super) fn compile(spec: &Value) -> Self {
        let environment = Environment::new(spec);
        Self(
            list(&spec["matchConditions"])
                .iter()
                .map(|condition| environment.compile(text(condition, "expression")))
                .collect(),
        )
    }

    /// Whether all conditions are true. A false condition outweighs errors in the others, but not
    /// an exceeded budget.
    pub fn matches(&self, input: Input<'_>) -> Result<bool, String> {
        self.matches_in(Pass::TYPED, input)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn matches_in(&self, pass: Pass, input: Input<'_>) -> Result<bool, String> {
        if self.is_empty() {
            return Ok(true);
        }
        let mut evaluator = input.evaluator(cel::CONDITIONS_BUDGET, &[], pass);
        let mut errors = Vec::new();
        let mut all_hold = true;
        for condition in &self.0 {
            match evaluator.eval_bool(condition) {
                Ok(holds) => all_hold &= holds,
                Err(error) => errors.push(failure(condition, &error)),
            }
        }

        if evaluator.is_out_of_budget() {
            return Err(Error::Budget.to_string());
        }
        if all_hold && !errors.is_empty() { Err(aggregate(&errors)) } else { Ok(all_hold) }
    }
}

/// A validating or a mutating admission policy.
#[derive(Debug)]
pub struct Policy {
    /// The policy's name.
    pub name: String,
    /// The policy's `spec`.
    pub spec: Value,
    /// Its compiled `matchConditions`.
    pub conditions: Conditions,
    variables: Vec<(String, Program)>,
    /// Each with its `messageExpression`.
    validations: Vec<(Program, Option<Program>)>,
    annotations: Vec<(String, Program)>,
    /// Each with true for a JSON patch, false for an apply configuration.
    pub mutations: Vec<(Program, bool)>,
}

/// The key and value of an audit annotation, or why its expression has failed.
type Annotation<'a> = Result<(&'a str, String), String>;

/// A policy's reason for denying a request.
#[derive(Debug)]
pub struct Denial {
    /// The message for the client.
    pub message: String,
    /// The HTTP status code.
    pub code: u16,
    /// The status reason, such as `Invalid`.
    pub reason: &'static str,
    /// An expression failed, so that the failure policy decides.
    pub is_error: bool,
    /// Which validation has failed.
    pub index: usize,
}

impl Denial {
    /// The denial for an expression that failed to evaluate.
    pub fn error(message: String) -> Self {
        Self { message, code: 422, reason: "Invalid", is_error: true, index: 0 }
    }
}

impl Policy {
    pub(super) fn compile(policy: &Object) -> Self {
        let spec = &policy["spec"];
        let mut environment = Environment::new(spec);
        let mut variables = Vec::new();
        for variable in list(&spec["variables"]) {
            let name = text(variable, "name");
            let program = environment.compile_variable(name, text(variable, "expression"));
            variables.push((name.to_owned(), program));
        }

        let compile = |owner: &Value, field: &str| environment.compile(text(owner, field));
        let annotation =
            |entry: &Value| (text(entry, "key").to_owned(), compile(entry, "valueExpression"));
        let validation = |validation: &Value| {
            let message = validation
                .get("messageExpression")
                .map(|_| compile(validation, "messageExpression"));
            (compile(validation, "expression"), message)
        };
        let mutation = |mutation: &Value| match mutation.get("jsonPatch") {
            Some(patch) => (compile(patch, "expression"), true),
            None => (compile(&mutation["applyConfiguration"], "expression"), false),
        };
        Self {
            name: policy.name().to_owned(),
            spec: spec.clone(),
            conditions: Conditions::compile(spec),
            variables,
            validations: list(&spec["validations"]).iter().map(validation).collect(),
            annotations: list(&spec["auditAnnotations"]).iter().map(annotation).collect(),
            mutations: list(&spec["mutations"]).iter().map(mutation).collect(),
        }
    }

    /// Runs the validations. Returns the denials and the audit annotations.
    pub fn validate(&self, input: Input<'_>) -> (Vec<Denial>, Vec<Annotation<'_>>) {
        match self.conditions.matches(input) {
            Ok(true) => {}
            other => return (other.err().map(Denial::error).into_iter().collect(), Vec::new()),
        }
        let results =
            self.denials(input).and_then(|denials| Some((denials, self.annotate(input)?)));
        results.unwrap_or_else(|| (vec![Denial::error(Error::Budget.to_string())], Vec::new()))
    }

    /// `None` if the validations exceed the budget. As upstream, even unused messages draw on it.
    fn denials(&self, input: Input<'_>) -> Option<Vec<Denial>> {
        let mut evaluator = input.evaluator(cel::BUDGET, &self.variables, Pass::TYPED);
        let verdicts = Vec::from_iter(self.validations.iter().map(|(program, _)| {
            evaluator.eval_bool(program).map_err(|error| failure(program, &error))
        }));
        if evaluator.is_out_of_budget() {
            return None;
        }

        evaluator.begin_reporting();
        let messages = Vec::from_iter(
            self.validations.iter().map(|(_, message)| evaluator.message(message.as_ref())),
        );

        let mut denials = Vec::new();
        for (index, (verdict, message)) in verdicts.into_iter().zip(messages).enumerate() {
            let denial = match verdict {
                Err(why) => Denial::error(why),
                Ok(_) if evaluator.is_out_of_budget() => {
                    Denial::error(format!("failed messageExpression: {}", Error::Budget))
                }
                Ok(true) => continue,
                Ok(false) => denial(&self.spec["validations"][index], message),
            };
            denials.push(Denial { index, ..denial });
        }
        Some(denials)
    }

    /// `None` if the audit annotations exceed their own budget.
    fn annotate(&self, input: Input<'_>) -> Option<Vec<Annotation<'_>>> {
        let mut annotations = Vec::new();
        if self.annotations.is_empty() {
            return Some(annotations);
        }

        let mut evaluator = input.evaluator(cel::BUDGET, &self.variables, Pass::TYPED);
        evaluator.begin_reporting();
        for (key, program) in &self.annotations {
            match evaluator.run(program) {
                Ok(cel::Value::String(text)) if !text.trim().is_empty() => {
                    annotations.push(Ok((key.as_str(), text.trim().to_owned())))
                }
                Ok(_) => {}
                Err(error) => annotations.push(Err(failure(program, &error))),
            }
        }
        (!evaluator.is_out_of_budget()).then_some(annotations)
    }

    /// Applies the `nth` mutation to an object of type `of`, as if no other policy had run.
    pub fn mutate(
        &self,
        nth: usize,
        of: Type<'_>,
        object: &Object,
        input: Input<'_>,
    ) -> Result<Object, String> {
        let mut pass = Pass::default();
        pass.note_policy(self);
        self.mutate_in(pass, nth, of, object, input)
    }

    pub(super) fn mutate_in(
        &self,
        pass: Pass,
        nth: usize,
        of: Type<'_>,
        object: &Object,
        input: Input<'_>,
    ) -> Result<Object, String> {
        let (program, is_patch) = &self.mutations[nth];
        let input = Input { object: Some(object), ..input };
        let mut evaluator = input.evaluator(cel::BUDGET, &self.variables, pass);
        let result = evaluator.run(program).map_err(|error| failure(program, &error))?;
        let made = evaluator.export(&result).map_err(|error| failure(program, &error))?;
        evaluator.check_type_names(&result)?;

        if *is_patch {
            return patch::apply_if_tests_pass(object, &made)
                .map_err(|status| format!("JSON Patch: {status}"));
        }
        of.validate(&made).map_err(|why| format!("error applying patch: {why}"))?;
        if let Some(path) = of.first_atomic(&made) {
            let why = "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs";
            return Err(format!("error applying patch: {why}: {path}"));
        }
        let merged = Object::from_value(of.merge(object.as_value(), &made));
        merged.ok_or_else(|| "unsupported return type from ApplyConfiguration expression".into())
    }
}

/// The name of a built-in object's definition. The schema has none for the options of connections.
fn definition_of(object: &Value) -> Option<&'static str> {
    let api_version = object["apiVersion"].as_str()?;
    if api_version == "v1" && text(object, "kind").ends_with("Options") {
        return Some("ConnectOptions");
    }

    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let wanted = [group, version, text(object, "kind")];
    schema::definitions()
        .iter()
        .find(|(_, definition)| definition.kinds.iter().any(|kind| *kind == wanted))
        .map(|(name, _)| name.as_str())
}

fn denial(validation: &Value, computed: Option<String>) -> Denial {
    let message = computed.unwrap_or_else(|| match text(validation, "message").trim() {
        "" => format!("failed expression: {}", text(validation, "expression").trim()),
        message => message.to_owned(),
    });
    let (code, reason) = match text(validation, "reason") {
        "Forbidden" => (403, "Forbidden"),
        "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
        _ => (422, "Invalid"),
    };
    Denial { message, code, reason, is_error: false, index: 0 }
}

fn failure(program: &Program, error: &Error) -> String {
    format!("expression '{}' resulted in error: {error}", program.text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn discarded_results_draw_on_the_budget() {
        let authorizer = Authorizer::default();
        let request = json!({"name": "a".repeat(9000)});
        let input = Input {
            request: &request,
            object: None,
            old: None,
            namespace: None,
            params: None,
            authorizer: &authorizer,
        };
        let messages = |spec: Value| {
            let policy = Object::from_value(json!({"spec": spec})).expect("a map");
            let (denials, _) = Policy::compile(&policy).validate(input);
            Vec::from_iter(denials.into_iter().map(|denial| denial.message))
        };

        // It costs 810,000.
        let costly = "request.name.contains(request.name)";
        let after_false = |count: usize| {
            let texts = std::iter::once("false").chain(std::iter::repeat_n(costly, count));
            Vec::from_iter(texts.map(|text| json!({"expression": text})))
        };
        let exceeded = [Error::Budget.to_string()];
        assert!(messages(json!({"matchConditions": after_false(3)})).is_empty());
        assert_eq!(messages(json!({"matchConditions": after_false(4)})), exceeded);
        assert_eq!(messages(json!({"validations": after_false(12)})), ["failed expression: false"]);
        assert_eq!(messages(json!({"validations": after_false(13)})), exceeded);

        let holds = json!({"expression": costly, "messageExpression": format!("string({costly})")});
        assert!(messages(json!({"validations": vec![&holds; 6]})).is_empty());
        let failed = messages(json!({"validations": vec![&holds; 7]}));
        assert!(failed[0].starts_with("failed messageExpression"), "{failed:?}");
    }

    #[test]
    fn structs_of_built_in_kinds_are_compared_by_their_types() {
        let container =
            |size: &str| json!({"securityContext": {}, "resources": {"limits": {"memory": size}}});
        let containers = ["1Ki", "1024", "1k"].map(container);
        let spec = json!({"securityContext": {}, "containers": containers});
        let pod = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "spec": spec}));
        let input = Input {
            request: &json!({}),
            object: pod.as_ref(),
            old: None,
            namespace: None,
            params: None,
            authorizer: &Authorizer::default(),
        };

        for (text, expected) in [
            ("c[0] == c[1]", Some(true)),
            ("c[0] == c[2]", Some(false)),
            ("c[0].resources in [c[1].resources]", Some(true)),
            ("c[0].resources.limits == c[1].resources.limits", Some(false)),
            ("c[0].resources == {'limits': {'memory': '1024'}}", Some(false)),
            ("c[0].resources == {'limits': 1}", None),
            ("c[0].resources == {'limits': null}", None),
            ("c == [1, 1, 1]", Some(false)),
            ("object.spec.securityContext == c[0].securityContext", Some(false)),
            ("object.spec.securityContext == {}", Some(true)),
        ] {
            let expression = format!("[object.spec.containers].all(c, {text})");
            let spec = json!({"matchConditions": [{"expression": expression}]});
            assert_eq!(Conditions::compile(&spec).matches(input).ok(), expected, "{text}");
        }

        let exec = json!({"apiVersion": "v1", "kind": "PodExecOptions", "command": ["sh"]});
        let exec = Object::from_value(exec);
        let input = Input { object: exec.as_ref(), ..input };
        let spec = json!({"matchConditions": [{"expression": "object.command == 'sh'"}]});
        Conditions::compile(&spec).matches(input).expect_err("a typed list meets a string");
    }

    #[test]
    fn an_apply_configuration_extends_a_list_unless_the_schema_declares_it_atomic() {
        let expression = "Object{foods: object.foods + Object{foods: ['leaves']}.foods}";
        let spec = json!({"mutations": [{"applyConfiguration": {"expression": expression}}]});
        let policy = Policy::compile(&Object::from_value(json!({"spec": spec})).expect("a map"));
        let panda = Object::from_value(json!({"foods": ["bamboo"]})).expect("a map");
        let input = Input {
            request: &json!({}),
            object: None,
            old: None,
            namespace: None,
            params: None,
            authorizer: &Authorizer::default(),
        };
        let mutate = |schema: Value| {
            let of = Type::Custom { schema: &schema, resource: true, open: true };
            policy.mutate(0, of, &panda, input)
        };

        let mutated = mutate(json!({"type": "object"})).expect("the list has no schema");
        assert_eq!(mutated["foods"], json!(["bamboo", "leaves"]));
        let refused = mutate(json!({"properties": {"foods": {"type": "array"}}}));
        assert!(refused.expect_err("atomic").ends_with("maps or structs: .foods"));
    }
}
