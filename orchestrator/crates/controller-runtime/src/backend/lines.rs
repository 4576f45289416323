//! Splits a byte stream into lines, as a watch sends its events.

use bytes::BytesMut;

/// The bytes that have arrived and have not been taken yet.
#[derive(Default)]
pub(super) struct Lines {
    buffer: BytesMut,
    /// So many bytes are known to have no line feed.
    searched: usize,
}

impl Lines {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete line.
    pub(super) fn pop(&mut self) -> Option<BytesMut> {
        let found = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n');
        let Some(end) = found.map(|at| self.searched + at) else {
            self.searched = self.buffer.len();
            return None;
        };
        self.searched = 0;
        let line = self.buffer.split_to(end + 1);
        if self.buffer.is_empty() {
            // An idle watch keeps no memory.
            self.buffer = BytesMut::new();
        }
        Some(line)
    }

    /// The length of what is buffered.
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_however_the_stream_is_cut() {
        for size in 1..12 {
            let (mut lines, mut read) = (Lines::default(), Vec::new());
            for chunk in b"one\ntwo\nthree\nfo".chunks(size) {
                lines.push(chunk);
                read.extend(std::iter::from_fn(|| lines.pop()));
            }
            assert_eq!(read, ["one\n", "two\n", "three\n"]);
            assert_eq!(lines.buffered(), 2);
        }
    }
}
