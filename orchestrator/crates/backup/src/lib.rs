//! Protects a cluster's data: snapshots, in a folder or in S3, and Secrets encrypted at rest.
//!
//! In reading order: the [`archive`] that a snapshot is, the [`folder`] that holds snapshots,
//! the pure [`schedule`] with its retention, and [`encryption`]. The commands are in the crate
//! `snapshot`, which knows the data directory and the embedded store.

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
