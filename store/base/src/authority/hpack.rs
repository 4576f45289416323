//! HPACK (RFC 7541) from untrusted clients: `loona-hpack`, given one field at a time.
//!
//! That library's decoder is not safe to run on a whole block. Its caller cannot stop it, so a block
//! of table references could expand 4,000-fold; and it builds its Huffman table anew for each
//! string, even an empty one. So the fields are delimited here, their strings are decoded with one
//! Huffman table per thread, and the library keeps the dynamic table.
//!
//! Input cannot make version 0.4.3 panic: it checks lengths before slicing and reads integers of at
//! most five bytes. Its one assertion on sizes belongs to `set_max_allowed_table_size`, which is not
//! used: size updates are checked here.

use std::cell::RefCell;

use loona_hpack::encoder::encode_integer_into;
use loona_hpack::huffman::HuffmanDecoder;

/// `SETTINGS_HEADER_TABLE_SIZE`. The server leaves it at the protocol's default.
pub(super) const TABLE_BYTES_MAX: usize = 4096;

thread_local! {
    static HUFFMAN: RefCell<HuffmanDecoder> = RefCell::new(HuffmanDecoder::new());
}

/// A decoded header field.
pub(super) struct Field {
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
}

impl Field {
    pub(super) fn is_pseudo(&self) -> bool {
        self.name.starts_with(b":")
    }

    /// Appends the field as a literal without indexing, which needs no state in the encoder.
    pub(super) fn encode(&self, block: &mut Vec<u8>) {
        block.push(0);
        put_string(&self.name, block);
        put_string(&self.value, block);
    }
}

/// The decoding context of one connection. After an error it is out of step with the client.
#[derive(Default)]
pub(super) struct Decoder(loona_hpack::Decoder<'static>);

impl Decoder {
    /// Applies the table size updates at the start of a block and returns the rest of the block.
    /// `None` if an update is malformed or above our limit.
    pub(super) fn start_block<'a>(&mut self, mut block: &'a [u8]) -> Option<&'a [u8]> {
        while let [0x20..0x40, ..] = block {
            let size = take_integer(&mut block, 5).filter(|size| *size <= TABLE_BYTES_MAX)?;
            self.0.set_max_table_size(size);
        }
        Some(block)
    }

    /// Takes the next field off `block`. `None` if there is no well-formed field.
    pub(super) fn take_field(&mut self, block: &mut &[u8]) -> Option<Field> {
        let start = *block;
        let (prefix_bits, is_literal) = match start.first()? {
            0x80.. => (7, false),
            0x40..0x80 => (6, true),
            // A size update is allowed only before the first field.
            0x20..0x40 => return None,
            0x00..0x20 => (4, true),
        };
        let index = take_integer(block, prefix_bits)?;
        // The same representation, without Huffman coding.
        let mut plain = start[..start.len() - block.len()].to_vec();
        if is_literal {
            if index == 0 {
                put_string(&take_string(block)?, &mut plain);
            }
            put_string(&take_string(block)?, &mut plain);
        }
        let (name, value) = self.0.decode(&plain).ok()?.pop()?;
        Some(Field { name, value })
    }
}

/// Takes an integer of at most five bytes (RFC 7541, section 5.1).
fn take_integer(input: &mut &[u8], prefix_bits: u8) -> Option<usize> {
    let mask = (1 << prefix_bits) - 1;
    let mut value = usize::from(*input.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Takes a string literal (RFC 7541, section 5.2).
fn take_string(input: &mut &[u8]) -> Option<Vec<u8>> {
    let is_huffman = *input.first()? >= 0x80;
    let length = take_integer(input, 7)?;
    let bytes = input.split_off(..length)?;
    match is_huffman {
        true => HUFFMAN.with_borrow_mut(|huffman| huffman.decode(bytes).ok()),
        false => Some(bytes.to_vec()),
    }
}

fn put_string(bytes: &[u8], output: &mut Vec<u8>) {
    encode_integer_into(bytes.len(), 7, 0, output).expect("writing to a Vec cannot fail");
    output.extend_from_slice(bytes);
}
