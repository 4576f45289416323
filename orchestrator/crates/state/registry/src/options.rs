//! The options of each verb, and their results.

use std::time::Duration;

use api::schema::FieldValidation;
pub use api::user::Actor;
use api::validate::Limits;
pub use api::warnings::Warnings;
use api::{Object, Selector};

/// How a create, update or patch is done.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    /// Do everything but the write.
    pub dry_run: bool,
    /// Name of the program that manages the fields written; without one, that of the actor.
    pub field_manager: Option<String>,
    /// An apply takes the fields that it changes from their managers instead of failing.
    pub force: bool,
    /// What becomes of fields the schema does not know.
    pub field_validation: FieldValidation,
    /// Where warnings for the writer go.
    pub warnings: Warnings,
}

impl WriteOptions {
    /// Hands warnings to the writer.
    pub(super) fn warn(&self, warnings: Vec<String>) {
        warnings.into_iter().for_each(|warning| self.warnings.add(warning));
    }

    /// For components: unknown fields are an error, because only we can have made them.
    pub fn strict() -> Self {
        Self { field_validation: FieldValidation::Strict, ..Self::default() }
    }
}

/// The result of a delete.
#[derive(Debug, Clone)]
pub enum Deleted {
    /// The object is gone; this is its last state.
    Gone(Object),
    /// The object waits for a pod to stop or for finalizers.
    Waiting(Object),
}

impl Deleted {
    /// The object in either case.
    pub fn into_object(self) -> Object {
        match self {
            Self::Gone(object) | Self::Waiting(object) => object,
        }
    }
}

/// `resourceVersionMatch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Match {
    /// This revision and no other.
    Exact,
    /// This revision or a later one.
    NotOlderThan,
}

/// How a list is read.
#[derive(Debug, Clone, Default)]
pub struct ListOptions {
    /// Which objects.
    pub selector: Selector,
    /// At most so many; 0: all.
    pub limit: usize,
    /// Where the last page ended.
    pub continue_token: Option<String>,
    /// Revision the reader names; empty and `0` mean the newest.
    pub resource_version: String,
    /// How it is meant.
    pub version_match: Option<Match>,
    /// May be served by the watch cache, and may start it. Set for API clients, which are many.
    pub cached: bool,
}

/// A list's metadata, known after its last object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListEnd {
    /// Revision the list was read at.
    pub resource_version: i64,
    /// Where the next page begins.
    pub continue_token: Option<String>,
    /// Objects after this page, when they can be counted.
    pub remaining: Option<i64>,
}

/// Objects of one kind at one revision.
#[derive(Debug, Clone)]
pub struct List {
    /// The objects in key order.
    pub items: Vec<Object>,
    /// The revision, and how to go on.
    pub end: ListEnd,
}

/// How changes are followed.
#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    /// Which objects.
    pub selector: Selector,
    /// Changes after this revision, or from now on for 0; `None` begins with all present objects.
    pub since: Option<i64>,
    /// The present objects must be of this revision or a later one.
    pub at_least: i64,
    /// Send [`Event::Complete`](crate::Event::Complete) after the initial objects.
    pub tell_complete: bool,
    /// Send periodic bookmarks.
    pub bookmarks: bool,
    /// May be served by the watch cache, and may start it. Set for API clients, which are many.
    pub cached: bool,
}

/// How the registry serves this cluster.
#[derive(Debug, Clone)]
pub struct Config {
    /// The IPv4 range of Services. Components read `Registry::service_cidr`, which has both families.
    pub service_cidr: api::Cidr,
    /// Ports of services on nodes, first and last.
    pub node_ports: (u16, u16),
    /// How long events are kept.
    pub event_ttl: Duration,
}

impl Default for Config {
    fn default() -> Self {
        let Limits { service_cidr, node_ports } = Limits::default();
        Self { service_cidr, node_ports, event_ttl: Duration::from_secs(3600) }
    }
}
