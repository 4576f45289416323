//! A clock of a member's own, which can be wrong.
//!
//! The system's clock is everybody's and stays as it is. A member is given `libfaketime`, which stands
//! between it and the C library and adds what a file says. Only the time of day moves; time that passes
//! does so as before. Programs that ask the kernel themselves, as those in Go do, cannot be deceived.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Where packages put the library.
const LIBRARIES: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];
/// What the Go linker leaves in every program.
const GO: &[u8] = b"\xff Go buildinf:";

/// A clock that is some seconds off.
pub(super) struct Clock {
    library: &'static str,
    file: PathBuf,
}

impl Clock {
    /// One whose error stands in `file`.
    ///
    /// # Errors
    /// When the program's clock cannot be moved.
    pub(super) fn new(program: &Path, file: PathBuf) -> Result<Self, String> {
        let code =
            std::fs::read(program).map_err(|error| format!("{}: {error}", program.display()))?;
        if code.windows(GO.len()).any(|part| part == GO) {
            return Err(format!(
                "{} is a Go program: its clock cannot be moved",
                program.display()
            ));
        }
        Self::in_file(file)
    }

    /// [`Self::new`] for a program that is known to use the C library.
    pub(super) fn in_file(file: PathBuf) -> Result<Self, String> {
        let library = LIBRARIES.into_iter().find(|path| Path::new(path).exists());
        let library =
            library.ok_or("the fault clock needs libfaketime (apt-get install libfaketime)")?;
        let clock = Self { library, file };
        clock.set(0);
        Ok(clock)
    }

    /// Makes it so many seconds fast, or slow.
    ///
    /// # Panics
    /// When the folder of the run is gone.
    pub(super) fn set(&self, seconds: i64) {
        // Replaced, not rewritten: nobody reads half of it.
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("{seconds:+}\n")).expect("the folder is ours");
        std::fs::rename(&new, &self.file).expect("the folder is ours");
    }

    /// Gives it to a process that is to be started.
    pub(super) fn give(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", self.library)
            .env("FAKETIME_TIMESTAMP_FILE", &self.file)
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            // Otherwise timed waits on the monotonic clock end at once, and jemalloc spins.
            .env("FAKETIME_FORCE_MONOTONIC_FIX", "0");
    }
}
