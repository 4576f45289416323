//! Container output in the format every Kubernetes log reader knows:
//!
//! ```text
//! 2026-11-24T20:26:00.123456789Z stdout F a whole line
//! 2026-11-24T20:26:00.123456789Z stderr P the first 16 KiB of a longer one
//! ```
//!
//! A file is renamed aside when it is full and a few are kept, so that a chatty container cannot
//! fill the disk. Output that cannot be written is dropped: a full disk must not stop the container.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// A line is cut into parts of at most this many bytes.
const PART_BYTES: usize = 16 << 10;
/// The annotations of a runtime spec that hold its [`LogRotation`].
const MAX_SIZE: &str = "orchestrator.local/log-max-size";
const MAX_FILES: &str = "orchestrator.local/log-max-files";
/// Container output is readable by root and the log's group, not by every user of the node.
const FILE_MODE: u32 = 0o640;

/// The limits of one container's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRotation {
    /// A file is set aside at this many bytes.
    pub max_size: u64,
    /// How many files are kept, including the one that is being written.
    pub max_files: u16,
}

impl Default for LogRotation {
    fn default() -> Self {
        Self { max_size: 10 << 20, max_files: 5 }
    }
}

impl LogRotation {
    /// Passes the limits to the shim that starts a container by `spec`.
    pub fn annotate(self, spec: &mut Value) {
        spec["annotations"][MAX_SIZE] = self.max_size.to_string().into();
        spec["annotations"][MAX_FILES] = self.max_files.to_string().into();
    }

    pub(super) fn of(spec: &Value) -> Option<Self> {
        Some(Self {
            max_size: spec["annotations"][MAX_SIZE].as_str()?.parse().ok()?,
            max_files: spec["annotations"][MAX_FILES].as_str()?.parse().ok()?,
        })
    }
}

/// Cuts a byte stream into log entries; keeps the unfinished rest.
#[derive(Debug, Default)]
pub(super) struct LineCutter {
    rest: Vec<u8>,
}

impl LineCutter {
    /// Takes more bytes and hands out every entry they complete: its text, and whether it ends a
    /// line.
    pub(super) fn push(&mut self, mut bytes: &[u8], mut entry: impl FnMut(&[u8], bool)) {
        while !bytes.is_empty() {
            let room = PART_BYTES - self.rest.len();
            let window = &bytes[..room.min(bytes.len())];
            if let Some(end) = window.iter().position(|byte| *byte == b'\n') {
                self.rest.extend_from_slice(&window[..end]);
                entry(&self.rest, true);
                self.rest.clear();
                bytes = &bytes[end + 1..];
                continue;
            }

            self.rest.extend_from_slice(window);
            bytes = &bytes[window.len()..];

            // A line of exactly the limit may still end with the very next byte.
            if self.rest.len() == PART_BYTES && bytes.first().is_none_or(|next| *next != b'\n') {
                entry(&self.rest, false);
                self.rest.clear();
            } else if self.rest.len() == PART_BYTES {
                entry(&self.rest, true);
                self.rest.clear();
                bytes = &bytes[1..];
            }
        }
    }

    /// The stream ended: hands out what is left, which no line end ever followed.
    pub(super) fn finish(&mut self, mut entry: impl FnMut(&[u8], bool)) {
        if !self.rest.is_empty() {
            entry(&self.rest, false);
            self.rest.clear();
        }
    }
}

/// The log of one container.
#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: LogRotation,
    /// A failed write has left half an entry.
    is_torn: bool,
}

