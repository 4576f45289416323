//! The flags that say how packets of pods travel between nodes.

use std::path::PathBuf;

use join::Transport;
use pod_network::CniOptions;

/// Linux's own default, which flannel and k3s use.
pub const DEFAULT_VXLAN_PORT: u16 = 8472;
const DEFAULT_WIREGUARD_PORT: u16 = 51820;

/// Flags of the network between nodes. The first four are settings of the cluster.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct TransportFlags {
    /// How packets of pods travel between nodes: vxlan wraps them in UDP and works on any network;
    /// direct routes them as they are, and needs all nodes on one link; wireguard encrypts them,
    /// and also reaches nodes behind NAT [default: vxlan]
    #[arg(long, value_name = "vxlan|direct|wireguard", hide_possible_values = true)]
    pod_network: Option<Mode>,
    /// UDP port that must be open between the nodes for vxlan [default: 8472]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    vxlan_port: Option<u16>,
    /// UDP port for WireGuard; open it on the masters, and on other nodes with a public address
    /// [default: 51820]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(conflicts_with = "vxlan_port")]
    wireguard_port: Option<u16>,
    /// As --disable network
    #[arg(long, hide = true, conflicts_with_all = ["pod_network", "vxlan_port", "wireguard_port"])]
    no_network: bool,
    /// Folder of this machine's CNI configuration, where plugins join or replace the built-in
    /// network [default: /etc/cni/net.d]
    #[arg(long, value_name = "DIR")]
    cni_conf_dir: Option<PathBuf>,
    /// Folder of this machine's CNI plugins; may be repeated [default: /opt/cni/bin]
    #[arg(long, value_name = "DIR", value_delimiter = ',')]
    cni_bin_dir: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    Vxlan,
    Direct,
    Wireguard,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::Vxlan => "vxlan",
            Self::Direct => "direct",
            Self::Wireguard => "wireguard",
        }
    }
}

#[doc(hidden)]
impl TransportFlags {
    /// Validates the flags.
    pub fn check(&self) -> anyhow::Result<()> {
        let Some(chosen) = self.pod_network else { return Ok(()) };
        for (mode, port) in [(Mode::Vxlan, self.vxlan_port), (Mode::Wireguard, self.wireguard_port)]
        {
            anyhow::ensure!(
                mode == chosen || port.is_none(),
                "--{}-port has no use with --pod-network {}; leave one out",
                mode.name(),
                chosen.name()
            );
        }
        Ok(())
    }

    /// Applies `--disable network`.
    pub(crate) fn disable(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.given() == (None, None, None),
            "--pod-network and its port have no use with --disable network; leave one out"
        );
        self.no_network = true;
        Ok(())
    }

    /// `--pod-network`, `--vxlan-port` and `--wireguard-port`, if they are given.
    pub fn given(&self) -> (Option<&'static str>, Option<u16>, Option<u16>) {
        (self.pod_network.map(Mode::name), self.vxlan_port, self.wireguard_port)
    }

    /// Whether the flags ask for WireGuard.
    pub fn is_wireguard(&self) -> bool {
        self.pod_network == Some(Mode::Wireguard) || self.wireguard_port.is_some()
    }

    /// The transport that the flags ask for. What they leave open is as in `known`, the cluster's
    /// setting so far, or else has its default.
    pub fn requested(&self, known: Option<Transport>) -> Transport {
        let (port, vni) = match known {
            Some(Transport::Vxlan { port, vni }) => (port, vni),
            // A random identifier keeps apart the clusters on one machine or network.
            _ => (DEFAULT_VXLAN_PORT, rand::random_range(1..1 << 24)),
        };
        let vxlan = Transport::Vxlan { port: self.vxlan_port.unwrap_or(port), vni };
        let wireguard_port = match known {
            Some(Transport::Wireguard { port }) => self.wireguard_port.or(Some(port)),
            _ => self.wireguard_port,
        };
        let wireguard =
            Transport::Wireguard { port: wireguard_port.unwrap_or(DEFAULT_WIREGUARD_PORT) };

        match self.pod_network {
            _ if self.no_network => Transport::Cni,
            Some(Mode::Direct) => Transport::Direct,
            Some(Mode::Wireguard) => wireguard,
            // A forgotten `--vxlan-port` must not end the encryption.
            None if wireguard_port.is_some() => wireguard,
            None if self.vxlan_port.is_none() => known.unwrap_or(vxlan),
            Some(Mode::Vxlan) | None => vxlan,
        }
    }

    /// Whether `--cni-conf-dir` is given.
    pub fn has_cni_conf_dir(&self) -> bool {
        self.cni_conf_dir.is_some()
    }

    /// Where the machine's CNI plugins and their configuration are.
    pub fn cni_folders(&self) -> std::io::Result<CniOptions> {
        let mut cni = CniOptions::default();
        if let Some(folder) = &self.cni_conf_dir {
            cni.conf_dir = std::path::absolute(folder)?;
        }
        if !self.cni_bin_dir.is_empty() {
            let folders = self.cni_bin_dir.iter().map(std::path::absolute);
            cni.bin_dirs = folders.collect::<Result<_, _>>()?;
        }
        Ok(cni)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        flags: TransportFlags,
    }

    #[test]
    fn flags_change_only_what_they_name() {
        let vxlan = |port, vni| Transport::Vxlan { port, vni };
        let wireguard = |port| Transport::Wireguard { port };
        let requested = |line: &str, known| {
            Line::parse_from(["up"].into_iter().chain(line.split_whitespace()))
                .flags
                .requested(known)
        };
        for (line, known, expected) in [
            ("", Some(Transport::Cni), Transport::Cni),
            ("--pod-network vxlan", Some(vxlan(4789, 7)), vxlan(4789, 7)),
            ("--vxlan-port 1", Some(vxlan(4789, 7)), vxlan(1, 7)),
            ("--pod-network direct", Some(vxlan(4789, 7)), Transport::Direct),
            ("--pod-network wireguard", Some(vxlan(4789, 7)), wireguard(51820)),
            ("--pod-network wireguard", Some(wireguard(2)), wireguard(2)),
            ("--wireguard-port 1", Some(wireguard(2)), wireguard(1)),
            ("--vxlan-port 1", Some(wireguard(2)), wireguard(2)),
            ("--no-network", None, Transport::Cni),
        ] {
            assert_eq!(requested(line, known), expected, "{line}");
        }
        assert!(matches!(requested("", None), Transport::Vxlan { port: 8472, .. }));
        let from_direct = requested("--vxlan-port 1", Some(Transport::Direct));
        assert!(matches!(from_direct, Transport::Vxlan { port: 1, .. }));
    }
}
