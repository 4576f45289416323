//! Protects a cluster's data: backups in a folder or in S3, and Secrets encrypted at rest.
//!
//! In reading order: the [`settings`] that all masters share, the [`catalog`] of all versions, the
//! [`archive`] that a snapshot is, the [`folder`] that holds snapshots, their pure [`schedule`], and
//! [`encryption`]. The commands are in the crate `snapshot`, which knows the data directory and the
//! embedded store.

pub mod records;
pub mod settings;
pub mod catalog;
pub mod archive;
pub mod folder;
pub mod schedule;
pub mod restored;

pub mod encryption;

fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    use ring::rand::{SecureRandom as _, SystemRandom};
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| anyhow::anyhow!("the system gives no random numbers"))?;
    Ok(bytes)
}
