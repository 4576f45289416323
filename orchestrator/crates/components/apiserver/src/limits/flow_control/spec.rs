//! The specs of flow schemas and priority levels, and which requests a schema matches. Pure.

use serde::Deserialize;

use api::rbac::Attributes;
use registry::Actor;

/// The `spec` of a `PriorityLevelConfiguration`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct LevelSpec {
    limited: Option<Shares>,
    exempt: Shares,
}

/// A level's claim to the server's seats.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Shares {
    pub(super) nominal_concurrency_shares: usize,
    pub(super) lendable_percent: usize,
    pub(super) borrowing_limit_percent: Option<usize>,
    limit_response: LimitResponse,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct LimitResponse {
    queuing: Option<Queuing>,
}

/// The queues of a level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Queuing {
    pub(super) queues: usize,
    pub(super) hand_size: usize,
    pub(super) queue_length_limit: usize,
}

/// What a level does with a request that finds no free seat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Policy {
    Exempt,
    #[default]
    Reject,
    Queue(Queuing),
}

impl LevelSpec {
    pub(super) fn shares(&self) -> Shares {
        self.limited.unwrap_or(self.exempt)
    }

    pub(super) fn policy(&self) -> Policy {
        let Some(limited) = self.limited else { return Policy::Exempt };
        let is_valid = |queuing: &Queuing| (1..=queuing.queues).contains(&queuing.hand_size);
        limited.limit_response.queuing.filter(is_valid).map_or(Policy::Reject, Policy::Queue)
    }
}

/// The `spec` of a `FlowSchema`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SchemaSpec {
    pub(super) matching_precedence: u32,
    priority_level_configuration: Reference,
    distinguisher_method: Option<Distinguisher>,
    rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Reference {
    namespace: String,
    name: String,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type")]
enum Distinguisher {
    ByUser,
    ByNamespace,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<NonResourceRule>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all_fields = "camelCase")]
enum Subject {
    User { user: Reference },
    Group { group: Reference },
    ServiceAccount { service_account: Reference },
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceRule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    cluster_scope: bool,
}

#[derive(Debug, Deserialize)]
struct NonResourceRule {
    verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

impl SchemaSpec {
    /// The name of its priority level.
    pub(super) fn level(&self) -> &str {
        &self.priority_level_configuration.name
    }

    /// The indexes of the rules that have this user as a subject.
    pub(super) fn rules_of(&self, actor: &Actor) -> impl Iterator<Item = usize> {
        (0..self.rules.len()).filter(move |&index| {
            self.rules[index].subjects.iter().any(|subject| subject.matches(actor))
        })
    }

    /// Whether a rule from [`Self::rules_of`] matches a request of its user.
    pub(super) fn rule_matches(&self, index: usize, request: &Attributes<'_>) -> bool {
        let rule = &self.rules[index];
        match request.path {
            Some(path) => {
                rule.non_resource_rules.iter().any(|rule| rule.matches(request.verb, path))
            }
            None => rule.resource_rules.iter().any(|rule| rule.matches(request)),
        }
    }

    /// The name of a request's flow within this schema.
    pub(super) fn distinguisher<'a>(&self, actor: &'a Actor, request: &Attributes<'a>) -> &'a str {
        match self.distinguisher_method {
            Some(Distinguisher::ByUser) => &actor.user,
            Some(Distinguisher::ByNamespace) => request.namespace,
            None => "",
        }
    }
}

impl Subject {
    fn matches(&self, actor: &Actor) -> bool {
        match self {
            Self::User { user } => covers(&user.name, &actor.user),
            Self::Group { group } => group.name == "*" || actor.is_in(&group.name),
            Self::ServiceAccount { service_account: wanted } => {
                let account = actor.user.strip_prefix("system:serviceaccount:");
                account.and_then(|rest| rest.split_once(':')).is_some_and(|(namespace, name)| {
                    wanted.namespace == namespace && covers(&wanted.name, name)
                })
            }
        }
    }
}

impl ResourceRule {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let is_resource = |name: &String| {
            name == "*"
                || name.split_once('/').unwrap_or((name, ""))
                    == (request.resource, request.subresource)
        };
        let is_in_scope = match request.namespace {
            "" => self.cluster_scope,
            namespace => any_covers(&self.namespaces, namespace),
        };
        is_in_scope
            && any_covers(&self.verbs, request.verb)
            && any_covers(&self.api_groups, request.group)
            && self.resources.iter().any(is_resource)
    }
}

impl NonResourceRule {
    /// Whether the rule covers a request. A URL covers the paths below it, also without a final `/*`.
    fn matches(&self, verb: &str, path: &str) -> bool {
        let is_below = |url: &str| {
            let rest = path.strip_prefix(url.trim_end_matches(['*', '/']));
            rest.is_some_and(|rest| rest.starts_with('/'))
        };
        any_covers(&self.verbs, verb)
            && self.urls.iter().any(|url| covers(url, path) || is_below(url))
    }
}

fn covers(pattern: &str, name: &str) -> bool {
    pattern == "*" || pattern == name
}

fn any_covers(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| covers(pattern, name))
}
