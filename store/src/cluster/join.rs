//! Determines the member id and cluster id on a member's first start.
//!
//! The initial members of a new cluster derive their ids from `--initial-cluster`. A member that
//! joins later is already in the member list, with an id that the cluster chose, and fetches it
//! from its peers. An initial member queries its peers too, to detect that it has run before and
//! lost its data. It has then forgotten its votes and acknowledged writes, so it must be removed
//! and added again.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use store_config::{ClusterMap, MemberConfig, ResolvedUrls, Url, no_duplicates};
use store_server::ids::Ids;
use store_server::rpc::{ClusterInfo, Dialer, MemberInfo};

/// How long a joining member waits for each peer, as in etcd.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a joining member asks its peers again.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

/// How long an initial member waits for each peer, which may not be up yet.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(1);

/// Refuses to go on if etcd runs at one of these peer URLs.
async fn refuse_etcd(dialer: &Dialer, urls: &[Url]) -> Result<(), String> {
    let found = join_all(urls.iter().map(|url| dialer.is_etcd(url, BOOTSTRAP_TIMEOUT))).await;
    let Some((url, _)) = urls.iter().zip(found).find(|(_, is_etcd)| *is_etcd) else {
        return Ok(());
    };
    Err(format!(
        "etcd runs at {url}, and etcd and this store cannot be in one cluster: stop all members of \
         etcd's, then start the store on each one's data"
    ))
}

/// The peer URLs of the other members of the initial cluster.
pub(crate) fn other_urls(member: &MemberConfig) -> Vec<Url> {
    let others = member.initial_cluster.iter().filter(|(name, _)| **name != member.name);
    others.flat_map(|(_, urls)| urls.clone()).collect()
}

/// Returns this member's ids, or why it cannot start. `derived` are its ids as an initial member.
pub(crate) async fn identify(
    member: &MemberConfig,
    dialer: &Dialer,
    derived: Ids,
) -> Result<Ids, String> {
    let others = other_urls(member);
    let requests = async {
        match member.existing {
            true => join(member, dialer).await,
            false => bootstrap_new(member, dialer, &others, derived).await,
        }
    };
    let (unmixed, ids) = tokio::join!(refuse_etcd(dialer, &others), requests);
    unmixed.and(ids)
}

async fn bootstrap_new(
    member: &MemberConfig,
    dialer: &Dialer,
    others: &[Url],
    derived: Ids,
) -> Result<Ids, String> {
    let member = member.clone();
    resolving(move || member.check_new_cluster().map_err(|error| error.to_string())).await?;
    let responses =
        join_all(others.iter().map(|url| dialer.members_at(url, BOOTSTRAP_TIMEOUT))).await;
    match responses.iter().flatten().any(|info| is_bootstrapped(info, derived)) {
        true => Err(already_bootstrapped(derived)),
        false => Ok(derived),
    }
}

/// Asks the peers until enough of them agree on this member's ids, or none of them knows it.
async fn join(member: &MemberConfig, dialer: &Dialer) -> Result<Ids, String> {
    no_duplicates(&member.initial_cluster).map_err(|error| error.to_string())?;
    loop {
        if let Some(ids) = ask_peers(member, dialer).await? {
            return Ok(ids);
        }
        tracing::warn!("waiting until half of the voting members confirm this member's id");
        tokio::time::sleep(CONFIRM_INTERVAL).await;
    }
}

/// Asks each peer once. `None` means that some know this member, but too few.
///
/// A lagging peer may not know this member yet, so all peers are tried before the start is refused.
async fn ask_peers(member: &MemberConfig, dialer: &Dialer) -> Result<Option<Ids>, String> {
    let mut responses = FuturesUnordered::new();
    for (peer, (name, urls)) in member.initial_cluster.iter().enumerate() {
        if *name == member.name {
            continue;
        }
        for url in urls {
            responses.push(async move { (peer, name, dialer.members_at(url, JOIN_TIMEOUT).await) });
        }
    }

    let mut answers = BTreeMap::new();
    let mut is_listed = false;
    let mut unreachable = None;
    let mut mismatch = None;
    while let Some((peer, name, response)) = responses.next().await {
        let Ok(info) = response.map_err(|reason| unreachable = Some(reason)) else { continue };
        let list = info.clone();
        let member = member.clone();
        let name = name.clone();
        let (found, is_from_learner) = resolving(move || {
            let given = &member.initial_cluster;
            (find(&list, given, &member.name), is_learner(&list, given, &name))
        })
        .await;

        match found {
            Ok(ids) if is_bootstrapped(&info, ids) => mismatch = Some(already_bootstrapped(ids)),
            // A learner is in no quorum, so it may have missed any change.
            Ok(_) if is_from_learner => is_listed = true,
            Ok(ids) => {
                is_listed = true;
                answers.insert(peer, ids);
                if is_confirmed(&info, ids, &answers) {
                    return Ok(Some(ids));
                }
            }
            Err(reason) => mismatch = Some(reason),
        }
    }
    if is_listed {
        return Ok(None);
    }

    Err(match (mismatch, unreachable) {
        (Some(reason), _) => reason,
        (None, Some(reason)) => format!(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the \
             given URLs: {reason}"
        ),
        (None, None) => "discovery has found no other member".to_owned(),
    })
}

