//! Member and cluster ids, derived as etcd derives them: they are on disk, in every response, and
//! in what operators have written down.

use std::collections::BTreeMap;

use sha1::{Digest, Sha1};
use store_config::{ClusterMap, Url};
use store_engine::command::MemberId;

/// The ids in every response header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    /// The cluster.
    pub cluster: u64,
    /// This member.
    pub member: MemberId,
}

/// The id of a member of a new cluster: its peer URLs, sorted, and the cluster's token.
pub fn member_id(peer_urls: &[&str], cluster_token: &str) -> MemberId {
    let mut urls = peer_urls.to_vec();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url);
    }
    hash.update(cluster_token);
    MemberId(first_eight(hash))
}

/// The id of a new cluster: its members' ids, sorted.
pub fn cluster_id(members: &[MemberId]) -> u64 {
    let mut members = members.to_vec();
    members.sort_unstable();
    let mut hash = Sha1::new();
    for member in members {
        hash.update(member.0.to_be_bytes());
    }
    first_eight(hash)
}

/// The id of a member that is added later. It is never used again, whatever the URLs.
pub fn added_id(random: &store_engine::random::Random) -> u64 {
    u64::from_be_bytes(random.secret()).max(1)
}

fn founder_id(urls: &[Url], token: &str) -> MemberId {
    member_id(&urls.iter().map(Url::as_str).collect::<Vec<_>>(), token)
}

/// The initial members of a new cluster by id, with their peer URLs.
pub fn founders(cluster: &ClusterMap, token: &str) -> BTreeMap<u64, Vec<String>> {
    let texts = |urls: &[Url]| urls.iter().map(ToString::to_string).collect();
    cluster.values().map(|urls| (founder_id(urls, token).0, texts(urls))).collect()
}

/// The ids of the member of a new cluster that has these peer URLs.
pub fn derive(cluster: &ClusterMap, own: &[Url], token: &str) -> Ids {
    let members: Vec<MemberId> = cluster.values().map(|urls| founder_id(urls, token)).collect();
    Ids { cluster: cluster_id(&members), member: founder_id(own, token) }
}

pub fn first_eight(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("SHA-1 gives twenty bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `etcd` 3.7 prints for a member started with its defaults.
    #[test]
    fn as_etcd_derives_them() {
        let member = member_id(&["http://localhost:2380"], "etcd-cluster");
        assert_eq!(format!("{:x}", member.0), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id(&[member])), "cdf818194e3a8c32");
    }
}
