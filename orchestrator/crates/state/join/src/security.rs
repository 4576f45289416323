//! The cluster's profile and its settings of admission.
//!
//! They are among the [shared flags](crate::cluster_flags), so every master, node and component that
//! runs alone reads the same. The flags are stored as given, and [`Security::of`] fills in the rest
//! from the profile. A cluster that `up` has never run has no [`Settings`]; its API servers keep the
//! flags under a key of their own.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::Settings;
use crate::cluster_flags::Values;
use crate::version::{self, SECURITY_FLAGS, Version};
use api::pod_security::{Configuration, Level, Policy, Standard};
use registry::{AdmissionConfig, key};
use store_client::{Range, Store, StoreError, Txn, WatchFrom};

pub const PROFILE: &str = "profile";
pub const ENFORCE: &str = "pod-security-enforce";
pub const WARN: &str = "pod-security-warn";
pub const AUDIT: &str = "pod-security-audit";
pub const EXEMPT_NAMESPACES: &str = "pod-security-exempt-namespaces";
pub const EXEMPT_USERS: &str = "pod-security-exempt-users";
pub const EXEMPT_RUNTIME_CLASSES: &str = "pod-security-exempt-runtime-classes";
pub const DENY_EXTERNAL_IPS: &str = "deny-service-external-ips";
/// The names of all these flags.
pub const FLAGS: [&str; 8] = [
    PROFILE,
    ENFORCE,
    WARN,
    AUDIT,
    EXEMPT_NAMESPACES,
    EXEMPT_USERS,
    EXEMPT_RUNTIME_CLASSES,
    DENY_EXTERNAL_IPS,
];

/// The values of [`PROFILE`].
pub const HARDENED: &str = "hardened";
pub const NO_PROFILE: &str = "none";

/// The label of a node that gives its pods the default seccomp profile.
pub const SECCOMP_LABEL: &str = "orchestrator.local/seccomp-default";

/// What the flags mean together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Security {
    /// Masters write an audit log and nodes use default seccomp, unless their own flags differ.
    pub is_hardened: bool,
    pub admission: AdmissionConfig,
}

impl Security {
    /// A profile or level that only a later release knows counts as the strictest one.
    pub fn of(values: &Values) -> Self {
        let text = |flag: &str| values.get(flag).and_then(Value::as_str);
        let is_hardened = text(PROFILE).is_some_and(|profile| profile != NO_PROFILE);
        let standard = |flag: &str, hardened: Level, otherwise: Standard| match text(flag) {
            Some(text) => text.parse().unwrap_or_else(|_| Standard::latest(Level::Restricted)),
            None if is_hardened => Standard::latest(hardened),
            None => otherwise,
        };
        let list = |text: Option<&str>| {
            let names = text.unwrap_or_default().split(',').filter(|name| !name.is_empty());
            names.map(str::to_owned).collect()
        };
        let privileged = Standard::latest(Level::Privileged);
        let enforce = standard(ENFORCE, Level::Baseline, privileged);
        let system = is_hardened.then_some("kube-system");
        let pod_security = Configuration {
            defaults: Policy {
                enforce,
                audit: standard(AUDIT, Level::Restricted, privileged),
                // Without a warning, a Deployment would be accepted and then get no pods.
                warn: standard(WARN, Level::Restricted, enforce),
            },
            exempt_namespaces: list(text(EXEMPT_NAMESPACES).or(system)),
            exempt_users: list(text(EXEMPT_USERS)),
            exempt_runtime_classes: list(text(EXEMPT_RUNTIME_CLASSES)),
        };
        let deny_service_external_ips =
            values.get(DENY_EXTERNAL_IPS).and_then(Value::as_bool).unwrap_or(is_hardened);
        let admission = AdmissionConfig {
            pod_security,
            deny_service_external_ips,
            ..AdmissionConfig::default()
        };
        Self { is_hardened, admission }
    }

