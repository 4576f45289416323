//! The store's rewriter of `:authority`, on what an HTTP/2 client sends.
//!
//! Requests are encoded in every way that HPACK and the framing allow. With a valid first authority
//! the output is the input; otherwise it holds the same frames and fields, with invalid authorities
//! as `host`. With damage too, the output does not depend on where the input is cut, is bounded, and
//! never has a changed block that refers to the dynamic table.

use loona_hpack::encoder::encode_integer_into;

use crate::Random;
use crate::codec::damaged;
use crate::rewriter::Rewriter;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

const VALID: [&str; 2] = ["www.example.com", "[::1]:2379"];
const INVALID: [&str; 4] = ["#initially=[a:1]", "/tmp/a b.sock", "%2Fs", ""];

/// Strings with their Huffman code, from RFC 7541, appendix C.4.
const HUFFMAN: [(&[u8], &[u8]); 4] = [
    (b"", b""),
    (b"www.example.com", b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"),
    (b"no-cache", b"\xa8\xeb\x10\x64\x9c\xbf"),
    (b"custom-key", b"\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f"),
];

type Field = (Vec<u8>, Vec<u8>);

/// What a server receives: a header block, however it is framed, or any other frame.
#[derive(Debug, PartialEq)]
enum Item {
    Block { stream: [u8; 4], flags: u8, priority: Vec<u8>, fields: Vec<Field> },
    Frame(Vec<u8>),
}

/// A connection, whole and damaged.
pub fn seed(seed: u64) {
    let random = &mut Random::new(seed);
    let mut encoder = Encoder { table: Vec::new(), capacity: 4096 };
    let (mut input, mut expected) = (PREFACE.to_vec(), Vec::new());
    let rewrites = !random.once_in(4);
    for nth in 0..=random.below(4) {
        let stream = [0, 0, 0, byte(2 * nth + 1)];
        for _ in 0..random.below(3) {
            let kind = random.one_of(&[0, 3, 4, 6, 8, 0xf0]);
            let other = frame(kind, 0, stream, &vec![HEADERS; random.below(20)]);
            input.extend(&other);
            expected.push(Item::Frame(other));
        }
        let is_invalid = if nth == 0 { rewrites } else { random.once_in(2) };
        let is_trailers = nth > 0 && random.once_in(4);
        let (sent, fields) = fields(random, is_invalid, is_trailers);
        let flags = random.one_of(&[0, END_STREAM, PRIORITY, END_STREAM | PRIORITY]);
        let priority = if flags & PRIORITY == 0 { vec![] } else { vec![0x80, 0, 0, 0, 7] };
        let block = encoder.block(random, &sent);
        input.extend(frames(random, stream, flags, &priority, &block));
        expected.push(Item::Block { stream, flags, priority, fields });
    }
    let output = check(&input, random);
    match rewrites {
        true => assert_eq!(items(&output), expected, "seed {seed}"),
        false => assert_eq!(output, input, "seed {seed}"),
    }
    for _ in 0..4 {
        check(&damaged(&input, random), random);
    }
}

/// The output for any input, checked for what must always hold.
fn check(input: &[u8], random: &mut Random) -> Vec<u8> {
    let (output, rewriter) = rewrite(input, || input.len());
    let longest = random.one_of(&[1, 10, 1000]).max(input.len() / 500);
    assert_eq!(rewrite(input, || 1 + random.below(longest)).0, output, "cuts change the output");
    if rewriter.is_transparent() {
        assert_eq!(output, input);
    } else {
        items(&output);
    }
    output
}

fn rewrite(mut input: &[u8], mut piece: impl FnMut() -> usize) -> (Vec<u8>, Rewriter) {
    let (mut rewriter, mut output) = (Rewriter::new(), Vec::new());
    // Twice a block and its table, and some bytes for each field.
    let chunk_max = 6 * input.len() + (16 << 10);
    while !input.is_empty() {
        let length = piece().min(input.len());
        rewriter.push(input.split_off(..length).expect("so many are there"));
        while let Some(chunk) = rewriter.pull() {
            assert!((1..=chunk_max).contains(&chunk.len()), "{} bytes at once", chunk.len());
            output.extend_from_slice(&chunk);
        }
    }
    (output, rewriter)
}

/// Parses rewritten output. Each block must be whole and decodable without a dynamic table.
fn items(output: &[u8]) -> Vec<Item> {
    let mut rest = output.get(PREFACE.len()..).unwrap_or_default();
    let mut items = Vec::new();
    while let Some(mut frame) = take_frame(&mut rest) {
        if frame[3] != HEADERS {
            items.push(Item::Frame(frame.to_vec()));
            continue;
        }
        let (flags, stream) = (frame[4] & !END_HEADERS, frame[5..9].try_into().expect("four"));
        let mut priority = Vec::new();
        loop {
            assert!(frame.len() <= 9 + PAYLOAD_BYTES_MAX && frame[5..9] == stream);
            priority.extend_from_slice(&frame[9..]);
            if frame[4] & END_HEADERS != 0 {
                break;
            }
            frame = take_frame(&mut rest).expect("the block is whole");
            assert_eq!(frame[3], CONTINUATION);
        }
        let block = priority.split_off(if flags & PRIORITY == 0 { 0 } else { 5 });
        let mut decoder = loona_hpack::Decoder::new();
        decoder.set_max_table_size(0);
        let fields = decoder.decode(&block).expect("valid HPACK");
        items.push(Item::Block { stream, flags, priority, fields });
    }
    items
}

fn take_frame<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.get(..3)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    input.split_off(..9 + length)
}

