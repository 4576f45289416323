//! Preflight checks for host settings that would make pods unreachable.

use std::fmt;
use std::path::Path;
use std::process::Command;

const LOG_TARGET: &str = "orchestrator::kubelet::network::preflight";

/// Something about the machine that will make pods unreachable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// A firewall drops forwarded packets by default.
    ForwardDrop {
        /// Which chain: table and name.
        chain: String,
        /// The bridge that its packets come from and go to.
        bridge: String,
    },
    /// A firewall drops incoming packets by default.
    InputDrop {
        /// Which chain: table and name.
        chain: String,
        /// The bridge that pods' packets come from.
        bridge: String,
    },
    /// Bridged packets do not pass netfilter.
    BridgeNetfilter,
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ForwardDrop { chain, bridge } => write!(
                out,
                "the firewall chain {chain} drops forwarded packets, pods may not reach each other \
                 or the outside; allow them with: iptables -I FORWARD -i {bridge} -j ACCEPT; \
                 iptables -I FORWARD -o {bridge} -j ACCEPT"
            ),
            Self::InputDrop { chain, bridge } => write!(
                out,
                "the firewall chain {chain} drops incoming packets, pods may not reach the cluster's \
                 name server or the API; allow them with: iptables -I INPUT -i {bridge} -j ACCEPT"
            ),
            Self::BridgeNetfilter => write!(
                out,
                "bridged packets do not pass netfilter, so pods of this node will not reach each \
                 other through Services; load it with: modprobe br_netfilter"
            ),
        }
    }
}

/// Looks for everything in the way of pods on `bridge`.
pub fn preflight(bridge: &str) -> Vec<Finding> {
    // No nf_tables in the kernel: nothing of it can drop.
    let chains = super::chains::base_chains().unwrap_or_default();
    let drops = chains.into_iter().filter(|chain| chain.drops).map(|found| {
        let (chain, bridge) = (format!("{} {}", found.table, found.name), bridge.to_owned());
        if found.forwards {
            Finding::ForwardDrop { chain, bridge }
        } else {
            Finding::InputDrop { chain, bridge }
        }
    });
    let mut findings: Vec<_> = drops.collect();
    if !bridge_netfilter() {
        findings.push(Finding::BridgeNetfilter);
    }
    findings
}

/// Whether bridged packets can pass netfilter. Where that is a module which nobody has loaded yet, the
/// kernel's own loader is asked for it.
pub(super) fn bridge_netfilter() -> bool {
    let present = || Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists();
    if present() {
        return true;
    }
    let loader = std::fs::read_to_string("/proc/sys/kernel/modprobe").unwrap_or_default();
    let loaded = Command::new(loader.trim()).arg("br_netfilter").output();
    if let Err(error) = loaded {
        tracing::debug!(target: LOG_TARGET, %error, "no module can be loaded here");
    }
    present()
}
