//! `FlowSchemas` and `PriorityLevelConfigurations`: the kinds of API Priority and Fairness.

pub mod bootstrap;

use serde_json::Value;

use self::bootstrap::{CATCH_ALL, EXEMPT, Specs};
use crate::defaults::{ensure, fill, fill_zero, inner};
use crate::object::Object;
use crate::table::{Layout, age, column, name, or_none};
use crate::validate::error::{Causes, Path, integer, items, list, text};
use crate::validate::{Limits, condition, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, SPEC_AND_METADATA, Scheme, TableConvertor, UpdateStrategy, Validation,
    impl_defaults,
};

const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

fn resource(kind: &'static str, plural: &'static str) -> Resource {
    Resource::new("flowcontrol.apiserver.k8s.io", kind, plural)
        .cluster_scoped()
        .with_generation()
        .with_status()
}

pub(super) struct FlowSchemas;

impl KindStrategy for FlowSchemas {
    fn resource(&self) -> Resource {
        resource("FlowSchema", "flowschemas")
    }
}

impl Scheme for FlowSchemas {
    fn set_defaults(&self, schema: &mut Object) {
        fill_zero(ensure(schema.content_mut(), "spec"), "matchingPrecedence", 1000);
    }
}

impl UpdateStrategy for FlowSchemas {
    fn status_reset_fields(&self) -> &'static [&'static str] {
        SPEC_AND_METADATA
    }
}

impl Validation for FlowSchemas {
    fn validate(&self, schema: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let path = Path::root("spec");
        let spec = &schema["spec"];
        number(spec, "matchingPrecedence", &path, causes, |own| match own {
            ..=0 => Some("must be a positive value"),
            1 if schema.name() != EXEMPT => {
                Some("only the schema named 'exempt' may have matchingPrecedence 1")
            }
            _ => (own > 10_000).then_some("must not be greater than 10000"),
        });
        if let Some(method) = spec.get("distinguisherMethod") {
            let known = ["ByNamespace", "ByUser"];
            if !known.contains(&text(method, "type")) {
                causes.unsupported(&path.child("distinguisherMethod.type"), method, &known);
            }
        }
        let level = "priorityLevelConfiguration";
        if text(&spec[level], "name").is_empty() {
            causes.required(&path.child(level).child("name"), "must reference a priority level");
        }
        causes.optional_name(&spec[level], "name", &path.child(level), names::dns_subdomain);
        items(spec, "rules", &path).for_each(|(path, one)| rule(one, &path, causes));
        if bootstrap::is_mandatory(schema.name()) {
            fixed_spec(schema, &bootstrap::flow_schemas(), causes);
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        condition::check_types(after, causes);
    }
}

impl TableConvertor for FlowSchemas {
    fn layout(&self) -> Layout {
        SCHEMAS
    }
}

impl_defaults!(FlowSchemas: CreateStrategy, DeleteStrategy, Allocation);

/// Validates that a mandatory object has its default spec.
fn fixed_spec(object: &Object, defaults: &Specs, causes: &mut Causes) {
    let name = object.name();
    let spec = &object["spec"];
    if defaults.iter().any(|(known, fixed)| *known == name && fixed != spec) {
        let why = format!("spec of '{name}' must equal the fixed value");
        causes.invalid(&Path::root("spec"), spec.clone(), &why);
    }
}

fn number<'a>(
    owner: &Value,
    field: &str,
    path: &Path,
    causes: &mut Causes,
    wrong: impl Fn(i64) -> Option<&'a str>,
) {
    if let Some(why) = owner[field].as_i64().and_then(wrong) {
        causes.invalid(&path.child(field), owner[field].clone(), why);
    }
}

