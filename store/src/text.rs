//! Text files as editors and tools save them: configurations, certificates, keys.
//!
//! Notepad and PowerShell on Windows write UTF-16, or UTF-8 behind a byte-order mark. The mark says
//! which it is, so such a file is read as what it means.

use encoding_rs::{Encoding, UTF_8};

/// The text of a file in UTF-8, without a byte-order mark. What is no text stays as it is, for its
/// reader to refuse.
pub(crate) fn to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    let decoded = Encoding::for_bom(&bytes).and_then(|(encoding, mark_length)| {
        let text = &bytes[mark_length..];
        if encoding == UTF_8 {
            return Some(text.to_vec());
        }
        let text = encoding.decode_without_bom_handling_and_without_replacement(text)?;
        Some(text.into_owned().into_bytes())
    });
    decoded.unwrap_or(bytes)
}

/// Whether a PEM file holds a key that only a passphrase opens, in PKCS#8's form or in OpenSSL's
/// older one.
pub(crate) fn has_passphrase(pem: &[u8]) -> bool {
    const MARKS: [&[u8]; 2] = [b"-----BEGIN ENCRYPTED PRIVATE KEY-----", b"Proc-Type: 4,ENCRYPTED"];
    MARKS.iter().any(|mark| pem.windows(mark.len()).any(|part| part == *mark))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_says_how_a_text_is_written() {
        let text = "name: ü😀\r\n";
        let utf16 = |order: fn(u16) -> [u8; 2]| {
            let units = std::iter::once(0xfeff).chain(text.encode_utf16());
            units.flat_map(order).collect::<Vec<u8>>()
        };
        for written in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(to_utf8(written), text.as_bytes());
        }
        assert_eq!(to_utf8(b"\xff\xfea".to_vec()), b"\xff\xfea", "half a unit");
        assert_eq!(to_utf8(b"\xff\xfe\0\xd8".to_vec()), b"\xff\xfe\0\xd8", "half a pair");
    }
}
