//! The administrator's own names and forwarders, and their notation. No sockets, no clock. Pure.
//!
//! | key of the ConfigMap | a line | flag |
//! |---|---|---|
//! | `hosts` | `192.168.1.5 nas.home *.nas.home` | `--dns-host nas.home=192.168.1.5` |
//! | `aliases` | `git.example.com gitea.default.svc.cluster.local` | |
//! | `forwarders` | `corp.example 10.0.0.53 10.0.1.53:5353` | `--dns-forward corp.example=10.0.0.53` |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use hickory_resolver::proto::rr::Name;

use api::cluster_dns::PORT;

/// Names that the DNS server answers itself, and domains that other servers answer.
#[derive(Debug, Clone, Default)]
pub struct Custom {
    entries: BTreeMap<Name, Entry>,
    forwarders: BTreeMap<Name, Vec<SocketAddr>>,
}

/// What a name stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    Addresses(BTreeSet<IpAddr>),
    Alias(Name),
}

impl Custom {
    /// Adds an address for `name`, which may begin with `*.`. `domain` is the cluster's. The error
    /// says what is wrong.
    pub fn add_host(&mut self, name: &str, address: &str, domain: &str) -> Result<(), String> {
        let address = address.parse().map_err(|_| format!("{address:?} is not an IP address"))?;
        let entry = self.entries.entry(outside(name, domain)?);
        let Entry::Addresses(addresses) =
            entry.or_insert_with(|| Entry::Addresses(BTreeSet::new()))
        else {
            return Err(format!("{name} is an alias already"));
        };
        addresses.insert(address);
        Ok(())
    }

    /// Adds a server (`IP` or `IP:PORT`) for `zone` and the names below it; `.` stands for all
    /// names. `domain` is the cluster's. The error says what is wrong.
    pub fn add_forwarder(&mut self, zone: &str, server: &str, domain: &str) -> Result<(), String> {
        let plain = || server.parse().map(|address| SocketAddr::new(address, PORT));
        let server = server.parse().or_else(|_| plain()).map_err(|_| {
            format!("{server:?} is not an IP address, nor one with a port as in 10.0.0.53:5353")
        })?;
        let zone = outside(zone.strip_prefix("*.").unwrap_or(zone), domain)?;
        self.forwarders.entry(zone).or_default().push(server);
        Ok(())
    }

    fn add_alias(&mut self, name: &str, target: &str, domain: &str) -> Result<(), String> {
        let key = outside(name, domain)?;
        let target = parse(target)?;
        if self.entries.contains_key(&key) {
            return Err(format!("{name} has an address or an alias already"));
        }
        self.entries.insert(key, Entry::Alias(target));
        Ok(())
    }

    /// Adds the entries under one key of the ConfigMap. Returns a message for each line that is
    /// wrong; the other lines count all the same.
    pub(super) fn read(&mut self, key: &str, text: &str, domain: &str) -> Vec<String> {
        let form = match key {
            "hosts" => "ADDRESS NAME...",
            "aliases" => "NAME TARGET",
            "forwarders" => "DOMAIN SERVER...",
            _ => return vec![format!("the key {key:?} is none of hosts, aliases and forwarders")],
        };
        let read_line = |(line, number): (&str, u32)| {
            let words: Vec<&str> = line.split('#').next()?.split_whitespace().collect();
            let added = match (key, &words[..]) {
                (_, []) => Ok(()),
                ("hosts", [address, names @ ..]) if !names.is_empty() => {
                    names.iter().try_for_each(|name| self.add_host(name, address, domain))
                }
                ("aliases", [name, target]) => self.add_alias(name, target, domain),
                ("forwarders", [zone, servers @ ..]) if !servers.is_empty() => {
                    servers.iter().try_for_each(|server| self.add_forwarder(zone, server, domain))
                }
                _ => Err(format!("expected {form}")),
            };
            added.err().map(|why| format!("{key}, line {number}: {why}"))
        };
        text.trim_start_matches('\u{feff}').lines().zip(1..).filter_map(read_line).collect()
    }

