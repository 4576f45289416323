//! The released `MetadataInformers`, which are made from the released `Context`.

use std::sync::Arc;

use super::Context;
use super::view::Meta;
use ::api::Kind;
pub use ::master_runtime::metadata_informers::PerKind;

/// See [`master_runtime::MetadataInformers`].
pub struct MetadataInformers(Kinds);

enum Kinds {
    Current(Arc<master_runtime::MetadataInformers>),
    /// For one call of the handler, which may come before `follow` has returned.
    AtChange(PerKind),
}

impl MetadataInformers {
    pub fn follow(
        context: &Context,
        filter: fn(&Kind) -> bool,
        changed: impl Fn(&Self, &Kind, Option<&Meta>, Option<&Meta>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let informers = master_runtime::MetadataInformers::follow(
            &context.for_master(),
            filter,
            move |informers, kind, old, new| {
                changed(&Self(Kinds::AtChange(informers.kinds())), kind, old, new);
            },
        );
        Arc::new(Self(Kinds::Current(informers)))
    }

    pub fn kinds(&self) -> PerKind {
        match &self.0 {
            Kinds::Current(informers) => informers.kinds(),
            Kinds::AtChange(kinds) => Arc::clone(kinds),
        }
    }
}
