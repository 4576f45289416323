//! Restores the files of settings, which live outside the data directory.
//!
//! A file that sets something stays: the snapshot's goes beside it, under a name that nothing
//! reads. A file of comments alone, as the package installs one, is moved aside instead. The
//! configuration file and its drop-ins count as one, so that two machines' settings are not mixed.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use backup_state::folder::Included;
use flags::snapshots::{Settings, SnapshotFlags};
use host::{absolute, swap};

use crate::backup::contents;

/// The keys of the configuration that hold for one machine only.
const OF_ONE_MACHINE: [&str; 7] =
    ["data-dir", "node-name", "node-ip", "api-address", "join", "token", "token-file"];

/// A file from the snapshot that this machine lacks, or has with other content.
pub(crate) struct Setting {
    text: Vec<u8>,
    mode: u32,
    /// The file's path on this machine.
    path: PathBuf,
    /// Whether this machine's file stays, and the snapshot's is written beside it.
    goes_beside: bool,
}

/// Reads the settings of the snapshot in `unpacked`.
pub(crate) fn read(unpacked: &Path, settings: &Settings) -> anyhow::Result<Vec<Setting>> {
    let mut all = read_group(unpacked, &contents::configuration(settings))?;
    all.extend(read_group(unpacked, &[contents::registries(settings)])?);
    Ok(all)
}

/// Reads the files of `group` that differ from this machine's. All go beside theirs, or none does.
fn read_group(unpacked: &Path, group: &[Included]) -> anyhow::Result<Vec<Setting>> {
    // `--config /dev/null` asks for no settings.
    if group.iter().any(|(_, place)| place.exists() && !place.is_file() && !place.is_dir()) {
        return Ok(Vec::new());
    }

    let mut files = Vec::new();
    for (name, place) in group {
        contents::collect(absolute(place)?, unpacked.join(name), &mut files)?;
    }

    let mut changed = Vec::new();
    for (path, source) in files {
        let text = fs::read(&source)?;
        let mode = fs::metadata(&source)?.permissions().mode();
        if !fs::read(&path).is_ok_and(|here| here == text) {
            changed.push(Setting { text, mode, path, goes_beside: false });
        }
    }

    let goes_beside = changed.iter().any(|setting| is_in_use(&setting.path));
    Ok(changed.into_iter().map(|setting| Setting { goes_beside, ..setting }).collect())
}

/// Whether something is at `path`, other than a file of comments and blank lines.
fn is_in_use(path: &Path) -> bool {
    let is_comment = |line: &str| line.is_empty() || line.starts_with('#');
    let sets_nothing = |bytes: Vec<u8>| {
        base::text::decode_lossy(&bytes).split(['\r', '\n']).map(str::trim).all(is_comment)
    };
    let found = path.symlink_metadata();
    found.is_ok_and(|found| !(found.is_file() && fs::read(path).is_ok_and(sets_nothing)))
}

/// Makes a comment of each line whose key and value are void.
fn commented_out(text: &str, is_void: &dyn Fn(&str, &str) -> bool) -> String {
    fn bare(word: &str) -> &str {
        word.split(" #").next().unwrap_or(word).trim_end().trim_matches(['"', '\''])
    }
    let line = |line: &str| match line.split_once(':') {
        Some((key, value)) if is_void(bare(key), bare(value.trim_start())) => {
            format!("# Of the machine that was lost: {line}")
        }
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect()
}

impl Setting {
    /// The file for a machine that starts with it before anybody could edit it; `None` if that is
    /// in place already.
    pub(crate) fn for_another_machine(self, flags: &SnapshotFlags) -> Option<Self> {
        self.without(&|key, value| OF_ONE_MACHINE.contains(&key) || flags.supersedes(key, value))
    }

    /// The file as it was saved, unless the restore has `--backup-url`, which it must not undo.
    pub(crate) fn for_this_machine(self, flags: &SnapshotFlags) -> Option<Self> {
        if !flags.places.has_backup_url() {
            return Some(self);
        }
        self.without(&|key, value| flags.supersedes(key, value))
    }

    fn without(mut self, is_void: &dyn Fn(&str, &str) -> bool) -> Option<Self> {
        self.text = commented_out(&base::text::decode_lossy(&self.text), is_void).into_bytes();
        let is_in_place = fs::read(&self.path).is_ok_and(|here| here == self.text);
        if is_in_place { None } else { Some(self) }
    }

    /// Writes the file, into the data directory if its place is not writable. Returns what it did.
    pub(crate) fn place(&self, data_dir: &Path) -> String {
        let write = |path: &Path| {
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            if path.exists() {
                fs::copy(path, swap::unused_name(&path.with_added_extension("before-restore")))?;
            }
            base::file::write_atomic(path, &self.text, self.mode & 0o770)
        };

        let shown = self.path.display();
        let beside = swap::unused_name(&self.path.with_added_extension("restored"));
        let (target, note) = if self.goes_beside {
            let note = format!("the snapshot's {shown} is {}.", beside.display());
            (&beside, format!("This machine's settings differ and stay; {note}"))
        } else {
            (&self.path, format!("Restored {shown}; check that its addresses and paths fit here."))
        };
        let Err(error) = write(target) else { return note };

        let instead = data_dir.join(beside.file_name().unwrap_or_default());
        let place = write(&instead)
            .map_or_else(|_| "the snapshot".to_owned(), |()| instead.display().to_string());
        format!("warning: cannot restore {shown} ({error}); take it from {place}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_machine_takes_all_settings_but_those_of_one_machine() {
        let text = "node-ip: 192.0.2.1\r\nnode-label: [a=b]\njoin : https://a\n";
        let expected = "# Of the machine that was lost: node-ip: 192.0.2.1\r\nnode-label: [a=b]\n\
                        # Of the machine that was lost: join : https://a\n";
        assert_eq!(commented_out(text, &|key, _| OF_ONE_MACHINE.contains(&key)), expected);
    }
}
