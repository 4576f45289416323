//! RBAC policy rules: which requests they allow, and whether some rules cover others.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::status::quoted;
use super::{Kind, Status};
use object_model::kind::qualified;

/// How many single permissions one role may expand to. The lists in a rule multiply, so a small
/// object can stand for billions.
const PERMISSIONS_MAX: usize = 50_000;

/// The attributes of a request that authorization looks at. Unset ones are empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Attributes<'a> {
    /// `get`, `list`, `create`, ...; the HTTP method in lower case for a path that is no resource.
    pub verb: &'a str,
    /// API group.
    pub group: &'a str,
    /// Plural name of the kind.
    pub resource: &'a str,
    /// The subresource.
    pub subresource: &'a str,
    /// Namespace.
    pub namespace: &'a str,
    /// Name of the object.
    pub name: &'a str,
    /// The node to which a list is narrowed by `spec.nodeName`.
    pub node: &'a str,
    /// The path, for requests that name no resource.
    pub path: Option<&'a str>,
}

impl<'a> Attributes<'a> {
    /// A verb on one object.
    pub fn on(verb: &'a str, kind: &'a Kind, namespace: &'a str, name: &'a str) -> Self {
        Self {
            verb,
            group: &kind.group,
            resource: &kind.plural,
            namespace,
            name,
            ..Self::default()
        }
    }

    /// `pods/log`, or the plain resource.
    pub fn full_resource(&self) -> String {
        match self.subresource {
            "" => self.resource.to_owned(),
            subresource => format!("{}/{subresource}", self.resource),
        }
    }

    /// The 403 status, with the authorizer's reason if it gave one.
    pub fn forbidden(&self, user: &str, reason: &str) -> Status {
        let Self { verb, group, name, .. } = *self;
        let mut message = if let Some(path) = self.path {
            format!("forbidden: User {user:?} cannot {verb} path {path:?}")
        } else {
            let object = if name.is_empty() { String::new() } else { format!(" {name:?}") };
            let scope = match self.namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace {namespace:?}"),
            };
            format!(
                "{}{object} is forbidden: User {user:?} cannot {verb} resource {:?} in API group \
                 {group:?} {scope}",
                qualified(self.resource, group),
                self.full_resource(),
            )
        };

        if !reason.is_empty() {
            message = format!("{message}: {reason}");
        }
        Status::denied(message, group, self.resource, name)
    }
}

/// A `PolicyRule`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    /// The allowed verbs.
    pub verbs: Vec<String>,
    /// The API groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// The resources: `pods`, `pods/log`, `*/scale`, `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// The names of objects; empty for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// The non-resource URLs; a final `*` matches any suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// Whether a path matches a pattern with an optional final `*`.
pub fn path_matches(pattern: &str, path: &str) -> bool {
    pattern == path || (pattern.ends_with('*') && path.starts_with(pattern.trim_end_matches('*')))
}

impl Rule {
    /// The rules that allow everything.
    pub fn everything() -> [Self; 2] {
        let all = || vec!["*".to_owned()];
        [
            Self { verbs: all(), api_groups: all(), resources: all(), ..Self::default() },
            Self { verbs: all(), paths: all(), ..Self::default() },
        ]
    }

    /// Whether it allows a request.
    pub fn allows(&self, wanted: &Attributes<'_>) -> bool {
        let has = |all: &[String], one: &str| all.iter().any(|own| own == "*" || own == one);
        if !has(&self.verbs, wanted.verb) {
            return false;
        }
        if let Some(path) = wanted.path {
            return self.paths.iter().any(|pattern| path_matches(pattern, path));
        }

        let resource = |own: &String| match (own.split_once('/'), wanted.subresource) {
            (None, _) if own == "*" => true,
            (_, "") => own == wanted.resource,
            (Some((whole, subresource)), sub) => {
                subresource == sub && (whole == "*" || whole == wanted.resource)
            }
            (None, _) => false,
        };
        let names = &self.resource_names;
        has(&self.api_groups, wanted.group)
            && self.resources.iter().any(resource)
            && (names.is_empty() || names.iter().any(|name| name == wanted.name))
    }

    /// Splits the rule into rules with one resource or path each, and no verbs.
    fn targets(&self) -> impl Iterator<Item = Self> {
        let objects = self.api_groups.iter().flat_map(move |group| {
            self.resources.iter().flat_map(move |resource| {
                let unnamed = self.resource_names.is_empty().then(Vec::new);
                let names = self.resource_names.iter().map(|name| vec![name.clone()]);
                names.chain(unnamed).map(move |resource_names| Self {
                    api_groups: vec![group.clone()],
                    resources: vec![resource.clone()],
                    resource_names,
                    ..Self::default()
                })
            })
        });
        let path = |path: &String| Self { paths: vec![path.clone()], ..Self::default() };
        objects.chain(self.paths.iter().map(path))
    }

