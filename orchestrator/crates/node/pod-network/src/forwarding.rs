//! IP forwarding for pods, without making the machine a router for its neighbours.
//!
//! `net.ipv4.ip_forward` is left to the administrator and to programs such as Docker. While it is
//! off, forwarding is turned on link by link, and a table drops what would be routed from one of
//! those links to another link of the host:
//!
//! ```text
//! table ip forward-orch-… {
//!   chain arriving { hook forward; iifname eth0 oifname != eth0 goto leaving; so for each of those }
//!   chain leaving { what the mesh has marked: accept; oifname eth0 drop; so for each link } }
//! ```
//!
//! The kernel keeps the record: it takes any number but 0 for "on", and ours is 2. Turning
//! `ip_forward` on sets every link to 1. Then no link is ours, the table goes, and `down` leaves
//! forwarding to whoever asked for it.

use std::io;

use linux::nftables::Operator::{Is, IsNot};
use linux::nftables::{Address, Batch, ChainType, FAMILY_IPV4, Hook, Side, Verdict, priority};

use crate::ruleset::MARK;
use crate::sysctl;
use crate::tables::{self, rule};

const OFF: &str = "0";
const ON: &str = "1";
const ON_FOR_PODS: &str = "2";
/// Not keywords of `nft`, which could then not load a saved ruleset.
const CHAINS: [&str; 2] = ["arriving", "leaving"];

/// Turns forwarding on for `bridge` and for the host's `links`.
pub(crate) fn enable(bridge: &str, links: &[String]) -> io::Result<()> {
    let is_ours = |link: &&str| matches!(setting(link).as_deref(), Some(OFF | ON_FOR_PODS));
    let ours: Vec<&str> = links.iter().map(String::as_str).filter(is_ours).collect();
    // On a router, a link that does not forward is the administrator's choice.
    let ours = if is_router() { Vec::new() } else { ours };
    let all: Vec<&str> = links.iter().map(String::as_str).collect();
    isolate(bridge, (!ours.is_empty() && all.len() > 1).then_some([&ours[..], &all[..]]))?;
    ours.into_iter().chain([bridge]).try_for_each(enable_link)
}

/// Turns forwarding on for what arrives at one link.
pub(crate) fn enable_link(link: &str) -> io::Result<()> {
    if setting(link).as_deref() == Some(OFF) {
        set(link, ON_FOR_PODS).or_else(|_| set(link, ON))?;
    }
    Ok(())
}

/// Makes the machine a router, as CNI plugins expect of a node: their links come and go with pods.
pub(crate) fn enable_all() -> io::Result<()> {
    if is_router() { Ok(()) } else { sysctl::set("ipv4/ip_forward", ON) }
}

fn is_router() -> bool {
    sysctl::get("ipv4/ip_forward").is_some_and(|value| value != OFF)
}

/// Turns forwarding off for those of `links` that forward for pods only, and removes the table.
pub(crate) fn disable(bridge: &str, links: &[String]) -> io::Result<()> {
    let mut ours = links.iter().filter(|link| setting(link).as_deref() == Some(ON_FOR_PODS));
    ours.try_for_each(|link| set(link, OFF))?;
    isolate(bridge, None)
}

/// Makes the table hold these `links`, a list for each of the [`CHAINS`], or removes it.
fn isolate(bridge: &str, links: Option<[&[&str]; 2]>) -> io::Result<()> {
    let name = format!("forward-{bridge}");
    // Without nf_tables there is no table.
    let table = tables::read(|found| found == name).unwrap_or_default().pop();
    let is_current = match (table, links) {
        (Some(table), Some(links)) => CHAINS.iter().zip(links).all(|(chain, links)| {
            let rules = table.chain(chain).into_iter().flat_map(|chain| &chain.rules);
            let named = rules.flat_map(|rule| &rule.links).map(|(_, link)| link.as_str());
            // The table of an earlier version lacks the rule for the mark.
            let mut all = table.chains.iter().flat_map(|chain| &chain.rules);
            named.eq(links.iter().copied()) && all.any(|rule| rule.is_for_mark)
        }),
        (table, links) => table.is_none() && links.is_none(),
    };
    if is_current {
        return Ok(());
    }
    let mut batch = tables::batch(FAMILY_IPV4, &name);
    match links {
        Some([sources, targets]) => write_table(&mut batch, sources, targets),
        None => batch.delete_table(),
    }
    batch.commit()
}

/// Drops what is routed from one of the `sources` to another link among the `targets`, unless it
/// has our mark.
pub(crate) fn write_table(batch: &mut Batch<'_>, sources: &[&str], targets: &[&str]) {
    let [arriving, leaving] = CHAINS;
    batch.reset_table();
    batch.add_chain(leaving);
    batch.add_base_chain(arriving, ChainType::Filter, Hook::Forward, priority::FILTER);
    for link in sources {
        // Bridged packets pass this hook too, with the bridge on both sides.
        batch.add_rule(arriving, routed_from(link).counted(Verdict::Goto(leaving.into())));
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
    let mut batch = tables::batch(FAMILY_IPV4, table);
    batch.reset_table();
    batch.add_base_chain(arriving, ChainType::Filter, Hook::Input, priority::FILTER);
    for which in [Address::Source, Address::Destination] {
        let packets = rule().link(Side::In, Is, bridge).range(which, Is, loopback);
        batch.add_rule(arriving, packets.counted(Verdict::Drop));
    }
    batch.add_base_chain(leaving, ChainType::Nat, Hook::Postrouting, priority::SOURCE_NAT);
    batch.add_rule(leaving, routed_from(bridge).masquerade());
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
