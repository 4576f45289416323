//! The harness: real binaries, real clients, real namespaces.
//!
//! The suites are in `tests/store` and `tests/cluster`. They start the `store` and
//! `orchestrator` binaries that stand beside them in the target folder, drive them with the tools that
//! `tests/tools/fetch` brought, and end only what they started. A test that needs root asks
//! [`root`] first, and one that lacks anything else calls [`skip`].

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
pub mod past;
pub mod pod;
mod ports;
pub mod process;
pub mod restarts;
pub mod s3;
pub mod server;
pub mod sockets;
pub mod tools;
pub mod world;

use std::io::Write as _;
use std::process::Command;

/// True when the caller is root, and the machine lets root make containers. Otherwise calls
/// [`skip`] for `test`.
#[track_caller]
pub fn root(test: &str) -> bool {
    probe(test, "root")
}

/// True when the machine lets an ordinary user make containers. Otherwise calls [`skip`].
#[track_caller]
pub fn user_namespaces(test: &str) -> bool {
    probe(test, "user-namespaces")
}

#[track_caller]
fn probe(test: &str, need: &str) -> bool {
    let mut shell = Command::new("sh");
    shell.args(["-c", include_str!("probe.sh"), "probe.sh", need]);
    let output = shell.output().expect("the shell starts");
    if !output.status.success() {
        skip(test, world::text(&output).trim());
    }
    output.status.success()
}

/// True when all `programs` are on the `PATH`. Otherwise calls [`skip`]. Without root, `tests/run`
/// installs no package.
#[track_caller]
pub fn installed(test: &str, programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for program in programs {
        if !std::env::split_paths(&path).any(|folder| folder.join(program).exists()) {
            skip(test, &format!("needs {program}"));
            return false;
        }
    }
    true
}

/// Reports that `test`, or a check of it, cannot run on this machine. `reason` names what it needs.
///
/// Rust's harness counts a test that returns early as passed. So this returns only if
/// `TESTS_SKIPPED` names a file in which to record the skip, as it does under `tests/run`.
///
/// # Panics
/// Without `TESTS_SKIPPED`, or when that file cannot be written.
#[track_caller]
pub fn skip(test: &str, reason: &str) {
    let Some(path) = std::env::var_os("TESTS_SKIPPED") else {
        panic!(
            "{test} cannot run: it {reason}.\n\
             As root, `tests/run --install` installs the tests' tools; add `--all` for the suites'.\n\
             To skip such tests and list them, use `tests/run`, or set TESTS_SKIPPED=/path/to/list."
        );
    };
    eprintln!("SKIPPED {test}: {reason}");

    // One write, because tests run side by side.
    let line = format!("{test}: {reason}\n");
    let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list is writable");
}
