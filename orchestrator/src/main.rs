//! The `orchestrator` program: one binary, many roles.
//!
//! The shim role comes first and alone. A shim keeps the containers of one pod and forks for each
//! operation, which is safe only in a process that never had a second thread; so it is picked by
//! the first argument, before the argument parser, a runtime or a logger exists. Every other role
//! is a sub-command (see `cli`).

mod allocator;

use std::process::ExitCode;

/// Read here and not in the library, so that a new commit compiles only this file again.
const COMMIT: &str = git_version::git_version!(
    args = ["--always", "--abbrev=8", "--exclude=*"],
    fallback = "unknown"
);

/// Stands in for glibc's `hypot`, which Jsonnet's `std.hypot` calls. That symbol has the version
/// 2.35, and would alone keep the program from loading on RHEL 9. `cabs` computes the same, and has
/// never had a new version.
#[cfg(all(target_env = "gnu", any(target_arch = "x86_64", target_arch = "aarch64")))]
#[expect(unsafe_code, reason = "it replaces a function of C by one with the same signature")]
#[unsafe(no_mangle)]
extern "C" fn hypot(x: f64, y: f64) -> f64 {
    /// Both architectures pass C's `double complex` as they pass this.
    #[repr(C)]
    struct Complex(f64, f64);

    unsafe extern "C" {
        safe fn cabs(number: Complex) -> f64;
    }
    cabs(Complex(x, y))
}

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let is_shim = args.nth(1).is_some_and(|role| role == "shim");
    // Where the system gives huge pages unasked, idle threads would never fill theirs. The setting is
    // inherited, and containers shall have the system's own, so a shim takes it back.
    let _ = nix::sys::prctl::set_thp_disable(!is_shim);
    if is_shim {
        return orchestrator::cli::shim(args.collect());
    }
    allocator::release_in_background();
    orchestrator::cli::main_of_commit(COMMIT)
}
