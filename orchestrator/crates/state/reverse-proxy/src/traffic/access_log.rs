//! The access log. Each namespace has files like those of a container, `NAMESPACE_UID/0.log`, which
//! the kubelet keeps, searches and ships as it does the others.
//!
//! A request only adds its line to a buffer. If the disk falls behind, lines are dropped.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use logging::BoundedFile;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The limits for the lines that wait to be written.
const NAMESPACE_BYTES_MAX: usize = 4 << 20;
const BYTES_MAX: usize = 16 << 20;
/// Lines collect for this long.
const PAUSE: Duration = Duration::from_millis(100);
const FILE_BYTES: u64 = 4 << 20;
const OLD_FILES: u32 = 4;

#[derive(Default)]
pub(crate) struct AccessLog {
    waiting: Mutex<Waiting>,
    added: Notify,
}

#[derive(Default)]
struct Waiting {
    /// Records in the format of the CRI.
    by_namespace: BTreeMap<String, Vec<u8>>,
    bytes: usize,
}

impl AccessLog {
    /// Returns false if there is no room.
    pub(crate) fn add(&self, namespace: &str, time: SystemTime, line: &str) -> bool {
        let time = Timestamp::try_from(time).unwrap_or_default();
        let record = format!("{time:.9} stdout F {line}\n");
        let Waiting { by_namespace, bytes } = &mut *self.waiting.lock();
        if *bytes + record.len() > BYTES_MAX {
            return false;
        }
        if *bytes == 0 {
            self.added.notify_one();
        }

        let own = match by_namespace.get_mut(namespace) {
            Some(own) if own.len() + record.len() > NAMESPACE_BYTES_MAX => return false,
            Some(own) => own,
            None => by_namespace.entry(namespace.to_owned()).or_default(),
        };
        own.extend_from_slice(record.as_bytes());
        *bytes += record.len();
        true
    }

    /// Returns when lines have collected.
    pub(crate) async fn due(&self) {
        self.added.notified().await;
        tokio::time::sleep(PAUSE).await;
    }

    /// Writes the lines that wait, and returns how many are lost. A namespace may have no folder.
    pub(crate) fn flush(&self, folder_of: impl Fn(&str) -> Option<PathBuf>) -> u64 {
        let mut lost = 0;
        for (namespace, records) in self.take() {
            let Some(folder) = folder_of(&namespace) else { continue };
            if let Err(error) = append(&folder, &records) {
                tasks::retrying!("cannot write the access log", error, PAUSE);
                lost += records.split_inclusive(|byte| *byte == b'\n').count() as u64;
            }
        }
        lost
    }

    pub(crate) fn take(&self) -> BTreeMap<String, Vec<u8>> {
        std::mem::take(&mut *self.waiting.lock()).by_namespace
    }
}

pub(crate) fn append(dir: &Path, records: &[u8]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    BoundedFile::with_backups(&dir.join("0.log"), FILE_BYTES, OLD_FILES)?.write_all(records)
}
