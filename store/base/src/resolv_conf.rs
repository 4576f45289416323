//! The node's own `resolv.conf`, which pods inherit and the cluster's DNS server forwards to.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::Path;

use nix::net::if_::if_nametoindex;

use crate::text::decode_lossy;

/// Where the node's own resolver is configured.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The servers behind systemd-resolved, whose own address only the node itself can reach.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
const PORT: u16 = 53;

/// A parsed `resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The `nameserver` lines.
    pub servers: Vec<String>,
    /// The search domains.
    pub searches: Vec<String>,
    /// The options, such as `ndots:5`.
    pub options: Vec<String>,
}

/// Reads a file in the format of `resolv.conf`; one that cannot be read counts as empty.
pub fn read(path: &Path) -> ResolvConf {
    ResolvConf::parse(&decode_lossy(&std::fs::read(path).unwrap_or_default()))
}

/// The resolver that pods inherit from this node.
pub fn of_node() -> ResolvConf {
    reachable(read(Path::new(RESOLV_CONF)), || read(Path::new(SYSTEMD_RESOLV_CONF)))
}

/// The name servers that programs on the node ask, in order. A stub on the node's loopback is among
/// them: only that of systemd-resolved knows which domains belong to a VPN.
pub fn servers_of_node() -> Vec<SocketAddr> {
    let own = servers_in(Path::new(RESOLV_CONF));
    if own.is_empty() { servers_in(Path::new(SYSTEMD_RESOLV_CONF)) } else { own }
}

/// The name servers in a file, in order.
pub fn servers_in(path: &Path) -> Vec<SocketAddr> {
    read(path).servers.iter().filter_map(|server| socket_address(server)).collect()
}

/// The addresses of the name servers that programs on the node ask, but for link-local ones.
pub fn name_servers() -> Vec<IpAddr> {
    let has_scope = |server: &SocketAddr| matches!(server, SocketAddr::V6(it) if it.scope_id() > 0);
    servers_of_node().iter().filter(|server| !has_scope(server)).map(SocketAddr::ip).collect()
}

/// A link-local server has its link after a `%`, by name or by index (RFC 4007, section 11).
fn socket_address(server: &str) -> Option<SocketAddr> {
    let Some((address, link)) = server.split_once('%') else {
        return Some(SocketAddr::new(server.parse().ok()?, PORT));
    };
    let scope = if_nametoindex(link).ok().or_else(|| link.parse().ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
}

/// `own`, unless all its servers listen on the node's loopback, where no pod reaches them.
fn reachable(own: ResolvConf, behind: impl FnOnce() -> ResolvConf) -> ResolvConf {
    if !own.is_local() {
        return own;
    }
    let behind = behind();
    if behind.is_local() { own } else { behind }
}

impl ResolvConf {
    /// Reads the text of a `resolv.conf`.
    pub fn parse(text: &str) -> Self {
        let mut found = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => found.servers.extend(words.next().map(str::to_owned)),
                // The last line wins.
                Some("search") => {
                    let domains = words.filter(|word| *word != ".");
                    let domains = domains.map(|word| word.strip_suffix('.').unwrap_or(word));
                    found.searches = domains.map(str::to_owned).collect();
                }
                Some("options") => {
                    words.for_each(|option| found.set_option(option));
                }
                _ => {}
            }
        }
        found
    }

    /// The addresses of its servers.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.servers.iter().filter_map(|server| server.parse().ok()).collect()
    }

    /// No server of it can be reached from another network namespace.
    fn is_local(&self) -> bool {
        let local =
            |server: &String| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        self.servers.iter().all(local)
    }

    /// As a file.
    pub fn text(&self) -> String {
        let mut text = String::new();
        if !self.searches.is_empty() {
            text.push_str(&format!("search {}\n", self.searches.join(" ")));
        }
        text.extend(self.servers.iter().map(|server| format!("nameserver {server}\n")));
        if !self.options.is_empty() {
            text.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        text
    }

    /// Adds an option, or replaces the one of its name: `ndots:5` and `ndots:2` do not go together.
    pub fn set_option(&mut self, option: &str) {
        let is_same = |known: &&mut String| known.split(':').next() == option.split(':').next();
        match self.options.iter_mut().find(is_same) {
            Some(known) => option.clone_into(known),
            None => self.options.push(option.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding() {
        for bytes in [&b"ab"[..], b"\xef\xbb\xbfab", b"\xff\xfea\0b\0", b"\xfe\xff\0a\0b"] {
            assert_eq!(decode_lossy(bytes), "ab", "{bytes:?}");
        }
    }

    #[test]
    fn a_link_local_server_keeps_its_link() {
        for (server, expected) in [
            ("192.0.2.1", Some("192.0.2.1:53")),
            ("fe80::1%lo", Some("[fe80::1%1]:53")),
            ("fe80::1%7", Some("[fe80::1%7]:53")),
            ("fe80::1%no-such-link", None),
            ("192.0.2.1%lo", None),
        ] {
            assert_eq!(socket_address(server).map(|it| it.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn servers_that_only_the_node_reaches_give_way_to_those_behind_them() {
        let parse = ResolvConf::parse;
        let stub = "nameserver 127.0.0.53\noptions edns0\n";
        let behind = "nameserver 192.0.2.1\n";
        let table = [
            (stub, behind, behind),
            (stub, "", stub),
            (
                "nameserver 127.0.0.53\nnameserver 192.0.2.9\n",
                behind,
                "nameserver 127.0.0.53\nnameserver 192.0.2.9\n",
            ),
            ("nameserver ::1\n", behind, behind),
            ("", behind, behind),
        ];
        for (own, other, expected) in table {
            assert_eq!(reachable(parse(own), || parse(other)), parse(expected), "{own:?}");
        }
    }
}
