//! The Ingress of `create`.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Map, Value, json};

use super::object;
use crate::change::unless_empty;

#[derive(Debug, clap::Args)]
pub(super) struct Ingress {
    name: String,
    /// A route; a path that ends in * is a prefix. May be repeated
    #[arg(long, value_name = "HOST/PATH=SERVICE:PORT[,tls[=SECRET]]")]
    rule: Vec<String>,
    /// Where requests go that no rule matches
    #[arg(long, value_name = "SERVICE:PORT")]
    default_backend: Option<String>,
    /// The IngressClass [default: the cluster's default]
    #[arg(long, value_name = "NAME")]
    class: Option<String>,
    /// An annotation; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    annotation: Vec<String>,
}

/// One `--rule`.
struct Rule<'a> {
    host: &'a str,
    /// An item of `http.paths`.
    path: Value,
    /// With TLS, the name of the Secret, which may be empty.
    secret: Option<&'a str>,
}

impl Ingress {
    pub(super) fn build(&self) -> Result<Value> {
        ensure!(
            !self.rule.is_empty() || self.default_backend.is_some(),
            "not enough information provided: every ingress has to either specify a \
             default-backend (which catches all traffic) or a list of rules (which catch specific \
             paths)"
        );
        let mut rules = Vec::new();
        for rule in &self.rule {
            rules.push(Rule::parse(rule).with_context(|| {
                format!(
                    "rule {rule} is invalid and should be in format \
                     host/path=svcname:svcport[,tls[=secret]]"
                )
            })?);
        }
        let mut annotations = Map::new();
        for annotation in &self.annotation {
            let (key, value) = annotation.split_once('=').with_context(|| {
                format!("annotation {annotation} is invalid and should be in format key=[value]")
            })?;
            annotations.insert(key.to_owned(), value.into());
        }
        let default_backend = self.default_backend.as_deref().map(|text| {
            backend(text).context("default-backend should be in format servicename:serviceport")
        });
        let fields = json!({
            "metadata": {"annotations": unless_empty(annotations.into())},
            "spec": {
                "ingressClassName": self.class,
                "defaultBackend": default_backend.transpose()?,
                "rules": paths_by_host(&rules),
                "tls": hosts_by_secret(&rules),
            },
            "status": {"loadBalancer": {}},
        });
        Ok(object("networking.k8s.io/v1", "Ingress", &self.name, fields))
    }
}

impl<'a> Rule<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (route, secret) = match text.split_once(',') {
            None => (text, None),
            Some((route, "tls")) => (route, Some("")),
            Some((route, tls)) => (route, Some(tls.strip_prefix("tls=")?)),
        };
        let (address, service) = route.rsplit_once('=')?;
        let (host, path) = address.split_at(address.find('/')?);
        let (path, kind) = path.strip_suffix('*').map_or((path, "Exact"), |path| (path, "Prefix"));
        let path = json!({"path": path, "pathType": kind, "backend": backend(service)?});
        Some(Self { host, path, secret })
    }
}

fn backend(text: &str) -> Option<Value> {
    let (name, port) = text.split_once(':')?;
    let is_whole = !name.is_empty() && !port.is_empty() && !port.contains(':');
    let port = port.parse::<i32>().map_or_else(|_| json!({"name": port}), |n| json!({"number": n}));
    is_whole.then(|| json!({"service": {"name": name, "port": port}}))
}

fn paths_by_host(rules: &[Rule<'_>]) -> Value {
    let groups = grouped(rules.iter().map(|rule| (rule.host, rule.path.clone())));
    let rule = |(host, paths): (&str, Vec<Value>)| {
        let host = unless_empty(host.into());
        json!({"host": host, "http": {"paths": paths}})
    };
    unless_empty(groups.into_iter().map(rule).collect())
}

/// A host has the Secret of its first rule with TLS.
fn hosts_by_secret(rules: &[Rule<'_>]) -> Value {
    let secrets = grouped(rules.iter().filter_map(|rule| Some((rule.host, rule.secret?))));
    let groups = grouped(secrets.into_iter().map(|(host, secrets)| (secrets[0], host)));
    let entry = |(secret, mut hosts): (&str, Vec<&str>)| {
        hosts.retain(|host| !host.is_empty());
        (!secret.is_empty() || !hosts.is_empty()).then(|| {
            json!({"hosts": unless_empty(hosts.into()), "secretName": unless_empty(secret.into())})
        })
    };
    unless_empty(groups.into_iter().filter_map(entry).collect())
}

/// The values of each key, with the keys in the order in which they first appear.
fn grouped<'a, T>(pairs: impl Iterator<Item = (&'a str, T)>) -> Vec<(&'a str, Vec<T>)> {
    let mut groups: Vec<(&str, Vec<T>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter_mut().find(|(own, _)| *own == key) {
            Some((_, values)) => values.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}
