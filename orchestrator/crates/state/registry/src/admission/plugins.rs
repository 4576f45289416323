//! The admission plugins that can be turned off. All are on by default.

use crate::Registry;
use api::Kind;

/// An admission plugin, under kube-apiserver's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
pub enum Plugin {
    CertificateSubjectRestriction,
    DefaultIngressClass,
    DefaultStorageClass,
    DefaultTolerationSeconds,
    LimitRanger,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    NodeRestriction,
    PersistentVolumeClaimResize,
    PodResizeValidator,
    PodSecurity,
    PodTopologyLabels,
    Priority,
    ResourceQuota,
    RuntimeClass,
    ServiceAccount,
    StorageObjectInUseProtection,
    TaintNodesByCondition,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
    /// Not upstream's: warns of an object that none of our controllers acts on.
    #[serde(skip)]
    InactiveObjectWarning,
}

impl Plugin {
    /// The plugin that a flag of kube-apiserver names.
    pub fn named(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    /// The plugin that applies the objects of this kind: default classes, webhooks or policies.
    fn configured_by(kind: &Kind) -> Option<Self> {
        Some(match kind.kind.as_str() {
            "IngressClass" => Self::DefaultIngressClass,
            "StorageClass" => Self::DefaultStorageClass,
            "PriorityClass" => Self::Priority,
            "MutatingWebhookConfiguration" => Self::MutatingAdmissionWebhook,
            "ValidatingWebhookConfiguration" => Self::ValidatingAdmissionWebhook,
            policy => Self::named(policy.trim_end_matches("Binding"))?,
        })
    }
}

impl Registry {
    /// Whether an admission plugin is on.
    #[doc(hidden)]
    pub fn is_enabled(&self, plugin: Plugin) -> bool {
        !self.shared.admission.lock().disabled.contains(&plugin)
    }

    /// Whether admission ignores the classes, webhooks or policies of this kind.
    pub(crate) fn is_ignored_by_admission(&self, kind: &Kind) -> bool {
        Plugin::configured_by(kind).is_some_and(|plugin| !self.is_enabled(plugin))
    }
}
