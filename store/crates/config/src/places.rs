//! Compares URLs by the addresses they resolve to: a host name with its address, or two spellings
//! of an address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use super::Url;

/// How often a name is looked up, and what is waited in between: at a first start it may be as new as
/// the member. Half a minute, as etcd has it.
const LOOKUPS: u32 = 30;
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// The resolved addresses of URLs.
pub struct ResolvedUrls<'a>(BTreeMap<&'a Url, BTreeSet<SocketAddr>>);

impl<'a> ResolvedUrls<'a> {
    /// Looks up all names, which may take long.
    pub fn of(urls: impl Iterator<Item = &'a Url>) -> Self {
        let addresses = |url: &Url| url.host_and_port().map(|(host, port)| look_up(host, port));
        Self(urls.map(|url| (url, addresses(url).unwrap_or_default())).collect())
    }

    /// Whether two of the URLs mean the same.
    pub fn are_same(&self, one: &Url, other: &Url) -> bool {
        let is_one_place = || match (self.0.get(one), self.0.get(other)) {
            (Some(ones), Some(others)) => !ones.is_disjoint(others),
            _ => false,
        };
        one == other || (one.tls() == other.tls() && is_one_place())
    }
}

fn look_up(host: &str, port: u16) -> BTreeSet<SocketAddr> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return BTreeSet::from([SocketAddr::new(ip, port)]);
    }
    for nth in 1..=LOOKUPS {
        match (host, port).to_socket_addrs() {
            Ok(found) => return found.collect(),
            Err(error) => {
                store_engine::logging::warn!(host, %error, "cannot resolve the name of a peer URL")
            }
        }
        if nth < LOOKUPS {
            std::thread::sleep(LOOKUP_PAUSE);
        }
    }
    BTreeSet::new()
}
