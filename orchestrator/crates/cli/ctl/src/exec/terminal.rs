//! The terminal on standard input.

use std::io::stdin;

use anyhow::{Context as _, Result, bail};
use nix::libc;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

/// Puts the terminal's settings back when it is dropped.
struct Restore(Termios);

impl Drop for Restore {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), SetArg::TCSADRAIN, &self.0);
    }
}

/// Runs a session to which the terminal passes every key, Ctrl-C too.
///
/// The signals that end a process are caught meanwhile, or they would leave the terminal raw.
pub(super) async fn in_raw_mode(session: impl Future<Output = Result<u8>>) -> Result<u8> {
    until_signal(async {
        let saved = Restore(tcgetattr(stdin()).context("cannot read the terminal's settings")?);
        let mut raw = saved.0.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin(), SetArg::TCSANOW, &raw).context("cannot set up the terminal")?;
        session.await
    })
    .await
}

/// Runs `work`, and fails on a signal that would otherwise end the process.
///
/// A signal stays caught for the life of the process, so any long wait after `in_raw_mode` needs this.
pub(super) async fn until_signal<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let name = tokio::select! {
        result = work => return result,
        _ = hangup.recv() => "SIGHUP",
        _ = quit.recv() => "SIGQUIT",
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
    };
    bail!("stopped by {name}")
}

/// Rows and columns, if the terminal has a size.
#[expect(unsafe_code, reason = "nix has no wrapper for this ioctl")]
pub(super) fn size() -> Option<(u16, u16)> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: TIOCGWINSZ writes one `winsize`, and `size` is one.
    let result = unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCGWINSZ, &raw mut size) };
    (result == 0 && size.ws_col > 0).then_some((size.ws_row, size.ws_col))
}
