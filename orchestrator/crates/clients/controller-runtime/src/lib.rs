//! The components' client library, the counterpart of client-go.
//!
//! In reading order: typed [`view`]s of objects, the [`cache`] of a kind kept by list and watch,
//! the pure work [`queue`], the [`controller`] loop, the [`api`] through which a component writes,
//! and the recorder of [`events`]. A component is started with a [`Context`]. Below all of them lie
//! the [`reflector`] and the [`backend`]. What needs the registry is in `master-runtime`.

pub mod api;
pub mod backend;
pub mod bulk;
pub mod cache;
pub mod checkpoint;
pub mod clock;
pub mod condition;
mod context;
mod released;
pub mod disruption;
pub mod controller;
mod describe;
pub mod events;
pub mod exposure;
pub mod key_index;
pub mod last_known;
pub mod local_path;
pub mod node_lease;
pub mod node_pods;
pub mod projection;
pub mod queue;
mod queue_metrics;
pub mod references;
mod indexer;
mod informer;
pub mod reflector;
pub mod selectors;
pub mod term;
pub mod view;
pub mod visits;

pub use self::api::{Api, Error};
pub use self::backend::Backend;
pub use self::cache::{AnyCache, Cache, Change};
pub use self::context::{Caches, Context};
pub use self::controller::{Controller, Next, WorkQueue};
pub use self::describe::Describe;
pub use self::events::{Recorder, Severity, Source};
