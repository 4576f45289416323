//! IP forwarding for pods, without making the machine a router for its neighbours.
//!
//! `net.ipv4.ip_forward` is left to the administrator and to programs such as Docker. While it is
//! off, forwarding is turned on link by link, and a table drops what would be routed from one of
//! those links to another link of the host:
//!
//! ```text
//! table inet forward-orch-… {
//!   chain arriving { hook forward; iifname eth0 oifname != eth0 goto leaving; so for each of those }
//!   chain arriving6 { the same for IPv6 }
//!   chain leaving { what the mesh has marked: accept; oifname eth0 drop; so for each link } }
//! ```
//!
//! The kernel keeps the record: it takes any number but 0 for "on", and ours is 2. Turning
//! `ip_forward` on sets every link to 1. Then no link is ours, the table goes, and `down` leaves
//! forwarding to whoever asked for it. IPv6 has other settings: see [`ipv6_forwarding`].

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::{
    Address, Batch, ChainType, FAMILY_INET, Hook, Side, Verdict, name_for, priority,
};
use object_model::IpFamily;

use crate::ruleset::{MARK, Table};
use crate::tables::{self, rule};
use crate::{Families, ipv6_forwarding, sysctl};

pub(crate) const OFF: &str = "0";
pub(crate) const ON: &str = "1";
pub(crate) const ON_FOR_PODS: &str = "2";
/// Not keywords of `nft`, which could then not load a saved ruleset.
const CHAINS: [&str; 2] = ["arriving", "leaving"];

/// The links that forward for pods only, by family. No list is empty.
type Sources<'a> = BTreeMap<IpFamily, Vec<&'a str>>;

/// Turns forwarding on for `bridge` and for the host's `links`. `folder` has the node's state.
pub(crate) fn enable(
    bridge: &str,
    families: Families,
    links: &[String],
    folder: &Path,
) -> io::Result<()> {
    let all: Vec<&str> = links.iter().map(String::as_str).collect();
    let has = |family| families.get(family).is_some();

    // On a router, a link that does not forward is the administrator's choice. Links that another
    // cluster has turned on stay so until the last one goes, so each cluster isolates them.
    let mut ipv4 = if is_router() { Vec::new() } else { all.clone() };
    ipv4.retain(|link| match setting(link).as_deref() {
        Some(OFF) => has(IpFamily::V4),
        other => other == Some(ON_FOR_PODS),
    });
    let ipv6 =
        if has(IpFamily::V6) { ipv6_forwarding::own_links(&all, folder) } else { Vec::new() };

    let mut sources = Sources::from([(IpFamily::V4, ipv4.clone()), (IpFamily::V6, ipv6.clone())]);
    sources.retain(|_, links| !links.is_empty() && all.len() > 1);
    isolate(bridge, &sources, &all)?;

    ipv4.into_iter().try_for_each(enable_ipv4)?;
    enable_link(bridge, families)?;
    if has(IpFamily::V6) { ipv6_forwarding::enable(&ipv6, folder) } else { Ok(()) }
}

/// Turns forwarding on for what arrives at one of the cluster's own links.
pub(crate) fn enable_link(link: &str, families: Families) -> io::Result<()> {
    families.iter().try_for_each(|family| match family {
        IpFamily::V4 => enable_ipv4(link),
        IpFamily::V6 => ipv6_forwarding::enable_link(link),
    })
}

fn enable_ipv4(link: &str) -> io::Result<()> {
    if setting(link).as_deref() == Some(OFF) {
        set(link, ON_FOR_PODS).or_else(|_| set(link, ON))?;
    }
    Ok(())
}

/// Makes the machine a router, as CNI plugins expect of a node: their links come and go with pods.
pub(crate) fn enable_all(family: IpFamily) -> io::Result<()> {
    match family {
        IpFamily::V4 if is_router() => Ok(()),
        IpFamily::V4 => sysctl::set("ipv4/ip_forward", ON),
        IpFamily::V6 => ipv6_forwarding::enable_all(),
    }
}

fn is_router() -> bool {
    sysctl::get("ipv4/ip_forward").is_some_and(|value| value != OFF)
}

