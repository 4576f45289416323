//! The room that a copy leaves free on a node's disk.

use std::path::PathBuf;
use std::sync::Arc;

use base::disk::Disk;
use base::size::binary;

use crate::{Error, ErrorKind, Result};

/// Frees so many bytes and inodes, and returns whether it could. It blocks.
pub type Reclaim = Arc<dyn Fn(u64, u64) -> bool + Send + Sync>;

/// What must stay free. The default is nothing.
#[derive(Clone, Default)]
pub struct Reserve {
    /// A folder on the disk.
    pub disk: Option<PathBuf>,
    /// Its bytes that must stay free.
    pub bytes: u64,
    /// Likewise its inodes.
    pub inodes: u64,
    /// Is asked for what is lacking, before a copy is refused.
    pub reclaim: Option<Reclaim>,
}

impl Reserve {
    /// The same reserve, for a use that is not worth deleting anything.
    pub(crate) fn without_reclaim(&self) -> Self {
        Self { reclaim: None, ..self.clone() }
    }

    /// Refuses to take so many more bytes and inodes if too few would be left.
    pub(crate) fn check(&self, bytes: u64, inodes: u64) -> Result<()> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let stats = Disk::of(disk)?;
        let free = stats.room_bytes();
        let lacking_bytes = self.bytes.saturating_add(bytes).saturating_sub(free);
        let free_inodes = if inodes > 0 { stats.room_inodes() } else { u64::MAX };
        let lacking_inodes = self.inodes.saturating_add(inodes).saturating_sub(free_inodes);
        // The disk is not read again: some file systems show freed room only seconds later.
        if (lacking_bytes, lacking_inodes) == (0, 0)
            || self.reclaim.as_ref().is_some_and(|reclaim| reclaim(lacking_bytes, lacking_inodes))
        {
            return Ok(());
        }
        let [needed, free, kept] = if lacking_bytes > 0 {
            [bytes, free, self.bytes].map(binary)
        } else {
            [inodes, free_inodes, self.inodes].map(|count| format!("{count} inodes"))
        };
        let why = format!(
            "the disk of {} is too full for {needed} more: it has {free} free, and the node keeps \
             {kept} for itself",
            disk.display()
        );
        Err(Error::new(ErrorKind::NoSpace, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_a_size_has_room() {
        let reserve = Reserve { disk: Some("/proc".into()), bytes: 1, inodes: 1, reclaim: None };
        assert_eq!(reserve.check(1 << 30, 1), Ok(()));
    }
}
