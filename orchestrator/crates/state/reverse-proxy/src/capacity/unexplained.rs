//! A connection's input that no progress has matched. It may sit in a buffer that is not charged. Pure.
//!
//! Heads, framing and TLS add to it on honest connections too. So it is capped and fades, or one old
//! connection would outweigh a flood.

use std::time::{Duration, Instant};

const BYTES_MAX: usize = 2 << 20;
const HALF_LIFE: Duration = Duration::from_secs(30);

pub(super) struct Unexplained {
    bytes: usize,
    halves_at: Instant,
}

impl Unexplained {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: 0, halves_at: now + HALF_LIFE }
    }

    pub(super) fn add(&mut self, now: Instant, bytes: usize) {
        self.bytes = BYTES_MAX.min(self.bytes(now) + bytes);
    }

    pub(super) fn subtract(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn bytes(&mut self, now: Instant) -> usize {
        while now >= self.halves_at {
            self.bytes /= 2;
            self.halves_at += HALF_LIFE;
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_input_is_capped_and_fades_while_new_input_counts_in_full() {
        let start = Instant::now();
        let mut input = Unexplained::new(start);
        input.add(start, 100 * BYTES_MAX);
        assert_eq!(input.bytes(start + HALF_LIFE), BYTES_MAX / 2);
        input.add(start + 3 * HALF_LIFE, 1000);
        assert_eq!(input.bytes(start + 3 * HALF_LIFE), BYTES_MAX / 8 + 1000);
    }
}
