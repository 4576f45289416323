//! Files that only a passphrase opens. Each file is self-contained. All functions block.
//!
//! ```text
//! file   = header · chunk…
//! header = magic (8) · salt (16) · file id (32) · key check (16) · checksum (4)
//! chunk  = 64 KiB of ciphertext · tag (16)          the last chunk is shorter, and may be empty
//! ```
//!
//! scrypt stretches the passphrase and the salt into a master key, from which HMAC derives a key for
//! each file id. Chunks are sealed with ChaCha20-Poly1305 in the STREAM construction: the nonce holds
//! the chunk's number and whether it is the last, so reordering and truncation are noticed. The key
//! check and the checksum tell a wrong passphrase from a damaged header.

use std::collections::VecDeque;
use std::fmt;
use std::fs::File;
use std::io::{self, Cursor, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use cryptoxide::scrypt::{ScryptParams, scrypt};
use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac};

pub(crate) const MAGIC: [u8; 8] = *b"\x89sealed1";
const SALT_BYTES: usize = 16;
const FILE_ID_BYTES: usize = 32;
const KEY_CHECK_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 4;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// With blocks of 1 KiB, scrypt takes 32 MiB.
const SCRYPT_COST_LOG2: u8 = 15;
const PASSPHRASE_BYTES_MAX: usize = 64 << 10;
const MASTER_KEYS_MAX: usize = 256;

/// The keys that this process has stretched, oldest first. The lock is held while scrypt runs, which
/// bounds its memory.
static MASTER_KEYS: Mutex<VecDeque<MasterKey>> = Mutex::new(VecDeque::new());

/// Why a file cannot be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum DecryptError {
    #[error("it is encrypted; give its passphrase with --backup-passphrase-file")]
    MissingPassphrase,
    #[error("the passphrase is wrong: it was encrypted with another one")]
    WrongPassphrase,
    #[error("its encrypted content is damaged or cut short")]
    Damaged,
}

impl From<DecryptError> for io::Error {
    fn from(error: DecryptError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

fn decrypt_error(error: &anyhow::Error) -> Option<DecryptError> {
    error.chain().find_map(|mut cause| {
        // `source` skips the error that an `io::Error` wraps.
        while let Some(inner) = cause.downcast_ref().and_then(io::Error::get_ref) {
            cause = inner;
        }
        cause.downcast_ref().copied()
    })
}

/// Whether a read has failed because the passphrase is missing or wrong.
pub fn is_passphrase_error(error: &anyhow::Error) -> bool {
    decrypt_error(error).is_some_and(|error| error != DecryptError::Damaged)
}

/// Whether a read has failed because an encrypted file is damaged or cut short.
pub fn is_damage_error(error: &anyhow::Error) -> bool {
    decrypt_error(error) == Some(DecryptError::Damaged)
}

/// Whether a file begins like an encrypted one. Its position does not move.
pub fn is_encrypted(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == MAGIC
}

/// The secret that encrypts a backup. It is cheap to read and to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Passphrase(Arc<[u8]>);

impl fmt::Debug for Passphrase {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Passphrase(…)")
    }
}

impl Passphrase {
    /// Reads a file, without the white space at its end.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let name = path.display();
        let content = File::open(path).and_then(|file| read_up_to(file, PASSPHRASE_BYTES_MAX + 1));
        let content = content.with_context(|| format!("cannot read the passphrase in {name}"))?;
        ensure!(content.len() <= PASSPHRASE_BYTES_MAX, "{name} is too large for a passphrase");

        let secret = content.trim_ascii_end();
        ensure!(!secret.is_empty(), "the passphrase in {name} is empty");
        Ok(Self(secret.into()))
    }

    /// Begins an encrypted file. It is complete only after [`Encryptor::finish`].
    pub fn encrypt<W: Write>(&self, mut output: W) -> io::Result<Encryptor<W>> {
        let (header, cipher) = self.new_header()?;
        output.write_all(&header)?;
        Ok(Encryptor { output, cipher, chunk: Vec::new() })
    }

    fn new_header(&self) -> io::Result<(Vec<u8>, Cipher)> {
        // Every salt in a place costs its readers one run of scrypt, so a known one is used again.
        let mut keys = MASTER_KEYS.lock();
        let known = keys.iter().find(|key| key.is_in_use && key.passphrase == *self);
        let salt = known.map_or_else(random, |key| Ok(key.salt))?;
        let master = self.master_key(&mut keys, salt);
        master.is_in_use = true;

        let file_id: [u8; FILE_ID_BYTES] = random()?;
        let fields = [&salt[..], &file_id, &master.key_check(&file_id)].concat();
        Ok(([&MAGIC[..], &fields, &checksum(&fields)].concat(), master.cipher(&file_id)))
    }

