//! Former methods, kept so that programs which use them still compile.

use crate::{Failure, Tasks};

impl Tasks {
    /// The first failure, if any component failed. Later calls find none.
    pub fn take_failure(&self) -> Option<Failure> {
        self.take_failure_with_cause().map(|first| first.failure)
    }
}
