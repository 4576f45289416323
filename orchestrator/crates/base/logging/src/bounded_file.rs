//! A log file, and its backups `FILE.1`, `FILE.2` and so on, the newest first.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// A file that becomes the first backup when it is full. Each write goes into one file.
pub struct BoundedFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
    backups_max: u32,
}

impl BoundedFile {
    /// Opens the file for appending, with one backup; it is rotated once it holds `bytes_max`.
    pub fn open(path: &Path, bytes_max: u64) -> io::Result<Self> {
        Self::with_backups(path, bytes_max, 1)
    }

    /// With a `backups_max` of 0 all backups stay, as for Kubernetes' audit log.
    #[doc(hidden)]
    pub fn with_backups(path: &Path, bytes_max: u64, backups_max: u32) -> io::Result<Self> {
        let file = File::options().append(true).create(true).mode(0o600).open(path)?;
        let metadata = file.metadata()?;
        // A device or a pipe must keep its name.
        let bytes = metadata.len();
        let bytes_max = if metadata.is_file() { bytes_max } else { u64::MAX };
        Ok(Self { path: path.to_owned(), file, bytes, bytes_max, backups_max })
    }

    /// Moves the files up to the first free number, or over the oldest backup. So a rotation that is
    /// repeated after a failure loses no further backup.
    fn rotate(&mut self) -> io::Result<()> {
        let mut last = 0;
        while self.numbered(last).exists() && (self.backups_max == 0 || last < self.backups_max) {
            last += 1;
        }
        for number in (0..last).rev() {
            fs::rename(self.numbered(number), self.numbered(number + 1))?;
        }
        *self = Self::with_backups(&self.path, self.bytes_max, self.backups_max)?;
        Ok(())
    }

    /// The path of a backup, or for 0 that of the file itself.
    fn numbered(&self, number: u32) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        if number > 0 {
            path.push(format!(".{number}"));
        }
        path.into()
    }
}

impl Write for BoundedFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes >= self.bytes_max {
            self.rotate()?;
        }
        self.bytes += line.len() as u64;
        self.file.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_backups_stay() {
        for (backups_max, expected) in [(1, "d c - -"), (2, "d c b -"), (0, "d c b a")] {
            let folder = tempfile::tempdir().expect("a folder");
            let open = || BoundedFile::with_backups(&folder.path().join("log"), 1, backups_max);
            for lines in [["a", "b"], ["c", "d"]] {
                let mut file = open().expect("opens");
                lines.iter().for_each(|line| file.write_all(line.as_bytes()).expect("written"));
            }
            let read = |name| fs::read_to_string(folder.path().join(name));
            let texts = ["log", "log.1", "log.2", "log.3"].map(read);
            assert_eq!(texts.map(|text| text.unwrap_or_else(|_| "-".into())).join(" "), expected);
        }
    }

    #[test]
    fn a_device_is_not_rotated() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        std::os::unix::fs::symlink("/dev/null", &path).expect("is new");
        let mut file = BoundedFile::open(&path, 1).expect("opens");
        [b"a", b"b"].iter().for_each(|line| file.write_all(*line).expect("written"));
        assert!(path.is_symlink());
    }
}
