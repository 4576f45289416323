//! Lets the packets of the bridge, and those that the [`mesh`] marks, through the host's firewall.
//!
//! | firewall | how |
//! |---|---|
//! | nftables, iptables-nft (Docker, ufw) | rules over netlink, where [`ruleset`](crate::ruleset) finds them missing |
//! | iptables-legacy, ip6tables-legacy | the same rules, by their own programs |
//! | [`firewalld`], which locks its table | by its zone `trusted` |
//!
//! Nothing is written to a firewall's configuration. The rules accept in the firewall's own tables,
//! so packets still pass those of Services and NetworkPolicies. Tables of an IP family that the
//! cluster lacks are left alone. All calls block.

use std::io;

use linux::nftables::{FAMILY_INET, FAMILY_IPV6, Side, dump, family_number};
use object_model::IpFamily;

use crate::firewalld::{self, PROGRAM as FIREWALL_CMD};
use crate::ruleset::{COMMENT, Condition, Hook, MARK, MARK_AND_MASK, Table, Traffic};
use crate::{Families, mesh, programs, tables};

const FIREWALLD: &str = "inet firewalld";
/// Prefixes of the tables that are left alone: those of clusters, and the one with which firewalld
/// drops everything while it reloads.
const SKIPPED: [&str; 5] =
    ["orchestrator", "policy-orchestrator", "forward-orch", "peers-orch", "firewalld_policy_drop"];

/// A chain that refuses pods' packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blocked {
    /// As `nft` names it (`inet host forward`), or `iptables-legacy CHAIN`.
    pub(crate) chain: String,
    pub(crate) hook: Hook,
}

impl Blocked {
    /// One line that says what does not work, and the command that mends it.
    pub(crate) fn describe(&self, traffic: Traffic<'_>) -> String {
        let harm = match self.hook {
            _ if traffic == Traffic::Marked => "packets that the cluster needs between its nodes",
            Hook::Input => "incoming packets, so pods reach neither the DNS server nor the API",
            Hook::Forward => "forwarded packets, so pods may not reach each other or the outside",
            Hook::Output => "outgoing packets, so probes and Ingresses do not reach pods",
        };
        let chain = &self.chain;
        let remedy = self.remedy(traffic);
        format!("the firewall chain {chain} refuses {harm}; allow them with: {remedy}")
    }

    fn remedy(&self, traffic: Traffic<'_>) -> String {
        let (table, chain) = self.chain.rsplit_once(' ').unwrap_or(("", &self.chain));
        if let (FIREWALLD, Traffic::Bridge(bridge)) = (table, traffic) {
            return format!(
                "{FIREWALL_CMD} --permanent --zone=trusted --add-interface={bridge}; \
                 {FIREWALL_CMD} --reload"
            );
        }
        let command = |condition| {
            let options = options(condition).join(" ");
            let expression = match condition {
                Condition::Link(Side::In, link) => format!("iifname {link}"),
                Condition::Link(Side::Out, link) => format!("oifname {link}"),
                Condition::Mark => format!("meta mark and {MARK:#x} == {MARK:#x}"),
            };
            match iptables_program(table, chain) {
                Some(program) => format!("{program} -I {chain} {options} -j ACCEPT"),
                None => format!("nft insert rule {table} {chain} {expression} accept"),
            }
        };
        Vec::from_iter(traffic.conditions(self.hook).into_iter().map(command)).join("; ")
    }
}

/// The chains that refuse pods' packets and that [`open`] cannot change. Changes nothing.
///
/// Tables for IPv6 alone are left to the log of a running node, which knows whether they matter.
pub(crate) fn locked(bridge: &str) -> Vec<Blocked> {
    // No nf_tables in the kernel: nothing of it can refuse.
    let mut tables = foreign_tables().unwrap_or_default();
    tables.retain(|table| table.owned && table.family != FAMILY_IPV6 && !is_firewalld(table));
    tables.iter().flat_map(|table| blocked(table, &label(table), Traffic::Bridge(bridge))).collect()
}

