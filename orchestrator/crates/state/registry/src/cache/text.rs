//! The text of a cached object, which a large cache compresses.
//!
//! Objects of one kind repeat each other: two pods of a Deployment differ in a few names, ids and
//! times. So each is compressed with an earlier object as zstd's dictionary, and can still be read
//! alone. An object that compresses badly becomes the next dictionary.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use zstd::zstd_safe::{CCtx, CDict, DCtx, compress_bound, get_frame_content_size};

/// Negative levels build no Huffman table, which would take most of the time for so few bytes.
const LEVEL: i32 = -1;
const DICTIONARY_BYTES_MAX: usize = 16 << 10;
/// A dictionary serves at least so many objects, so that dictionaries take little of the memory.
const USES_MIN: usize = 32;
/// An object that shrinks by less than this factor is unlike the dictionary.
const RATIO_MIN: usize = 6;

thread_local! {
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// An object's JSON, in an allocation of its own: a slice would pin the store's whole response.
#[derive(Debug, Clone)]
pub(crate) enum Text {
    Plain(Arc<str>),
    Compressed { frame: Box<[u8]>, dictionary: Arc<[u8]> },
}

impl Text {
    pub(crate) fn plain(text: &str) -> Self {
        Self::Plain(text.into())
    }

    pub(crate) fn get(&self) -> Cow<'_, str> {
        match self {
            Self::Plain(text) => Cow::Borrowed(text),
            Self::Compressed { frame, dictionary } => {
                decompress(frame, dictionary).expect("compressed here").into()
            }
        }
    }

    /// The length of [`Self::get`].
    pub(crate) fn plain_bytes(&self) -> usize {
        match self {
            Self::Plain(text) => text.len(),
            Self::Compressed { frame, .. } => content_bytes(frame).expect("compressed here"),
        }
    }

    /// The text's size in memory, without the dictionary.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Plain(text) => text.len(),
            Self::Compressed { frame, .. } => frame.len(),
        }
    }
}

fn content_bytes(frame: &[u8]) -> Option<usize> {
    get_frame_content_size(frame).ok()??.try_into().ok()
}

fn decompress(frame: &[u8], dictionary: &[u8]) -> Option<String> {
    let mut text = Vec::with_capacity(content_bytes(frame)?);
    DECOMPRESSOR
        .with_borrow_mut(|decompressor| {
            decompressor.decompress_using_dict(&mut text, frame, dictionary)
        })
        .ok()?;
    String::from_utf8(text).ok()
}

/// Compresses the objects of one cache.
#[derive(Default)]
pub(crate) struct Compressor {
    context: Option<CCtx<'static>>,
    /// The current dictionary, and zstd's index of it.
    current: Option<(Arc<[u8]>, CDict<'static>)>,
    uses: usize,
    /// All dictionaries that may be in use, and their size.
    dictionaries: Vec<Arc<[u8]>>,
    bytes: usize,
}

impl Compressor {
    /// Compresses an object's text; `None` if it does not get smaller.
    pub(crate) fn compress(&mut self, text: &str) -> Option<Text> {
        self.uses += 1;
        let mut compressed = self.with_current(text);

        let is_poor =
            |compressed: &Text| compressed.bytes() * RATIO_MIN > text.len() && self.uses > USES_MIN;
        if compressed.as_ref().is_none_or(is_poor) {
            self.replace_dictionary(text.as_bytes());
            compressed = self.with_current(text);
        }

        compressed.filter(|compressed| compressed.bytes() < text.len())
    }

    /// The size of the dictionaries.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Frees the dictionaries whose objects are gone.
    pub(super) fn sweep(&mut self) {
        self.dictionaries.retain(|dictionary| Arc::strong_count(dictionary) > 1);
        self.bytes = self.dictionaries.iter().map(|dictionary| dictionary.len()).sum();
    }

    fn with_current(&mut self, text: &str) -> Option<Text> {
        let (dictionary, index) = self.current.as_ref()?;
        let mut frame = Vec::with_capacity(compress_bound(text.len()));
        let context = self.context.get_or_insert_with(CCtx::create);
        context.compress_using_cdict(&mut frame, text.as_bytes(), index).ok()?;
        Some(Text::Compressed { frame: frame[..].into(), dictionary: Arc::clone(dictionary) })
    }

    fn replace_dictionary(&mut self, text: &[u8]) {
        let text = &text[..text.len().min(DICTIONARY_BYTES_MAX)];
        let dictionary = Arc::from(text);
        self.dictionaries.push(Arc::clone(&dictionary));
        self.bytes += text.len();
        self.current = Some((dictionary, CDict::create(text, LEVEL)));
        self.uses = 0;
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Three workloads with nothing in common, whose objects differ in one id.
    #[test]
    fn similar_objects_take_a_tenth_and_their_dictionaries_go_with_them() {
        let mut random = StdRng::seed_from_u64(1);
        let mut noise =
            |length| -> String { (0..length).map(|_| random.random_range('a'..='z')).collect() };
        let mut compressor = Compressor::default();
        let mut kept = Vec::new();
        for _ in 0..3 {
            let (head, tail) = (noise(1000), noise(1900));
            for _ in 0..100 {
                let text = format!("{head}{}{tail}", noise(100));
                let compressed = compressor.compress(&text).expect("it shrinks");
                assert_eq!(compressed.get(), text);
                kept.push(compressed);
            }
        }
        let bytes = kept.iter().map(Text::bytes).sum::<usize>() + compressor.bytes();
        assert!(bytes < 300 * 3000 / 10, "{bytes}");
        kept.drain(..100);
        compressor.sweep();
        assert_eq!(compressor.bytes(), 2 * 3000);
    }
}