    /// Whether the rule allows a verb on a target from [`Self::targets`].
    fn covers(&self, verb: &str, target: &Self) -> bool {
        let [group, full, name, path] =
            [&target.api_groups, &target.resources, &target.resource_names, &target.paths]
                .map(|list| list.first().map(String::as_str));
        if name.is_none() && !self.resource_names.is_empty() {
            return false;
        }
        let [group, full, name] = [group, full, name].map(Option::unwrap_or_default);
        let (resource, subresource) = full.split_once('/').unwrap_or((full, ""));
        let wanted = Attributes { verb, group, resource, subresource, ..Attributes::default() };
        self.allows(&Attributes { name, path, ..wanted })
    }

    /// An upper bound on the single permissions that it stands for.
    fn size(&self) -> usize {
        let lists =
            [&self.verbs, &self.api_groups, &self.resources, &self.resource_names, &self.paths];
        lists.iter().fold(1, |size, list| size.saturating_mul(list.len().max(1)))
    }

    fn describe(&self) -> String {
        let lists = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.paths),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];
        let given = lists.iter().filter(|(_, list)| !list.is_empty());
        let parts: Vec<_> = given.map(|(name, list)| format!("{name}:{}", quoted(list))).collect();
        format!("{{{}}}", parts.join(", "))
    }
}

/// The permissions in `wanted` that `held` does not cover. `None` if there are too many to check.
pub fn uncovered(held: &[Rule], wanted: &[Rule]) -> Option<Vec<Rule>> {
    if wanted.iter().map(Rule::size).fold(0, usize::saturating_add) > PERMISSIONS_MAX {
        return None;
    }
    let mut missing: BTreeMap<Rule, Vec<String>> = BTreeMap::new();
    for rule in wanted.iter().filter(|rule| !held.contains(rule)) {
        for target in rule.targets() {
            let lacks = |verb: &&String| !held.iter().any(|own| own.covers(verb, &target));
            let verbs: Vec<_> = rule.verbs.iter().filter(lacks).cloned().collect();
            if !verbs.is_empty() {
                missing.entry(target).or_default().extend(verbs);
            }
        }
    }
    Some(missing.into_iter().map(|(target, verbs)| Rule { verbs, ..target }).collect())
}

/// Formats rules for an error message, one per line.
pub fn describe(rules: &[Rule]) -> String {
    let lines: BTreeSet<String> = rules.iter().map(Rule::describe).collect();
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `verbs resources [names]` of the core group, or `verbs /paths`.
    fn rule(text: &str) -> Rule {
        let mut lists = text.split(' ').map(|list| list.split(',').map(str::to_owned).collect());
        let [verbs, what, resource_names]: [Vec<String>; 3] =
            std::array::from_fn(|_| lists.next().unwrap_or_default());
        if what[0].starts_with('/') {
            return Rule { verbs, paths: what, ..Rule::default() };
        }
        let api_groups = vec![String::new()];
        Rule { verbs, api_groups, resources: what, resource_names, paths: Vec::new() }
    }

    #[test]
    fn what_covers_what() {
        for (held, requested, covered) in [
            ("get pods", "get pods a", true),
            ("get pods a", "get pods", false),
            ("get pods ,a", "get pods", false),
            ("get pods *", "get pods a", false),
            ("get pods", "get pods/log", false),
            ("get pods/log", "get pods", false),
            ("get pods/*", "get pods/log", false),
            ("get */log", "get pods/log", true),
            ("get pods/log", "get */log", false),
            ("* *", "get,fly pods/log,*", true),
            ("get,list pods", "* pods", false),
            ("* *", "get /metrics", false),
            ("get /a/*", "get /a/b,/a/c*", true),
            ("get /a/*", "get /a", false),
        ] {
            let missing = uncovered(&[rule(held)], &[rule(requested)]).expect("few");
            assert_eq!(missing.is_empty(), covered, "{held} over {requested}");
        }
    }

    #[test]
    fn what_is_missing_is_named_unless_it_is_endless() {
        let missing = uncovered(&[rule("get pods")], &[rule("get,list,watch pods")]).expect("few");
        let line = r#"{APIGroups:[""], Resources:["pods"], Verbs:["list" "watch"]}"#;
        assert_eq!(describe(&missing), line);
        let many = ["x"; 100].join(",");
        assert_eq!(uncovered(&[], &[rule(&format!("{many} {many} {many}"))]), None);
    }

    #[test]
    fn the_words_of_a_denial() {
        let web = Attributes::on("update", &crate::kinds::DEPLOYMENT, "a", "web");
        assert_eq!(
            Attributes { subresource: "scale", ..web }.forbidden("jane", "").message,
            r#"deployments.apps "web" is forbidden: User "jane" cannot update resource "deployments/scale" in API group "apps" in the namespace "a""#
        );
        let metrics = Attributes { verb: "get", path: Some("/metrics"), ..Attributes::default() };
        assert_eq!(
            metrics.forbidden("jane", "why").message,
            r#"forbidden: User "jane" cannot get path "/metrics": why"#
        );
    }
}
