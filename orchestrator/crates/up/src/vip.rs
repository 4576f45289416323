//! The shared address of the API: one of the masters holds it, for people and their tools.

use std::net::Ipv4Addr;

/// The flag of the shared address.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct VipOptions {
    /// A free address of the masters' network that one ready master holds, so that kubectl needs
    /// no load balancer. The cluster keeps it until a master starts with `none`
    #[arg(long, value_name = "IP|none", value_parser = parse)]
    api_vip: Option<Requested>,
}

#[derive(Debug, Clone, Copy)]
struct Requested(Option<Ipv4Addr>);

impl VipOptions {
    /// The address that the flag asks for, or else the `known` one.
    pub(crate) fn requested(&self, known: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
        self.api_vip.map_or(known, |Requested(address)| address)
    }
}

fn parse(text: &str) -> Result<Requested, &'static str> {
    let is_unicast = |ip: &Ipv4Addr| {
        !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || ip.is_broadcast())
    };
    match text.parse().ok().filter(is_unicast) {
        None if text != "none" => Err("give a free IPv4 address of the masters' network, or none"),
        address => Ok(Requested(address)),
    }
}