    /// Reads the header after the magic.
    fn open_header(&self, input: &mut dyn Read) -> io::Result<Cipher> {
        let fields = read_up_to(&mut *input, SALT_BYTES + FILE_ID_BYTES + KEY_CHECK_BYTES)?;
        if read_up_to(input, CHECKSUM_BYTES)? != checksum(&fields) {
            return Err(DecryptError::Damaged.into());
        }
        let (salt, rest) = fields.split_first_chunk().ok_or(DecryptError::Damaged)?;
        let (file_id, key_check) =
            rest.split_at_checked(FILE_ID_BYTES).ok_or(DecryptError::Damaged)?;

        let mut keys = MASTER_KEYS.lock();
        let master = self.master_key(&mut keys, *salt);
        if master.key_check(file_id) != key_check {
            return Err(DecryptError::WrongPassphrase.into());
        }
        master.is_in_use = true;
        Ok(master.cipher(file_id))
    }

    fn master_key<'a>(
        &self,
        keys: &'a mut VecDeque<MasterKey>,
        salt: [u8; SALT_BYTES],
    ) -> &'a mut MasterKey {
        if let Some(nth) = keys.iter().position(|key| key.salt == salt && key.passphrase == *self) {
            return &mut keys[nth];
        }

        let mut stretched = [0; 32];
        scrypt(&self.0, &salt, &ScryptParams::new(SCRYPT_COST_LOG2, 8, 1), &mut stretched);
        let key = hmac::Key::new(hmac::HMAC_SHA256, &stretched);

        if keys.len() == MASTER_KEYS_MAX {
            keys.pop_front();
        }
        keys.push_back(MasterKey { passphrase: self.clone(), salt, key, is_in_use: false });
        keys.back_mut().expect("a key was just added")
    }
}

/// A passphrase, stretched with one salt.
struct MasterKey {
    passphrase: Passphrase,
    salt: [u8; SALT_BYTES],
    key: hmac::Key,
    /// It has opened or encrypted a file. Otherwise the salt belongs to another passphrase.
    is_in_use: bool,
}

impl MasterKey {
    fn key_check(&self, file_id: &[u8]) -> Vec<u8> {
        hmac::sign(&self.key, &[b"check", file_id].concat()).as_ref()[..KEY_CHECK_BYTES].to_vec()
    }

    fn cipher(&self, file_id: &[u8]) -> Cipher {
        let key = hmac::sign(&self.key, &[b"key", file_id].concat());
        let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).expect("both have 256 bits");
        Cipher { key: LessSafeKey::new(key), next_chunk: 0 }
    }
}

/// Seals or opens the chunks of one file, in order.
struct Cipher {
    key: LessSafeKey,
    next_chunk: u64,
}

impl Cipher {
    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.next_chunk.to_le_bytes());
        nonce[NONCE_LEN - 1] = is_last.into();
        self.next_chunk += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Writes `chunk` encrypted, and empties it.
    fn write_chunk(&mut self, chunk: &mut Vec<u8>, output: &mut dyn Write) -> io::Result<()> {
        let nonce = self.next_nonce(chunk.len() < CHUNK_BYTES);
        self.key.seal_in_place_append_tag(nonce, Aad::empty(), chunk).expect("a chunk is small");
        let written = output.write_all(chunk);
        chunk.clear();
        written
    }

    fn read_chunk(&mut self, input: &mut dyn Read) -> io::Result<Vec<u8>> {
        let mut chunk = read_up_to(input, CHUNK_BYTES + TAG_BYTES)?;
        let nonce = self.next_nonce(chunk.len() < CHUNK_BYTES + TAG_BYTES);
        let opened = self.key.open_in_place(nonce, Aad::empty(), &mut chunk);
        let length = opened.map_err(|_| DecryptError::Damaged)?.len();
        chunk.truncate(length);
        Ok(chunk)
    }
}

/// Encrypts the bytes that are written to it.
pub struct Encryptor<W> {
    output: W,
    cipher: Cipher,
    /// Clear bytes that do not fill a chunk yet.
    chunk: Vec<u8>,
}

impl<W: Write> Encryptor<W> {
    /// Writes the last chunk, without which the file counts as cut short.
    pub fn finish(mut self) -> io::Result<W> {
        self.cipher.write_chunk(&mut self.chunk, &mut self.output)?;
        self.output.flush()?;
        Ok(self.output)
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            self.cipher.write_chunk(&mut self.chunk, &mut self.output)?;
        }
        Ok(taken)
    }

    /// Keeps an unfinished chunk back: a short one would end the file.
    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// The clear content of a file. A file that is not encrypted passes through.