/// Turns forwarding off for those of `links` that forward for pods only, and removes the table.
pub(crate) fn disable(bridge: &str, links: &[String]) -> io::Result<()> {
    let mut ours = links.iter().filter(|link| setting(link).as_deref() == Some(ON_FOR_PODS));
    ours.try_for_each(|link| set(link, OFF))?;
    isolate(bridge, &Sources::new(), &[])
}

/// Makes the table hold these links, or removes it if there are no `sources`.
fn isolate(bridge: &str, sources: &Sources<'_>, targets: &[&str]) -> io::Result<()> {
    let name = format!("forward-{bridge}");
    // Without nf_tables there is no table.
    let is_current = match &tables::read(|found| found == name).unwrap_or_default()[..] {
        [] => sources.is_empty(),
        [table] => !sources.is_empty() && holds(table, sources, targets),
        _ => false,
    };
    if is_current {
        return Ok(());
    }

    let mut batch = tables::batch(FAMILY_INET, &name);
    if sources.is_empty() {
        batch.delete_table();
    } else {
        write_table(&mut batch, sources, targets);
    }
    batch.commit()
}

/// Whether the table is as [`write_table`] leaves it. Earlier releases wrote an `ip` table.
fn holds(table: &Table, sources: &Sources<'_>, targets: &[&str]) -> bool {
    let [arriving, leaving] = CHAINS;
    let names = |chain: &str, links: &[&str]| {
        let rules = table.chain(chain).into_iter().flat_map(|chain| &chain.rules);
        rules.flat_map(|rule| &rule.links).map(|(_, link)| link).eq(links)
    };
    let has_sources = |family| {
        names(&name_for(family, arriving), sources.get(&family).map_or(&[], Vec::as_slice))
    };

    table.family == FAMILY_INET
        && IpFamily::ALL.into_iter().all(has_sources)
        && names(leaving, targets)
        && table.chains.iter().flat_map(|chain| &chain.rules).any(|rule| rule.is_for_mark)
}

/// Drops what is routed from one of the `sources` to another link among the `targets`, unless it
/// has our mark.
pub(crate) fn write_table(batch: &mut Batch<'_>, sources: &Sources<'_>, targets: &[&str]) {
    let [arriving, leaving] = CHAINS;
    batch.reset_table();
    batch.add_chain(leaving);

    for (&family, links) in sources {
        let arriving = name_for(family, arriving);
        batch.add_base_chain(&arriving, ChainType::Filter, Hook::Forward, priority::FILTER);
        for link in links {
            // Bridged packets pass this hook too, with the bridge on both sides.
            let packets = routed_from(link).family(family);
            batch.add_rule(&arriving, packets.counted(Verdict::Goto(leaving.into())));
        }
    }

    batch.add_rule(leaving, rule().marked(MARK).counted(Verdict::Accept));
    for link in targets {
        batch.add_rule(leaving, rule().link(Side::Out, Is, link).counted(Verdict::Drop));
    }
}

/// Writes the table of [`masquerade`](crate::masquerade).
pub(crate) fn masquerade(table: &str, bridge: &str) -> io::Result<()> {
    let [arriving, leaving] = CHAINS;
    let loopback = "127.0.0.0/8".parse().expect("a range");
    let mut batch = tables::batch(FAMILY_INET, table);
    batch.reset_table();
    batch.add_base_chain(arriving, ChainType::Filter, Hook::Input, priority::FILTER);
    for which in [Address::Source, Address::Destination] {
        let packets = rule().link(Side::In, Is, bridge).range(which, Is, loopback);
        batch.add_rule(arriving, packets.counted(Verdict::Drop));
    }
    batch.add_base_chain(leaving, ChainType::Nat, Hook::Postrouting, priority::SOURCE_NAT);
    batch.add_rule(leaving, routed_from(bridge).family(IpFamily::V4).masquerade());
    batch.commit()
}

fn routed_from(link: &str) -> linux::nftables::Rule {
    rule().link(Side::In, Is, link).link(Side::Out, IsNot, link)
}

fn setting(link: &str) -> Option<String> {
    sysctl::get(&format!("ipv4/conf/{link}/forwarding"))
}

fn set(link: &str, value: &str) -> io::Result<()> {
    sysctl::set(&format!("ipv4/conf/{link}/forwarding"), value)
}