fn rule(rule: &Value, path: &Path, causes: &mut Causes) {
    if list(&rule["subjects"]).is_empty() {
        causes.required(&path.child("subjects"), "subjects must contain at least one value");
    }
    items(rule, "subjects", path).for_each(|(path, one)| subject(one, &path, causes));
    if list(&rule["resourceRules"]).is_empty() && list(&rule["nonResourceRules"]).is_empty() {
        causes.required(
            path,
            "at least one of resourceRules and nonResourceRules has to be non-empty",
        );
    }
    for (path, one) in
        items(rule, "resourceRules", path).chain(items(rule, "nonResourceRules", path))
    {
        choice(one, ("verbs", "verbs"), "verbs must contain at least one value", &path, causes);
        if list(&one["verbs"])
            .iter()
            .any(|verb| verb != "*" && !VERBS.iter().any(|known| verb == known))
        {
            causes.unsupported(&path.child("verbs"), &one["verbs"], VERBS);
        }
    }
    for (path, one) in items(rule, "resourceRules", path) {
        for (field, noun) in [("apiGroups", "api group"), ("resources", "resource")] {
            let missing = format!("resource rules must supply at least one {noun}");
            choice(one, (field, &format!("{noun}s")), &missing, &path, causes);
        }
        causes.format_each(one, "namespaces", &path, |name| {
            let wrong = names::dns_label(name).into_iter().filter(|_| name != "*");
            wrong
                .map(|why| {
                    format!("each member of this list must be '*' or a DNS-1123 label; {why}")
                })
                .collect()
        });
        if one["clusterScope"] != true || !list(&one["namespaces"]).is_empty() {
            let missing =
                "resource rules that are not cluster scoped must supply at least one namespace";
            choice(one, ("namespaces", "namespaces"), missing, &path, causes);
        }
    }
    for (path, one) in items(rule, "nonResourceRules", path) {
        let missing = "nonResourceURLs must contain at least one value";
        choice(one, ("nonResourceURLs", "non-resource URLs"), missing, &path, causes);
        for (path, url) in items(one, "nonResourceURLs", &path) {
            let why = match url.as_str().unwrap_or("") {
                "*" => continue,
                "" => "must not be empty",
                url if !url.starts_with('/') => "must start with slash",
                url if url.contains(' ') => "must not contain white-space",
                url if url.contains("//") => "must not contain double slash",
                url if url.strip_suffix("/*").unwrap_or(url).contains('*') => {
                    "wildcard can only do suffix matching"
                }
                _ => continue,
            };
            causes.invalid(&path, url.clone(), why);
        }
    }
}

/// Validates a non-empty list in which `*` must stand alone.
fn choice(
    rule: &Value,
    (field, noun): (&str, &str),
    missing: &str,
    path: &Path,
    causes: &mut Causes,
) {
    let all = list(&rule[field]);
    let path = path.child(field);
    if all.is_empty() {
        causes.required(&path, missing);
    } else if all.len() > 1 && all.iter().any(|item| item == "*") {
        causes.invalid(&path, all, &format!("if '*' is present, must not specify other {noun}"));
    }
}

fn subject(subject: &Value, path: &Path, causes: &mut Causes) {
    let kinds = [("Group", "group"), ("ServiceAccount", "serviceAccount"), ("User", "user")];
    if !kinds.iter().any(|(kind, _)| subject["kind"] == *kind) {
        return causes.supported_field(subject, "kind", path, &kinds.map(|(kind, _)| kind));
    }
    for (kind, field) in kinds {
        let path = path.child(field);
        match (subject["kind"] == kind, subject.get(field)) {
            (true, None) => causes
                .required(&path, &format!("{field} is required when subject kind is '{kind}'")),
            (false, Some(_)) => causes.forbidden(
                &path,
                &format!("{field} is forbidden when subject kind is not '{kind}'"),
            ),
            (true, Some(own)) => causes.name(own, "name", &path, |_| Vec::new()),
            (false, None) => {}
        }
    }
    if let Some(account) = subject.get("serviceAccount") {
        let path = path.child("serviceAccount");
        if account["name"] != "*" {
            causes.optional_name(account, "name", &path, names::dns_subdomain);
        }
        if account["namespace"] == "" {
            causes.required(&path.child("namespace"), "must specify namespace for service account");
        }
        causes.optional_name(account, "namespace", &path, names::dns_label);
    }
}

const SCHEMAS: Layout = Layout {
    columns: &[
        column("Name"),
        column("PriorityLevel"),
        column("MatchingPrecedence"),
        column("DistinguisherMethod"),
        column("Age"),
        column("MissingPL"),
    ],
    cells: |object, now| {
        vec![
            name(object),
            or_none(object.text("/spec/priorityLevelConfiguration/name")),
            object.int("/spec/matchingPrecedence").into(),
            or_none(object.text("/spec/distinguisherMethod/type")),
            age(object, now),
            object.condition("Dangling").map_or("?", |condition| text(condition, "status")).into(),
        ]
    },
};

pub(super) struct PriorityLevels;

impl KindStrategy for PriorityLevels {
    fn resource(&self) -> Resource {
        resource("PriorityLevelConfiguration", "prioritylevelconfigurations")
    }
}

impl Scheme for PriorityLevels {
    fn set_defaults(&self, level: &mut Object) {
        for (field, shares) in [(EXEMPT, 0), ("limited", 30)] {
            let Some(own) = inner(ensure(level.content_mut(), "spec"), field) else { continue };
            fill(own, "nominalConcurrencyShares", shares);
            fill(own, "lendablePercent", 0);
            if let Some(queuing) = inner(own, "limitResponse").and_then(|own| inner(own, "queuing"))
            {
                fill_zero(queuing, "handSize", 8);
                fill_zero(queuing, "queues", 64);
                fill_zero(queuing, "queueLengthLimit", 50);
            }
        }
    }
}

