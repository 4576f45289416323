//! Netlink's framing: a datagram holds messages, and a message holds type-length-value attributes,
//! which may hold attributes themselves. Each is padded to four bytes. No sockets.

const HEADER_BYTES: usize = 16;
const NESTED: u16 = 0x8000;
/// The bits of an attribute's type that are not flags.
const TYPE_MASK: u16 = 0x3fff;

pub(crate) fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER_BYTES + body.len()).expect("a message is far below 4 GiB");
    // Sequence number and port may be 0: a socket serves one request.
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat()
}

pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("long lists are split");
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

pub(crate) fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &attributes.concat())
}

pub(crate) fn string(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

/// A number in network byte order, as netfilter has them.
pub(crate) fn word(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

/// The type and the body of each message; a torn one ends the iteration.
pub(crate) fn messages(mut datagram: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let &[a, b, c, d, e, f] = datagram.first_chunk()?;
        let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).ok()?;
        let body = datagram.get(HEADER_BYTES..length)?;
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([e, f]), body))
    })
}

/// The type and the value of each attribute; a torn one ends the iteration.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let &[a, b, c, d] = bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & TYPE_MASK, value))
    })
}

/// The value of the first attribute of a type.
pub(crate) fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// A string attribute; empty if there is none.
pub(crate) fn text(bytes: &[u8], kind: u16) -> String {
    let value = find(bytes, kind).unwrap_or_default();
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back_and_torn_input_ends_the_reading() {
        let inner = [attribute(1, b"abcde\0"), attribute(2, &[7])];
        let datagram = [message(9, 0, &nested(3, &inner)), message(2, 0, &[0; 4])].concat();
        let read: Vec<_> = messages(&datagram).collect();
        assert_eq!((read.len(), read[0].0, read[1].0), (2, 9, 2));
        let nest = find(read[0].1, 3).expect("the nested attribute");
        assert_eq!((text(nest, 1).as_str(), find(nest, 2)), ("abcde", Some(&[7][..])));
        assert_eq!(messages(&datagram[..20]).count(), 0);
        assert_eq!(messages(&[0; 40]).count(), 0, "a length below the header");
        assert_eq!(attributes(&[9, 0, 1, 0, 1]).count(), 0);
    }
}
