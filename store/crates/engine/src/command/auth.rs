//! The types for users, roles, permissions and the senders of commands.
//!
//! A user has a name, a password (as a hash, never as it was typed) and roles; a role has
//! permissions on ranges of keys. What changes them are the commands of [`AuthOp`], agreed on by
//! the log like any other, so that all members judge a request alike.
//!
//! While auth is enabled, every command in the log carries its [`Sender`] and the auth revision it
//! was authorized at. The state machine authorizes it again when it is applied, since a permission
//! may have been revoked in between.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use super::KeyRange;

/// The sender of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sender {
    /// The store itself: expired leases, automatic compaction.
    Store,
    User(Login),
}

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    /// The auth revision at which the user authenticated. A later auth change invalidates the
    /// login.
    pub revision: u64,
}

/// The name of the user, and of the role, that may do everything.
pub const ROOT: &str = "root";

/// What a permission allows on its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

/// Access to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub range: KeyRange,
}

/// A bcrypt hash as text, or nothing: then no password fits.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PasswordHash(pub Bytes);

/// Not even a hash belongs into a log line or a panic.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

/// A user account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub hash: PasswordHash,
    /// The user can authenticate only by certificate.
    pub no_password: bool,
    pub roles: BTreeSet<String>,
}

/// A change of users, roles, or of whether auth is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthOp {
    Enable,
    Disable,
    UserAdd { name: String, hash: PasswordHash, no_password: bool },
    UserDelete { name: String },
    UserChangePassword { name: String, hash: PasswordHash },
    UserGrantRole { user: String, role: String },
    UserRevokeRole { user: String, role: String },
    RoleAdd { name: String },
    RoleDelete { name: String },
    RoleGrantPermission { role: String, permission: Permission },
    RoleRevokePermission { role: String, range: KeyRange },
}

impl AuthOp {
    /// The bytes of the keys it names.
    #[must_use]
    pub fn range_bytes(&self) -> usize {
        match self {
            Self::RoleGrantPermission { permission, .. } => permission.range.bytes(),
            Self::RoleRevokePermission { range, .. } => range.bytes(),
            _ => 0,
        }
    }
}

/// Why an auth change was refused, or a request denied. Equal on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthRefusal {
    #[error("the user name is empty")]
    UserNameEmpty,
    #[error("permission denied")]
    PermissionDenied,
    #[error("users or roles have changed since the sender authenticated")]
    OldRevision,
    #[error("there is no user root")]
    RootUserMissing,
    #[error("the user root does not have the role root")]
    RootRoleMissing,
    #[error("root's user and role must stay while auth is enabled, or the key range is invalid")]
    InvalidManagement,
    #[error("the user exists already")]
    UserExists,
    #[error("no such user")]
    UserNotFound,
    #[error("a role was given no name")]
    RoleNameEmpty,
    #[error("the role exists already")]
    RoleExists,
    #[error("no such role")]
    RoleNotFound,
    #[error("the user does not have the role")]
    RoleNotGranted,
    #[error("the role does not have the permission")]
    PermissionNotGranted,
}