///
/// A missing or wrong passphrase fails at once. Damage fails the read that reaches it.
pub fn decrypt<'a>(
    passphrase: Option<&Passphrase>,
    mut input: impl Read + 'a,
) -> io::Result<Box<dyn Read + 'a>> {
    let start = read_up_to(&mut input, MAGIC.len())?;
    if start != MAGIC {
        return Ok(Box::new(Cursor::new(start).chain(input)));
    }

    let mut cipher = passphrase.ok_or(DecryptError::MissingPassphrase)?.open_header(&mut input)?;
    let chunk = Cursor::new(cipher.read_chunk(&mut input)?);
    Ok(Box::new(Decryptor { input, cipher, chunk, has_failed: false }))
}

struct Decryptor<R> {
    input: R,
    cipher: Cipher,
    chunk: Cursor<Vec<u8>>,
    /// Keeps a caller that reads on after an error from skipping the damaged chunk.
    has_failed: bool,
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.has_failed {
            return Err(DecryptError::Damaged.into());
        }
        // Only a full chunk has a successor.
        if self.chunk.position() == CHUNK_BYTES as u64 {
            let next = self.cipher.read_chunk(&mut self.input);
            self.has_failed = next.is_err();
            self.chunk = Cursor::new(next?);
        }
        self.chunk.read(buffer)
    }
}

fn read_up_to(input: impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    input.take(length as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn checksum(fields: &[u8]) -> Vec<u8> {
    digest::digest(&digest::SHA256, fields).as_ref()[..CHECKSUM_BYTES].to_vec()
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| io::Error::other("the system gives no random numbers"))?;
    Ok(bytes)
}

pub(crate) fn encrypt_all(passphrase: &Passphrase, content: &[u8]) -> io::Result<Vec<u8>> {
    let mut encryptor = passphrase.encrypt(Vec::new())?;
    encryptor.write_all(content)?;
    encryptor.finish()
}

pub(crate) fn decrypt_all(passphrase: Option<&Passphrase>, file: &[u8]) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(file.len());
    decrypt(passphrase, file)?.read_to_end(&mut content)?;
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Location;

    fn passphrase(text: &str) -> anyhow::Result<Passphrase> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, text)?;
        Passphrase::read(file.path())
    }

    #[test]
    fn every_length_comes_back_and_clear_files_pass() -> anyhow::Result<()> {
        let secret = passphrase("secret")?;
        for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES] {
            let content = vec![7; length];
            assert!(decrypt_all(Some(&secret), &encrypt_all(&secret, &content)?)? == content);
            assert!(decrypt_all(Some(&secret), &content)? == content);
        }
        Ok(())
    }

    #[test]
    fn damage_is_noticed_and_never_blamed_on_the_passphrase() -> anyhow::Result<()> {
        let secret = passphrase("secret")?;
        let is_damaged = |file: &[u8]| {
            decrypt_all(Some(&secret), file).is_err_and(|error| is_damage_error(&error.into()))
        };

        let small = encrypt_all(&secret, b"content")?;
        for at in MAGIC.len()..small.len() {
            let mut flipped = small.clone();
            flipped[at] ^= 1;
            assert!(is_damaged(&flipped) && is_damaged(&small[..at]), "byte {at}");
        }
        assert!(is_damaged(&[&small[..], b"more"].concat()));

        let mut large = encrypt_all(&secret, &vec![0; 2 * CHUNK_BYTES])?;
        let end = large.len() - TAG_BYTES;
        assert!(is_damaged(&large[..end]), "the last chunk is missing");
        large[end - 2 * (CHUNK_BYTES + TAG_BYTES)..end].rotate_left(CHUNK_BYTES + TAG_BYTES);
        assert!(is_damaged(&large), "two chunks are swapped");
        Ok(())
    }

    #[tokio::test]
    async fn a_location_opens_only_with_its_passphrase() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let with = |passphrase| Location::folder(dir.path()).encrypted(passphrase).below("a");
        with(Some(passphrase("secret \r\n")?)).create("file", "content".into()).await?;
        assert!(is_encrypted(&File::open(dir.path().join("a/file"))?));
        assert_eq!(with(Some(passphrase("secret")?)).get("file").await?, Some("content".into()));

        let wrong = Some(passphrase("other")?);
        for (passphrase, reason) in [(None, "--backup-passphrase-file"), (wrong, "is wrong")] {
            let error = with(passphrase).get("file").await.expect_err(reason);
            assert!(is_passphrase_error(&error) && format!("{error:#}").contains(reason));
        }
        passphrase(" \n").expect_err("it is empty");
        Ok(())
    }
}
