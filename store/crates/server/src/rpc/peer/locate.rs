//! Finds members that are not at their peer URLs, for a program that embeds the store.
//!
//! Changing a URL needs a quorum, and members that have moved together have none. So a member asks
//! who answers at the URLs that it knows or is given, and *redirects* its calls for a lost member to
//! where that one answers. A redirect is local, in memory, and ends when the membership has new URLs.
//! It cannot mislead Raft: TLS is verified as ever, and every call names its cluster and recipient.
//!
//! The question is the call `Members`. Its metadata tell the caller's URL, and the callee's id and
//! redirects, so members that reach a common one find each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use parking_lot::Mutex;
use proto::peer as pb;
use store_config::Url;
use store_engine::logging;
use store_raft::PeerAddress;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;

use super::FROM;
use crate::rpc::Member;

/// Metadata: a URL at which a member may be. It can be repeated.
const SEEN_AT: &str = "store-member-seen-at";
const HEARD_MAX: usize = 64;

/// Where the other members are, beside what the membership says.
#[derive(Default)]
pub(super) struct Locations {
    redirects: Mutex<BTreeMap<u64, Redirect>>,
    /// URLs that others have named since the last search.
    heard: Mutex<BTreeSet<String>>,
}

#[derive(Clone, PartialEq, Eq)]
struct Redirect {
    from: Vec<String>,
    to: Url,
}

impl Locations {
    /// The URL of an attempt to connect. Every second one is left to the membership's URLs, to which
    /// the peer may return.
    pub(super) fn redirect(&self, peer: &PeerAddress, attempt: usize) -> Option<Url> {
        let mut redirects = self.redirects.lock();
        redirects.retain(|id, redirect| *id != peer.id || redirect.from == peer.urls);
        if !attempt.is_multiple_of(2) {
            return None;
        }
        Some(redirects.get(&peer.id)?.to.clone())
    }

    /// Records where a peer answers, and returns whether that is news.
    fn found(&self, peer: &PeerAddress, url: &Url) -> bool {
        let mut redirects = self.redirects.lock();
        if peer.urls.iter().any(|listed| listed == url.as_str()) {
            return redirects.remove(&peer.id).is_some();
        }
        let redirect = Redirect { from: peer.urls.clone(), to: url.clone() };
        redirects.insert(peer.id, redirect.clone()) != Some(redirect)
    }

    fn targets(&self) -> Vec<String> {
        self.redirects.lock().values().map(|redirect| redirect.to.to_string()).collect()
    }

    fn remember(&self, urls: impl Iterator<Item = String>) {
        let mut heard = self.heard.lock();
        let room = HEARD_MAX - heard.len();
        heard.extend(urls.take(room));
    }
}

impl Member {
    /// One round of the search for the members that calls do not reach, at `candidates` and at all
    /// URLs known.
    pub async fn locate_peers(&self, own_url: &str, candidates: Vec<String>) {
        let locations = self.peers.locations();
        let mut lost = self.others();
        lost.retain(|peer| !self.peers.stats(peer).active.load(Relaxed));
        if lost.is_empty() {
            return;
        }
        // The first URL at which a member answers counts, so a copy never displaces the original.
        let listed = self.members().into_iter().flat_map(|member| member.peer_ur_ls);
        let heard = std::mem::take(&mut *locations.heard.lock());
        let mut seen = BTreeSet::from([own_url.to_owned()]);
        let mut urls = Vec::new();
        for url in listed.chain(locations.targets()).chain(candidates).chain(heard) {
            urls.extend(Url::parse(&url).ok().filter(|parsed| parsed.tls() && seen.insert(url)));
        }
        let ids = join_all(urls.iter().map(|url| self.identify(url, own_url))).await;
        for peer in &lost {
            if let Some(nth) = ids.iter().position(|id| *id == Some(peer.id))
                && locations.found(peer, &urls[nth])
            {
                let member = format!("{:x}", peer.id);
                logging::info!(member, url = urls[nth].as_str(), "found another member");
                self.peers.reconnect(peer);
            }
        }
    }

    /// The member of this cluster that answers at `url`. An earlier release does not tell.
    async fn identify(&self, url: &Url, own_url: &str) -> Option<u64> {
        let time_limit = 2 * self.election_timeout;
        let mut client = self.peers.dialer().client(url, time_limit, (self.ids, 0), Arc::default());
        let mut request = tonic::Request::new(pb::MembersRequest {});
        request.metadata_mut().insert(SEEN_AT, own_url.parse().ok()?);
        let response = timeout(time_limit, client.members(request)).await.ok()?.ok()?;
        let (metadata, response, _) = response.into_parts();
        // Clusters that grew from copies of one member share its id and the cluster's.
        let knows_caller = response.members.iter().any(|member| member.id == self.ids.member.0);
        if response.cluster != self.ids.cluster || !knows_caller {
            return None;
        }
        let listed = response.members.into_iter().flat_map(|member| member.peer_urls);
        self.peers.locations().remember(seen_at(&metadata).chain(listed));
        super::sender(&metadata.into_headers())
    }

    /// The callee's part: notes where the caller is, and returns the metadata of the response.
    pub(super) fn exchange_locations(&self, request: &MetadataMap) -> MetadataMap {
        let locations = self.peers.locations();
        locations.remember(seen_at(request));
        let mut headers = http::HeaderMap::new();
        super::set_number(&mut headers, FROM, self.ids.member.0);
        for url in locations.targets().iter().filter_map(|url| url.parse().ok()) {
            headers.append(SEEN_AT, url);
        }
        MetadataMap::from_headers(headers)
    }
}

fn seen_at(metadata: &MetadataMap) -> impl Iterator<Item = String> {
    metadata.get_all(SEEN_AT).into_iter().filter_map(|url| url.to_str().ok().map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_alternates_with_the_listed_url_and_ends_with_it() {
        let listed = |url: &str| PeerAddress { id: 7, urls: vec![url.to_owned()] };
        let (peer, elsewhere) = (listed("https://a:1"), Url::parse("https://b:1").expect("a URL"));
        let locations = Locations::default();
        assert!(locations.found(&peer, &elsewhere) && !locations.found(&peer, &elsewhere));
        assert_eq!([0, 1].map(|nth| locations.redirect(&peer, nth)), [Some(elsewhere), None]);
        assert_eq!(locations.redirect(&listed("https://c:1"), 0), None);
        assert_eq!(locations.redirect(&peer, 0), None);
    }
}