    /// The entry of a name: its own, or else that of the nearest wildcard above it.
    pub(super) fn entry(&self, name: &Name) -> Option<&Entry> {
        if self.entries.is_empty() {
            return None;
        }
        let wildcard = |above: Name| self.entries.get(&above.prepend_label("*").ok()?);
        self.entries.get(name).or_else(|| ancestors(name).skip(1).find_map(wildcard))
    }

    /// The names that have this address.
    pub(super) fn names_at(&self, address: IpAddr) -> Vec<Name> {
        let has = |entry: &Entry| matches!(entry, Entry::Addresses(all) if all.contains(&address));
        let found = self.entries.iter().filter(|(name, entry)| has(entry) && !name.is_wildcard());
        found.map(|(name, _)| name.clone()).collect()
    }

    /// Whether the name has an entry, or a forwarder for a domain within `zone`.
    pub(super) fn overrides(&self, name: &Name, zone: &Name) -> bool {
        let mut within = ancestors(name).take_while(|above| zone.zone_of(above));
        self.entry(name).is_some() || within.any(|above| self.forwarders.contains_key(&above))
    }

    /// The servers of the longest domain that holds `name`.
    pub(super) fn forwarders(&self, name: &Name) -> Option<&[SocketAddr]> {
        ancestors(name).find_map(|zone| self.forwarders.get(&zone)).map(Vec::as_slice)
    }
}

/// The name, its parent, and so on to the root.
fn ancestors(name: &Name) -> impl Iterator<Item = Name> {
    (0..=name.iter().count()).rev().map(|labels| name.trim_to(labels))
}

fn parse(text: &str) -> Result<Name, String> {
    let name = if text.is_empty() { None } else { Name::from_str_relaxed(text).ok() };
    let mut name = name.ok_or_else(|| format!("{text:?} is not a domain name"))?;
    name.set_fqdn(true);
    Ok(name)
}

/// Parses a name that must not lie in the cluster's domain.
fn outside(text: &str, domain: &str) -> Result<Name, String> {
    let name = parse(text)?;
    if parse(domain)?.zone_of(&name) {
        return Err(format!("{text} lies in {domain}, whose names are those of Services and pods"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_lines_are_named_and_the_others_count() {
        let mut custom = Custom::default();
        let hosts = "\u{feff}192.0.2.1 a.home # mine\r\n\r\nb.home 192.0.2.2\r\n192.0.2.3\r\n\
                     192.0.2.4 x.cluster.local\r\n::1\tA.home\r\n";
        assert_eq!(
            custom.read("hosts", hosts, "cluster.local"),
            [
                "hosts, line 3: \"b.home\" is not an IP address",
                "hosts, line 4: expected ADDRESS NAME...",
                "hosts, line 5: x.cluster.local lies in cluster.local, whose names are those of \
                 Services and pods",
            ]
        );
        let both = ["192.0.2.1", "::1"].map(|text| text.parse().expect("an address"));
        let found = custom.entry(&parse("a.HOME").expect("a name"));
        assert_eq!(found, Some(&Entry::Addresses(both.into())));
        assert_eq!(custom.read("aliases", "a.home b.home", "cluster.local").len(), 1);
        assert_eq!(custom.read("Corefile", "", "cluster.local").len(), 1);
    }

    #[test]
    fn the_longest_domain_chooses_the_servers() {
        let mut custom = Custom::default();
        let text = "corp.example 192.0.2.1 [::1]:5353\nlab.corp.example 192.0.2.2:54\n. 192.0.2.3";
        assert_eq!(custom.read("forwarders", text, "cluster.local"), [""; 0]);
        for (name, expected) in [
            ("corp.example", "Some([192.0.2.1:53, [::1]:5353])"),
            ("a.b.LAB.corp.example", "Some([192.0.2.2:54])"),
            ("notcorp.example", "Some([192.0.2.3:53])"),
        ] {
            let found = custom.forwarders(&parse(name).expect("a name"));
            assert_eq!(format!("{found:?}"), expected, "{name}");
        }
    }
}
