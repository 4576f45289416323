//! Gives a release the linker options that make it smaller, where this machine has them.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

/// Keeps identical functions once.
const FOLD: &str = "-Wl,--icf=all";
/// Spares each shim its own copy of 4 MB of relocated pointers, and the time to write them.
const FIXED_ADDRESS: &str = "-no-pie";

fn variable(name: &str) -> OsString {
    std::env::var_os(name).expect("cargo sets it for build scripts")
}

/// Whether an empty program links with an option, and then runs.
fn works(option: &str) -> bool {
    let program = PathBuf::from(variable("OUT_DIR")).join("probe");
    let source = program.with_extension("rs");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.arg(&source).arg("-o").arg(&program).arg("--target").arg(variable("TARGET"));
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").to_string_lossy().split_terminator('\x1f'));
    rustc.args(std::env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg(format!("-Clink-arg={option}"));
    let succeeds = |mut command: Command| command.output().is_ok_and(|done| done.status.success());
    std::fs::write(source, "fn main() {}").is_ok()
        && succeeds(rustc)
        && succeeds(Command::new(program))
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for option in [FOLD, FIXED_ADDRESS] {
        if variable("DEBUG") == "false" && works(option) {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
}
