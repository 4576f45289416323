//! What the cluster's CA may certify for a joined kubelet. Pure.
//!
//! Pods verify kubelets with the CA that also vouches for the API server. So a node gets from that
//! CA only the address from which it has reached the master, and its own name, and neither if a
//! client could expect the API server or a Service there. The cluster's own programs ask the API
//! server for the name `kubernetes`, which no node gets.

use std::net::IpAddr;

use crate::Settings;

/// The names and addresses that are no node's.
pub(crate) struct Reserved<'a> {
    pub(crate) settings: &'a Settings,
    /// What this master's API certificate names, and the addresses of the other masters.
    pub(crate) of_masters: &'a [String],
}

impl Reserved<'_> {
    /// Whether a node that has connected from `source` may serve at `address`.
    pub(crate) fn allows_address(&self, address: IpAddr, source: IpAddr) -> bool {
        let Settings { cluster_cidr, service_cidr, api_vip, .. } = self.settings;
        let is_reserved = address.is_loopback()
            || cluster_cidr.contains(address)
            || service_cidr.contains(address)
            || *api_vip == Some(address)
            || self.of_api().any(|name| name.parse() == Ok(address));
        address == source.to_canonical() && !is_reserved
    }

    /// Whether a node may serve under its name, which is a DNS subdomain.
    pub(crate) fn allows_name(&self, name: &str) -> bool {
        let labels: Vec<&str> = name.split('.').collect();
        let is_reserved = labels.first() == Some(&"kubernetes")
            || labels.contains(&"svc")
            || matches!(labels.last(), Some(&"localhost" | &"invalid"))
            || name.ends_with(&format!(".{}", self.settings.domain))
            || name.parse::<IpAddr>().is_ok()
            || self.of_api().any(|pattern| matches(pattern, name));
        !is_reserved
    }

    fn of_api(&self) -> impl Iterator<Item = &String> {
        self.settings.tls_sans.iter().chain(self.of_masters)
    }
}

/// Whether a certificate with `pattern`, which may have a wildcard, is valid for `name`.
fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Transport;

    #[test]
    fn a_node_gets_nothing_at_which_clients_expect_the_api() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let settings = Settings {
            cluster_cidr: "10.244.0.0/16".parse().expect("a range"),
            service_cidr: "10.96.0.0/12".parse().expect("a range"),
            domain: "cluster.local".to_owned(),
            tls_sans: ["API.example.com", "*.lb.example.com", "192.0.2.9"].map(String::from).into(),
            api_vip: Some(ip("192.0.2.8")),
            transport: Transport::Direct,
            store_id: None,
            flags: Default::default(),
        };
        let of_masters = ["m1", "192.0.2.1"].map(String::from);
        let reserved = Reserved { settings: &settings, of_masters: &of_masters };

        assert!(reserved.allows_address(ip("192.0.2.2"), ip("::ffff:192.0.2.2")));
        assert!(!reserved.allows_address(ip("192.0.2.3"), ip("192.0.2.2")), "it is unproven");
        for address in "192.0.2.1 192.0.2.8 192.0.2.9 10.96.0.1 10.244.0.1 127.0.0.1".split(' ') {
            assert!(!reserved.allows_address(ip(address), ip(address)), "{address}");
        }

        assert!(reserved.allows_name("m2") && reserved.allows_name("m2.example.com"));
        let names = "kubernetes kubernetes.default hook.shop.svc a.cluster.local localhost m1 \
                     api.example.com a.lb.example.com 10.96.0.1 a.b.kubelet.invalid";
        for name in names.split(' ') {
            assert!(!reserved.allows_name(name), "{name}");
        }
    }
}
