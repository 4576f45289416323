//! Stream adapters for layers: hashing, decompression and read-ahead.

use std::io::{self, BufReader, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

// Twice as fast as `sha2` on a processor without SHA instructions.
use ring::digest::{Context, SHA256};

const BUFFER_BYTES: usize = 256 << 10;
/// Buffers between the two threads that work on a layer.
const BUFFERS_AHEAD: usize = 4;

/// Passes a stream through while hashing it.
pub(super) struct HashingReader<R> {
    inner: R,
    hash: Context,
}

impl<R: Read> HashingReader<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, hash: Context::new(&SHA256) }
    }

    /// Reads the rest, and returns the digest of the whole stream.
    pub(super) fn finish(mut self) -> io::Result<String> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(digest_text(self.hash))
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hash.update(&buffer[..length]);
        Ok(length)
    }
}

/// A stream with gzip or zstd taken off, chosen by its first bytes rather than by what the manifest
/// claims, which is wrong often enough.
pub(super) fn decompressed<'a>(mut stream: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::with_capacity(6);
    stream.by_ref().take(6).read_to_end(&mut magic)?;
    let kind = magic.clone();
    let whole = BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(magic).chain(stream));
    match kind.as_slice() {
        [0x1f, 0x8b, ..] => Ok(Box::new(flate2::bufread::MultiGzDecoder::new(whole))),
        // The second is a frame to skip, with which some writers begin.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Ok(Box::new(zstd::Decoder::with_buffer(whole)?))
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0] => Err(foreign("xz")),
        [b'B', b'Z', b'h', ..] => Err(foreign("bzip2")),
        _ => Ok(Box::new(whole)),
    }
}

/// Passes the stream from `open` to `use_it`, while another thread reads a few buffers ahead:
/// decompression costs as much as writing the files.
pub(super) fn read_ahead<'a, T>(
    open: impl FnOnce() -> io::Result<Box<dyn Read + 'a>> + Send,
    use_it: impl FnOnce(Ahead) -> T,
) -> T {
    let (sender, receiver) = sync_channel(BUFFERS_AHEAD);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if let Err(error) = open().and_then(|stream| send_all(stream, &sender)) {
                let _ = sender.send(Err(error));
            }
        });
        use_it(Ahead { receiver, piece: io::Cursor::default() })
    })
}

/// Sends a stream in pieces until it ends or nobody listens.
fn send_all(mut stream: impl Read, sender: &SyncSender<io::Result<Vec<u8>>>) -> io::Result<()> {
    loop {
        let mut piece = Vec::with_capacity(BUFFER_BYTES);
        stream.by_ref().take(BUFFER_BYTES as u64).read_to_end(&mut piece)?;
        if piece.is_empty() || sender.send(Ok(piece)).is_err() {
            return Ok(());
        }
    }
}

/// The reading end of [`read_ahead`].
pub(super) struct Ahead {
    receiver: Receiver<io::Result<Vec<u8>>>,
    piece: io::Cursor<Vec<u8>>,
}

impl Read for Ahead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.piece.read(buffer)?;
        if length > 0 || buffer.is_empty() {
            return Ok(length);
        }
        match self.receiver.recv() {
            Ok(piece) => self.piece = io::Cursor::new(piece?),
            Err(_) => return Ok(0),
        }
        self.piece.read(buffer)
    }
}

fn foreign(name: &str) -> io::Error {
    let text = format!("is compressed with {name}; images are gzip, zstd or plain");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// A finished hash as images write it: `sha256:` and hexadecimal digits.
pub(super) fn digest_text(hash: Context) -> String {
    format!("sha256:{}", hex::encode(hash.finish()))
}

/// The digest of something small.
pub(super) fn digest_of(bytes: &[u8]) -> String {
    let mut hash = Context::new(&SHA256);
    hash.update(bytes);
    digest_text(hash)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn compression_is_told_by_the_first_bytes() {
        let text = b"a tar stream".repeat(1000);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&text).expect("a Vec takes bytes");
        let gzip = gzip.finish().expect("a Vec takes bytes");
        let zstd = zstd::encode_all(text.as_slice(), 1).expect("a Vec takes bytes");
        // Two members after each other are one stream, as seekable layers have it.
        for (packed, times) in
            [(text.clone(), 1), (gzip.clone(), 1), ([&gzip[..], &gzip].concat(), 2), (zstd, 1)]
        {
            let mut plain = Vec::new();
            let mut reader = decompressed(packed.as_slice()).expect("is known");
            reader.read_to_end(&mut plain).expect("is whole");
            assert_eq!(plain, text.repeat(times));
        }
        let ahead = read_ahead(
            || decompressed(gzip.as_slice()),
            |mut plain| {
                let mut found = Vec::new();
                plain.read_to_end(&mut found).map(|_| found)
            },
        );
        assert_eq!(ahead.expect("is whole"), text);
        let cut = read_ahead(
            || decompressed(&gzip[..gzip.len() / 2]),
            |mut plain| io::copy(&mut plain, &mut io::sink()),
        );
        assert!(cut.is_err(), "a failure on the other thread is told");
        let error = decompressed(&b"\xfd7zXZ\0rest"[..]).err().expect("no image has it");
        assert!(error.to_string().contains("xz"), "{error}");
        let mut none = decompressed(&b""[..]).expect("an empty stream is plain");
        assert_eq!(none.read(&mut [0]).expect("reads"), 0);
    }
}
