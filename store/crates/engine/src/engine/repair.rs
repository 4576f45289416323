//! Carries the need for a repair from one run to the next, as the file [`DAMAGE_MARKER`].
//!
//! [`Reader::prepare_repair`] writes the marker, and so does a damaged engine when it is dropped. Only
//! [`Engine::install`](super::Engine::install) removes it.

use super::{Reader, directory::DAMAGE_MARKER};
use crate::fault::Fault;

impl Reader {
    /// Whether this run or an earlier one has found damage.
    #[doc(hidden)]
    pub fn needs_repair(&self) -> Result<bool, Fault> {
        let directory = &self.shared.directory;
        let is_damaged = directory.damage.borrow().is_some();
        Ok(is_damaged || directory.has(DAMAGE_MARKER)?)
    }

    /// Makes [`Self::damage`] report what an earlier run has found.
    #[doc(hidden)]
    pub fn recall_damage(&self) {
        drop(self.shared.directory.damaged("", "has files that were damaged before this start"));
    }

    /// Fails unless the next start will know of the damage, and have room for new files.
    #[doc(hidden)]
    pub fn prepare_repair(&self) -> Result<(), Fault> {
        let directory = &self.shared.directory;
        if !directory.has(DAMAGE_MARKER)? {
            directory.create(DAMAGE_MARKER)?;
        }
        directory.require_room(self.view().sizes().file)
    }
}
