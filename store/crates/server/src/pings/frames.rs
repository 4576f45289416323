//! HTTP/2 frame headers, parsed from bytes that arrive in pieces.
//!
//! A frame is a header of nine bytes (length, type, flags, stream) and a payload of that length.
//! One direction of a connection holds only frames, so a scanner can step from header to header
//! without parsing payloads.

/// The frame types that the ping limiter tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Data,
    Headers,
    Reset,
    Ping,
    Other,
}

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) kind: Kind,
    flags: u8,
    pub(super) stream: u32,
}

impl FrameHeader {
    pub(super) const BYTES: usize = 9;

    /// The ACK flag of a PING.
    pub(super) fn is_ack(self) -> bool {
        self.flags & 1 != 0
    }

    /// The END_STREAM flag of DATA and HEADERS.
    pub(super) fn ends_stream(self) -> bool {
        self.flags & 1 != 0
    }

    /// Parses a header; also returns the payload's length.
    fn read(head: [u8; Self::BYTES]) -> (Self, usize) {
        let [l0, l1, l2, kind, flags, s0, s1, s2, s3] = head;
        let kind = match kind {
            0 => Kind::Data,
            1 => Kind::Headers,
            3 => Kind::Reset,
            6 => Kind::Ping,
            _ => Kind::Other,
        };
        let length = u32::from_be_bytes([0, l0, l1, l2]);
        // The highest bit is reserved.
        let stream = u32::from_be_bytes([s0, s1, s2, s3]) & (u32::MAX >> 1);
        (Self { kind, flags, stream }, usize::try_from(length).expect("24 bits"))
    }
}

/// Finds the frame headers in one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct FrameScanner {
    /// The header that is being read.
    head: [u8; FrameHeader::BYTES],
    /// How many bytes of it have arrived.
    known: usize,
    /// Payload bytes of the previous frame that are still to come.
    left: usize,
}

impl FrameScanner {
    /// Advances `bytes` to the end of the next frame header; `None` if they end before.
    pub(super) fn next(&mut self, bytes: &mut &[u8]) -> Option<FrameHeader> {
        let passed = self.left.min(bytes.len());
        self.left -= passed;
        let rest = &bytes[passed..];
        let taken = (FrameHeader::BYTES - self.known).min(rest.len());
        self.head[self.known..self.known + taken].copy_from_slice(&rest[..taken]);
        self.known += taken;
        *bytes = &rest[taken..];
        if self.known < FrameHeader::BYTES {
            return None;
        }
        let (head, length) = FrameHeader::read(self.head);
        (self.known, self.left) = (0, length);
        Some(head)
    }

    /// The bytes still to come of the current frame, or of its header if that is incomplete.
    pub(super) fn unfinished(&self) -> usize {
        match self.known {
            0 => self.left,
            known => FrameHeader::BYTES - known,
        }
    }
}
