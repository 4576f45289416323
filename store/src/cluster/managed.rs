//! Membership that follows a file (`--desired-members-file`), for supervisors that start every
//! member with the same flags and run no `member add` or `member remove`.
//!
//! A process without data asks the other listed members. If one of them is in a cluster, the process
//! joins that ([`super::replace`]). Silence proves nothing, so a cluster is founded only when all
//! others answer that they have no data either, and only by the first name in the list. Every id is
//! random: an empty member never votes under an old one, and two clusters never share one.
//!
//! The leader removes voters that are neither listed nor reachable. Its copy of the file may be
//! out of date, so it never removes a member that answers.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store_config::{ClusterMap, MemberConfig, Url, no_duplicates, urls};
use store_engine::limits::CONFIG_FILE_BYTES_MAX;
use store_raft::{MemberChange, PeerAddress};
use store_server::ids;
use store_server::rpc::{Dialer, Member};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// An unlisted member is removed after this many failed probes in a row, an election timeout apart.
const MISSED_PROBES_MAX: u32 = 5;

/// An outdated list of fewer members would let one or two lost disks found a second cluster.
const LISTED_MIN: usize = 3;

/// Reads the file, which must list this member.
pub(crate) async fn read(path: &Path, member: &MemberConfig) -> Result<ClusterMap, String> {
    let file = path.to_owned();
    let text = tokio::task::spawn_blocking(move || {
        std::io::read_to_string(std::fs::File::open(file)?.take(CONFIG_FILE_BYTES_MAX as u64))
    });
    let text = text.await.unwrap_or_else(|error| Err(error.into()));
    let listed = text.map_err(|error| error.to_string()).and_then(|text| parse(&text, member));
    listed.map_err(|reason| format!("--desired-members-file {}: {reason}", path.display()))
}

fn parse(text: &str, member: &MemberConfig) -> Result<ClusterMap, String> {
    // The first lines of a half-written file would pass for a smaller cluster.
    let lines = text.trim_end().strip_suffix("\nend").ok_or("its last line must be `end`")?;
    let listed = urls::parse_cluster(&lines.replace(char::is_whitespace, ","))?;

    if listed.len() < LISTED_MIN {
        return Err(format!("it must list at least {LISTED_MIN} members"));
    }
    no_duplicates(&listed).map_err(|error| error.to_string())?;
    if listed.get(&member.name) != Some(&member.advertise_peer_urls) {
        return Err(format!("it lacks {} with its --initial-advertise-peer-urls", member.name));
    }
    Ok(listed)
}

/// The answer of a process without data. It is a hash of the name and the list, so that an answer
/// counts neither from another process at a reused address nor from one with a different list.
pub(crate) fn ticket(name: &str, listed: &ClusterMap) -> u64 {
    ids::member_id(&[name], &urls::cluster_text(listed)).0
}

/// What a process without data does next.
pub(crate) enum Step {
    Join,
    Found,
    /// It asks again, for this reason.
    Wait(String),
}

/// Asks the other listed members once.
pub(crate) async fn survey(own_name: &str, listed: &ClusterMap, dialer: &Dialer) -> Step {
    let mut requests = Vec::new();
    for (name, urls) in listed {
        if name != own_name {
            requests.push(is_in_cluster(dialer, urls, ticket(name, listed)));
        }
    }
    let answers = join_all(requests).await;

    if answers.contains(&Ok(true)) {
        return Step::Join;
    }
    if let Some(reason) = answers.into_iter().find_map(Result::err) {
        return Step::Wait(reason);
    }
    match listed.keys().next() {
        Some(first) if first != own_name => Step::Wait(format!("{first} founds the cluster")),
        _ => Step::Found,
    }
}

/// `false` only if the process at these URLs says that it has no data.
async fn is_in_cluster(dialer: &Dialer, urls: &[Url], ticket: u64) -> Result<bool, String> {
    let mut last_error = String::new();
    for url in urls {
        match dialer.waiting_ticket(url, CALL_TIMEOUT).await {
            Some(shown) if shown == ticket => return Ok(false),
            Some(_) => last_error = format!("{url} has another name or another list of members"),
            None => match dialer.members_at(url, CALL_TIMEOUT).await {
                Ok(_) => return Ok(true),
                Err(reason) => last_error = reason,
            },
        }
    }
    Err(last_error)
}

/// Until this member is ready, asks the listed members whether it was removed. A member normally
/// learns that from the peers in its log, but the log of a joiner may name none yet.
pub(crate) async fn ask_if_removed(member: Arc<Member>, path: PathBuf, dialer: Dialer) {
    loop {
        tokio::time::sleep(member.election_timeout).await;
        if member.ready.is_cancelled() {
            return;
        }
        let Ok(listed) = read(&path, &member.config).await else { continue };

        let urls: Vec<Url> = listed.into_values().flatten().collect();
        for url in &urls {
            let Ok(info) = dialer.members_at(url, CALL_TIMEOUT).await else { continue };
            let is_member = info.members.iter().any(|other| other.id == member.ids.member);
            if is_member || info.cluster != member.ids.cluster {
                continue;
            }
            // That peer may only lag. The proof is a refused probe, which `peers` records.
            for other in info.members {
                let peer = PeerAddress { id: other.id.0, urls: other.urls };
                drop(member.peers.probe(&peer).await);
            }
        }
    }
}

/// While this member leads, removes the voters that have left the file and stopped.
pub(crate) async fn remove_unlisted(member: Arc<Member>, path: PathBuf) {
    let mut missed_probes = BTreeMap::<u64, u32>::new();
    loop {
        tokio::time::sleep(member.election_timeout).await;
        let missed_before = std::mem::take(&mut missed_probes);
        if !member.raft.status().is_leader {
            continue;
        }
        let listed = match read(&path, &member.config).await {
            Ok(listed) => listed,
            Err(reason) => {
                tracing::warn!(reason, "cannot read the desired members; none is removed");
                continue;
            }
        };

        for peer in unlisted(&member, &listed) {
            if member.peers.probe(&peer).await.is_ok() {
                continue;
            }
            let missed = missed_before.get(&peer.id).map_or(1, |count| count.saturating_add(1));
            missed_probes.insert(peer.id, missed);
            if missed >= MISSED_PROBES_MAX {
                remove(&member, peer.id).await;
            }
        }
    }
}

/// The members that the list has neither by name nor by URL. Learners are the operator's.
fn unlisted(member: &Member, listed: &ClusterMap) -> Vec<PeerAddress> {
    let urls: Vec<String> = listed.values().flatten().map(Url::to_string).collect();
    let unlisted = member.members().into_iter().filter(|other| {
        let has_url = other.peer_ur_ls.iter().any(|url| urls.contains(url));
        !(has_url || other.is_learner || listed.contains_key(&other.name))
    });
    unlisted.map(|other| member.raft.peer_address(other.id)).collect()
}

async fn remove(leader: &Member, id: u64) {
    let member = format!("{id:x}");
    match leader.change_members_locally(MemberChange::Remove(id)).await {
        Ok(Ok(_)) => tracing::info!(member, "removed a member that is no longer desired"),
        Ok(Err(error)) => tracing::warn!(member, %error, "cannot remove an undesired member"),
        Err(error) => tracing::warn!(member, %error, "cannot remove an undesired member"),
    }
}
