//! A container's termination message: from its message file, or from the end of its log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use pod_logs::archive::LogFolder;
use shim::ContainerState;

use super::ManagedPod;
use pod_logs::reader::entries;

/// A longer message is cut to its last so many bytes.
const MESSAGE_BYTES: u64 = 4096;
/// Limits of the log tail that replaces a missing message.
const LOG_TAIL_BYTES: usize = 2048;
const LOG_TAIL_LINES: usize = 80;
/// How much of the log is read for that: each line has a timestamp prefix.
const LOG_READ_BYTES: u64 = 64 << 10;

/// The container's termination message, or the end of its log where that is asked for.
pub(super) fn termination_message(
    pod: &ManagedPod,
    id: &str,
    ended: &ContainerState,
    code: i32,
) -> String {
    let file = pod_volumes::message_file(pod.dir(), id);
    let text = File::open(file).and_then(|file| tail(file, MESSAGE_BYTES)).unwrap_or_default();

    let policy = pod
        .container(&ended.name)
        .and_then(|container| container.termination_message_policy.as_deref());
    if text.is_empty() && policy == Some("FallbackToLogsOnError") && code != 0 {
        return log_tail(&pod.log_file(&ended.name, ended.attempt));
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// The last `max` bytes of a file. The container controls the file's size, so it is never read
/// whole.
fn tail(mut file: File, max: u64) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(max)))?;
    let mut bytes = Vec::new();
    file.take(max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The end of a log, as plain text.
fn log_tail(path: &Path) -> String {
    let file = LogFolder::of(path).and_then(|folder| folder.open(path)).ok().flatten();
    let bytes = file.and_then(|file| tail(file, LOG_READ_BYTES).ok()).unwrap_or_default();

    let mut text = String::new();
    for line in bytes.split(|byte| *byte == b'\n') {
        if let Some(entry) = entries::entry(line) {
            text.push_str(&String::from_utf8_lossy(entry.text));
            if entry.full {
                text.push('\n');
            }
        }
    }

    let before = text.rmatch_indices('\n').nth(LOG_TAIL_LINES).map_or(0, |(at, _)| at + 1);
    let mut from = text.len().saturating_sub(LOG_TAIL_BYTES).max(before);
    while !text.is_char_boundary(from) {
        from += 1;
    }
    text.split_off(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_long_file_is_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("message");
        std::fs::write(&path, "one two").expect("is written");
        for (max, end) in [(3, "two"), (7, "one two"), (100, "one two")] {
            let file = File::open(&path).expect("opens");
            assert_eq!(tail(file, max).expect("is read"), end.as_bytes(), "{max}");
        }
    }

    #[test]
    fn the_end_of_a_log_has_few_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(dir.path().join("pod/c")).expect("is made");
        let path = dir.path().join("pod/c/0.log");
        let line = |nth: usize| format!("2026-01-01T00:00:00Z stdout F {nth}\n");
        std::fs::write(&path, (0..5_000).map(line).collect::<String>()).expect("is written");
        let text = log_tail(&path);
        assert_eq!(text.lines().count(), LOG_TAIL_LINES);
        assert!(text.starts_with("4920\n") && text.ends_with("\n4999\n"), "{text}");
        std::fs::write(&path, line(1) + "2026-01-01T00:00:00Z stdout P DONE\n")
            .expect("is written");
        assert_eq!(log_tail(&path), "1\nDONE", "the last line had no end");
    }
}
