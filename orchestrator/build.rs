//! Compiles the built-in `testbox` program, so that the binary can run something on a machine
//! without internet.
//!
//! It is compiled with the very compiler that builds the crate, for the host, statically linked: no
//! cross target to install, no system package. `kubelet::images` embeds the result.
//!
//! A release also gets the linker options that make it smaller, where this machine has them.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

/// Identical functions are kept once, and relocations are packed.
const SMALLER: [&str; 2] = ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"];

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

fn main() -> ExitCode {
    println!("cargo::rerun-if-changed=testbox/main.rs");
    for option in SMALLER {
        if variable("PROFILE") == "release" && works(option) {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
    let program = PathBuf::from(variable("OUT_DIR")).join("testbox");
    // Wrappers and flags of the outer build (coverage, sanitizers) must not leak into it.
    let outcome = Command::new(variable("RUSTC"))
        .env_remove("RUSTFLAGS")
        .args(["--edition", "2024", "--crate-name", "testbox", "--crate-type", "bin"])
        .args([
            "-C",
            "target-feature=+crt-static",
            "-C",
            "strip=symbols",
            "-C",
            "panic=abort",
            "-O",
        ])
        .arg("--target")
        .arg(variable("TARGET"))
        .arg("-o")
        .arg(&program)
        .arg("testbox/main.rs")
        .status();
    match outcome {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(status) => {
            println!("cargo::error=compiling testbox/main.rs failed: {status}");
            ExitCode::FAILURE
        }
        Err(error) => {
            println!("cargo::error=cannot start the compiler for testbox/main.rs: {error}");
            ExitCode::FAILURE
        }
    }
}
