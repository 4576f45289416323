//! The chunks that the sink has of each large file that an early round has read.
//!
//! Linux does not tell which parts of a file were written, so a pause reads a changed file to find
//! them. It compares fingerprints, which are several times cheaper than SHA-256. A fingerprint is the
//! AES-GCM tag under a random key, and neither leaves this process. So two different chunks have the
//! same one with a probability below 2^-110, whatever a pod writes.

use std::collections::BTreeMap;
use std::fs::File;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::{CHUNK_BYTES, Cancel, Digest, Error, Kind, Listing, Result, content};

/// A smaller file is set aside whole.
const FILE_BYTES_MIN: u64 = CHUNK_BYTES as u64;
/// A file is compared by several threads, each with at least this many chunks.
const THREAD_CHUNKS_MIN: usize = 16;
const THREADS_MAX: usize = 4;

type Fingerprint = [u8; 16];
/// `None` for a hole, and for a chunk that has not reached the sink.
type SentChunk = Option<(Fingerprint, Digest)>;

pub(super) struct Baseline {
    key: LessSafeKey,
    files: BTreeMap<Vec<u8>, Vec<SentChunk>>,
    threads: usize,
}

impl Baseline {
    pub(super) fn new() -> Result<Self> {
        let mut secret = [0; 16];
        let filled = SystemRandom::new().fill(&mut secret);
        let key = filled.and_then(|()| UnboundKey::new(&AES_128_GCM, &secret));
        let key = key.map_err(|_| Error::other("the system gives no random numbers"))?;

        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        Ok(Self { key: LessSafeKey::new(key), files: BTreeMap::new(), threads })
    }

    /// Overwrites `data`. The nonce may repeat, because the ciphertext is thrown away.
    fn fingerprint(&self, data: &mut [u8]) -> Fingerprint {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), data);
        tag.expect("a chunk is short enough").as_ref().try_into().expect("a tag has 16 bytes")
    }

    /// The digests of a file for an early round. Its chunks count as sent from now on.
    pub(super) fn hash(
        &mut self,
        path: &[u8],
        file: &File,
        size: u64,
        cancel: &Cancel,
    ) -> Result<Vec<Digest>> {
        let mut earlier = self.files.remove(path).unwrap_or_default().into_iter();
        if size < FILE_BYTES_MIN {
            return content::hash(file, 0, size, cancel);
        }

        let mut chunks = Vec::new();
        let mut scratch = Vec::new();
        content::for_each_chunk(file, 0..size, cancel, &mut |data| {
            let earlier = earlier.next().flatten();
            chunks.push(data.map(|data| {
                scratch.clear();
                scratch.extend_from_slice(data);
                let fingerprint = self.fingerprint(&mut scratch);
                let same = earlier.filter(|(known, _)| *known == fingerprint);
                same.unwrap_or_else(|| (fingerprint, Digest::of(data)))
            }));
        })?;

        let digests = chunks.iter().map(listed_digest).collect();
        self.files.insert(path.to_vec(), chunks);
        Ok(digests)
    }

    /// Forgets the chunks that a round does not list, since the sink may drop them.
    pub(super) fn retain_listed(&mut self, listing: &Listing) {
        self.files.retain(|path, sent| match listing.find(path).map(|entry| &entry.kind) {
            Some(Kind::File { chunks, .. }) => {
                sent.iter().map(listed_digest).eq(chunks.iter().copied())
            }
            _ => false,
        });
    }

    /// Records that a chunk had changed when the sink asked for it.
    pub(super) fn mark_unsent(&mut self, path: &[u8], index: u32) {
        if let Some(chunk) = self.files.get_mut(path).and_then(|sent| sent.get_mut(index as usize))
        {
            *chunk = None;
        }
    }

    /// For each chunk of a file its digest if the sink has it, and else `None`.
    pub(super) fn compare(
        &self,
        path: &[u8],
        file: &File,
        size: u64,
        cancel: &Cancel,
    ) -> Result<Vec<Option<Digest>>> {
        let mut digests = Vec::from_iter((0..size).step_by(CHUNK_BYTES).map(|_| None));
        let Some(sent) = self.files.get(path) else { return Ok(digests) };

        let share = sent.len().div_ceil(self.threads).max(THREAD_CHUNKS_MIN);
        let starts = (0..size).step_by(share * CHUNK_BYTES);
        let parts = starts.zip(sent.chunks(share)).zip(digests.chunks_mut(share));
        let mut tasks = parts.map(|((start, sent), digests)| {
            move || {
                let end = size.min(start + (sent.len() * CHUNK_BYTES) as u64);
                let mut pairs = sent.iter().zip(digests);
                content::for_each_chunk(file, start..end, cancel, &mut |data| {
                    if let (Some((Some((fingerprint, known)), digest)), Some(data)) =
                        (pairs.next(), data)
                        && self.fingerprint(data) == *fingerprint
                    {
                        *digest = Some(*known);
                    }
                })
            }
        });

        std::thread::scope(|scope| {
            let first = tasks.next();
            let others = Vec::from_iter(tasks.map(|task| scope.spawn(task)));
            first.map_or(Ok(()), |task| task())?;
            others.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
        })?;
        Ok(digests)
    }
}

fn listed_digest(chunk: &SentChunk) -> Digest {
    chunk.map_or_else(Digest::zeros, |(_, digest)| digest)
}