impl UpdateStrategy for PriorityLevels {
    fn status_reset_fields(&self) -> &'static [&'static str] {
        SPEC_AND_METADATA
    }
}

impl Validation for PriorityLevels {
    fn validate(&self, level: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let path = Path::root("spec");
        let spec = &level["spec"];
        let kind = text(spec, "type");
        if (level.name() == EXEMPT) != (kind == "Exempt") {
            causes.invalid(
                &path.child("type"),
                kind,
                "must be 'Exempt' if and only if `name` is 'exempt'",
            );
        }
        causes.one_of(&path.child("type"), kind, &["Exempt", "Limited"]);
        let limited = path.child("limited");
        match (kind, spec.get("limited")) {
            ("Limited", Some(own)) => {
                response(&own["limitResponse"], &limited.child("limitResponse"), causes)
            }
            ("Limited", None) => causes.required(&limited, ""),
            (_, Some(_)) => causes.forbidden(&limited, ""),
            (_, None) => {}
        }
        if kind == "Limited" && spec.get(EXEMPT).is_some() {
            causes.forbidden(&path.child(EXEMPT), "");
        }
        for (field, most, why) in [
            ("nominalConcurrencyShares", i64::MAX, "must be a non-negative integer"),
            ("lendablePercent", 100, "must be between 0 and 100, inclusive"),
            ("borrowingLimitPercent", i64::MAX, "if specified, must be a non-negative integer"),
        ] {
            let wrong = |own| (!(0..=most).contains(&own)).then_some(why);
            for side in [EXEMPT, "limited"] {
                number(&spec[side], field, &path.child(side), causes, wrong);
            }
        }
        if level.name() == CATCH_ALL {
            fixed_spec(level, &bootstrap::priority_levels(), causes);
        } else if level.name() == EXEMPT && (kind != "Exempt" || spec.get("limited").is_some()) {
            let why = "spec of 'exempt' except the 'spec.exempt' field must equal the fixed value";
            causes.invalid(&path, spec.clone(), why);
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        condition::check_types(after, causes);
    }
}

impl TableConvertor for PriorityLevels {
    fn layout(&self) -> Layout {
        LEVELS
    }
}

impl_defaults!(PriorityLevels: CreateStrategy, DeleteStrategy, Allocation);

fn response(response: &Value, path: &Path, causes: &mut Causes) {
    causes.one_of(&path.child("type"), text(response, "type"), &["Queue", "Reject"]);
    let (queuing, path) = (&response["queuing"], path.child("queuing"));
    match (text(response, "type"), queuing.is_null()) {
        (kind, false) if kind != "Queue" => causes.forbidden(&path, ""),
        ("Queue", true) => causes.required(&path, ""),
        _ => {}
    }
    for field in ["queueLengthLimit", "queues", "handSize"] {
        number(queuing, field, &path, causes, |own| (own <= 0).then_some("must be positive"));
    }
    let queues = queuing["queues"].as_i64().unwrap_or(0);
    if queues > 10_000_000 {
        causes.invalid_field(queuing, "queues", &path, "must not be greater than 10000000");
    }
    let hand = integer(queuing, "handSize");
    let deals = u32::try_from(hand).ok().and_then(|hand| queues.checked_pow(hand));
    if (1..=queues).contains(&hand) && deals.is_none_or(|deals| deals > 1 << 60) {
        let why = format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater \
             than 60"
        );
        causes.invalid_field(queuing, "handSize", &path, &why);
    }
    let why = format!("should not be greater than queues ({queues})");
    number(queuing, "handSize", &path, causes, |own| (own > queues).then_some(why.as_str()));
}

const LEVELS: Layout = Layout {
    columns: &[
        column("Name"),
        column("Type"),
        column("NominalConcurrencyShares"),
        column("Queues"),
        column("HandSize"),
        column("QueueLengthLimit"),
        column("Age"),
    ],
    cells: |object, now| {
        let cell = |field: &str| {
            object.get(&format!("/spec/limited/{field}")).cloned().unwrap_or_else(|| or_none(None))
        };
        let queuing = |field: &str| cell(&format!("limitResponse/queuing/{field}"));
        vec![
            name(object),
            or_none(object.text("/spec/type")),
            cell("nominalConcurrencyShares"),
            queuing("queues"),
            queuing("handSize"),
            queuing("queueLengthLimit"),
            age(object, now),
        ]
    },
};
