//! The harness: real binaries, real clients, real namespaces.
//!
//! The suites are in `tests/store` and `tests/cluster`. They start the `store` and
//! `orchestrator` binaries that stand beside them in the target folder, drive them with the tools that
//! `tests/tools/fetch` brought, and end only what they started. A test that needs root asks
//! [`root`] first; without root it names itself and counts as skipped.

pub mod authority;
pub mod browser;
pub mod cluster;
pub mod differential;
pub mod jepsen;
pub mod kubectl;
pub mod load;
pub mod machines;
pub mod measure;
pub mod http;
mod ports;
pub mod process;
pub mod s3;
pub mod server;
pub mod tools;
pub mod world;

use std::io::Write as _;

/// True when the caller is root. Otherwise says so, and records `test` as skipped in the file that
/// `tests/run` prints at the end.
pub fn root(test: &str) -> bool {
    let root = nix::unistd::geteuid().is_root();
    if !root {
        skip(test, "needs root");
    }
    root
}

/// Records `test`, or a check of it, as skipped, with the reason.
///
/// # Panics
/// When the record cannot be written: the test would count as passed.
pub fn skip(test: &str, reason: &str) {
    eprintln!("SKIPPED {test}: {reason}");
    if let Some(path) = std::env::var_os("TESTS_SKIPPED") {
        // One write, because tests run side by side.
        let line = format!("{test}: {reason}\n");
        let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list is writable");
    }
}
