//! Lets the packets of the bridge, and those that the [`mesh`] marks, through the host's firewall.
//!
//! | firewall | how |
//! |---|---|
//! | nftables, iptables-nft (Docker, ufw) | rules over netlink, where [`ruleset`](crate::ruleset) finds them missing |
//! | iptables-legacy | the same rules, by its own program |
//! | [`firewalld`], which locks its table | by its zone `trusted` |
//!
//! Nothing is written to a firewall's configuration. The rules accept in the firewall's own tables,
//! so packets still pass those of Services and NetworkPolicies. All calls block.

use std::io;

use linux::nftables::{FAMILY_INET, Side, dump};

use crate::firewalld::{self, PROGRAM as FIREWALL_CMD};
use crate::ruleset::{COMMENT, Condition, Hook, MARK, MARK_AND_MASK, Table, Traffic};
use crate::{mesh, programs, tables};

const FIREWALLD: &str = "inet firewalld";
const LEGACY: &str = "iptables-legacy";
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
            match table {
                LEGACY => format!("{LEGACY} -I {chain} {options} -j ACCEPT"),
                _ if is_of_iptables(table, chain) => {
                    format!("iptables -I {chain} {options} -j ACCEPT")
                }
                _ => format!("nft insert rule {table} {chain} {expression} accept"),
            }
        };
        Vec::from_iter(traffic.conditions(self.hook).into_iter().map(command)).join("; ")
    }
}

/// The chains that refuse pods' packets and that [`open`] cannot change. Changes nothing.
pub(crate) fn locked(bridge: &str) -> Vec<Blocked> {
    // No nf_tables in the kernel: nothing of it can refuse.
    let mut tables = foreign_tables().unwrap_or_default();
    tables.retain(|table| table.owned && !is_firewalld(table));
    tables.iter().flat_map(|table| blocked(table, &label(table), Traffic::Bridge(bridge))).collect()
}

/// Opens the firewalls for `traffic`, if that is `allowed`. Returns a line for each chain that
/// still refuses.
pub(crate) fn open(traffic: Traffic<'_>, allowed: bool) -> Vec<String> {
    let one = |table: &Table| {
        let blocked = blocked(table, &label(table), traffic);
        mend(&blocked, traffic, allowed, || open_table(table, traffic))
    };
    let problems = match foreign_tables() {
        Ok(tables) => tables.iter().flat_map(one).collect(),
        Err(error) => vec![format!("cannot read the firewall's rules: {error}")],
    };
    [problems, open_legacy(traffic, allowed)].concat()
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
            let for_iptables = has_xtables && is_of_iptables(&label, missing.chain);
            let rule = tables::accept(missing.condition, for_iptables);
            batch.insert_rule(missing.chain, missing.before, rule);
        }
        batch.commit()
    };
    // A kernel may lack the matches of iptables.
    add(true).or_else(|_| add(false))
}

/// Whether iptables-legacy is in use. Running its program where it is not would load its table.
pub(crate) fn has_legacy() -> bool {
    let names = std::fs::read_to_string("/proc/thread-self/net/ip_tables_names");
    names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

fn open_legacy(traffic: Traffic<'_>, allowed: bool) -> Vec<String> {
    let table = match legacy_table() {
        Ok(table) => table,
        Err(error) => return vec![format!("cannot read the rules of {LEGACY}: {error}")],
    };
    mend(&blocked(&table, LEGACY, traffic), traffic, allowed, || {
        table.missing(traffic).iter().try_for_each(|missing| {
            let number = missing.before.map(|number| number.to_string());
            let place = match &number {
                Some(number) => vec!["-I", missing.chain, number],
                None => vec!["-A", missing.chain],
            };
            legacy(&[place, legacy_rule(missing.condition)].concat()).map(drop)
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
    for (chain, condition, _) in legacy_table().unwrap_or_default().added(traffic) {
        outcomes.push(legacy(&[vec!["-D", chain], legacy_rule(condition)].concat()).map(drop));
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
    format!("{} {}", if table.family == FAMILY_INET { "inet" } else { "ip" }, table.name)
}

/// Whether it is firewalld's table, and firewalld can be asked to change it.
fn is_firewalld(table: &Table) -> bool {
    label(table) == FIREWALLD && programs::find(FIREWALL_CMD).is_some()
}

/// Whether iptables-nft manages this chain of the table with this [`label`].
fn is_of_iptables(table: &str, chain: &str) -> bool {
    table == "ip filter" && chain == chain.to_ascii_uppercase()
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

fn legacy_table() -> io::Result<Table> {
    if !has_legacy() {
        return Ok(Table::default());
    }
    legacy(&["-S"]).map(|rules| Table::from_iptables(&rules))
}

/// Where there is only one iptables, it has no suffix.
fn legacy(arguments: &[&str]) -> io::Result<String> {
    let program = if programs::find(LEGACY).is_some() { LEGACY } else { "iptables" };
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
