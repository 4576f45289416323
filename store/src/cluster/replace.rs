//! Replaces a member whose data were set aside (`store repair --from-peers`) by a new one.
//!
//! The member cannot keep its id: it has forgotten its votes and what it has acknowledged. So it
//! has the leader remove that member and add another with the same peer URLs. Each step follows
//! from the list of members alone, so a start that is interrupted can be repeated.

use std::time::Duration;

use futures_util::future::select_ok;
use store_config::{MemberConfig, Url};
use store_engine::command::MemberId;
use store_raft::{MemberChange, PeerAddress};
use store_server::ids::Ids;
use store_server::rpc::{ClusterInfo, Dialer, MemberInfo, PeerClient};
use tokio::time::Instant;

/// How long the cluster may be without a leader, or refuse.
const DEADLINE: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// Becomes the member `id`. `known` are peer URLs beside those of the initial cluster.
pub(crate) async fn replace(
    member: &MemberConfig,
    dialer: &Dialer,
    mut known: Vec<Url>,
    id: u64,
) -> Result<Ids, String> {
    let listed = member.initial_cluster.get(&member.name).into_iter().flatten();
    let own: Vec<String> = listed.chain(&member.advertise_peer_urls).map(Url::to_string).collect();
    known.extend(super::join::other_urls(member));
    known.retain(|url| !own.contains(&url.to_string()));
    if known.is_empty() {
        return Err("cannot repair from peers: --initial-cluster names no other member".to_owned());
    }
    let urls = member.advertise_peer_urls.iter().map(Url::to_string).collect();
    let mut add = MemberChange::Add { id, urls, learner: false };
    let began = Instant::now();
    let mut last_error = String::new();
    let mut old_id = None;
    while began.elapsed() < DEADLINE {
        tokio::time::sleep(PAUSE).await;
        let requests = known.iter().map(|url| Box::pin(dialer.members_at(url, CALL_TIMEOUT)));
        let response = select_ok(requests.collect::<Vec<_>>()).await;
        let Ok((mut info, _)) = response.map_err(|reason| last_error = reason) else { continue };
        let me = Ids { cluster: info.cluster, member: MemberId(id) };
        let old = find_self(&info.members, &member.name, &own, old_id)?;
        let change = match old.map(|nth| info.members.remove(nth)) {
            Some(found) if found.id == me.member => return Ok(me),
            Some(old) => {
                old_id = Some(old.id);
                add = MemberChange::Add { id, urls: old.urls, learner: old.is_learner };
                MemberChange::Remove(old.id.0)
            }
            None => add.clone(),
        };
        match at_leader(&PeerClient::new(me, CALL_TIMEOUT, dialer.clone()), info, &change).await {
            Ok(()) => tracing::info!(?change, "replacing this member"),
            Err(reason) => last_error = reason,
        }
    }
    Err(format!("cannot repair from peers: {last_error}"))
}

/// The position of this member, by its `own` URLs. They come from flags, which may be older than a
/// `member update`, so the name must not point elsewhere. `old_id` is what an earlier step found.
fn find_self(
    members: &[MemberInfo],
    name: &str,
    own: &[String],
    old_id: Option<MemberId>,
) -> Result<Option<usize>, String> {
    let has_url = |member: &MemberInfo| member.urls.iter().any(|url| own.contains(url));
    let exact = members
        .iter()
        .position(|listed| has_url(listed) && (listed.name == name || listed.name.is_empty()));
    if exact.is_some() || old_id.is_some() {
        return Ok(exact.or_else(|| members.iter().position(|member| Some(member.id) == old_id)));
    }
    match members.iter().find(|member| member.name == name) {
        Some(named) => Err(format!(
            "cannot repair from peers: the cluster knows {name} at {}; give that as \
             --initial-advertise-peer-urls",
            named.urls.join(",")
        )),
        None => Ok(members.iter().position(has_url)),
    }
}

async fn at_leader(
    peers: &PeerClient,
    info: ClusterInfo,
    change: &MemberChange,
) -> Result<(), String> {
    for member in info.members {
        let address = PeerAddress { id: member.id.0, urls: member.urls };
        if let Ok(Some(changed)) = peers.change_members(&address, change, CALL_TIMEOUT).await {
            return changed.map(drop).map_err(|refusal| refusal.to_string());
        }
    }
    Err("the other members have no leader".to_owned())
}
