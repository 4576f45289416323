//! Opens the pool of addresses so that no running pod's address is given to another, whatever has
//! become of the pool's file.
//!
//! The node's end of each pod's veth pair has the alias `ADDRESSES UID`. That second record lasts
//! exactly as long as the pod is connected, and no pod can change it.

use std::io::{self, ErrorKind};
use std::path::Path;

use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::{Handle, LinkUnspec};

use crate::link::{self, host_link, is_host_link, name_of};
use crate::{NetworkConfig, NetworkError, Pool, kernel};
use object_model::Ips;

/// The pool at `path`, corrected by the links of the pods that run.
pub(crate) async fn open_pool(config: &NetworkConfig, path: &Path) -> Result<Pool, NetworkError> {
    let file = &path.display().to_string();
    let (pool, is_damaged) = match Pool::open(config.pod_cidr, path) {
        Ok(pool) => (pool, false),
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
            logging::warn!(%error, "{file} is damaged, and is rebuilt");
            (Pool::empty(config.pod_cidr, path), true)
        }
        Err(error) => return Err(kernel(file)(error)),
    };

    link::with_netlink(async |handle| {
        let bridge = link::index_of(&handle, &config.bridge).await?.map(LinkAttribute::Controller);
        let mut links = link::all().await?;
        links.retain(|link| name_of(link).is_some_and(is_host_link));

        // Earlier releases set no alias.
        for link in links.iter().filter(|link| holder(link).is_none()) {
            let uid = pool.holders().into_iter().find(|uid| name_of(link) == Some(&host_link(uid)));
            let is_ours = bridge.as_ref().is_some_and(|bridge| link.attributes.contains(bridge));
            if let Some(uid) = uid
                && let Some(address) = pool.address_of(&uid)
            {
                set_holder(&handle, link.header.index, &uid, address).await?;
            } else if is_ours && (is_damaged || !path.exists()) {
                let remedy = format!(
                    "it is lost while pods of an earlier release run; stop them with `{}`, and \
                     start again",
                    advice::command!("down")
                );
                return Err(kernel(file)(io::Error::other(remedy)));
            }
        }

        // A full disk must not keep the node from starting.
        if let Err(error) = pool.adopt(links.iter().filter_map(holder).collect(), is_damaged) {
            logging::warn!(%error, "{file} cannot be written");
        }
        Ok(())
    })
    .await?;
    Ok(pool)
}

/// Records a pod's address on its link. Not an error if the link has just gone.
pub(crate) async fn set_holder(
    handle: &Handle,
    index: u32,
    uid: &str,
    address: Ips,
) -> Result<(), NetworkError> {
    let alias = LinkAttribute::IfAlias(format!("{address} {uid}"));
    let change = LinkUnspec::new_with_ifindex(index).append_attribute(alias).build();
    match handle.link().set(change).execute().await {
        Err(error) if link::is(&error, nix::Error::ENODEV) => Ok(()),
        outcome => outcome.map_err(link::failed(host_link(uid))),
    }
}

fn holder(link: &LinkMessage) -> Option<(String, Ips)> {
    link.attributes.iter().find_map(|attribute| {
        let LinkAttribute::IfAlias(alias) = attribute else { return None };
        let (address, uid) = alias.split_once(' ')?;
        Some((uid.to_owned(), address.parse().ok()?))
    })
}
