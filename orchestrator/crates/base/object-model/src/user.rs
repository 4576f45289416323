//! Users, and well-known user and group names.

use std::collections::BTreeMap;

use super::validate::names;
use super::{Key, Status};

/// The group that may do everything, whatever roles say.
pub const MASTERS: &str = "system:masters";
/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of unauthenticated requests.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The user of unauthenticated requests.
pub const ANONYMOUS: &str = "system:anonymous";
/// The group of all nodes.
pub const NODES: &str = "system:nodes";
/// What the user name of a node begins with.
pub const NODE_PREFIX: &str = "system:node:";

/// The key in a user's `extra` that identifies the credential used.
pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

const ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// The user name of a service account.
pub fn of_account(namespace: &str, name: &str) -> String {
    format!("{ACCOUNT_PREFIX}{namespace}:{name}")
}

/// The service account that a user name stands for.
pub fn account(user: &str) -> Option<Key> {
    let (namespace, name) = user.strip_prefix(ACCOUNT_PREFIX)?.split_once(':')?;
    let valid = names::dns_label(namespace).is_empty() && names::dns_subdomain(name).is_empty();
    valid.then(|| Key::namespaced(namespace, name))
}

/// The groups of the service accounts of a namespace.
pub fn account_groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

/// Who writes: a person, a program or a component. Its JSON is Kubernetes' `UserInfo`.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Actor {
    /// User name.
    #[serde(rename = "username")]
    pub user: String,
    /// Distinguishes the user from an earlier one of the same name; may be empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// Groups the user is in.
    pub groups: Vec<String>,
    /// Further attributes from the credential.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

impl Actor {
    /// A user in some groups.
    pub fn new(user: &str, groups: &[&str]) -> Self {
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        Self { user: user.to_owned(), groups, ..Self::default() }
    }

    /// A component of ours, such as `system:kube-scheduler`.
    pub fn system(user: &str) -> Self {
        Self::new(user, &[AUTHENTICATED])
    }

    /// The user that upstream's component of this name runs as, by which webhooks and policies
    /// exempt it.
    pub fn component(name: &str) -> Self {
        let account = match name {
            "kube-scheduler" | "kubelet" => return Self::system(&format!("system:{name}")),
            "tokens-controller" => return Self::system("system:kube-controller-manager"),
            "daemonset-controller" => "daemon-set-controller",
            "job-orphan-controller" => "job-controller",
            "persistentvolume-controller" => "persistent-volume-binder",
            "taint-eviction-controller" => "node-controller",
            "validatingadmissionpolicy-status" => "validatingadmissionpolicy-status-controller",
            same => same,
        };
        let mut groups = account_groups("kube-system");
        groups.push(AUTHENTICATED.to_owned());
        Self { user: of_account("kube-system", account), groups, ..Self::default() }
    }

    /// The node's name, if the user is a node.
    pub fn node(&self) -> Option<&str> {
        let name = self.user.strip_prefix(NODE_PREFIX)?;
        if self.is_in(NODES) { Some(name) } else { None }
    }

    /// Whether the user is in a group.
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }
}

/// Upstream's words, by which alone a node tells this refusal from others, on masters of any version.
const UNRELATED: &str = "no relationship found";

/// The node authorizer's reason to refuse an object that nothing ties to the node.
pub fn unrelated_to_node(node: &str) -> String {
    format!("{UNRELATED} between node '{node}' and this object")
}

/// Whether a request was refused as [`unrelated_to_node`].
pub fn is_unrelated_to_node(status: &Status) -> bool {
    status.code == 403 && status.message.contains(UNRELATED)
}
