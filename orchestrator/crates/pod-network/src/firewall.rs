//! Lets pods' packets through the host's firewall.
//!
//! | firewall | how |
//! |---|---|
//! | nftables, iptables-nft (Docker, ufw) | rules over netlink, where [`ruleset`](crate::ruleset) finds them missing |
//! | iptables-legacy | the same rules, by its own program |
//! | firewalld, which locks its table | `firewall-cmd` puts the bridge into the zone `trusted` |
//!
//! Nothing is written to a firewall's configuration. The rules accept in the firewall's own tables,
//! so packets still pass those of Services and NetworkPolicies. All calls block.

use std::io;

use crate::nftables::{self, Batch, FAMILY_INET};
use crate::programs;
use crate::ruleset::{COMMENT, Hook, Side, Table};

const FIREWALLD: &str = "inet firewalld";
const FIREWALL_CMD: &str = "firewall-cmd";
const LEGACY: &str = "iptables-legacy";
/// Prefixes of the tables that are left alone: those of clusters, and the one with which firewalld
/// drops everything while it reloads.
const SKIPPED: [&str; 4] =
    ["orchestrator", "policy-orchestrator", "forward-orch", "firewalld_policy_drop"];

/// A chain that refuses pods' packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blocked {
    /// As `nft` names it (`inet host forward`), or `iptables-legacy CHAIN`.
    pub(crate) chain: String,
    pub(crate) hook: Hook,
}

impl Blocked {
    /// One line that says what does not work, and the command that mends it.
    pub(crate) fn describe(&self, bridge: &str) -> String {
        let harm = match self.hook {
            Hook::Input => "incoming packets, so pods reach neither the name server nor the API",
            Hook::Forward => "forwarded packets, so pods may not reach each other or the outside",
            Hook::Output => "outgoing packets, so probes and Ingresses do not reach pods",
        };
        let (chain, remedy) = (&self.chain, self.remedy(bridge));
        format!("the firewall chain {chain} refuses {harm}; allow them with: {remedy}")
    }

    fn remedy(&self, bridge: &str) -> String {
        let (table, chain) = self.chain.rsplit_once(' ').unwrap_or(("", &self.chain));
        if table == FIREWALLD {
            return format!(
                "{FIREWALL_CMD} --permanent --zone=trusted --add-interface={bridge}; \
                 {FIREWALL_CMD} --reload"
            );
        }
        let command = |side: &Side| match table {
            LEGACY => format!("{LEGACY} -I {chain} {} {bridge} -j ACCEPT", option(*side)),
            "ip filter" if chain == chain.to_ascii_uppercase() => {
                format!("iptables -I {chain} {} {bridge} -j ACCEPT", option(*side))
            }
            _ => {
                let key = if *side == Side::In { "iifname" } else { "oifname" };
                format!("nft insert rule {table} {chain} {key} {bridge} accept")
            }
        };
        self.hook.sides().iter().map(command).collect::<Vec<_>>().join("; ")
    }
}

/// The chains that refuse pods' packets and that [`open`] cannot change. Changes nothing.
pub(crate) fn locked(bridge: &str) -> Vec<Blocked> {
    // No nf_tables in the kernel: nothing of it can refuse.
    let mut tables = foreign_tables().unwrap_or_default();
    tables.retain(|table| {
        table.owned && (label(table) != FIREWALLD || programs::find(FIREWALL_CMD).is_none())
    });
    tables.iter().flat_map(|table| blocked(table, &label(table), bridge)).collect()
}

/// Opens the firewalls in nf_tables for `bridge`, if that is `allowed`. Returns a line for each
/// chain that still refuses.
pub(crate) fn open(bridge: &str, allowed: bool) -> Vec<String> {
    let tables = match foreign_tables() {
        Ok(tables) => tables,
        Err(error) => return vec![format!("cannot read the firewall's rules: {error}")],
    };
    let one = |table: &Table| {
        let blocked = blocked(table, &label(table), bridge);
        mend(&blocked, bridge, allowed, || open_table(table, bridge))
    };
    tables.iter().flat_map(one).collect()
}

fn open_table(table: &Table, bridge: &str) -> io::Result<()> {
    if label(table) == FIREWALLD {
        let trusted = trust(&[&format!("--add-interface={bridge}")]);
        if trusted.is_ok() || table.owned {
            return trusted;
        }
    }
    let mut batch = Batch::new(table.family, &table.name);
    table.missing(bridge).into_iter().for_each(|missing| batch.accept(missing, bridge));
    batch.commit()
}