    /// What is on, in one line; `None` if nothing is.
    pub fn summary(&self) -> Option<String> {
        let AdmissionConfig { pod_security, deny_service_external_ips, .. } = &self.admission;
        let mut parts = Vec::from_iter(self.is_hardened.then(|| format!("profile {HARDENED}")));
        let Policy { enforce, audit, warn } = pod_security.defaults;
        let modes = [("enforce", enforce), ("warn", warn), ("audit", audit)].into_iter();
        let modes = modes.filter(|(_, standard)| standard.level > Level::Privileged);
        let modes = Vec::from_iter(modes.map(|(mode, standard)| format!("{mode}={standard}")));
        for (what, names) in [
            ("pod security", &modes),
            ("exempt namespaces", &pod_security.exempt_namespaces),
            ("exempt users", &pod_security.exempt_users),
            ("exempt runtime classes", &pod_security.exempt_runtime_classes),
        ] {
            parts.extend((!names.is_empty()).then(|| format!("{what} {}", names.join(", "))));
        }
        parts.extend(deny_service_external_ips.then(|| "no new external IPs".to_owned()));
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// A line for each master whose release does not know these settings, if any is on.
    #[tasks::boxed]
    pub async fn unaware_masters(&self, store: &Store) -> Result<Vec<String>, StoreError> {
        if *self == Self::default() {
            return Ok(Vec::new());
        }
        Ok(unaware(&version::of_masters(store).await?))
    }
}

fn unaware(masters: &BTreeMap<String, Version>) -> Vec<String> {
    let line = |(name, _)| {
        format!(
            "master {name} runs an earlier release, which ignores --profile, --pod-security-* and \
             --{DENY_EXTERNAL_IPS}, and admits what the others refuse; upgrade it"
        )
    };
    let earlier = masters.iter().filter(|(_, version)| !version.features.contains(SECURITY_FLAGS));
    earlier.map(line).collect()
}

impl Settings {
    /// What the cluster's flags say about security.
    pub fn security(&self) -> Security {
        Security::of(&self.flags.values)
    }
}

/// Carries the profile over from `before` unless it is `given`: leaving the flag out, as at a start
/// by hand, must not open the cluster.
pub fn keep_profile(values: &mut Values, before: &Values, given: &Values) {
    if let Some(profile) = before.get(PROFILE).filter(|_| !given.contains_key(PROFILE)) {
        values.insert(PROFILE.to_owned(), profile.clone());
    }
}

/// The flags that are in effect, as the store has them at one revision.
#[derive(Debug)]
pub struct Stored {
    pub values: Values,
    /// They are those of the masters, and not of API servers that run alone.
    pub is_of_masters: bool,
    revision: i64,
}

impl Stored {
    #[tasks::boxed]
    pub async fn read(store: &Store) -> Result<Self, StoreError> {
        let both =
            Txn::new().read(&Range::key(key::SETTINGS)).read(&Range::key(key::API_SERVER_FLAGS));
        let found = store.txn(both).await?;
        let values = match (found.entry(0), found.entry(1)) {
            (Some(settings), _) => crate::settings::decode(settings)?.flags.values,
            (None, Some(flags)) => serde_json::from_slice(&flags.value).map_err(|error| {
                StoreError::Config(format!("{} cannot be read: {error}", key::API_SERVER_FLAGS))
            })?,
            (None, None) => Values::new(),
        };
        Ok(Self { values, is_of_masters: found.entry(0).is_some(), revision: found.revision })
    }

    /// Replaces the flags of the API servers that run alone. `false` if they have changed since
    /// this reading.
    #[tasks::boxed]
    pub async fn replace(&self, store: &Store, values: &Values) -> Result<bool, StoreError> {
        let txn = Txn::new()
            .when_none_after(key::API_SERVER_FLAGS, self.revision)
            .put(key::API_SERVER_FLAGS, serde_json::json!(values).to_string());
        Ok(store.txn(txn).await?.succeeded)
    }

    /// Returns when the flags may have changed since this reading.
    #[tasks::boxed]
    pub async fn changed(&self, store: &Store) -> Result<(), StoreError> {
        let watch = |key: &'static str| {
            let start_revision = self.revision + 1;
            store.watch(WatchFrom { key: key.into(), start_revision, ..WatchFrom::default() })
        };
        let mut of_masters = watch(key::SETTINGS).await?;
        let mut of_api_servers = watch(key::API_SERVER_FLAGS).await?;
        let received = tokio::select! {
            received = of_masters.recv() => received,
            received = of_api_servers.recv() => received,
        };
        received.transpose().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_master_of_an_earlier_release_is_named() {
        let old = json!({"release": "0.2.0", "protocol": 1, "formats": {"start": 1, "end": 1}});
        let masters = serde_json::from_value(json!({"new": Version::current(), "old": old}));
        let lines = unaware(&masters.expect("versions"));
        assert!(matches!(&lines[..], [line] if line.starts_with("master old ")), "{lines:?}");
    }

    #[test]
    fn a_flag_overrides_its_part_of_the_profile() {
        let (warn, audit) = ("warn=restricted:latest", "audit=restricted:latest");
        let levels = format!("pod security enforce=baseline:latest, {warn}, {audit}");
        for (values, expected) in [
            (json!({}), String::new()),
            (json!({PROFILE: NO_PROFILE}), String::new()),
            (
                json!({PROFILE: HARDENED}),
                format!(
                    "profile hardened; {levels}; exempt namespaces kube-system; no new external IPs"
                ),
            ),
            (
                json!({PROFILE: HARDENED, EXEMPT_NAMESPACES: "", DENY_EXTERNAL_IPS: false}),
                format!("profile hardened; {levels}"),
            ),
            (
                json!({ENFORCE: "baseline:v1.30", EXEMPT_USERS: "a,b"}),
                "pod security enforce=baseline:v1.30, warn=baseline:v1.30; exempt users a, b"
                    .into(),
            ),
            (json!({AUDIT: "of-a-later-release"}), format!("pod security {audit}")),
        ] {
            let values = serde_json::from_value(values).expect("flags");
            assert_eq!(Security::of(&values).summary().unwrap_or_default(), expected);
        }
    }
}