/// Opens the firewalls for `traffic`, if that is `allowed`. Returns a line for each chain that
/// still refuses.
pub(crate) fn open(traffic: Traffic<'_>, families: Families, allowed: bool) -> Vec<String> {
    let matters = |table: &&Table| {
        table.family == FAMILY_INET || families.iter().any(|own| family_number(own) == table.family)
    };
    let one = |table: &Table| {
        let blocked = blocked(table, &label(table), traffic);
        mend(&blocked, traffic, allowed, || open_table(table, traffic))
    };

    let mut problems = match foreign_tables() {
        Ok(tables) => tables.iter().filter(matters).flat_map(one).collect(),
        Err(error) => vec![format!("cannot read the firewall's rules: {error}")],
    };
    problems.extend(families.iter().flat_map(|family| open_legacy(family, traffic, allowed)));
    problems
}

fn open_table(table: &Table, traffic: Traffic<'_>) -> io::Result<()> {
    let label = label(table);
    if let (FIREWALLD, Traffic::Bridge(bridge)) = (label.as_str(), traffic) {
        let trusted = firewalld::trust_link(bridge);
        if trusted.is_ok() || table.owned {
            return trusted;
        }
    }
    let add = |has_xtables: bool| {
        let mut batch = tables::batch(table.family, &table.name);
        for missing in table.missing(traffic) {
            let for_iptables = has_xtables && iptables_program(&label, missing.chain).is_some();
            let rule = tables::accept(missing.condition, for_iptables);
            batch.insert_rule(missing.chain, missing.before, rule);
        }
        batch.commit()
    };
    // A kernel may lack the matches of iptables.
    add(true).or_else(|_| add(false))
}

/// Whether iptables-legacy is in use. Running its program where it is not would load its table.
pub(crate) fn has_legacy(family: IpFamily) -> bool {
    let names = std::fs::read_to_string(match family {
        IpFamily::V4 => "/proc/thread-self/net/ip_tables_names",
        IpFamily::V6 => "/proc/thread-self/net/ip6_tables_names",
    });
    names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

fn open_legacy(family: IpFamily, traffic: Traffic<'_>, allowed: bool) -> Vec<String> {
    let program = legacy_program(family);
    let table = match legacy_table(family) {
        Ok(table) => table,
        Err(error) => return vec![format!("cannot read the rules of {program}: {error}")],
    };
    mend(&blocked(&table, program, traffic), traffic, allowed, || {
        table.missing(traffic).iter().try_for_each(|missing| {
            let number = missing.before.map(|number| number.to_string());
            let place = match &number {
                Some(number) => vec!["-I", missing.chain, number],
                None => vec!["-A", missing.chain],
            };
            legacy(family, &[place, legacy_rule(missing.condition)].concat()).map(drop)
        })
    })
}

/// Removes what [`open`] has added, and leaves the administrator's own rules for the same traffic.
/// Goes on after a failure, and returns the first.
pub(crate) fn close(traffic: Traffic<'_>) -> io::Result<()> {
    let mut outcomes = Vec::new();
    for table in foreign_tables().unwrap_or_default() {
        let added = table.added(traffic);
        if let Traffic::Bridge(bridge) = traffic
            && label(&table) == FIREWALLD
            && added.is_empty()
            && table.names(bridge)
        {
            firewalld::distrust_link(bridge);
        } else if !table.owned {
            let mut batch = tables::batch(table.family, &table.name);
            added.into_iter().for_each(|(chain, _, handle)| batch.delete_rule(chain, handle));
            outcomes.push(batch.commit());
        }
    }
    // Rules that cannot be read were not added either.
    for family in IpFamily::ALL {
        for (chain, condition, _) in legacy_table(family).unwrap_or_default().added(traffic) {
            let arguments = [vec!["-D", chain], legacy_rule(condition)].concat();
            outcomes.push(legacy(family, &arguments).map(drop));
        }
    }
    outcomes.into_iter().collect()
}

/// Whether a cluster on this machine marks packets. All share the rules for the mark.
pub(crate) fn has_marks() -> bool {
    dump::has_table(|name| name.starts_with(mesh::TABLE_PREFIX))
}

/// Calls `open` if a chain refuses; returns the lines for the log if that does not help.
fn mend(
    blocked: &[Blocked],
    traffic: Traffic<'_>,
    allowed: bool,
    open: impl FnOnce() -> io::Result<()>,
) -> Vec<String> {
    let failure = match (allowed && !blocked.is_empty()).then(open) {
        Some(Ok(())) => return Vec::new(),
        Some(Err(error)) => format!("cannot add a rule ({error}): "),
        None => String::new(),
    };
    blocked.iter().map(|chain| format!("{failure}{}", chain.describe(traffic))).collect()
}

fn blocked(table: &Table, label: &str, traffic: Traffic<'_>) -> Vec<Blocked> {
    // firewalld has put the bridge, or the peers' addresses, into a zone, and that zone decides.
    let is_in_zone = match traffic {
        Traffic::Bridge(bridge) => label == FIREWALLD && table.names(bridge),
        Traffic::Marked => is_firewalld(table),
    };
    if is_in_zone {
        return Vec::new();
    }
    let missing = table.missing(traffic).into_iter();
    let mut blocked: Vec<Blocked> = missing
        .map(|missing| Blocked { chain: format!("{label} {}", missing.chain), hook: missing.hook })
        .collect();
    blocked.dedup();
    blocked
}

fn foreign_tables() -> io::Result<Vec<Table>> {
    tables::read(|name| !SKIPPED.iter().any(|prefix| name.starts_with(prefix)))
}

/// The table as `nft` names it.
fn label(table: &Table) -> String {
    let family = match table.family {
        FAMILY_INET => "inet",
        FAMILY_IPV6 => "ip6",
        _ => "ip",
    };
    format!("{family} {}", table.name)
}

/// Whether it is firewalld's table, and firewalld can be asked to change it.
fn is_firewalld(table: &Table) -> bool {
    label(table) == FIREWALLD && programs::find(FIREWALL_CMD).is_some()
}

/// The variant of `iptables` that manages this chain of the table with this [`label`], if any.
fn iptables_program(table: &str, chain: &str) -> Option<&'static str> {
    let is_built_in = chain == chain.to_ascii_uppercase();
    match table {
        "ip filter" if is_built_in => Some("iptables"),
        "ip6 filter" if is_built_in => Some("ip6tables"),
        _ => IpFamily::ALL.map(legacy_program).into_iter().find(|program| *program == table),
    }
}