/// Whether iptables-legacy is in use. Running its program where it is not would load its table.
pub(crate) fn has_legacy() -> bool {
    let names = std::fs::read_to_string("/proc/thread-self/net/ip_tables_names");
    names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

/// [`open`] for iptables-legacy.
pub(crate) fn open_legacy(bridge: &str, allowed: bool) -> Vec<String> {
    let table = match legacy_table() {
        Ok(table) => table,
        Err(error) => return vec![format!("cannot read the rules of {LEGACY}: {error}")],
    };
    mend(&blocked(&table, LEGACY, bridge), bridge, allowed, || {
        table.missing(bridge).iter().try_for_each(|missing| {
            let rule = legacy_rule(missing.side, bridge);
            let number = missing.before.map(|number| number.to_string());
            let place = match &number {
                Some(number) => vec!["-I", missing.chain, number],
                None => vec!["-A", missing.chain],
            };
            legacy(&[&place[..], &rule].concat()).map(drop)
        })
    })
}

/// Removes what [`open`] and [`open_legacy`] have added, and leaves the administrator's own rules
/// for the bridge. Goes on after a failure, and returns the first.
pub(crate) fn close(bridge: &str) -> io::Result<()> {
    let mut outcomes = Vec::new();
    for table in foreign_tables().unwrap_or_default() {
        let added = table.added(bridge);
        if label(&table) == FIREWALLD && added.is_empty() && table.names(bridge) {
            distrust(bridge);
        } else if !table.owned {
            let mut batch = Batch::new(table.family, &table.name);
            added.into_iter().for_each(|(chain, _, handle)| batch.delete_rule(chain, handle));
            outcomes.push(batch.commit());
        }
    }
    // Rules that cannot be read were not added either.
    for (chain, side, _) in legacy_table().unwrap_or_default().added(bridge) {
        outcomes.push(legacy(&[&["-D", chain][..], &legacy_rule(side, bridge)].concat()).map(drop));
    }
    outcomes.into_iter().collect()
}

/// Calls `open` if a chain refuses; returns the lines for the log if that does not help.
fn mend(
    blocked: &[Blocked],
    bridge: &str,
    allowed: bool,
    open: impl FnOnce() -> io::Result<()>,
) -> Vec<String> {
    let failure = match (allowed && !blocked.is_empty()).then(open) {
        Some(Ok(())) => return Vec::new(),
        Some(Err(error)) => format!("cannot add a rule ({error}): "),
        None => String::new(),
    };
    blocked.iter().map(|one| format!("{failure}{}", one.describe(bridge))).collect()
}

fn blocked(table: &Table, label: &str, bridge: &str) -> Vec<Blocked> {
    // firewalld has put the bridge into a zone, and that zone decides.
    if label == FIREWALLD && table.names(bridge) {
        return Vec::new();
    }
    let missing = table.missing(bridge).into_iter();
    let mut blocked: Vec<Blocked> = missing
        .map(|missing| Blocked { chain: format!("{label} {}", missing.chain), hook: missing.hook })
        .collect();
    blocked.dedup();
    blocked
}

fn foreign_tables() -> io::Result<Vec<Table>> {
    nftables::tables(|name| !SKIPPED.iter().any(|prefix| name.starts_with(prefix)))
}

/// The table as `nft` names it.
fn label(table: &Table) -> String {
    format!("{} {}", if table.family == FAMILY_INET { "inet" } else { "ip" }, table.name)
}

fn option(side: Side) -> &'static str {
    if side == Side::In { "-i" } else { "-o" }
}

/// Runs `firewall-cmd` on the zone `trusted`.
fn trust(arguments: &[&str]) -> io::Result<()> {
    programs::run(FIREWALL_CMD, &[&["--zone=trusted"], arguments].concat()).map(drop)
}

/// Takes the bridge out of the zone, unless firewalld's configuration puts it there.
fn distrust(bridge: &str) {
    if trust(&["--permanent", &format!("--query-interface={bridge}")]).is_err() {
        // It fails if the administrator has chosen another zone, which is not ours to undo.
        let _ = trust(&[&format!("--remove-interface={bridge}")]);
    }
}

fn legacy_rule(side: Side, bridge: &str) -> [&str; 8] {
    [option(side), bridge, "-m", "comment", "--comment", COMMENT, "-j", "ACCEPT"]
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
            assert_eq!(Blocked { chain: chain.to_owned(), hook }.remedy("br"), expected);
        }
    }
}
