//! Preflight checks for host settings that would make pods unreachable.

use std::fmt;
use std::path::Path;

use crate::firewall::{self, Blocked};
use crate::programs;
use crate::ruleset::{Hook, Traffic};

/// Something about the machine that will make pods unreachable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// A firewall drops forwarded packets by default.
    ForwardDrop {
        /// Which chain: family, table and name.
        chain: String,
        /// The bridge that its packets come from and go to.
        bridge: String,
    },
    /// A firewall drops incoming packets by default.
    InputDrop {
        /// Which chain: family, table and name.
        chain: String,
        /// The bridge that pods' packets come from.
        bridge: String,
    },
    /// Bridged packets do not pass netfilter.
    BridgeNetfilter,
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |chain: &String, hook, bridge: &String| {
            Blocked { chain: chain.clone(), hook }.describe(Traffic::Bridge(bridge))
        };
        match self {
            Self::ForwardDrop { chain, bridge } => {
                out.write_str(&describe(chain, Hook::Forward, bridge))
            }
            Self::InputDrop { chain, bridge } => {
                out.write_str(&describe(chain, Hook::Input, bridge))
            }
            Self::BridgeNetfilter => write!(
                out,
                "bridged packets do not pass netfilter, so pods of this node will not reach each \
                 other through Services; load it with: modprobe br_netfilter"
            ),
        }
    }
}

/// Looks for everything in the way of pods on `bridge` that the node cannot mend itself. Changes
/// nothing, except that it loads br_netfilter.
pub fn preflight(bridge: &str) -> Vec<Finding> {
    let drops = firewall::locked(bridge).into_iter().filter_map(|Blocked { chain, hook }| {
        let bridge = bridge.to_owned();
        match hook {
            Hook::Forward => Some(Finding::ForwardDrop { chain, bridge }),
            Hook::Input => Some(Finding::InputDrop { chain, bridge }),
            Hook::Output => None,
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
    if let Err(error) = programs::run(loader.trim(), &["br_netfilter"]) {
        logging::debug!(%error, "no module can be loaded here");
    }
    present()
}
