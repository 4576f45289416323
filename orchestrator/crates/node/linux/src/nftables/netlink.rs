//! Netlink's framing: a datagram holds messages, and a message holds type-length-value attributes,
//! which may hold attributes themselves. Each is padded to four bytes. No sockets.
//!
//! Numbers in headers are in the machine's byte order, those in netfilter's attributes big-endian.

use crate::nftables::nested::NFTA_DATA_VALUE;

pub(crate) const HEADER_BYTES: usize = 16;
const NESTED: u16 = 0x8000;
/// The bits of an attribute's type that are not flags.
const TYPE_MASK: u16 = 0x3fff;

/// Writes attributes at the end of a message.
#[derive(Debug)]
pub struct Attributes<'a>(pub(crate) &'a mut Vec<u8>);

impl Attributes<'_> {
    pub fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let start = self.open(kind);
        self.0.extend_from_slice(value);
        self.close(start)
    }

    pub(crate) fn u32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub(crate) fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        let start = self.open(kind);
        self.0.extend_from_slice(value.as_bytes());
        self.0.push(0);
        self.close(start)
    }

    /// Writes a constant of nf_tables: a key, or what a register is compared with.
    pub(crate) fn value(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.nest(kind, |data| data.bytes(NFTA_DATA_VALUE, value))
    }

    /// Writes an attribute that holds other attributes, which are encoded already.
    pub(crate) fn nested(&mut self, kind: u16, attributes: &[u8]) -> &mut Self {
        self.bytes(kind | NESTED, attributes)
    }

    /// Writes an attribute that holds the attributes that `fill` writes.
    pub(crate) fn nest(&mut self, kind: u16, fill: impl Fill) -> &mut Self {
        let start = self.open(kind | NESTED);
        fill(self).close(start)
    }

    /// Begins an attribute with room for its length, and returns where it starts.
    fn open(&mut self, kind: u16) -> usize {
        let start = self.0.len();
        self.0.extend_from_slice(&[0, 0]);
        self.0.extend_from_slice(&kind.to_ne_bytes());
        start
    }

    /// Ends the attribute at `start`: fills in its length, and pads it.
    fn close(&mut self, start: usize) -> &mut Self {
        let length = u16::try_from(self.0.len() - start).expect("long lists are split");
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }
}

/// A closure that writes attributes.
pub trait Fill: for<'a, 'b> FnOnce(&'a mut Attributes<'b>) -> &'a mut Attributes<'b> {}

impl<F: for<'a, 'b> FnOnce(&'a mut Attributes<'b>) -> &'a mut Attributes<'b>> Fill for F {}

/// One message of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    pub kind: u16,
    pub flags: u16,
    pub sequence: u32,
    /// In a notification, the port of the socket that made the change.
    pub port: u32,
    /// The bytes after the netlink header.
    pub body: &'a [u8],
}

/// Splits a datagram into its messages; a torn one ends the iteration.
pub fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let header: &[u8; HEADER_BYTES] = datagram.first_chunk()?;
        let word = |nth: usize| u32::from_ne_bytes(header.as_chunks().0[nth]);
        let length = usize::try_from(word(0)).ok()?;
        let message = Message {
            kind: u16::from_ne_bytes([header[4], header[5]]),
            flags: u16::from_ne_bytes([header[6], header[7]]),
            sequence: word(2),
            port: word(3),
            body: datagram.get(HEADER_BYTES..length)?,
        };
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// The type and the value of each attribute; a torn one ends the iteration.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let &[a, b, c, d] = bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & TYPE_MASK, value))
    })
}

/// The value of the first attribute of a type.
pub fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// A string attribute; empty if there is none.
pub fn text(bytes: &[u8], kind: u16) -> String {
    c_string(find(bytes, kind).unwrap_or_default())
}

/// Decodes text that is padded with zeros.
pub fn c_string(value: &[u8]) -> String {
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}

/// The value of a big-endian 32-bit attribute.
pub(crate) fn number(bytes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(find(bytes, kind)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back_and_torn_input_ends_the_reading() {
        let mut bytes = Vec::new();
        Attributes(&mut bytes).nest(3, |inner| inner.text(1, "abcde").bytes(2, &[7])).u32(4, 9);
        let nest = find(&bytes, 3).expect("the nested attribute");
        assert_eq!(text(nest, 1), "abcde");
        assert_eq!(find(nest, 2), Some(&[7][..]));
        assert_eq!(number(&bytes, 4), Some(9));
        assert_eq!(number(&bytes[..bytes.len() - 1], 4), None);
    }

    #[test]
    fn torn_input_ends_the_iteration() {
        assert_eq!(messages(&[0; 15]).count(), 0);
        assert_eq!(messages(&[255; 40]).count(), 0, "a length beyond the datagram");
        assert_eq!(messages(&[0; 40]).count(), 0, "a length below the header");
        assert_eq!(attributes(&[3, 0, 1, 0]).count(), 0, "a length below the header");
        assert_eq!(attributes(&[9, 0, 1, 0, 7]).count(), 0, "a length beyond the bytes");
    }
}
