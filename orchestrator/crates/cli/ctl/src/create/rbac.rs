//! The roles and bindings of `create`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use user_client::{Client, Discovery, Options};

use super::object;
use crate::change::{label_map, unless_empty};
use crate::print;

const GROUP: &str = "rbac.authorization.k8s.io";
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const VERBS: &str = "* get delete list create update patch watch proxy deletecollection use bind \
    escalate impersonate";
const URL_VERBS: &str = "* get post put delete patch head options";
/// The verbs that mean something only for some resources, each with its group. Discovery does not
/// list all of those.
const SPECIAL_VERBS: [(&str, &[(&str, &str)]); 4] = [
    ("use", &[("podsecuritypolicies", "policy"), ("podsecuritypolicies", "extensions")]),
    ("bind", &[("roles", GROUP), ("clusterroles", GROUP)]),
    ("escalate", &[("roles", GROUP), ("clusterroles", GROUP)]),
    (
        "impersonate",
        &[
            ("users", ""),
            ("serviceaccounts", ""),
            ("groups", ""),
            ("userextras", "authentication.k8s.io"),
        ],
    ),
];

#[derive(Debug, clap::Args)]
pub(super) struct Role {
    name: String,
    /// What it allows, e.g. get,list
    #[arg(long, value_delimiter = ',')]
    verb: Vec<String>,
    /// On which resources, e.g. pods,pods/log,deployments.apps
    #[arg(long, value_delimiter = ',')]
    resource: Vec<String>,
    /// Only on the object of this name; may be repeated
    #[arg(long, value_name = "NAME")]
    resource_name: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct ClusterRole {
    #[command(flatten)]
    role: Role,
    /// On which other paths, e.g. /metrics,/logs/*
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    non_resource_url: Vec<String>,
    /// Take the rules of the ClusterRoles with these labels
    #[arg(long, value_name = "KEY=VALUE,...")]
    aggregation_rule: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct RoleBinding {
    /// The Role that it grants
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    #[command(flatten)]
    binding: Binding,
}

// `--user` takes the place of the connection's flag, as in kubectl.
#[derive(Debug, clap::Args)]
pub(super) struct Binding {
    name: String,
    /// The ClusterRole that it grants
    #[arg(long, value_name = "NAME")]
    clusterrole: Option<String>,
    /// A user who gets it; may be repeated
    #[arg(long, value_name = "NAME", global = true)]
    user: Vec<String>,
    /// A group that gets it; may be repeated
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// A service account that gets it; may be repeated
    #[arg(long, value_name = "NAMESPACE:NAME")]
    serviceaccount: Vec<String>,
}

impl Role {
    pub(super) async fn build(&self, options: &Options) -> Result<Value> {
        ensure!(!self.verb.is_empty(), "at least one verb must be specified");
        ensure!(!self.resource.is_empty(), "at least one resource must be specified");
        let rules = self.resource_rules(options).await?;
        Ok(object(API_VERSION, "Role", &self.name, json!({"rules": rules})))
    }

    /// One rule for each API group.
    async fn resource_rules(&self, options: &Options) -> Result<Vec<Value>> {
        if self.resource.is_empty() {
            return Ok(Vec::new());
        }
        let verbs = all_or_each_once(&self.verb);
        for verb in verbs.iter().filter(|verb| !is_among(VERBS, verb)) {
            print::note(&format!("Warning: '{verb}' is not a standard resource verb"));
        }
        let discovery = Discovery::fetch(&Client::connect(options).await?).await?;
        let mut by_group = BTreeMap::<String, Vec<String>>::new();
        for word in all_or_each_once(&self.resource) {
            let (name, group) = resolve(&discovery, word, &verbs)?;
            by_group.entry(group).or_default().push(name);
        }
        let names = unless_empty(json!(each_once(&self.resource_name)));
        let rule = |(group, resources): (String, Vec<String>)| {
            let resources = each_once(&resources);
            json!({
                "apiGroups": [group], "resources": resources, "resourceNames": names, "verbs": verbs,
            })
        };
        Ok(by_group.into_iter().map(rule).collect())
    }
}

impl ClusterRole {
    pub(super) async fn build(&self, options: &Options) -> Result<Value> {
        let Role { name, verb, resource, resource_name } = &self.role;
        let urls = &self.non_resource_url;
        if let Some(labels) = &self.aggregation_rule {
            ensure!(
                [verb, resource, resource_name, urls].iter().all(|list| list.is_empty()),
                "aggregation rule must be specified without nonResourceURLs, verbs, resources or \
                 resourceNames"
            );
            let selectors = json!([{"matchLabels": label_map(labels)?}]);
            let fields = json!({"aggregationRule": {"clusterRoleSelectors": selectors}});
            return Ok(object(API_VERSION, "ClusterRole", name, fields));
        }
        ensure!(!verb.is_empty(), "at least one verb must be specified");
        ensure!(
            !resource.is_empty() || !urls.is_empty(),
            "one of resource or nonResourceURL must be specified"
        );
        let mut rules = self.role.resource_rules(options).await?;
        if !urls.is_empty() {
            rules.push(url_rule(&all_or_each_once(verb), &each_once(urls))?);
        }
        Ok(object(API_VERSION, "ClusterRole", name, json!({"rules": rules})))
    }
}

impl RoleBinding {
    pub(super) fn build(&self) -> Result<Value> {
        match (&self.role, &self.binding.clusterrole) {
            (Some(role), None) => self.binding.grant("RoleBinding", "Role", role),
            (None, Some(role)) => self.binding.grant("RoleBinding", "ClusterRole", role),
            _ => bail!("exactly one of clusterrole or role must be specified"),
        }
    }
}

impl Binding {
    pub(super) fn build_for_cluster(&self) -> Result<Value> {
        let role = self.clusterrole.as_ref().context("required flag(s) \"clusterrole\" not set")?;
        self.grant("ClusterRoleBinding", "ClusterRole", role)
    }

    fn grant(&self, kind: &str, role_kind: &str, role: &str) -> Result<Value> {
        let reference =
            |kind: &str, name: &str| json!({"apiGroup": GROUP, "kind": kind, "name": name});
        let mut subjects = Vec::from_iter(self.user.iter().map(|name| reference("User", name)));
        subjects.extend(self.group.iter().map(|name| reference("Group", name)));
        for account in &self.serviceaccount {
            let parts = Vec::from_iter(account.split(':'));
            ensure!(
                parts.len() == 2 && !parts.contains(&""),
                "serviceaccount must be <namespace>:<name>"
            );
            subjects
                .push(json!({"kind": "ServiceAccount", "namespace": parts[0], "name": parts[1]}));
        }
        let subjects = unless_empty(subjects.into());
        let fields = json!({"roleRef": reference(role_kind, role), "subjects": subjects});
        Ok(object(API_VERSION, kind, &self.name, fields))
    }
}

/// `deployments/scale` and `apps` for `deploy/scale`.
fn resolve(discovery: &Discovery, word: &str, verbs: &[&str]) -> Result<(String, String)> {
    let (qualified, subresource) = word.split_at(word.find('/').unwrap_or(word.len()));
    let typed = qualified.split_once('.').unwrap_or((qualified, ""));
    ensure!(!typed.0.is_empty(), "resource must be specified if apiGroup/subresource specified");
    if typed.0 == "*" {
        return Ok((format!("*{subresource}"), typed.1.to_owned()));
    }
    let found = discovery.find(qualified);
    let (name, group) = found.as_ref().map_or(typed, |it| (&*it.plural, &*it.group));
    let mut is_special = false;
    for (verb, resources) in SPECIAL_VERBS.iter().filter(|(verb, _)| verbs.contains(verb)) {
        is_special = resources.contains(&(name, group));
        ensure!(is_special, "can not perform '{verb}' on '{name}' in group '{group}'");
    }
    if !is_special {
        found?;
    }
    Ok((format!("{name}{subresource}"), group.to_owned()))
}

fn url_rule(verbs: &[&str], urls: &[&str]) -> Result<Value> {
    for verb in verbs {
        ensure!(is_among(URL_VERBS, verb), "invalid verb: '{verb}' for nonResourceURL");
    }
    for url in urls.iter().filter(|url| **url != "*") {
        ensure!(url.starts_with('/'), "nonResourceURL should start with /");
        ensure!(
            !url.strip_suffix('*').unwrap_or(url).contains('*'),
            "nonResourceURL only supports wildcard matches when '*' is at the end"
        );
    }
    Ok(json!({"nonResourceURLs": urls, "verbs": verbs}))
}

fn is_among(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

fn all_or_each_once(words: &[String]) -> Vec<&str> {
    if words.iter().any(|word| word == "*") { vec!["*"] } else { each_once(words) }
}

fn each_once(words: &[String]) -> Vec<&str> {
    let firsts = words.iter().enumerate().filter(|(nth, word)| !words[..*nth].contains(word));
    firsts.map(|(_, word)| word.as_str()).collect()
}
