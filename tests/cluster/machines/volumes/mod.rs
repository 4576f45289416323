//! Volumes that are backed up, moved and cloned while PostgreSQL writes to them.

mod backups;
mod damage;
mod files;
mod moving;
mod patience;
pub(crate) mod postgres;
mod sets;
mod snapshots;
