//! The share of the audit log that requests without a valid credential may fill. Pure.
//!
//! Anybody who reaches the port can send such requests, and any rate of them would in time rotate
//! all other events away. So their credit does not grow with time, but with the other events.

/// The bytes that they may write in a row: the events of some hundred requests.
const CREDIT_BYTES_MAX: usize = 256 << 10;
/// So many bytes of other events earn one byte of credit.
const BYTES_PER_CREDIT: usize = 4;

pub(super) struct AnonymousShare {
    credit_bytes: usize,
    /// Events that were left out since the last one that was written.
    omitted: u64,
}

impl Default for AnonymousShare {
    fn default() -> Self {
        Self { credit_bytes: CREDIT_BYTES_MAX, omitted: 0 }
    }
}

impl AnonymousShare {
    /// `None` if the event is to be left out, or else the number of those left out just before it.
    pub(super) fn admit(&mut self, bytes: usize, is_anonymous: bool) -> Option<u64> {
        if !is_anonymous {
            self.credit_bytes = CREDIT_BYTES_MAX.min(self.credit_bytes + bytes / BYTES_PER_CREDIT);
        } else if bytes <= self.credit_bytes {
            self.credit_bytes -= bytes;
        } else {
            self.omitted += 1;
            return None;
        }
        Some(std::mem::take(&mut self.omitted))
    }
}
