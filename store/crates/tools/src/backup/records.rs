//! The backup's replicated state: its settings, the cluster's timeline, and how far that goes.
//!
//! Each record is JSON in the attributes of a member that does not exist. Attributes take no
//! revision, count in no hash, and are listed only for Raft's members, so clients do not see the
//! records. Releases that know nothing of them store them and send them on in snapshots. Every
//! restore drops all attributes, so a restored cluster has neither settings nor a timeline.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store_config::BackupFlags;
use store_engine::command::{Command, Member, MemberId};
use store_engine::engine::Reader;

use super::claim::Superseded;

/// A member whose folder is not shared finds the claim of its own last leadership there.
const TOKENS_MAX: usize = 32;

pub(super) trait Record: Serialize + DeserializeOwned {
    const ID: MemberId;

    /// The record as this member has applied it.
    fn read(reader: &Reader) -> Option<Self> {
        let view = reader.view();
        view.members().iter().find_map(Self::decode)
    }

    fn decode(attributes: &Member) -> Option<Self> {
        if attributes.id != Self::ID {
            return None;
        }
        serde_json::from_str(attributes.client_urls.first()?).ok()
    }

    /// The command that replaces the record.
    fn command(&self) -> Command {
        let json = serde_json::to_string(self).expect("a record is valid JSON");
        Command::MemberAttributes(Member {
            id: Self::ID,
            name: String::new(),
            client_urls: vec![json],
        })
    }
}

/// The id of the record that a command replaces.
pub(super) fn written_by(command: &Command) -> Option<MemberId> {
    let Command::MemberAttributes(Member { id, .. }) = command else { return None };
    [Settings::ID, Tenure::ID, Report::ID, Witness::ID].contains(id).then_some(*id)
}

/// The settings of the member that has last started with `--backup-url`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    /// `None` while the backup is off.
    pub(super) flags: Option<BackupFlags>,
    /// How often the backup was turned off. The passphrase may change only with this number.
    pub(super) generation: u64,
}

impl Record for Settings {
    const ID: MemberId = MemberId(u64::MAX);
}

/// The cluster's timeline, and the proof that claims on it are the cluster's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tenure {
    pub(super) timeline: String,
    /// Newest first. A leader commits its token here before it writes it into a claim.
    pub(super) tokens: Vec<Token>,
    /// The [`Settings::generation`] of the last claim; `None` if an embedder keeps the settings.
    pub(super) generation: Option<u64>,
    pub(super) supersedes: Superseded,
}

impl Record for Tenure {
    const ID: MemberId = MemberId(u64::MAX - 1);
}

impl Tenure {
    /// Adds a token. The token of the claim that it is to succeed stays, however many attempts fail.
    pub(super) fn add(&mut self, token: Token, predecessor: Option<u64>) {
        self.tokens.retain(|known| known.id != token.id);
        self.tokens.sort_by_key(|known| Some(known.id) != predecessor);
        self.tokens.insert(0, token);
        self.tokens.truncate(TOKENS_MAX);
    }
}

/// Identifies one writer: one process during one leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token {
    /// Random.
    pub(super) id: u64,
    /// A log index at which that writer was at work in this cluster.
    pub(super) entry: u64,
}

/// What the leader has last said about its backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The last log entry that can be restored.
    pub(super) saved: u64,
    /// The URL of the timeline that holds it.
    pub(super) url: Option<String>,
    pub(super) error: Option<String>,
    /// Set if the leader holds the claim.
    pub(super) writer: Option<Token>,
    /// Set while the backup lags: when the first change after `saved` was made, in microseconds.
    pub(super) unsaved_since: Option<i64>,
}

impl Record for Report {
    const ID: MemberId = MemberId(u64::MAX - 2);
}

/// A *witness* is a process that has seen a writer at work in its cluster, which is therefore no
/// clone. A member that has started asks whether there is one, and every witness answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Witness {
    Wanted,
    Present,
}

impl Record for Witness {
    const ID: MemberId = MemberId(u64::MAX - 3);
}
