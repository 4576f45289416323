//! Sizes and charges the kernel's receive buffer of a client's socket.
//!
//! The whole buffer is charged even while a read finds nothing: a client can fill it unnoticed, with
//! segments that are out of order. So the charge falls only when the buffer itself is shrunk.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use nix::sys::socket::sockopt::{RcvBuf, RcvBufForce};
use nix::sys::socket::{getsockopt, setsockopt};
use nix::{getsockopt_impl, setsockopt_impl};
use nix::{libc, sockopt_impl};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use crate::capacity::{Account, Charge, Cost, Pressure};

/// The kernel's first size, which it enlarges while a client sends fast.
const INITIAL_BYTES: usize = 128 << 10;
/// The size under high pressure. It still holds the window of the TCP handshake.
const SMALL_BYTES: usize = 96 << 10;
/// A client that sends less than [`INITIAL_BYTES`] in this time needs no larger buffer.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

// The first number of SO_MEMINFO is the memory of all received segments, in order or not.
sockopt_impl!(QueuedBytes, GetOnly, libc::SOL_SOCKET, libc::SO_MEMINFO, usize);
sockopt_impl!(WindowClamp, SetOnly, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, usize);

pub(crate) struct ReceiveBuffer {
    /// The most that the kernel may hold.
    held_bytes: usize,
    /// The charge for the part of `held_bytes` above the initial size.
    charge: Charge,
    /// How much may be read before the size is looked at again.
    bytes_until_check: usize,
    /// A size was set, after which the kernel no longer enlarges the buffer by itself.
    is_shrunk: bool,
    period: Option<Pin<Box<Sleep>>>,
    bytes_in_period: usize,
}

impl ReceiveBuffer {
    pub(crate) fn new(account: &Arc<Account>) -> Self {
        let is_pressed = account.capacity.pressure() == Pressure::High;
        Self {
            held_bytes: INITIAL_BYTES,
            charge: account.charge(Cost::NONE),
            bytes_until_check: if is_pressed { 0 } else { INITIAL_BYTES },
            is_shrunk: false,
            period: None,
            bytes_in_period: 0,
        }
    }

    pub(crate) fn note_read(&mut self, stream: &TcpStream, bytes: usize) {
        self.bytes_in_period = self.bytes_in_period.saturating_add(bytes);
        self.bytes_until_check = self.bytes_until_check.saturating_sub(bytes);
        if self.bytes_until_check == 0 {
            self.check(stream);
        }
    }

    /// While a read waits, takes a grown buffer from a quiet client if others may need the memory.
    pub(crate) fn note_waiting(&mut self, stream: &TcpStream, cx: &mut Context<'_>) {
        while self.held_bytes > INITIAL_BYTES {
            let period = self.period.get_or_insert_with(|| Box::pin(sleep(QUIET_PERIOD)));
            if period.as_mut().poll(cx).is_pending() {
                return;
            }

            self.period = None;
            let is_quiet = std::mem::take(&mut self.bytes_in_period) < INITIAL_BYTES;
            if is_quiet && self.charge.account.capacity.pressure() > Pressure::None {
                self.reclaim(stream);
            }
        }
    }

    /// Charges the buffer's growth, and fits its size to the room in the budget.
    fn check(&mut self, stream: &TcpStream) {
        let size = current_size(stream);
        self.set_held(size);
        self.bytes_until_check = INITIAL_BYTES;

        let capacity = &self.charge.account.capacity;
        let pressure = capacity.pressure();
        let size_max = match pressure {
            Pressure::High => SMALL_BYTES,
            _ => INITIAL_BYTES.max(capacity.limits.budget.bytes / 128),
        };
        if size > size_max {
            // Without the privilege the buffer may become far smaller, which only pressure justifies.
            let resize = if pressure >= Pressure::Medium { set_size } else { force_size };
            if resize(stream, size_max).is_ok() {
                self.is_shrunk = true;
                // What the kernel has queued stays charged until it is read.
                self.bytes_until_check = size;
            }
        } else if self.is_shrunk && pressure <= Pressure::Low {
            // After a failure the old size stays, and is charged.
            let _ = set_size(stream, size_max.min(2 * size));
            let grown = current_size(stream);
            let _ = setsockopt(stream, WindowClamp, &grown);
            self.is_shrunk = grown > size;
            self.set_held(grown);
        }
    }

    /// Returns to the initial size. What the kernel has queued beyond it stays charged.
    fn reclaim(&mut self, stream: &TcpStream) {
        if current_size(stream) > INITIAL_BYTES {
            self.is_shrunk |= set_size(stream, INITIAL_BYTES).is_ok();
        }
        let queued = getsockopt(stream, QueuedBytes).unwrap_or(self.held_bytes);
        self.set_held(queued.max(current_size(stream)));
        self.bytes_until_check = self.held_bytes;
    }

    fn set_held(&mut self, bytes: usize) {
        self.held_bytes = bytes;
        self.charge.set(Cost::bytes(bytes.saturating_sub(INITIAL_BYTES)));
    }
}

fn current_size(stream: &TcpStream) -> usize {
    getsockopt(stream, RcvBuf).unwrap_or(INITIAL_BYTES)
}

/// Sets the size, which takes CAP_NET_ADMIN. The kernel doubles the number that it is given.
fn force_size(stream: &TcpStream, bytes: usize) -> nix::Result<()> {
    setsockopt(stream, RcvBufForce, &(bytes / 2))
}

/// Sets the size. Without CAP_NET_ADMIN, `net.core.rmem_max` caps it, usually at 416 KiB.
fn set_size(stream: &TcpStream, bytes: usize) -> nix::Result<()> {
    force_size(stream, bytes).or_else(|_| setsockopt(stream, RcvBuf, &(bytes / 2)))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::socket::stream::without_waker;

    #[tokio::test]
    async fn the_size_follows_the_pressure_and_the_charge_follows_the_size() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("open");
        let account = Account::with_budget(32 << 20);
        let mut buffer = ReceiveBuffer::new(&account);
        set_size(&stream, INITIAL_BYTES).expect("set");

        // The MiB that others hold, the bytes that are read, and the resulting size in KiB.
        for (others, read, size) in [
            (30, INITIAL_BYTES, 96),
            (16, INITIAL_BYTES, 96),
            (6, INITIAL_BYTES, 192),
            (6, INITIAL_BYTES, 256),
            (6, INITIAL_BYTES, 256),
            (0, 1, 256),
            (6, 1, 128),
            (0, INITIAL_BYTES, 256),
        ] {
            let others = account.charge(Cost::bytes(others << 20));
            buffer.note_read(&stream, read);
            buffer.period.insert(Box::pin(sleep(Duration::ZERO))).await;
            buffer.note_waiting(&stream, &mut without_waker());
            drop(others);

            let size: usize = size << 10;
            assert_eq!(current_size(&stream), size);
            assert_eq!(account.capacity.used().bytes, size.saturating_sub(INITIAL_BYTES));
        }
    }
}
