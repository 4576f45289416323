//! What a machine remembers of its member before the store is open: one file in the data directory.
//! A master that has always been alone has none.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use host::data_dir::STORE;
use join::Membership;

const FILE: &str = "member.json";

/// The state of a master's member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberState {
    /// The master is the only member. Without data it founds a new cluster.
    #[default]
    Alone,
    /// The master has no member yet. Whatever an interrupted start has left of a store is of no
    /// use.
    Joining,
    /// The member has started as a learner, and may have been promoted since.
    Learner,
    /// The master is one of several.
    Joined,
    /// The master must not start, for this reason, until `orchestrator node rejoin`.
    Removed(String),
}

/// The file's content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberFile {
    #[serde(rename = "standing")]
    pub state: MemberState,
    /// `HOST:PORT` of the other members' API servers, also of those that are down. After a restore
    /// or a reset, those of the former members, until a master joins.
    pub api_servers: Vec<String>,
}

impl MemberFile {
    /// Reads the file. Without one, the state follows from the rest of the data directory.
    pub fn read(data_dir: &Path) -> anyhow::Result<Self> {
        let path = data_dir.join(FILE);
        let unreadable = || format!("cannot read {}", path.display());
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            text => {
                let text = text.with_context(unreadable)?;
                return serde_json::from_slice(&text).with_context(unreadable);
            }
        }

        let has_joined = Membership::read(data_dir)?.is_some_and(|own| own.joined_at.is_some());
        let is_new = has_joined && !has_data(data_dir);
        let state = if is_new { MemberState::Joining } else { MemberState::Alone };
        Ok(Self { state, api_servers: Vec::new() })
    }

    pub fn write(&self, data_dir: &Path) -> anyhow::Result<()> {
        let path = data_dir.join(FILE);
        let text = serde_json::to_vec_pretty(self)?;
        base::file::write_atomic(&path, &text, 0o600)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

impl MemberState {
    /// Whether the member has never had a vote, as far as it knows.
    pub fn is_joining(&self) -> bool {
        matches!(self, Self::Joining | Self::Learner)
    }

    /// Replaces the state in the file.
    pub fn record(self, data_dir: &Path) -> anyhow::Result<()> {
        let before = MemberFile::read(data_dir)?;
        if before.state == self && data_dir.join(FILE).exists() {
            return Ok(());
        }
        MemberFile { state: self, ..before }.write(data_dir)
    }
}

/// Whether the embedded store has ever started here, and so has an identity. In doubt it has: a
/// member without data joins anew, which removes its store.
pub(crate) fn has_data(data_dir: &Path) -> bool {
    data_dir.join(STORE).join("member/db").try_exists().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_cannot_be_reached_may_have_data() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(!has_data(dir.path()));
        // A link to itself cannot be read even by root.
        std::os::unix::fs::symlink(STORE, dir.path().join(STORE)).expect("is linked");
        assert!(has_data(dir.path()));
    }
}
