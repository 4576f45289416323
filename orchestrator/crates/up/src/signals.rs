//! Shutdown signals: Ctrl-C and SIGTERM.

use anyhow::Context as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Whether a shutdown stops the pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownMode {
    /// Ctrl-C: pods too.
    StopPods,
    /// SIGTERM: pods stay for the next `up`.
    LeavePods,
}

/// Both signals, from now on.
#[derive(Debug)]
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Takes the signals over from the system's default, which is to die at once.
    pub(super) fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    /// The next one.
    pub(super) async fn next(&mut self) -> ShutdownMode {
        tokio::select! {
            _ = self.interrupt.recv() => ShutdownMode::StopPods,
            _ = self.terminate.recv() => ShutdownMode::LeavePods,
        }
    }
}
