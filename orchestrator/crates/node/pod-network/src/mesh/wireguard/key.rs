//! The file with a node's private key, so that its peers still know the node after a reboot without
//! a master. No backup contains it. All calls block.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hex::FromHex;
use serde::{Deserialize, Serialize};

use object_model::IpRange;

use super::device::PrivateKey;

const FILE: &str = "wireguard-key.json";

/// It has no version, since a release that cannot read it only makes a new key.
#[derive(Serialize, Deserialize)]
struct Record {
    /// Differs in a copy of the folder, and for another node in the same one. Two nodes with one
    /// key would cut each other off.
    owner: String,
    /// In hexadecimal.
    key: String,
}

/// The key of the node with one folder and pod range.
#[derive(Debug, Clone)]
pub(super) struct KeyFile {
    folder: PathBuf,
    pods: IpRange,
}

impl KeyFile {
    pub(super) fn new(folder: &Path, pods: IpRange) -> Self {
        Self { folder: folder.to_owned(), pods }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.folder.join(FILE)
    }

    /// `None` also for a damaged file: a new key costs only its announcement.
    pub(super) fn read(&self) -> io::Result<Option<PrivateKey>> {
        let text = match std::fs::read(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        match serde_json::from_slice::<Record>(&text) {
            Ok(record) if record.owner == self.owner()? => Ok(FromHex::from_hex(record.key).ok()),
            _ => Ok(None),
        }
    }

    pub(super) fn write(&self, key: PrivateKey) -> io::Result<()> {
        if self.read()? == Some(key) {
            return Ok(());
        }
        let record = Record { owner: self.owner()?, key: hex::encode(key) };
        base::file::write_atomic(&self.path(), &serde_json::to_vec(&record)?, 0o600)
    }

    fn owner(&self) -> io::Result<String> {
        Ok(format!("{} {}", self.pods, base::file::identity(&self.folder)?))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_key_is_private_and_serves_neither_a_copy_nor_another_node() {
        let folders = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
        let file = |nth: usize, pods: &str| {
            KeyFile::new(folders[nth].path(), pods.parse().expect("a range"))
        };
        let read = |file: &KeyFile| file.read().expect("readable");

        let own = file(0, "10.0.1.0/24");
        assert_eq!(read(&own), None);
        own.write([7; 32]).expect("written");
        assert_eq!(read(&own), Some([7; 32]));
        assert_eq!(own.path().metadata().expect("a file").permissions().mode() & 0o777, 0o600);

        let copy = file(1, "10.0.1.0/24");
        std::fs::copy(own.path(), copy.path()).expect("copied");
        assert_eq!(read(&copy), None);
        assert_eq!(read(&file(0, "10.0.2.0/24")), None);

        std::fs::write(own.path(), "{").expect("written");
        assert_eq!(read(&own), None);
    }

    #[test]
    fn a_stored_file_is_still_read() {
        const STORED: &str = r#"{"owner":"10.0.1.0/24 IDENTITY",
            "key":"0707070707070707070707070707070707070707070707070707070707070707"}"#;
        let folder = tempfile::tempdir().expect("a folder");
        let identity = base::file::identity(folder.path()).expect("an identity");
        let text = STORED.replace("IDENTITY", &identity);
        std::fs::write(folder.path().join("wireguard-key.json"), text).expect("written");

        let file = KeyFile::new(folder.path(), "10.0.1.0/24".parse().expect("a range"));
        assert_eq!(file.read().expect("readable"), Some([7; 32]));
    }
}
