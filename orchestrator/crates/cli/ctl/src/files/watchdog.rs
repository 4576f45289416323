//! Gives up on a Jsonnet program that loops or takes all memory.
//!
//! The evaluator cannot be interrupted, so it runs on a thread that is left behind. The command must
//! then end, and the thread ends with the process.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use anyhow::{Result, bail};
use nix::sys::resource::{UsageWho, getrusage};
use object_files::jsonnet::{CPU_SECONDS_MAX, MEMORY_BYTES_MAX};
use object_files::on_a_large_stack;

const INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
pub(super) struct Limits {
    cpu_seconds: u64,
    /// Of the whole process, so the objects of earlier files count.
    memory_bytes: u64,
}

impl Limits {
    pub(super) const DEFAULT: Self =
        Self { cpu_seconds: CPU_SECONDS_MAX, memory_bytes: MEMORY_BYTES_MAX };
    pub(super) const NONE: Self = Self { cpu_seconds: u64::MAX, memory_bytes: u64::MAX };

    /// Waits for `evaluate`, unless it exceeds a limit.
    pub(super) fn run<T: Send + 'static>(
        self,
        evaluate: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = sync_channel(1);
        let start = cpu_seconds();
        std::thread::Builder::new().spawn(move || drop(sender.send(on_a_large_stack(evaluate))))?;
        let exceeded = loop {
            match result.recv_timeout(INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                ended => return Ok(ended??),
            }
            if resident_bytes().is_some_and(|bytes| bytes > self.memory_bytes) {
                break format!("{} MiB of memory", self.memory_bytes >> 20);
            }
            if cpu_seconds().saturating_sub(start) >= self.cpu_seconds {
                break format!("{} s", self.cpu_seconds);
            }
        };
        bail!(
            "its evaluation takes more than {exceeded}; if that is meant, add --no-jsonnet-limits"
        )
    }
}

fn cpu_seconds() -> u64 {
    getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.user_time().tv_sec().unsigned_abs())
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib: u64 = status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evaluation_beyond_a_limit_is_given_up() {
        for (limits, says) in [
            (Limits { memory_bytes: 0, ..Limits::NONE }, "0 MiB of memory"),
            (Limits { cpu_seconds: 0, ..Limits::NONE }, "0 s"),
        ] {
            let (_silent, never) = sync_channel::<()>(1);
            let error = limits.run(move || never.recv()).expect_err("it does not end");
            assert!(error.to_string().contains(says), "{error}");
        }
    }
}
