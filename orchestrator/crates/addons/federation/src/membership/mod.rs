//! Who is a member, and whether it is well.
//!
//! ```text
//! member                                       hub
//!   checks the hub by the `token`'s pin
//!   asks for a `certificate` for its key ────▶ `approver` binds the name to the key, in a ClusterProfile
//!   keeps its `credential` in a Secret ◀────── `access` makes its namespace and roles
//!   `session` runs the agent with it
//!   renews its Lease, with its `capacity` ───▶ `health` writes the ClusterProfile's status
//! ```

pub(crate) mod access;
pub(crate) mod approver;
mod capacity;
pub(crate) mod certificate;
pub(crate) mod credential;
pub(crate) mod health;
pub(crate) mod properties;
pub(crate) mod session;
pub(crate) mod token;

use crate::names::member_namespace;
use api::Key;
use api::validate::names::dns_label;

/// On a ClusterProfile: the hash of the key to which the name is bound.
const KEY_ANNOTATION: &str = "federation.orchestrator.local/key";
/// On a member's Lease: its version and capacity, as a JSON object of strings.
const REPORT_ANNOTATION: &str = "federation.orchestrator.local/report";
/// The group of all members.
const MEMBERS: &str = "system:federation:members";
const USER_PREFIX: &str = "system:federation:member:";

/// A member's user on the hub. It includes the key's hash, so the certificate of a removed member
/// opens nothing of a later member of that name.
fn user(name: &str, key_hash: &str) -> String {
    format!("{USER_PREFIX}{name}:{key_hash}")
}

fn lease_key(name: &str) -> Key {
    Key::namespaced(member_namespace(name), "member")
}

/// A member's name is a DNS label, and so is the name of its namespace.
pub(crate) fn parse_name(name: &str) -> Result<String, &'static str> {
    if dns_label(name).is_empty() && dns_label(&member_namespace(name)).is_empty() {
        return Ok(name.to_owned());
    }
    Err("a member's name has up to 45 lower-case letters, digits and inner '-'")
}
