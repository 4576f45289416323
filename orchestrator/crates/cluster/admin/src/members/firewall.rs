//! Opens the host's firewall for the other masters' members of the store.

use std::net::SocketAddr;

use host::footprint::Footprint;

/// The firewall of a master that is also a node. Other masters change nothing on their machines.
#[derive(Debug)]
pub(crate) struct StoreFirewall {
    bridge: String,
    port: u16,
    no_firewall_rules: bool,
}

impl StoreFirewall {
    pub(crate) fn new(footprint: &Footprint, flags: &flags::Up) -> Self {
        Self {
            bridge: footprint.bridge.clone(),
            port: flags.store.member.store_peer_port,
            no_firewall_rules: flags.node.network.no_firewall_rules,
        }
    }

    /// Admits the machines of these `IP:PORT`s, and no others. A failure is only logged: most hosts
    /// have no firewall, and a member that cannot be reached says so.
    pub(crate) async fn admit(&self, masters: &[String]) {
        let address = |master: &String| Some(master.parse::<SocketAddr>().ok()?.ip());
        let bridge = self.bridge.clone();
        let masters = masters.iter().filter_map(address).collect();

        let admitted =
            pod_network::admit_masters(bridge, self.port, masters, self.no_firewall_rules);
        for problem in admitted.await.unwrap_or_else(|error| vec![error.to_string()]) {
            logging::warn!("{problem}");
        }
    }
}
