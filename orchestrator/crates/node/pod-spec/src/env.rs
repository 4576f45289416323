//! A container's environment: `env`, `envFrom`, the variables of Services, and `$(NAME)` expansion.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ConfigMap, Container, EnvFromSource, EnvVar, EnvVarSource, Pod, Secret,
};

use crate::budget::Budget;
pub use crate::fields::{field_value, resource_value, resource_value_of};

/// The most bytes of a container's variables, including definitions that later ones replace.
pub const ENVIRONMENT_BYTES_MAX: usize = 4 << 20;
/// The bytes that each definition is charged besides its name and value.
const VARIABLE_BYTES: usize = 32;

/// The data from outside a pod's spec that its environment variables and volumes need.
#[derive(Debug, Clone, Default)]
pub struct PodContext {
    /// The pod's addresses, separated by a comma, the primary one first.
    pub pod_ip: String,
    /// The node's addresses, in the same form.
    pub host_ip: String,
    /// The node's name.
    pub node_name: String,
    /// ConfigMaps of the pod's namespace that exist, by name.
    pub config_maps: BTreeMap<String, Arc<ConfigMap>>,
    /// Secrets of the pod's namespace that exist, by name.
    pub secrets: BTreeMap<String, Arc<Secret>>,
    /// Tokens of its service account, or why each is missing.
    pub tokens: BTreeMap<crate::references::Token, Result<String, String>>,
    /// All trust bundles, if the pod mounts any.
    pub trust_bundles: Vec<Arc<controller_runtime::view::ClusterTrustBundle>>,
    /// The pod certificates for its projected volumes.
    pub certificates: Vec<crate::references::Credential>,
    /// Variables that lead to the API server and other services.
    pub services: Vec<(String, String)>,
    /// The node's allocatable CPU in millicores: the default for a container without a limit.
    pub node_cpu_milli: i64,
    /// The node's allocatable memory in bytes, likewise.
    pub node_memory: i64,
    /// The node's allocatable disk in bytes, likewise.
    pub node_storage: i64,
}

impl PodContext {
    /// The ConfigMap of this name.
    pub fn config_map(&self, name: &str) -> Result<&ConfigMap, ConfigError> {
        let found = self.config_maps.get(name).map(Arc::as_ref);
        found.ok_or_else(|| ConfigError(format!("configmap \"{name}\" not found")))
    }

    /// The Secret of this name.
    pub fn secret(&self, name: &str) -> Result<&Secret, ConfigError> {
        let found = self.secrets.get(name).map(Arc::as_ref);
        found.ok_or_else(|| ConfigError(format!("secret \"{name}\" not found")))
    }
}

/// Why a container cannot be configured; becomes `CreateContainerConfigError`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// The variables of `container`, each name once, in the order they were first named.
pub fn environment(
    pod: &Pod,
    container: &Container,
    context: &PodContext,
) -> Result<Vec<(String, String)>, ConfigError> {
    let budget = Budget::new("the environment", ENVIRONMENT_BYTES_MAX);
    let mut all = Variables { in_order: Vec::new(), indexes: BTreeMap::new(), budget };

    // A later definition wins: `envFrom` over the Services, and `env` over both.
    for (name, value) in &context.services {
        all.set(name, value.clone())?;
    }
    for source in container.env_from.iter().flatten() {
        all.add_env_from(source, context)?;
    }
    for variable in container.env.iter().flatten() {
        if let Some(value) = value_of(pod, container, variable, context, &all)? {
            all.set(&variable.name, value)?;
        }
    }
    Ok(all.in_order)
}

/// Replaces `$(NAME)` by the variable's value; unknown names stay, `$$(NAME)` escapes.
pub fn expand(text: &str, mut lookup: impl FnMut(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // No reference ends in this tail. Searching it for each `$(` would take quadratic time.
    let tail = text.rsplit(')').next().map_or(0, str::len);

    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('(')
            && inner.len() > tail
            && let Some(end) = inner.find(')')
        {
            match lookup(&inner[..end]) {
                Some(value) => out.push_str(&value),
                None => out.push_str(&format!("$({})", &inner[..end])),
            }
            rest = &inner[end + 1..];
        } else {
            out.push('$');
        }
    }
    out.push_str(rest);
    out
}

/// Looks a variable up in the result of [`environment`].
pub fn find(variables: &[(String, String)], name: &str) -> Option<String> {
    variables.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone())
}