/// Whether enough voters have answered with these ids: half as many as have started.
///
/// A peer that is cut off may still list a removed member under the same URL. A member that took that
/// id would refuse all calls of its cluster.
fn is_confirmed(info: &ClusterInfo, ids: Ids, answers: &BTreeMap<usize, Ids>) -> bool {
    let voters = info.members.iter().filter(|member| !member.is_learner && !member.name.is_empty());
    2 * answers.values().filter(|answer| **answer == ids).count() >= voters.count()
}

/// Whether the member with this name in `--initial-cluster` is a learner.
fn is_learner(info: &ClusterInfo, given: &ClusterMap, name: &str) -> bool {
    let Ok(ids) = find(info, given, name) else { return false };
    info.members.iter().any(|member| member.id == ids.member && member.is_learner)
}

/// Off the runtime: names may have to be resolved.
async fn resolving<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("comparing URLs does not panic")
}

fn already_bootstrapped(ids: Ids) -> String {
    format!(
        "member {:x} has already been bootstrapped: its data are lost, and with them its \
         Raft votes and the log entries that it has acknowledged. {}",
        ids.member.0,
        store_engine::remedy::remedies().fetch_data
    )
}

/// Whether the member with these ids has started before.
fn is_bootstrapped(info: &ClusterInfo, derived: Ids) -> bool {
    info.cluster == derived.cluster
        && info.members.iter().any(|member| member.id == derived.member && !member.name.is_empty())
}

/// Finds this member's ids in a cluster's member list, which must match `--initial-cluster`.
fn find(info: &ClusterInfo, given: &ClusterMap, name: &str) -> Result<Ids, String> {
    let urls =
        info.members.iter().map(|MemberInfo { urls, .. }| urls.join(",")).collect::<Vec<_>>();
    let wrong = |why: &str| format!("error validating peerURLs {}: {why}", urls.join(" "));
    if info.members.len() != given.len() {
        return Err(wrong("member count is unequal"));
    }
    let mut own = None;
    for (member, text) in info.members.iter().zip(&urls) {
        let urls = Url::parse_list(text)?;
        let found = given.iter().find(|(_, given)| **given == urls);
        let found = found.or_else(|| given.iter().find(|(_, given)| resolve_alike(given, &urls)));
        let Some((found, _)) = found else {
            let id = member.id.0;
            return Err(wrong(&format!(
                "PeerURLs: no match found for existing member ({id:x}, {text})"
            )));
        };
        if found == name {
            own = Some(Ids { cluster: info.cluster, member: member.id });
        }
    }
    own.ok_or_else(|| {
        format!("couldn't find local name {name:?} in the initial cluster configuration")
    })
}

fn resolve_alike(urls: &[Url], others: &[Url]) -> bool {
    let resolved = ResolvedUrls::of(urls.iter().chain(others));
    urls.len() == others.len()
        && urls.iter().all(|url| others.iter().any(|other| resolved.are_same(url, other)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use store_config::urls::parse_cluster;
    use store_engine::command::MemberId;

    fn two() -> ClusterInfo {
        let members = [(1, "http://127.0.0.1:1", "a"), (2, "http://127.0.0.1:2", "")];
        let members = members.map(|(id, url, name)| MemberInfo {
            id: MemberId(id),
            urls: vec![url.to_owned()],
            name: name.to_owned(),
            is_learner: false,
        });
        ClusterInfo { cluster: 9, members: members.into() }
    }

    #[test]
    fn who_joins_is_found_by_its_urls() {
        let among = |list| find(&two(), &parse_cluster(list).expect("URLs"), "b");
        let found = among("a=http://127.0.0.1:1,b=http://localhost:2");
        assert_eq!(found, Ok(Ids { cluster: 9, member: MemberId(2) }));
        for (list, part) in [
            ("b=http://127.0.0.1:2", "member count is unequal"),
            ("a=http://127.0.0.1:1,b=http://127.0.0.1:3", "no match found"),
            ("a=http://127.0.0.1:3,b=http://127.0.0.1:2", "no match found"),
            ("a=http://127.0.0.1:1,c=http://127.0.0.1:2", "couldn't find local name"),
        ] {
            let reason = among(list).expect_err(list);
            assert!(reason.contains(part), "{reason}");
        }
    }

    #[test]
    fn one_peer_of_four_does_not_decide_the_id() {
        let [removed, added] = [2, 3].map(|id| Ids { cluster: 9, member: MemberId(id) });
        let answers = BTreeMap::from([(0, removed), (1, added), (2, added)]);
        assert!(is_confirmed(&two(), removed, &answers), "there is no other peer to ask");

        let mut five = two();
        five.members.extend((0..3).map(|_| two().members.remove(0)));
        assert!(!is_confirmed(&five, removed, &answers));
        assert!(is_confirmed(&five, added, &answers));
    }

    #[test]
    fn a_founder_without_its_data_is_none() {
        let ids = |cluster, member| Ids { cluster, member: MemberId(member) };
        assert!(is_bootstrapped(&two(), ids(9, 1)));
        assert!(!is_bootstrapped(&two(), ids(9, 2)), "it has not started yet");
        assert!(!is_bootstrapped(&two(), ids(8, 1)), "another cluster");
    }
}
