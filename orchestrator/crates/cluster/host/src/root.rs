//! The check for root, whose error gives the exact command to run.

use std::ffi::OsString;

/// Refuses to go on without root. `why` completes "… needs root".
pub fn require(why: &str) -> anyhow::Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let program = std::env::current_exe().map_or_else(|_| "orchestrator".into(), OsString::from);
    let words = std::iter::once(program).chain(std::env::args_os().skip(1));
    let command: Vec<String> = words.map(|word| quote(&word.to_string_lossy())).collect();
    anyhow::bail!("{why} needs root; run: sudo {}", command.join(" "))
}

/// Quotes a word for a shell. Plain words stay as they are; everything else goes into single quotes.
pub fn quote(value: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:,=@%+".contains(&byte);
    if !value.is_empty() && value.bytes().all(plain) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\'', r"'\''"))
}