/// The result of [`environment`] by name, for many look-ups.
pub(crate) fn by_name(variables: &[(String, String)]) -> BTreeMap<&str, &str> {
    variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// Variables in the order of their first definition, with an index by name.
struct Variables {
    in_order: Vec<(String, String)>,
    indexes: BTreeMap<String, usize>,
    budget: Budget,
}

impl Variables {
    fn get(&self, name: &str) -> Option<&str> {
        self.indexes.get(name).map(|index| self.in_order[*index].1.as_str())
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), ConfigError> {
        self.budget.spend(VARIABLE_BYTES + name.len() + value.len())?;
        match self.indexes.get(name) {
            Some(index) => self.in_order[*index].1 = value,
            None => {
                self.indexes.insert(name.to_owned(), self.in_order.len());
                self.in_order.push((name.to_owned(), value));
            }
        }
        Ok(())
    }

    /// Adds every key of a ConfigMap or Secret.
    fn add_env_from(
        &mut self,
        source: &EnvFromSource,
        context: &PodContext,
    ) -> Result<(), ConfigError> {
        let prefix = source.prefix.as_deref().unwrap_or("");
        if let Some(reference) = &source.config_map_ref {
            let found = unless_optional(context.config_map(&reference.name), reference.optional)?;
            for (key, text) in found.into_iter().flat_map(|map| map.data.iter().flatten()) {
                self.set(&format!("{prefix}{key}"), text.clone())?;
            }
        }

        if let Some(reference) = &source.secret_ref {
            let found = unless_optional(context.secret(&reference.name), reference.optional)?;
            for (key, data) in found.into_iter().flat_map(|secret| secret.data.iter().flatten()) {
                let name = format!("{prefix}{key}");
                let value = text(&name, &data.0)?;
                self.set(&name, value)?;
            }
        }
        Ok(())
    }
}

/// Turns the error for a missing source into `None` if the source is optional.
fn unless_optional<T>(
    found: Result<T, ConfigError>,
    optional: Option<bool>,
) -> Result<Option<T>, ConfigError> {
    match found {
        Err(_) if optional == Some(true) => Ok(None),
        found => found.map(Some),
    }
}

/// The value of a Secret as a variable, which can hold text only.
fn text(variable: &str, data: &[u8]) -> Result<String, ConfigError> {
    String::from_utf8(data.to_vec()).map_err(|_| {
        ConfigError(format!(
            "the value of variable {variable} is not valid UTF-8; mount it as a file"
        ))
    })
}

/// A variable's value; none where an optional source is missing.
fn value_of(
    pod: &Pod,
    container: &Container,
    variable: &EnvVar,
    context: &PodContext,
    so_far: &Variables,
) -> Result<Option<String>, ConfigError> {
    let value = variable.value.as_deref().unwrap_or("");
    match &variable.value_from {
        Some(source) if value.is_empty() => {
            from_source(pod, container, &variable.name, source, context)
        }
        // On a copy of the budget: the value is paid for when it is set.
        _ => so_far.budget.clone().expand(value, |name| so_far.get(name)).map(Some),
    }
}

/// Resolves a variable's `valueFrom`; `None` where an optional source is missing.
fn from_source(
    pod: &Pod,
    container: &Container,
    variable: &str,
    source: &EnvVarSource,
    context: &PodContext,
) -> Result<Option<String>, ConfigError> {
    if let Some(field) = &source.field_ref {
        return field_value(pod, field, context).map(Some);
    }
    if let Some(resource) = &source.resource_field_ref {
        return resource_value(pod, container, resource, context).map(Some);
    }

    let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
    if let Some(wanted) = &source.config_map_key_ref {
        let found = context.config_map(&wanted.name).and_then(|map| {
            let value = map.data.as_ref().and_then(|data| data.get(&wanted.key));
            value.cloned().ok_or_else(|| no_key(&wanted.key, "ConfigMap", namespace, &wanted.name))
        });
        return unless_optional(found, wanted.optional);
    }
    if let Some(wanted) = &source.secret_key_ref {
        let found = context.secret(&wanted.name).and_then(|secret| {
            let value = secret.data.as_ref().and_then(|data| data.get(&wanted.key));
            value.ok_or_else(|| no_key(&wanted.key, "Secret", namespace, &wanted.name))
        });
        let found = unless_optional(found, wanted.optional)?;
        return found.map(|data| text(variable, &data.0)).transpose();
    }
    Err(ConfigError(format!("variable {variable} has no source")))
}

fn no_key(key: &str, kind: &str, namespace: &str, name: &str) -> ConfigError {
    ConfigError(format!("couldn't find key {key} in {kind} {namespace}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn run(container: Value) -> Result<Vec<String>, String> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"app": "x"}},
            "spec": {"containers": [], "serviceAccountName": "sa"},
        }))
        .expect("a pod");
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"k": "v", "a.b": "c"},
                         "binaryData": {"raw": "AA=="}});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"k": "cw=="}});
        let binary = json!({"apiVersion": "v1", "kind": "Secret", "data": {"k": "/w=="}});
        let read = |secret| Arc::new(serde_json::from_value(secret).expect("a Secret"));
        let context = PodContext {
            pod_ip: "10.0.0.2,fd00::2".into(),
            host_ip: "192.0.2.1".into(),
            node_name: "node".into(),
            config_maps: [(
                "cm".to_owned(),
                Arc::new(serde_json::from_value(map).expect("a ConfigMap")),
            )]
            .into(),
            secrets: [("s".to_owned(), read(secret)), ("binary".to_owned(), read(binary))].into(),
            services: vec![("DB_SERVICE_HOST".into(), "10.96.0.7".into())],
            node_cpu_milli: 2000,
            ..PodContext::default()
        };
        let container: Container = serde_json::from_value(container).expect("a container");
        let found = environment(&pod, &container, &context).map_err(|error| error.0)?;
        Ok(found.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn values_come_from_everywhere_and_later_ones_win() {
        let got = run(json!({
            "name": "c",
            "resources": {"limits": {"memory": "64Mi"}},
            "envFrom": [
                {"prefix": "P_", "configMapRef": {"name": "cm"}}, {"secretRef": {"name": "s"}},
                {"secretRef": {"name": "no", "optional": true}},
                {"configMapRef": {"name": "no", "optional": true}}],
            "env": [
                {"name": "A", "value": "1"},
                {"name": "B", "value": "$(A)-$(P_k)-$(k)-$(NO)-$$(A)-$(DB_SERVICE_HOST)-$(LATE)"},
                {"name": "LATE", "value": "late"},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                {"name": "L", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
                {"name": "K", "valueFrom": {"configMapKeyRef": {"name": "cm", "key": "k"}}},
                {"name": "S", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
                {"name": "O", "valueFrom": {"configMapKeyRef": {"name": "no", "key": "k", "optional": true}}},
                {"name": "O", "valueFrom": {"secretKeyRef": {"name": "s", "key": "no", "optional": true}}},
                {"name": "M", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
                {"name": "C", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
                {"name": "A", "value": "2"},
            ],
        }));
        assert_eq!(
            got.expect("all sources exist"),
            [
                "DB_SERVICE_HOST=10.96.0.7",
                "P_a.b=c",
                "P_k=v",
                "k=s",
                "A=2",
                "B=1-v-s-$(NO)-$(A)-10.96.0.7-$(LATE)",
                "LATE=late",
                "IP=10.0.0.2",
                "L=x",
                "K=v",
                "S=s",
                "M=64",
                "C=2",
            ]
        );
    }

    #[test]
    fn references_expand_and_two_marks_stand_for_one() {
        let table = [
            ("$(A)", "1"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$$$$(A)", "$$(A)"),
            ("$A $", "$A $"),
            ("$(A", "$(A"),
            ("$()$(B)", "$()$(B)"),
            ("$(A)$(A))", "11)"),
        ];
        let lookup = |name: &str| (name == "A").then(|| "1".to_owned());
        for (text, expected) in table {
            assert_eq!(expand(text, lookup), expected, "{text}");
        }
    }

    #[test]
    fn missing_sources_are_named() {
        let value = |source| json!({"env": [{"name": "A", "valueFrom": source}]});
        let table = [
            (
                value(json!({"configMapKeyRef": {"name": "no", "key": "k"}})),
                "configmap \"no\" not found",
            ),
            (
                value(json!({"configMapKeyRef": {"name": "cm", "key": "raw"}})),
                "couldn't find key raw in ConfigMap n/cm",
            ),
            (value(json!({"secretKeyRef": {"name": "no", "key": "k"}})), "secret \"no\" not found"),
            (
                value(json!({"secretKeyRef": {"name": "s", "key": "x"}})),
                "couldn't find key x in Secret n/s",
            ),
            (
                value(json!({"secretKeyRef": {"name": "binary", "key": "k"}})),
                "the value of variable A is not valid UTF-8; mount it as a file",
            ),
            (value(json!({"fieldRef": {"fieldPath": "spec.x"}})), "unsupported fieldPath: spec.x"),
            (json!({"envFrom": [{"secretRef": {"name": "no"}}]}), "secret \"no\" not found"),
        ];
        for (mut container, expected) in table {
            container["name"] = json!("c");
            assert_eq!(run(container.clone()), Err(expected.to_owned()), "{container}");
        }
    }

    #[test]
    fn the_environment_is_bounded_in_sum() {
        let doubled = |times| {
            let mut env = vec![json!({"name": "A", "value": "$(A)$(A)"}); times];
            env.insert(0, json!({"name": "A", "value": "x"}));
            env
        };
        let copies = (0..100).map(|nth| json!({"name": format!("B{nth}"), "value": "$(A)"}));
        let source = json!({"prefix": "P".repeat(1 << 20), "configMapRef": {"name": "cm"}});
        assert!(run(json!({"name": "c", "env": doubled(16)})).is_ok());
        for container in [
            json!({"name": "c", "env": doubled(24)}),
            json!({"name": "c", "env": Vec::from_iter(doubled(16).into_iter().chain(copies))}),
            json!({"name": "c", "envFrom": [source, source]}),
        ] {
            assert!(run(container).is_err_and(|error| error.contains("more than 4096 KiB")));
        }
    }
}
