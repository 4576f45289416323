//! Aliases that keep released names compiling.

use crate::GracePeriods;

/// The former name of [`GracePeriods`].
#[deprecated(note = "renamed to `GracePeriods`")]
pub type Patience = GracePeriods;
