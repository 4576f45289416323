//! The permissions that a request requires.
//!
//! In whatever form a request comes (alone, as a step of a transaction, in the branch that will not
//! be taken, nested), it comes down to keys read, keys written, and leases touched. [`Requirements::each`]
//! names them one by one, in etcd's order, and the first that is not permitted refuses the whole
//! request before anything is done.
//!
//! Three things are easily forgotten, and each has been a hole in etcd:
//! - a condition of a transaction reads: its outcome tells what a key holds;
//! - `prev_kv` reads what a put or a delete replaces;
//! - a key attached to a lease is deleted with it, and any user who may write all keys of a lease
//!   may revoke it. So attaching needs the right to write all keys that are attached already.

use bytes::Bytes;

use crate::command::{Command, DeleteRange, KeyRange, LeaseId, Op, Put, RangeQuery, Txn};

/// The kind of access to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    Read,
    Write,
}

/// One permission that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement<'a> {
    /// Any authenticated user.
    Login,
    /// The role `root`.
    Root,
    /// To be this user, or root.
    User(&'a str),
    /// To have this role, or root.
    Role(&'a str),
    /// Access to one key.
    Key(KeyAccess, &'a Bytes),
    /// Access to all keys of a range.
    Keys(KeyAccess, &'a KeyRange),
    /// Access to all keys attached to a lease; nothing if there is no such lease.
    Lease(KeyAccess, LeaseId),
}

/// A visitor of a request's requirements; the first error ends the visit.
pub type Visit<'v, 'a, R> = &'v mut dyn FnMut(Requirement<'a>) -> Result<(), R>;

/// A request that can list its requirements.
pub trait Requirements {
    /// Passes each requirement to `visit`, until it returns an error.
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R>;
}

impl Requirements for Requirement<'_> {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        visit(*self)
    }
}

impl Requirements for RangeQuery {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        visit(Requirement::Keys(KeyAccess::Read, &self.range))
    }
}

impl Requirements for Put {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        visit(Requirement::Key(KeyAccess::Write, &self.key))?;
        if self.lease != LeaseId::NONE {
            visit(Requirement::Lease(KeyAccess::Write, self.lease))?;
        }
        if self.prev_kv {
            visit(Requirement::Key(KeyAccess::Read, &self.key))?;
        }
        Ok(())
    }
}

impl Requirements for DeleteRange {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        visit(Requirement::Keys(KeyAccess::Write, &self.range))?;
        if self.prev_kv {
            visit(Requirement::Keys(KeyAccess::Read, &self.range))?;
        }
        Ok(())
    }
}

impl Requirements for Txn {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        for compare in &self.compares {
            visit(Requirement::Keys(KeyAccess::Read, &compare.range))?;
        }
        self.success.iter().chain(&self.failure).try_for_each(|op| op.each(visit))
    }
}

impl Requirements for Op {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        match self {
            Self::Range(query) => query.each(visit),
            Self::Put(put) => put.each(visit),
            Self::Delete(delete) => delete.each(visit),
            Self::Txn(txn) => txn.each(visit),
        }
    }
}

impl Requirements for Command {
    fn each<'a, R>(&'a self, visit: Visit<'_, 'a, R>) -> Result<(), R> {
        match self {
            Self::Put(put) => put.each(visit),
            Self::Delete(delete) => delete.each(visit),
            Self::Txn(txn) => txn.each(visit),
            Self::LeaseGrant { .. } => visit(Requirement::Login),
            Self::LeaseRevoke(id) => {
                visit(Requirement::Login)?;
                visit(Requirement::Lease(KeyAccess::Write, *id))
            }
            Self::Compact(_) | Self::RaiseAlarm(_) | Self::ClearAlarm(_) | Self::Auth(_) => {
                visit(Requirement::Root)
            }
            // Only the store itself proposes these, never a client.
            Self::LeaseCheckpoint(_) | Self::MemberAttributes(_) | Self::Quota { .. } => Ok(()),
            Self::Sent { command, .. } => command.each(visit),
        }
    }
}
