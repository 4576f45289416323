//! Where the binaries are: our own beside the running test, other people's in the tools folder.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

fn own_dir() -> PathBuf {
    let mut path = std::env::current_exe().expect("the running program has a path");
    path.pop();
    path
}

/// The folder that cargo puts this build's binaries into. Test executables are further down, in
/// `build/PACKAGE/HASH/out`.
fn build_dir() -> PathBuf {
    let own = own_dir();
    let build = own.ancestors().nth(3).filter(|dir| dir.ends_with("build") && own.ends_with("out"));
    build.and_then(Path::parent).unwrap_or(&own).to_owned()
}

fn target_dir() -> PathBuf {
    build_dir().parent().expect("a build folder lies in the target folder").to_owned()
}

/// One of our own binaries, from the same sources and profile as the running test.
///
/// Cargo builds only the binaries of the packages that it tests, so the first call builds the
/// others. A runner that has built them all sets `TESTS_PREBUILT`.
///
/// # Panics
/// When the binary is missing or does not build.
pub fn ours(name: &str) -> PathBuf {
    static BUILT: LazyLock<bool> = LazyLock::new(build_binaries);
    if is_test_under_cargo() && std::env::var_os("TESTS_PREBUILT").is_none() {
        assert!(*BUILT, "the binaries under test do not build: see cargo's output above");
    }

    let path = build_dir().join(name);
    assert!(path.exists(), "{} is missing: run `cargo build --workspace --bins`", path.display());
    path
}

/// False in the programs `load` and `jepsen`, and in a test executable that was started by hand.
fn is_test_under_cargo() -> bool {
    let under_cargo_or_nextest = std::env::var_os("CARGO_MANIFEST_DIR").is_some();
    under_cargo_or_nextest && own_dir() != build_dir()
}

/// Brings the workspace's binaries up to date, and returns whether cargo has succeeded.
fn build_binaries() -> bool {
    let build_dir = build_dir();
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));

    // Any test target turns on the features of the dev-dependencies. With the same features as
    // `cargo test --workspace`, this build finds nothing to do after that one.
    cargo.args(["build", "--workspace", "--bins", "--test=tidy", "--target-dir"]).arg(target_dir());
    if !cfg!(feature = "seeded-bugs") {
        cargo.arg("--no-default-features");
    }
    if !build_dir.ends_with("debug") {
        cargo.arg("--profile").args(build_dir.file_name());
    }

    // Cargo has set these for the test. Build scripts that watch them would run again.
    let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "OUT_DIR"];
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo.status().expect("cargo starts").success()
}

/// Keeps an `orchestrator` that the command starts from reading this machine's configuration file.
pub fn without_settings(command: &mut Command) -> &mut Command {
    command.env("ORCHESTRATOR_CONFIG", "/dev/null")
}

/// A client or peer that `tests/tools/fetch` brings, or `None` where it could not.
pub fn theirs(name: &str) -> Option<PathBuf> {
    let dir =
        std::env::var_os("TESTS_TOOLS").map_or_else(|| target_dir().join("tools"), PathBuf::from);
    let path = dir.join(name);
    path.exists().then_some(path)
}

/// [`theirs`], for a tool that no machine is without.
///
/// # Panics
/// When the tool is missing.
pub fn required(name: &str) -> PathBuf {
    theirs(name).unwrap_or_else(|| panic!("{name} is missing: run `tests/run --install`"))
}

/// The library that moves the clock of a program which preloads it, where it is installed.
pub fn libfaketime() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten();
    folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1")).find(|it| it.exists())
}
