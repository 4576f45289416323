//! The names of users and groups that have a meaning of their own.

use super::Key;
use super::validate::names;

/// The group that may do everything, whatever roles say.
pub const MASTERS: &str = "system:masters";
/// The group of everyone who has proved who they are.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of all others.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The user who has proved nothing.
pub const ANONYMOUS: &str = "system:anonymous";
/// The group of all nodes.
pub const NODES: &str = "system:nodes";
/// What the user name of a node begins with.
pub const NODE_PREFIX: &str = "system:node:";

/// The key of a user's extra that tells one of their credentials from another.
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
