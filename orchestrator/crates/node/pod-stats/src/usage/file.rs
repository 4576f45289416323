//! The history on disk: a header, the SHA-256 of the rest, and the history as protobuf.

use std::io::{self, Write as _};
use std::path::Path;

use prost::Message as _;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use super::history::History;

const HEADER: &[u8] = b"usage history 1\n";

/// The saved history, or an empty one. A file that cannot be read is kept under another name.
pub(super) fn load(path: &Path) -> History {
    let error = match std::fs::read(path).and_then(|bytes| decode(&bytes)) {
        Ok(history) => return history,
        Err(error) => error,
    };

    if error.kind() != io::ErrorKind::NotFound {
        let aside = path.with_added_extension("damaged");
        logging::warn!(file = %aside.display(), %error, "the usage history is set aside and begins anew");
        let _ = std::fs::rename(path, aside);
    }
    History::default()
}

fn decode(bytes: &[u8]) -> io::Result<History> {
    let parts =
        bytes.strip_prefix(HEADER).and_then(|rest| rest.split_at_checked(SHA256_OUTPUT_LEN));
    let (sum, message) = parts.ok_or_else(|| io::Error::other("unknown format"))?;
    if digest(&SHA256, message).as_ref() != sum {
        return Err(io::Error::other("wrong checksum"));
    }
    History::decode(message).map_err(io::Error::other)
}

/// Replaces the file with an encoded history. A failure leaves the old file, and takes no room.
pub(super) fn save(path: &Path, message: &[u8]) -> io::Result<()> {
    let replacement = base::file::Replacement::new(path, 0o600)?;
    for bytes in [HEADER, digest(&SHA256, message).as_ref(), message] {
        replacement.file().write_all(bytes)?;
    }
    replacement.commit()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::history::Metric;
    use crate::usage::history::tests::{NOON, pod};

    #[test]
    fn a_whole_file_is_read_and_any_other_is_set_aside() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, mut history) = (dir.path().join("usage"), History::default());
        assert_eq!(load(&path), history);
        history.pod(&pod("web")).record(NOON, "app", Metric::Memory, 1.0);
        save(&path, &history.encode_to_vec()).expect("is written");
        assert_eq!(load(&path), history);
        let whole = std::fs::read(&path).expect("is read");
        let mut flipped = whole.clone();
        *flipped.last_mut().expect("not empty") ^= 1;
        for damaged in [&flipped[..], &whole[..whole.len() - 1], &whole[..20], b""] {
            std::fs::write(&path, damaged).expect("is written");
            assert_eq!(load(&path), History::default());
            assert_eq!(std::fs::read(dir.path().join("usage.damaged")).expect("is kept"), damaged);
        }
    }
}
