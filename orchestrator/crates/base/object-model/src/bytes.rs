//! Bytes in JSON: base64 or an array of numbers, read as Go reads it.
//!
//! Line breaks are skipped, because the `base64` program emits them. An error gives the offset of
//! the first bad byte.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// The text is not base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("illegal base64 data at input byte {at}")]
pub struct Corrupt {
    /// Offset of the first bad byte.
    pub at: usize,
}

/// Encodes as base64, without line breaks.
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Reads an array of numbers, in which a null is 0. `None` if an item is no byte.
pub fn from_array(items: &[Value]) -> Option<Vec<u8>> {
    let byte = |item: &Value| match item {
        Value::Null => Some(0),
        _ => u8::try_from(item.as_u64()?).ok(),
    };
    items.iter().map(byte).collect()
}

/// Decodes base64.
pub fn decode(text: &str) -> Result<Vec<u8>, Corrupt> {
    let mut bytes = Vec::with_capacity(text.len() / 4 * 3);
    let mut rest = text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\n' | b'\r'));
    loop {
        let mut group = 0_u32;
        for position in 0..4 {
            let Some((at, byte)) = rest.next() else {
                // A truncated group is reported at its first byte.
                return if position == 0 {
                    Ok(bytes)
                } else {
                    Err(Corrupt { at: text.len() - position })
                };
            };
            if byte == b'=' && position >= 2 {
                finish(group, position, text.len(), &mut rest, &mut bytes)?;
                return Ok(bytes);
            }
            group = group << 6 | sextet(byte).ok_or(Corrupt { at })?;
        }
        bytes.extend_from_slice(&group.to_be_bytes()[1..]);
    }
}

/// The last group, at its first `=`: two or three characters came before it.
fn finish(
    group: u32,
    position: usize,
    end: usize,
    rest: &mut impl Iterator<Item = (usize, u8)>,
    bytes: &mut Vec<u8>,
) -> Result<(), Corrupt> {
    if position == 2 {
        match rest.next() {
            Some((_, b'=')) => {}
            Some((next, _)) => return Err(Corrupt { at: next - 1 }),
            None => return Err(Corrupt { at: end }),
        }
    }
    if let Some((at, _)) = rest.next() {
        return Err(Corrupt { at });
    }
    let group = group << (6 * (4 - position));
    bytes.extend_from_slice(&group.to_be_bytes()[1..position]);
    Ok(())
}

fn sextet(byte: u8) -> Option<u32> {
    Some(u32::from(match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' => 62,
        b'/' => 63,
        _ => return None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_passed_over() {
        for text in ["", "eA==", "eHg=", "eHh4", "eHh4\neHh4\r\n", "eA=\n=\n"] {
            let plain: String = text.chars().filter(|c| !c.is_whitespace()).collect();
            let bytes = decode(text).expect(text);
            assert_eq!(encode(&bytes), plain, "{text:?}");
        }
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode(&all)), Ok(all));
    }

    #[test]
    fn a_mistake_is_told_where_go_tells_it() {
        for (text, at) in [
            ("admin", 4),
            ("hello world", 5),
            ("pass", usize::MAX),
            ("=", 0),
            ("a===", 1),
            ("eA=", 3),
            ("eA=x", 2),
            ("eHg=x", 4),
            ("é", 0),
        ] {
            let reported = decode(text).map_or_else(|error| error.at, |_| usize::MAX);
            assert_eq!(reported, at, "{text}");
        }
    }
}
