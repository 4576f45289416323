//! The behaviour that is specific to a kind, after the REST strategies of `k8s.io/apiserver`.
//!
//! Every object takes the same path through the registry. Where kinds differ, that path calls one
//! of seven traits, each of which it reaches through an accessor of [`Kind`](super::Kind):
//!
//! | trait | concern |
//! |---|---|
//! | [`Scheme`] | defaulting, conversion, schema, and the fields that generic code reads |
//! | [`CreateStrategy`] | server-set fields and warnings of a new object |
//! | [`UpdateStrategy`] | updates of the main resource and of subresources |
//! | [`DeleteStrategy`] | graceful deletion, garbage collection policy, TTL |
//! | [`Validation`] | field errors, and warnings common to create and update |
//! | [`Allocation`] | cluster IPs and node ports |
//! | [`TableConvertor`] | the columns of `kubectl get` |
//!
//! [`KindStrategy`] requires all seven. Their default methods do what most kinds need, and
//! [`impl_defaults!`] implements the traits in which a kind overrides nothing.
//!
//! The traits are released, so a new method has a default and is `#[doc(hidden)]`.

mod allocation;
mod create;
mod delete;
mod scheme;
mod table;
mod update;
mod validation;

pub use self::allocation::Allocation;
pub use self::create::{ClassChoice, CreateStrategy};
pub use self::delete::DeleteStrategy;
pub use self::scheme::Scheme;
pub use self::table::TableConvertor;
pub use self::update::{SPEC_AND_METADATA, UpdateStrategy};
pub use self::validation::Validation;
use super::Resource;

/// Everything that defines a kind: its [`Resource`] and an implementation of each concern.
pub trait KindStrategy:
    Scheme
    + CreateStrategy
    + UpdateStrategy
    + DeleteStrategy
    + Validation
    + Allocation
    + TableConvertor
    + Send
    + Sync
    + 'static
{
    /// The kind's names, scope, subresources and storage path.
    fn resource(&self) -> Resource;
}

/// Implements the listed traits of [`kind::strategy`](crate::kind::strategy) with their default
/// methods: `impl_defaults!(Leases: Scheme, Allocation);`. The traits need not be imported.
#[macro_export]
macro_rules! impl_defaults {
    ($strategy:ty: $($concern:ident),+ $(,)?) => {
        $(impl $crate::kind::strategy::$concern for $strategy {})+
    };
}
pub use impl_defaults;
