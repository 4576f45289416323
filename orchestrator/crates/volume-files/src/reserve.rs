//! The room that a copy leaves free on a node's disk.

use std::path::PathBuf;

use base::size::binary;

use crate::{Error, ErrorKind, Result};

/// What must stay free. The default is nothing.
#[derive(Debug, Clone, Default)]
pub struct Reserve {
    /// A folder on the disk.
    pub disk: Option<PathBuf>,
    /// Its bytes that must stay free.
    pub bytes: u64,
    /// Likewise its inodes.
    pub inodes: u64,
}

impl Reserve {
    /// Refuses to take so many more bytes and inodes if too few would be left.
    pub(crate) fn check(&self, bytes: u64, inodes: u64) -> Result<()> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let stats = rustix::fs::statvfs(disk)?;
        let free = stats.f_bavail.saturating_mul(stats.f_frsize);
        // Some file systems have no fixed number of inodes, and report none.
        let counts_inodes = inodes > 0 && stats.f_files > 0;
        let [needed, free, kept] = if free < self.bytes.saturating_add(bytes) {
            [bytes, free, self.bytes].map(binary)
        } else if counts_inodes && stats.f_favail < self.inodes.saturating_add(inodes) {
            [inodes, stats.f_favail, self.inodes].map(|count| format!("{count} inodes"))
        } else {
            return Ok(());
        };
        let why = format!(
            "the disk of {} is too full for {needed} more: it has {free} free, and the node keeps \
             {kept} for itself",
            disk.display()
        );
        Err(Error::new(ErrorKind::NoSpace, why))
    }
}
