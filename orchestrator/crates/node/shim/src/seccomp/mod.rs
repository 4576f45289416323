//! System call filters: a profile, compiled to classic BPF and loaded.
//!
//! `profile` turns the default profile or a user's into a rule for each call, and `program`
//! assembles the rules. A 64-bit kernel also runs 32-bit programs, whose calls have other numbers:
//! `calls.txt` has them all. No library does this for us, because `seccompiler` knows one ABI per
//! filter and libseccomp is not written in Rust.

mod profile;
mod program;

use std::io;

use libcontainer::oci_spec::runtime::{Arch, LinuxSeccomp};
use nix::libc::{self, c_ulong, sock_filter};
use serde::Deserialize as _;
use serde_json::Value;

use profile::Profile;

/// A system call ABI: its `AUDIT_ARCH_*` value, and its column of numbers in `calls.txt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Abi {
    arch: Arch,
    column: usize,
}

/// The ABIs of each kind of machine, the native one first.
const X86: [Abi; 2] =
    [Abi { arch: Arch::ScmpArchX86_64, column: 0 }, Abi { arch: Arch::ScmpArchX86, column: 1 }];
const ARM: [Abi; 2] =
    [Abi { arch: Arch::ScmpArchAarch64, column: 2 }, Abi { arch: Arch::ScmpArchArm, column: 3 }];

/// One line of `calls.txt`.
struct Call {
    name: &'static str,
    numbers: [Option<u32>; 4],
    /// When the default profile allows it: `always`, `never`, or names of capabilities.
    allowed: Vec<&'static str>,
}

fn calls() -> impl Iterator<Item = Call> {
    include_str!("calls.txt").lines().filter(|line| !line.starts_with('#')).map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let numbers = [1, 2, 3, 4].map(|column| fields[column].parse().ok());
        Call { name: fields[0], numbers, allowed: fields[5..].to_vec() }
    })
}

/// A compiled filter.
#[derive(Clone)]
pub(super) struct Filter {
    program: Vec<sock_filter>,
    flags: c_ulong,
}

impl Filter {
    /// The filter of a container: the profile in its runtime `spec`, or else the default one for
    /// its capabilities.
    pub(super) fn new(spec: &Value, capabilities: &[String]) -> Result<Self, String> {
        let abis = match std::env::consts::ARCH {
            "x86_64" => X86,
            "aarch64" => ARM,
            other => return Err(format!("seccomp profiles are not supported on {other}")),
        };
        let profile = match spec.pointer("/linux/seccomp") {
            Some(own) => LinuxSeccomp::deserialize(own)
                .map_err(|error| error.to_string())
                .and_then(|own| Profile::from_oci(&own, abis))
                .map_err(|error| format!("seccomp profile: {error}"))?,
            None => Profile::runtime_default(capabilities, abis),
        };
        Ok(Self { program: program::assemble(&profile), flags: profile.flags })
    }

    /// Loads it for this thread, which needs `CAP_SYS_ADMIN` or `no_new_privs`.
    pub(super) fn load(&self) -> io::Result<()> {
        let len = u16::try_from(self.program.len()).map_err(io::Error::other)?;
        let program = libc::sock_fprog { len, filter: self.program.as_ptr().cast_mut() };
        let mode = libc::SECCOMP_SET_MODE_FILTER;
        // SAFETY: the kernel only reads the program, and copies it during the call.
        #[expect(unsafe_code, reason = "no safe wrapper loads a filter without no_new_privs")]
        let result =
            unsafe { libc::syscall(libc::SYS_seccomp, mode, self.flags, &raw const program) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

#[cfg(test)]
mod tests;
