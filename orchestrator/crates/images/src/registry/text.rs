//! Text as editors and shells save it: UTF-8, or UTF-8 or UTF-16 with a byte order mark.

use std::io;
use std::path::Path;

pub(super) fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

pub(super) fn decode(bytes: &[u8]) -> io::Result<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok()
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "is neither UTF-8 nor UTF-16"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding() {
        let marked = "\u{feff}é: 1";
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in ["é: 1".as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).ok().as_deref(), Some("é: 1"));
        }
        assert!(decode(b"\xe9").is_err());
    }
}
