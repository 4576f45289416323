//! The flags of the profile and of admission. They are the cluster's; [`join::security`] says what
//! they mean together.

use api::pod_security::Standard;
use api::validate::names;
use join::cluster_flags::Values;
use join::security::{self, HARDENED, NO_PROFILE};

/// Flags that harden a cluster.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct SecurityFlags {
    /// hardened, or none. hardened: pod security baseline except in kube-system, default seccomp, encrypted Secrets,
    /// an audit log, no external IPs. Other flags override it.
    #[arg(long, value_name = "NAME", value_parser = [HARDENED, NO_PROFILE])]
    profile: Option<String>,
    /// Refuse pods below this level in namespaces without the label
    /// pod-security.kubernetes.io/enforce: privileged, baseline or restricted, also with a version
    /// as in baseline:v1.37 [default: privileged; hardened: baseline]
    #[arg(long, value_name = "LEVEL")]
    pod_security_enforce: Option<Standard>,
    /// Warn of pods and templates below this level [default: the enforced one; hardened: restricted]
    #[arg(long, value_name = "LEVEL")]
    pod_security_warn: Option<Standard>,
    /// Record pods and templates below this level in the audit log [default: privileged; hardened:
    /// restricted]
    #[arg(long, value_name = "LEVEL")]
    pod_security_audit: Option<Standard>,
    /// Namespaces whose pods are not checked, whatever their labels; '' for none [hardened:
    /// kube-system]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = namespace)]
    pod_security_exempt_namespaces: Vec<String>,
    /// Users whose own pods are not checked; those of their Deployments and Jobs still are
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pod_security_exempt_users: Vec<String>,
    /// Runtime classes whose pods are not checked; any user can choose such a class to skip the
    /// check
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = runtime_class)]
    pod_security_exempt_runtime_classes: Vec<String>,
    /// Refuse new externalIPs in Services [default: false; hardened: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    deny_service_external_ips: Option<bool>,
}

impl SecurityFlags {
    /// The flags that are given, as the cluster stores them.
    pub fn given(&self) -> Values {
        let level = |standard: Option<Standard>| Some(standard?.to_string().into());
        let list = |names: &[String]| (!names.is_empty()).then(|| names.join(",").into());
        let all = [
            (security::PROFILE, self.profile.clone().map(Into::into)),
            (security::ENFORCE, level(self.pod_security_enforce)),
            (security::WARN, level(self.pod_security_warn)),
            (security::AUDIT, level(self.pod_security_audit)),
            (security::EXEMPT_NAMESPACES, list(&self.pod_security_exempt_namespaces)),
            (security::EXEMPT_USERS, list(&self.pod_security_exempt_users)),
            (security::EXEMPT_RUNTIME_CLASSES, list(&self.pod_security_exempt_runtime_classes)),
            (security::DENY_EXTERNAL_IPS, self.deny_service_external_ips.map(Into::into)),
        ];
        all.into_iter().filter_map(|(flag, value)| Some((flag.to_owned(), value?))).collect()
    }

    /// Whether this machine itself is given the profile.
    pub fn is_hardened(&self) -> bool {
        self.profile.as_deref() == Some(HARDENED)
    }
}

fn namespace(text: &str) -> Result<String, String> {
    valid_or_empty(text, &names::dns_label(text))
}

fn runtime_class(text: &str) -> Result<String, String> {
    valid_or_empty(text, &names::dns_subdomain(text))
}

fn valid_or_empty(text: &str, faults: &[String]) -> Result<String, String> {
    match faults.first() {
        Some(fault) if !text.is_empty() => Err(fault.clone()),
        _ => Ok(text.to_owned()),
    }
}
