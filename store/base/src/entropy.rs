//! Random bytes straight from the kernel, for keys, nonces and unique ids.
//!
//! No state is kept in the process, where a copy of a running machine would share it.

use anyhow::anyhow;
use ring::rand::{SecureRandom as _, SystemRandom};

/// Draws `N` random bytes.
pub fn bytes<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| anyhow!("the system gives no random numbers"))?;
    Ok(bytes)
}