/// The fields that a client sends, and those that the server must get on a rewritten connection.
fn fields(random: &mut Random, is_invalid: bool, is_trailers: bool) -> (Vec<Field>, Vec<Field>) {
    let field = |name: &str, value: &str| -> Field { (name.into(), value.into()) };
    let authority = if is_invalid { random.one_of(&INVALID) } else { random.one_of(&VALID) };
    let mut sent = Vec::new();
    if !is_trailers {
        sent = vec![field(":method", "POST"), field(":scheme", "http"), field(":path", "/a")];
        sent.insert(random.below(4), field(":authority", authority));
    }
    for _ in 0..random.below(4) {
        let value = match random.below(40) {
            0 => "v".repeat(random.one_of(&[16_300, 20_000]) + random.below(100)),
            1..10 => "v".repeat(random.one_of(&[126, 127, 128, 2000])),
            _ => random.one_of(&["", "no-cache", "x"]).to_owned(),
        };
        sent.push(field(random.one_of(&["host", "custom-key", "token"]), &value));
    }
    let mut expected = sent.clone();
    if is_invalid && !is_trailers {
        expected.retain(|(name, _)| name != b":authority" && name != b"host");
        expected.push(field("host", authority));
    }
    (sent, expected)
}

/// An HPACK encoder that chooses its representations at random.
struct Encoder {
    /// The dynamic table, newest entry first.
    table: Vec<Field>,
    capacity: usize,
}

impl Encoder {
    /// The index of the dynamic table's newest entry.
    const NEWEST: usize = 62;

    fn block(&mut self, random: &mut Random, fields: &[Field]) -> Vec<u8> {
        let mut block = Vec::new();
        while random.once_in(6) {
            self.capacity = random.one_of(&[0, 100, 4096, 4096]);
            integer(self.capacity, 5, 0x20, &mut block);
            self.evict();
        }
        for field in fields {
            if let Some(at) = self.table.iter().position(|entry| entry == field) {
                integer(Self::NEWEST + at, 7, 0x80, &mut block);
                continue;
            }
            let (bits, pattern) = random.one_of(&[(6, 0x40), (6, 0x40), (4, 0x00), (4, 0x10)]);
            let same_name = self.table.iter().position(|entry| entry.0 == field.0);
            // `:authority` is the first entry of the static table; index 0 means a literal name.
            let otherwise = usize::from(field.0 == b":authority" && random.once_in(2));
            let index = same_name.map_or(otherwise, |at| Self::NEWEST + at);
            integer(index, bits, pattern, &mut block);
            if index == 0 {
                string(random, &field.0, &mut block);
            }
            string(random, &field.1, &mut block);
            if pattern == 0x40 {
                self.table.insert(0, field.clone());
                self.evict();
            }
        }
        block
    }

    fn evict(&mut self) {
        let size = |(name, value): &Field| name.len() + value.len() + 32;
        while self.table.iter().map(size).sum::<usize>() > self.capacity {
            self.table.pop();
        }
    }
}

fn integer(value: usize, bits: u8, pattern: u8, block: &mut Vec<u8>) {
    encode_integer_into(value, bits, pattern, block).expect("writing to a Vec cannot fail");
}

fn string(random: &mut Random, text: &[u8], block: &mut Vec<u8>) {
    let coded = HUFFMAN.iter().find(|(plain, _)| *plain == text).filter(|_| random.once_in(2));
    let (pattern, bytes) = coded.map_or((0, text), |(_, code)| (0x80, code));
    integer(bytes.len(), 7, pattern, block);
    block.extend_from_slice(bytes);
}

/// A block as HEADERS, perhaps padded, and up to six CONTINUATION frames.
fn frames(random: &mut Random, id: [u8; 4], flags: u8, priority: &[u8], block: &[u8]) -> Vec<u8> {
    let (head, tail) = block.split_at(random.below(block.len().min(200) + 1));
    let (mut flags, mut payload) = (flags, [priority, head].concat());
    if random.once_in(3) {
        let padding = random.one_of(&[0, 1, 255]);
        payload = [&[byte(padding)][..], &payload, &vec![0; padding]].concat();
        flags |= PADDED;
    }
    let mut fragments: Vec<&[u8]> = tail.chunks(PAYLOAD_BYTES_MAX).collect();
    while fragments.len() < 6 && random.once_in(3) {
        fragments.insert(random.below(fragments.len() + 1), &[]);
    }
    let end = |nth| if nth == fragments.len() { END_HEADERS } else { 0 };
    let mut output = frame(HEADERS, flags | end(0), id, &payload);
    for (nth, fragment) in (1..).zip(&fragments) {
        output.extend(frame(CONTINUATION, end(nth), id, fragment));
    }
    output
}

fn frame(kind: u8, flags: u8, stream: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a small frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream, payload].concat()
}

fn byte(number: usize) -> u8 {
    u8::try_from(number).expect("small")
}
