//! What holds where a namespace has no labels, and what is not checked at all: upstream's
//! `PodSecurityConfiguration`.

use super::{Policy, Standard};
use crate::Object;
use crate::validate::error::Causes;

/// The cluster's settings of pod security. The default restricts nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configuration {
    /// Stands in for each label that a namespace lacks.
    pub defaults: Policy,
    pub exempt_namespaces: Vec<String>,
    /// The pods that these users write themselves are exempt, not those of their Deployments.
    pub exempt_users: Vec<String>,
    pub exempt_runtime_classes: Vec<String>,
}

impl Default for Configuration {
    fn default() -> Self {
        Self {
            defaults: Policy::PRIVILEGED,
            exempt_namespaces: Vec::new(),
            exempt_users: Vec::new(),
            exempt_runtime_classes: Vec::new(),
        }
    }
}

impl Configuration {
    /// The policy of a namespace, whether it is exempt or not.
    pub fn policy(&self, namespace: &Object) -> Policy {
        self.defaults.with_labels(namespace, &mut Causes::default())
    }

    pub fn exempts_namespace(&self, name: &str) -> bool {
        self.exempt_namespaces.iter().any(|exempt| exempt == name)
    }

    /// Whether the pod with this spec has an exempt runtime class.
    pub fn exempts_runtime_class(&self, spec: &serde_json::Value) -> bool {
        self.exempt_runtime_classes.iter().any(|exempt| spec["runtimeClassName"] == **exempt)
    }

    /// Whether the standard may admit a pod that the default refuses. An older version lacks the
    /// later checks, whatever its level.
    pub fn is_below_default(&self, standard: Standard) -> bool {
        let default = self.defaults.enforce;
        default.level > super::Level::Privileged
            && (standard.level < default.level || standard.minor < default.minor)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn configuration(enforce: &str, warn: &str) -> Configuration {
        let [enforce, warn] = [enforce, warn].map(|text| text.parse().expect("a standard"));
        let defaults = Policy { enforce, warn, ..Policy::PRIVILEGED };
        Configuration { defaults, ..Configuration::default() }
    }

    #[test]
    fn each_label_replaces_its_own_default() {
        let cluster = configuration("baseline:v1.30", "baseline");
        for (label, value, enforce, warn) in [
            ("audit", "restricted", "baseline:v1.30", "baseline:latest"),
            ("enforce", "privileged", "privileged:v1.30", "baseline:latest"),
            ("enforce", "restricted", "restricted:v1.30", "restricted:v1.30"),
            ("enforce", "misspelt", "restricted:v1.30", "restricted:v1.30"),
            ("enforce-version", "latest", "baseline:latest", "baseline:latest"),
            ("warn", "privileged", "baseline:v1.30", "privileged:latest"),
        ] {
            let labels = json!({format!("pod-security.kubernetes.io/{label}"): value});
            let namespace = Object::from_value(json!({"metadata": {"labels": labels}}));
            let policy = cluster.policy(&namespace.expect("an object"));
            let found = [policy.enforce, policy.warn].map(|standard| standard.to_string());
            assert_eq!(found, [enforce, warn], "{label}={value}");
        }
    }

    #[test]
    fn a_lower_level_or_an_older_version_is_below_the_default() {
        for (default, standard, is_below) in [
            ("baseline", "privileged", true),
            ("baseline", "baseline", false),
            ("baseline", "restricted", false),
            ("baseline", "restricted:v1.0", true),
            ("baseline:v1.30", "baseline:v1.31", false),
            ("privileged", "baseline:v1.0", false),
        ] {
            let standard = standard.parse().expect("a standard");
            let found = configuration(default, "privileged").is_below_default(standard);
            assert_eq!(found, is_below, "{standard} beside {default}");
        }
        for bad in ["", "strict", "baseline:", "baseline:1.30"] {
            bad.parse::<Standard>().expect_err(bad);
        }
    }
}
