//! The components' client library, the counterpart of client-go.
//!
//! In reading order: typed [`view`]s of objects, the [`cache`] of a kind kept by list and watch,
//! [`metadata_informers`] for all kinds at once, the pure work [`queue`], the [`controller`] loop,
//! the [`api`] through which a component writes, the recorder of [`events`], and leader
//! [`election`]. A component is started with a [`Context`]. Below all of them lie the [`reflector`]
//! and the [`backend`], which is the store or the API.

pub mod api;
pub mod backend;
mod bulk;
pub mod cache;
pub mod clock;
pub mod condition;
mod context;
mod deprecated;
pub mod disruption;
pub mod metadata_informers;
pub mod controller;
pub mod election;
pub mod events;
pub mod exposure;
pub mod key_index;
pub mod local_path;
pub mod node_lease;
pub mod node_pods;
pub mod queue;
mod queue_metrics;
pub mod rbac;
pub mod references;
mod indexer;
mod informer;
pub mod reflector;
pub mod selectors;
pub mod view;
pub mod visits;

pub use self::api::{Api, Error};
pub use self::backend::Backend;
pub use self::cache::{AnyCache, Cache, Change};
pub use self::context::{Caches, Context};
pub use self::controller::{Controller, Next, WorkQueue};
pub use self::events::{Recorder, Severity, Source};
pub use self::metadata_informers::MetadataInformers;

#[expect(deprecated, reason = "keeps the former path")]
pub use crate::deprecated::{Every, Work, every};
