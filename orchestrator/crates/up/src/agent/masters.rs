//! How a node finds the masters: it follows the endpoints of the `kubernetes` Service, and keeps
//! them in its data directory for the next start.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use crate::components::changes;
use api::{Cidr, Key};
use controller_runtime::Context;
use controller_runtime::view::discovery::EndpointSlice;
use join::Membership;

/// How many masters are remembered that the Service no longer names.
const FORMER_MAX: usize = 4;

/// The servers to connect to: the masters, and the address at which the node has joined.
pub(super) fn servers(membership: &Membership) -> Vec<String> {
    let mut servers = Vec::from_iter(membership.masters.iter().map(ToString::to_string));
    servers.extend(membership.joined_at.clone().filter(|server| !servers.contains(server)));
    servers
}

/// Tells `client` of the masters as they come and go.
pub(super) async fn follow(
    context: &Context,
    client: &component_client::Client,
    data_dir: &Path,
    membership: &Membership,
) -> Infallible {
    let slices = context.caches.get();
    let key = Key::namespaced("default", "kubernetes");
    let pods = membership.settings.cluster_cidr;
    let serving = || slices.get(&key).map(|slice| endpoints(&slice, pods)).unwrap_or_default();
    let mut membership = membership.clone();
    let mut seen = Vec::new();
    let changed = changes(&slices);
    loop {
        while serving() == seen {
            changed.notified().await;
        }
        seen = serving();
        let masters = remembered(&seen, &membership.masters);
        if masters != membership.masters {
            membership.masters = masters;
            client.set_servers(servers(&membership));
            if let Err(error) = save(data_dir, &membership.masters) {
                logging::warn!(%error, "cannot save the masters' addresses");
            }
        }
    }
}

/// An address on a master's bridge is of no use before the pod network works.
fn endpoints(slice: &EndpointSlice, pods: Cidr) -> Vec<SocketAddr> {
    let port = slice.ports.iter().find_map(|port| u16::try_from(port["port"].as_u64()?).ok());
    let addresses = slice.endpoints.iter().map(|endpoint| endpoint.address());
    let addresses = addresses.filter_map(|address| address.parse::<Ipv4Addr>().ok());
    addresses.filter(|ip| !pods.contains(*ip)).filter_map(|ip| Some((ip, port?).into())).collect()
}

/// The masters that serve, then those that have left most recently: when all masters stop in turn,
/// any of them may be the first to come back.
fn remembered(serving: &[SocketAddr], known: &[SocketAddr]) -> Vec<SocketAddr> {
    let former = known.iter().filter(|master| !serving.contains(master));
    let kept = if serving.is_empty() { known.len() } else { FORMER_MAX };
    serving.iter().chain(former.take(kept)).copied().collect()
}

/// Reads the file again, since a renewal may have written newer settings into it.
fn save(data_dir: &Path, masters: &[SocketAddr]) -> std::io::Result<()> {
    let Some(membership) = Membership::read(data_dir)? else { return Ok(()) };
    Membership { masters: masters.to_vec(), ..membership }.write(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masters_that_have_left_are_remembered_but_not_all_of_them() {
        let at =
            |last: &[u8]| Vec::from_iter(last.iter().map(|byte| ([192, 0, 2, *byte], 1).into()));
        assert_eq!(remembered(&at(&[2]), &at(&[1, 2, 3])), at(&[2, 1, 3]));
        assert_eq!(remembered(&at(&[9]), &at(&[1, 2, 3, 4, 5])), at(&[9, 1, 2, 3, 4]));
        assert_eq!(remembered(&[], &at(&[1, 2, 3, 4, 5])), at(&[1, 2, 3, 4, 5]));
    }
}