impl LogFile {
    pub(super) fn open(path: &Path, rotation: LogRotation) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }

        let file = OpenOptions::new().create(true).append(true).mode(FILE_MODE).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes, rotation, is_torn: false })
    }

    /// Writes entries already formatted by [`format_entry`].
    pub(super) fn write(&mut self, entries: &[u8]) {
        // Otherwise readers would take the next entry for the rest of the torn one.
        if self.is_torn && !self.append(b"\n") {
            return;
        }

        if self.bytes >= self.rotation.max_size && self.rotate().is_err() {
            // The old file is still open: go on with it, and try again once it has grown more.
            self.bytes = self.rotation.max_size / 2;
        }

        self.append(entries);
    }

    /// Returns whether all was written.
    fn append(&mut self, mut rest: &[u8]) -> bool {
        while !rest.is_empty() {
            match self.file.write(rest) {
                Ok(written @ 1..) => {
                    self.bytes += written as u64;
                    self.is_torn = rest[written - 1] != b'\n';
                    rest = &rest[written..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return false,
            }
        }
        true
    }

    fn rotate(&mut self) -> io::Result<()> {
        set_aside(&self.path, self.rotation.max_files)?;
        *self = Self::open(&self.path, self.rotation)?;
        Ok(())
    }
}

/// Gives each file of a log the next older name.
pub fn set_aside(path: &Path, max_files: u16) -> io::Result<()> {
    // Remove the files that are left from a higher limit.
    for surplus in files(path).skip(usize::from(max_files)) {
        let _ = std::fs::remove_file(surplus);
    }

    // The oldest is renamed first, so that only the last file is overwritten.
    let names = Vec::from_iter((0..max_files).map(|age| name(path, age)));
    for pair in names.windows(2).rev() {
        match std::fs::rename(&pair[0], &pair[1]) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The names of a log's files, the newest first: those of the default rotation, and as many more
/// as exist.
pub fn files(path: &Path) -> impl Iterator<Item = PathBuf> {
    let usual = LogRotation::default().max_files;
    // During a rotation one name is missing.
    let goes_on =
        move |age: &u16| *age < usual || name(path, *age).exists() || name(path, age + 1).exists();
    (0..u16::MAX).take_while(goes_on).map(move |age| name(path, age))
}

fn name(path: &Path, age: u16) -> PathBuf {
    if age == 0 { path.to_owned() } else { path.with_added_extension(age.to_string()) }
}

/// Appends one entry in CRI format.
pub(super) fn format_entry(out: &mut Vec<u8>, time: &str, stream: &str, text: &[u8], full: bool) {
    let tag = if full { "F" } else { "P" };
    for part in [time.as_bytes(), b" ", stream.as_bytes(), b" ", tag.as_bytes(), b" ", text, b"\n"]
    {
        out.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn cut(chunks: &[&[u8]]) -> Vec<(usize, bool)> {
        let mut cutter = LineCutter::default();
        let mut entries = Vec::new();
        for chunk in chunks {
            cutter.push(chunk, |text, full| entries.push((text.len(), full)));
        }
        cutter.finish(|text, full| entries.push((text.len(), full)));
        entries
    }

    #[test]
    fn lines_are_cut_wherever_reads_end() {
        assert_eq!(
            cut(&[b"ab\ncd", b"e\n", b"\n", b"f"]),
            [(2, true), (3, true), (0, true), (1, false)]
        );
        assert_eq!(cut(&[b""]), []);
    }

    #[test]
    fn long_lines_become_partial_entries() {
        let long = vec![b'x'; PART_BYTES * 2 + 5];
        assert_eq!(cut(&[&long, b"\n"]), [(PART_BYTES, false), (PART_BYTES, false), (5, true)]);
        let mut exact = vec![b'x'; PART_BYTES];
        exact.extend_from_slice(b"\ny\n");
        assert_eq!(cut(&[&exact]), [(PART_BYTES, true), (1, true)]);
    }

    #[test]
    fn an_entry_after_a_torn_one_begins_a_line() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let path = dir.path().join("0.log");
        let mut log = LogFile::open(&path, LogRotation::default()).expect("opens");
        log.append(b"whole\nto");
        log.write(b"next\n");
        log.write(b"last\n");
        assert_eq!(std::fs::read(path).expect("there"), b"whole\nto\nnext\nlast\n");
    }

    #[test]
    fn readers_find_all_files_and_a_lower_limit_removes_the_surplus() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let path = dir.path().join("0.log");
        let mut spec = Value::Null;
        LogRotation { max_size: 2, max_files: 8 }.annotate(&mut spec);
        let mut log = LogFile::open(&path, LogRotation::of(&spec).expect("is set")).expect("opens");
        (b'0'..=b'9').for_each(|digit| log.write(&[digit, b'\n']));
        let read =
            || String::from_iter(files(&path).flat_map(std::fs::read_to_string)).replace('\n', "");
        assert_eq!(read(), "98765432");
        std::fs::rename(name(&path, 6), name(&path, 7)).expect("a rotation begins");
        assert_eq!(read(), "9876543");
        set_aside(&path, 2).expect("renames");
        assert_eq!(read(), "9");
        assert_eq!(dir.path().read_dir().expect("lists").count(), 1);
    }

    #[test]
    fn a_full_file_is_set_aside_and_the_oldest_goes() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let path = dir.path().join("0.log");
        let mut log = LogFile::open(&path, LogRotation::default()).expect("opens");
        for _ in 0..6 {
            log.bytes = log.rotation.max_size;
            log.write(b"entry\n");
        }
        let mut names: Vec<String> = std::fs::read_dir(dir.path())
            .expect("lists")
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names, ["0.log", "0.log.1", "0.log.2", "0.log.3", "0.log.4"]);
        for name in names {
            let mode = std::fs::metadata(dir.path().join(&name)).expect("there").permissions();
            assert_eq!(mode.mode() & 0o007, 0, "{name} is open to every user of the node");
        }
    }
}