fn legacy_program(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "iptables-legacy",
        IpFamily::V6 => "ip6tables-legacy",
    }
}

/// The condition as options of `iptables`.
fn options(condition: Condition<'_>) -> Vec<&str> {
    match condition {
        Condition::Link(Side::In, link) => vec!["-i", link],
        Condition::Link(Side::Out, link) => vec!["-o", link],
        Condition::Mark => vec!["-m", "mark", "--mark", MARK_AND_MASK],
    }
}

fn legacy_rule(condition: Condition<'_>) -> Vec<&str> {
    [options(condition), vec!["-m", "comment", "--comment", COMMENT, "-j", "ACCEPT"]].concat()
}

fn legacy_table(family: IpFamily) -> io::Result<Table> {
    if !has_legacy(family) {
        return Ok(Table::default());
    }
    legacy(family, &["-S"]).map(|rules| Table::from_iptables(&rules))
}

/// Where there is only one iptables, it has no suffix.
fn legacy(family: IpFamily, arguments: &[&str]) -> io::Result<String> {
    let name = legacy_program(family);
    let program =
        if programs::find(name).is_some() { name } else { name.trim_end_matches("-legacy") };
    programs::run(program, &[&["--wait", "5"], arguments].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_firewall_is_mended_by_its_own_command() {
        for (chain, hook, expected) in [
            ("ip filter INPUT", Hook::Input, "iptables -I INPUT -i br -j ACCEPT"),
            ("iptables-legacy OUTPUT", Hook::Output, "iptables-legacy -I OUTPUT -o br -j ACCEPT"),
            ("ip6 filter INPUT", Hook::Input, "ip6tables -I INPUT -i br -j ACCEPT"),
            ("ip6tables-legacy INPUT", Hook::Input, "ip6tables-legacy -I INPUT -i br -j ACCEPT"),
            ("ip filter input", Hook::Input, "nft insert rule ip filter input iifname br accept"),
            (
                "inet host fw",
                Hook::Forward,
                "nft insert rule inet host fw iifname br accept; \
                 nft insert rule inet host fw oifname br accept",
            ),
            (
                "inet firewalld filter_FORWARD",
                Hook::Forward,
                "firewall-cmd --permanent --zone=trusted --add-interface=br; firewall-cmd --reload",
            ),
        ] {
            assert_eq!(
                Blocked { chain: chain.to_owned(), hook }.remedy(Traffic::Bridge("br")),
                expected
            );
        }
    }
}
