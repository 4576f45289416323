//! What a component has only on a master, on top of [`controller_runtime`].
//!
//! Its [`Context`] and [`Api`] add the registry to the plain ones. With it come the store as a
//! [`backend`], leader [`election`], [`rbac`], disruption [`budgets`], and [`metadata_informers`]
//! for all served kinds.

mod api;
pub mod backend;
pub mod budgets;
mod context;
pub mod election;
pub mod metadata_informers;
pub mod rbac;

pub use self::api::Api;
pub use self::context::Context;
pub use self::metadata_informers::MetadataInformers;
