//! Numbers in as few bytes as they need: seven bits to a byte, the lowest first, and the highest bit
//! of a byte says that another follows.
//!
//! protobuf writes its numbers so, hence whatever is here byte for byte as etcd has it, and the log
//! does too.

/// Appends a number.
#[inline]
pub fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push((number & 0x7f) as u8);
}

/// Takes a number off the front of `input`.
#[inline]
pub(crate) fn take(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for (nth, byte) in input.iter().enumerate().take(10) {
        number |= u64::from(byte & 0x7f) << (7 * nth);
        if *byte < 0x80 {
            *input = &input[nth + 1..];
            return Some(number);
        }
    }
    None
}

/// Appends bytes after their length.
#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes what [`put_bytes`] has written off the front of `input`.
#[inline]
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take(input)?).ok()?;
    input.split_off(..length)
}

/// How many bytes it takes: seven bits to a byte, and a byte for nothing.
#[inline]
pub fn length(number: u64) -> usize {
    let bits = u64::BITS - (number | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

#[cfg(test)]
mod tests {
    #[test]
    fn small_numbers_are_short() {
        let cases: [(u64, &[u8]); 6] = [
            (0, &[0]),
            (1, &[1]),
            (127, &[0x7f]),
            (128, &[0x80, 1]),
            (300, &[0xac, 2]),
            (u64::MAX, &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]),
        ];
        for (number, bytes) in cases {
            let mut out = Vec::new();
            super::put(&mut out, number);
            assert_eq!(out, bytes, "{number}");
            assert_eq!(super::length(number), bytes.len(), "{number}");
        }
    }
}
